package latitude

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	pb "latitude.invalid/sdk/latitudepb"
)

const lockOptions = timeoutOption | lockValueOption | lockKeyspaceOption

// Lock waits for a lock until ctx ends, also through an outage. Waiters are not served in order.
// The guard renews the lock until it is released, whether or not ctx has ended. ttl must be at least 3 s.
//
// Locks are in the keyspace "locks", whatever that of the handle is. Lock takes [LockKeyspace],
// [LockValue], and a [Timeout] for each try.
func (c *Client) Lock(ctx context.Context, name string, ttl time.Duration, opts ...Option) (*Guard, error) {
	c = c.pinned()
	var last *Error
	var waiter *lockWaiter
	for pause := 20 * time.Millisecond; ctx.Err() == nil; pause = min(2*pause, pauseMax) {
		guard, err := c.tryLockToEnd(ctx, name, ttl, opts)
		isRetryable := errors.Is(err, ErrLockHeld) || errors.Is(err, context.DeadlineExceeded) || errors.Is(err, ErrUnknownOutcome)
		if !isRetryable || errors.Is(err, ErrClosed) || errors.Is(err, ErrSessionReset) {
			return guard, err
		}
		if ctx.Err() == nil {
			errors.As(err, &last)
		}
		jittered := pause/2 + rand.N(pause)
		if !errors.Is(err, ErrLockHeld) {
			sleep(ctx, jittered)
			continue
		}
		if waiter == nil {
			o, _ := c.options(opts, lockOptions) // TryLock has checked them.
			waiter = c.newLockWaiter(name, o)
			defer waiter.close()
		}
		waiter.wait(ctx, jittered)
	}
	err := gaveUp(ctx, nil)
	if last != nil {
		err.Message += fmt.Sprintf(" (last try: %s: %s)", last.Reason, last.Message)
	}
	return nil, err
}

// tryLockToEnd returns when ctx ends, but lets the try finish and then releases the lock. An
// interrupted try could leave the lock taken for one TTL.
func (c *Client) tryLockToEnd(ctx context.Context, name string, ttl time.Duration, opts []Option) (*Guard, error) {
	type result struct {
		guard *Guard
		err   error
	}
	results := make(chan result)
	go func() {
		guard, err := c.TryLock(context.WithoutCancel(ctx), name, ttl, opts...)
		select {
		case results <- result{guard, err}:
		case <-ctx.Done():
			if err == nil {
				_ = guard.Release() // After a failure, the lock expires.
			}
		}
	}()
	select {
	case r := <-results:
		return r.guard, r.err
	case <-ctx.Done():
		return nil, gaveUp(ctx, nil)
	}
}

// TryLock is like [Client.Lock], but fails with [ErrLockHeld] instead of waiting.
func (c *Client) TryLock(ctx context.Context, name string, ttl time.Duration, opts ...Option) (*Guard, error) {
	o, err := c.options(opts, lockOptions)
	if err != nil {
		return nil, err
	}
	if err := positive("the TTL", ttl); err != nil {
		return nil, err
	}
	lock, sent := &pb.Lock{Key: []byte(name), Value: o.lockValue, TtlMs: toMillis(ttl)}, time.Now()
	command := &pb.Command{Keyspace: o.lockKeyspace, Operation: &pb.Command_Lock{Lock: lock}}
	reply, err := c.execute(ctx, command, deadlineOf(ctx, o.timeout))
	if err != nil {
		return nil, err
	}
	if result := reply.GetLock(); result.GetApplied() {
		guard := newGuard(ctx, c, command, result, sent)
		if guard.Held() {
			return guard, nil
		}
		_ = guard.Release() // The reply came too late. After a failure, the lock expires.
	}
	return nil, newError(ErrLockHeld, "the lock %q is held", name)
}
