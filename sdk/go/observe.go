package latitude

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"time"
)

const (
	locksKeyspace = "locks"
	// How long an observer waits before it opens its watch again.
	observePause = 500 * time.Millisecond
)

// A Leader is the holder of a lock.
type Leader struct {
	// Value is the holder's [LockValue].
	Value []byte
	Fence uint64
}

// Observe yields the holder of a lock, and then each change. Nil means that the lock is free. It
// outlasts outages, and ends with an error if ctx ends or no retry can succeed. It takes
// [LockKeyspace].
//
// A result may be stale, and a holder that is replaced quickly may be skipped. Only a [Guard]
// proves that a lock is held.
func (c *Client) Observe(ctx context.Context, name string, opts ...Option) iter.Seq2[*Leader, error] {
	return func(yield func(*Leader, error) bool) {
		o, err := c.options(opts, lockKeyspaceOption)
		if err != nil {
			yield(nil, err)
			return
		}
		var reported *uint64
		report := func(leader *Leader) bool {
			fence := cmp.Or(leader, &Leader{}).Fence
			isKnown := reported != nil && *reported == fence
			reported = &fence
			return isKnown || yield(leader, nil)
		}
		locks := c.inBackground().Keyspace(cmp.Or(o.lockKeyspace, locksKeyspace))
		for {
			goesOn, err := locks.followLeader(ctx, name, report)
			if errors.Is(err, Reason("KEYSPACE_UNKNOWN")) && locks.keyspace == locksKeyspace {
				// The first lock creates this keyspace.
				goesOn, err = report(nil), nil
			}
			if goesOn && !sleep(ctx, observePause) {
				goesOn, err = false, gaveUp(ctx, nil)
			}
			if !goesOn {
				if err != nil {
					yield(nil, err)
				}
				return
			}
		}
	}
}

// followLeader reports the holders that one watch finds, and returns whether to open another.
func (c *Client) followLeader(ctx context.Context, name string, report func(*Leader) bool) (bool, error) {
	var leader *Leader
	isCaughtUp := false
	for event, err := range c.WatchKey(ctx, name, Strict, Initial()) {
		if err != nil {
			return errors.Is(err, context.DeadlineExceeded) || errors.Is(err, ErrSessionReset), err
		}
		switch event.Kind {
		case EventReset:
			// No event marks the end of the content that follows a reset.
			return true, nil
		case EventCaughtUp:
			isCaughtUp = true
		case EventPut:
			leader = &Leader{event.Value, event.Version.Time}
		default:
			leader = nil
		}
		if isCaughtUp && !report(leader) {
			break
		}
	}
	return false, nil
}
