package latitude

import (
	"bytes"
	"context"
	"iter"
	"math"

	pb "latitude.invalid/sdk/latitudepb"
)

const scanPageRows = 1000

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
	many := &pb.GetMany{Keys: toBytes(keys)}
	reply, err := c.run(ctx, Op{opts: opts, takes: unusedTTL, build: func(*options) *pb.Command {
		return &pb.Command{Operation: &pb.Command_GetMany{GetMany: many}}
	}})
	if count := len(reply.GetGetMany().GetResults()); err == nil && count != len(keys) {
		return nil, newError("INTERNAL", "the node returned %d results for %d keys", count, len(keys))
	}
	return reply, err
}

// Scan yields the keys with a prefix in order, and ends after an error. Each page is a read of its
// own. It takes [Where], [Start], [End], [Limit], [Reverse] and [KeysOnly].
func (c *Client) Scan(ctx context.Context, prefix string, opts ...Option) iter.Seq2[Entry, error] {
	return func(yield func(Entry, error) bool) {
		o, err := c.options(opts, callOptions|spanOptions|scanOptions|filterOption|unusedTTL)
		if err != nil {
			yield(Entry{}, err)
			return
		}
		left := math.MaxInt
		if o.limit != nil {
			left = *o.limit
		}
		scan := &pb.Scan{Reverse: o.reverse, KeysOnly: o.keysOnly}
		scan.Start, scan.End = o.span(prefix)
		for left > 0 && (scan.End == nil || bytes.Compare(scan.Start, scan.End) < 0) {
			scan.Limit = uint32(min(left, scanPageRows))
			command := &pb.Command{Operation: &pb.Command_Scan{Scan: scan}}
			if len(o.filter) > 0 {
				command.Operation = &pb.Command_Query{Query: &pb.Query{Scan: scan, Filter: o.filter}}
			}
			reply, err := c.runWith(ctx, command, o)
			if err != nil {
				yield(Entry{}, err)
				return
			}
			page := reply.GetScan()
			warn(page.GetWarnings()...)
			for _, row := range page.GetRows() {
				if !yield(entryOf(string(row.Key), row, reply), nil) {
					return
				}
				left--
			}
			switch {
			case page.GetResume() == nil:
				return
			case scan.Reverse:
				scan.End = page.Resume
			default:
				scan.Start = page.Resume
			}
		}
	}
}
