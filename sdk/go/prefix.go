package latitude

import (
	"context"
	"fmt"

	pb "latitude.invalid/sdk/latitudepb"
)

// DeletePrefix deletes the keys with a prefix at level strict, and returns their number. It is not
// atomic, and concurrent writes can survive. After [ErrUnknownOutcome], call it again. It takes
// [Timeout], which limits each request.
func (c *Client) DeletePrefix(ctx context.Context, prefix string, opts ...Option) (deleted uint64, err error) {
	o, err := c.options(opts, timeoutOption)
	if err != nil {
		return 0, err
	}
	if prefix == "" {
		return 0, invalid("the prefix is empty, so it would match every key: name one, or drop the keyspace")
	}
	o.keysOnly = true
	strict := c.Keyspace(c.keyspace, Strict, Accept(), Timeout(o.timeout))
	for unread := o.cursor(prefix); err == nil && !unread.isDone(); {
		var results []Result
		results, err = strict.deletePage(ctx, &unread)
		for _, result := range results {
			if result.Err == nil {
				deleted++
			}
		}
	}
	if deleted > 0 {
		err = unfinished(err, fmt.Sprintf("%d keys are deleted", deleted))
	}
	return deleted, err
}

func (c *Client) deletePage(ctx context.Context, unread *cursor) ([]Result, error) {
	reply, err := c.readPage(ctx, unread.request(batchWindow))
	if err != nil {
		return nil, err
	}
	rows := reply.GetScan().GetRows()
	unread.advance(reply.GetScan(), len(rows))
	if len(rows) == 0 {
		return nil, nil
	}
	first, err := c.run(ctx, OpGet(string(rows[0].Key)))
	if err != nil {
		return nil, err
	}
	remove := OpDelete
	// A flag has no delete: it is absent when it is off.
	if _, isFlag := first.GetGet().GetTyped().GetValue().(*pb.TypedValue_Flag); isFlag {
		remove = OpDisable
	}
	ops := make([]Op, len(rows))
	for i, row := range rows {
		ops[i] = remove(string(row.Key))
	}
	return c.Batch(ctx, ops)
}
