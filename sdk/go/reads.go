package latitude

import (
	"cmp"
	"context"

	pb "latitude.invalid/sdk/latitudepb"
)

// Get reads a key. A key that does not exist is not an error: see [State.Found].
func (c *Client) Get(ctx context.Context, key string, opts ...Option) (Entry, error) {
	reply, err := c.run(ctx, OpGet(key, opts...))
	if err != nil {
		return Entry{}, err
	}
	return entryOf(key, reply.GetGet(), reply), nil
}

// GetMany reads up to 128 keys. At strict and sequential, the results are those of one moment.
func (c *Client) GetMany(ctx context.Context, keys []string, opts ...Option) ([]Entry, error) {
	if len(keys) == 0 {
		_, err := c.options(opts, callOptions|unusedTTL)
		return nil, err
	}
	reply, err := c.getMany(ctx, keys, opts...)
	if err != nil {
		return nil, err
	}
	entries := make([]Entry, len(keys))
	for i, result := range reply.GetGetMany().Results {
		entries[i] = entryOf(keys[i], result, reply)
		entries[i].changed = result.Changed
	}
	return entries, nil
}

// getMany returns a reply with one result for each key.
func (c *Client) getMany(ctx context.Context, keys []string, opts ...Option) (*pb.Reply, error) {
	reply, err := c.run(ctx, Op{opts: opts, takes: unusedTTL, build: func(*options) *pb.Command { return getManyCommand(keys) }})
	return reply, cmp.Or(err, checkResults(reply, keys))
}

func getManyCommand(keys []string) *pb.Command {
	return &pb.Command{Operation: &pb.Command_GetMany{GetMany: &pb.GetMany{Keys: toBytes(keys)}}}
}

func checkResults(reply *pb.Reply, keys []string) error {
	if count := len(reply.GetGetMany().GetResults()); count != len(keys) {
		return newError("INTERNAL", "the node returned %d results for %d keys", count, len(keys))
	}
	return nil
}
