package latitude

import (
	"cmp"
	"context"
	"time"

	pb "latitude.invalid/sdk/latitudepb"
)

// A View shows all keyspaces at one moment, for one run of the function of [Client.Read]. It is safe
// for concurrent use.
type View struct{ tx *Tx }

// Read runs a function whose reads all show one moment, and returns its error. Writers cause no
// conflict. It takes [Strict] or [Sequential], [Timeout] and [Traceparent].
//
// A node can make the function run again at a later moment. So it must have no other effects, and
// each run must set its results anew.
func (c *Client) Read(ctx context.Context, function func(*View) error, opts ...Option) error {
	o, err := c.options(opts, levelOption|timeoutOption|traceOption)
	if err != nil {
		return err
	}
	if o.given&levelOption != 0 && o.level > pb.Level_LEVEL_SEQUENTIAL {
		return invalid("Read needs the level strict or sequential, not %s", levels[o.level])
	}
	// A moment has no bound on its staleness, but a strict one meets every bound.
	if o.level != pb.Level_LEVEL_SEQUENTIAL || o.maxStaleness != nil {
		o.level = pb.Level_LEVEL_STRICT
	}
	return c.traceFunction(ctx, "read", func(ctx context.Context, trace *functionTrace) error {
		return c.pinned().runRead(ctx, trace, function, o)
	})
}

func (c *Client) runRead(ctx context.Context, trace *functionTrace, function func(*View) error, o *options) error {
	deadline := deadlineOf(ctx, o.timeout)
	for tx := c.newTx(o, newMoment(true, nil)); ; {
		trace.startRun(ctx, tx)
		failure := tx.run(func(*Tx) error { return function(&View{tx}) })
		trace.endRun()
		// The moment decides, because the function may have ignored the error of a discarded run.
		next, isLost := tx.moment.state()
		if !isLost {
			tx.mu.Lock()
			failure = cmp.Or(failure, tx.err)
			tx.mu.Unlock()
			return failure
		}
		if err := tx.checkRepeatable("the moment"); err != nil {
			return err
		}
		if !time.Now().Before(deadline) {
			message := "no run of the function could finish at one moment: make it shorter, or raise the timeout"
			return gaveUp(ctx, refusal("DEADLINE_EXCEEDED", message))
		}
		tx = c.newTx(o, newMoment(true, next))
	}
}

// Get reads a register. The value is nil if the key does not exist.
func (v *View) Get(ctx context.Context, keyspace *Client, key string) ([]byte, error) {
	return v.tx.Get(ctx, keyspace, key)
}

// GetJSON is like [Tx.GetJSON].
func (v *View) GetJSON(ctx context.Context, keyspace *Client, key string, target any) (found bool, err error) {
	return v.tx.GetJSON(ctx, keyspace, key, target)
}

// Counter reads a counter.
func (v *View) Counter(ctx context.Context, keyspace *Client, key string) (int64, error) {
	return v.tx.Counter(ctx, keyspace, key)
}

// GetMany reads any number of keys of any type, 1,024 at a time.
func (v *View) GetMany(ctx context.Context, keyspace *Client, keys []string) ([]State, error) {
	return v.tx.GetMany(ctx, keyspace, keys)
}

// Scan takes the options of [Tx.Scan]. It fails beyond 10,000 rows or 4 MiB: set a [Limit], and
// continue with [After].
func (v *View) Scan(ctx context.Context, keyspace *Client, prefix string, opts ...Option) ([]Entry, error) {
	return v.tx.Scan(ctx, keyspace, prefix, opts...)
}
