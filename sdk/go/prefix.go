package latitude

import (
	"cmp"
	"context"
	"fmt"
	"sync"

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
	strict := c.pinned().Keyspace(c.keyspace, Strict, Accept(), Timeout(o.timeout))
	strict.deletedPrefixLen = uint32(len(prefix))
	deletion := prefixDeletion{client: strict, unread: o.cursor(prefix)}
	err = deletion.run(ctx)
	if deletion.deleted > 0 {
		err = unfinished(err, fmt.Sprintf("%d keys are deleted", deletion.deleted))
	}
	return deletion.deleted, err
}

// A prefixDeletion is the state of one call of DeletePrefix.
type prefixDeletion struct {
	client *Client
	unread cursor
	// remove suits the type of the keyspace. It is nil until a page has a key.
	remove  func(key string, opts ...Option) Op
	deleted uint64
}

// run reads the next page during the deletes, so a page costs one round trip.
func (d *prefixDeletion) run(ctx context.Context) error {
	rows, err := d.nextRows(ctx)
	for err == nil && (len(rows) > 0 || !d.unread.isDone()) {
		var next []*pb.Row
		var readErr error
		var ahead sync.WaitGroup
		ahead.Go(func() { next, readErr = d.nextRows(ctx) })
		err = d.deleteRows(ctx, rows)
		ahead.Wait()
		rows, err = next, cmp.Or(err, readErr)
	}
	return err
}

func (d *prefixDeletion) nextRows(ctx context.Context) ([]*pb.Row, error) {
	if d.unread.isDone() {
		return nil, nil
	}
	reply, err := d.client.readPage(ctx, d.unread.request(batchWindow))
	if err != nil {
		return nil, err
	}
	rows := reply.GetScan().GetRows()
	d.unread.advance(reply.GetScan(), len(rows))
	return rows, nil
}

func (d *prefixDeletion) deleteRows(ctx context.Context, rows []*pb.Row) error {
	if d.remove == nil && len(rows) > 0 {
		first, err := d.client.run(ctx, OpGet(string(rows[0].Key)))
		if err != nil {
			return err
		}
		d.remove = OpDelete
		// A flag has no delete: it is absent when it is off.
		if _, isFlag := first.GetGet().GetTyped().GetValue().(*pb.TypedValue_Flag); isFlag {
			d.remove = OpDisable
		}
	}
	ops := make([]Op, len(rows))
	for i, row := range rows {
		ops[i] = d.remove(string(row.Key))
	}
	results, err := d.client.Batch(ctx, ops)
	for _, result := range results {
		if result.Err == nil {
			d.deleted++
		}
	}
	return err
}
