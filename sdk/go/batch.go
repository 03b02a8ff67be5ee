package latitude

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
)

// The operations of a batch that are in flight together.
const batchWindow = 256

// A Result is the result of one operation of a batch: Entry for a get, Written for a write, or Err.
type Result struct {
	Entry   Entry
	Written Written
	Err     error
}

// Batch runs independent operations concurrently, in no order. opts are their defaults. A batch is
// not atomic, so it always returns a result for each operation. Its error is that of a failed
// operation, and of one with an unknown outcome if there is any.
func (c *Client) Batch(ctx context.Context, ops []Op, opts ...Option) ([]Result, error) {
	c = c.pinned().Keyspace(c.keyspace, opts...)
	results := make([]Result, len(ops))
	var taken atomic.Int64
	var workers sync.WaitGroup
	for range min(len(ops), batchWindow) {
		workers.Go(func() {
			for i := taken.Add(1) - 1; i < int64(len(ops)); i = taken.Add(1) - 1 {
				results[i] = c.result(ctx, ops[i])
			}
		})
	}
	workers.Wait()
	var first error
	for _, result := range results {
		if errors.Is(result.Err, ErrUnknownOutcome) {
			return results, result.Err
		}
		if first == nil {
			first = result.Err
		}
	}
	return results, first
}

func (c *Client) result(ctx context.Context, op Op) Result {
	reply, err := c.run(ctx, op)
	if err != nil {
		return Result{Err: err}
	}
	if found := reply.GetGet(); found != nil {
		return Result{Entry: entryOf(op.key, found, reply)}
	}
	return Result{Written: writtenOf(reply)}
}
