package latitude

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"time"

	pb "latitude.invalid/sdk/latitudepb"
)

// ErrDelete makes [Client.Update] delete the key, if its function returns it.
var ErrDelete = errors.New("delete the key")

// Update replaces a register's value with the result of change, and returns that. old is nil if the
// key does not exist. If change fails, Update writes nothing and returns its error.
//
// It reads and writes at level strict, and calls change again after a concurrent write. It takes
// [TTL], [KeepExpiry] and [Timeout].
func (c *Client) Update(ctx context.Context, key string, change func(old []byte) ([]byte, error), opts ...Option) ([]byte, error) {
	o, err := c.options(opts, timeoutOption|ttlOption|keepExpiryOption)
	if err != nil {
		return nil, err
	}
	c = c.forCheckedCall()
	// A write that has begun gets its full timeout. A shorter one could make its outcome unknown.
	deadline := deadlineOf(ctx, o.timeout)
	for pause := 2 * time.Millisecond; ; pause = min(2*pause, 100*time.Millisecond) {
		old, err := c.Get(ctx, key, Strict, Accept(), Timeout(o.timeout))
		if err != nil {
			return nil, err
		}
		value, err := change(old.Value)
		op := OpCompareAndSet(IfVersion(key, old.Version), value, opts...)
		if errors.Is(err, ErrDelete) {
			value, op = nil, OpCompareAndDelete(IfVersion(key, old.Version), Timeout(o.timeout))
		} else if err != nil {
			return nil, err
		}
		if written, err := c.write(ctx, op); err != nil {
			return nil, err
		} else if written.Applied {
			return value, nil
		}
		c = c.afterConflict()
		if !sleep(ctx, pause/2+rand.N(pause/2)) || time.Now().After(deadline) {
			return nil, gaveUp(ctx, &pb.Error{Reason: "DEADLINE_EXCEEDED", Message: "other writes changed the key during every attempt"})
		}
	}
}

// forCheckedCall returns the handle for a call that reads keys, and then writes if they are unchanged.
func (c *Client) forCheckedCall() *Client {
	handle := *c.pinned()
	handle.checksReads = true
	return &handle
}

// afterConflict returns a handle that names its call, so that folds of local writes do not fail it again.
func (c *Client) afterConflict() *Client {
	handle := *c
	handle.contendedCall = cmp.Or(c.contendedCall, rand.Uint64()|1)
	return &handle
}
