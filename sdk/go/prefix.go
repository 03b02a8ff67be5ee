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
	strict := c.pinned().Keyspace(c.keyspace, Strict, Accept(), Timeout(o.timeout))
	if o, err = strict.options(nil, callOptions); err != nil {
		return 0, err
	}
	for page := []byte(nil); ; {
		request := &pb.DeletePrefix{Prefix: []byte(prefix), Page: page}
		reply, err := strict.runWith(ctx, &pb.Command{Operation: &pb.Command_DeletePrefix{DeletePrefix: request}}, o)
		if err != nil {
			if deleted > 0 {
				err = unfinished(err, fmt.Sprintf("%d keys are deleted", deleted))
			}
			return deleted, err
		}
		deleted += reply.GetDeletePrefix().GetDeleted()
		if page = reply.GetDeletePrefix().GetNextPage(); len(page) == 0 {
			return deleted, nil
		}
	}
}
