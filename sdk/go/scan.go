package latitude

import (
	"context"
	"iter"
	"math"

	pb "latitude.invalid/sdk/latitudepb"
)

const (
	scanPageRows = 1000
	// The most rows of a snapshot, and of a scan in a transaction.
	scanRowsMax = 10_000
)

// Scan yields the keys with a prefix in order, and ends after an error. Each page is a read of its
// own. It takes [Where], [Start], [End], [After], [Limit], [Reverse], [KeysOnly] and [Snapshot].
func (c *Client) Scan(ctx context.Context, prefix string, opts ...Option) iter.Seq2[Entry, error] {
	return func(yield func(Entry, error) bool) {
		o, err := c.options(opts, callOptions|spanOptions|scanOptions|filterOption|snapshotOption|unusedTTL)
		if err != nil {
			yield(Entry{}, err)
			return
		}
		c := c.pinned()
		for unread := o.cursor(prefix); !unread.isDone(); {
			reply, isSnapshot, err := c.nextPage(ctx, &unread, nil, o)
			if err != nil {
				yield(Entry{}, err)
				return
			}
			warn(reply.GetScan().GetWarnings()...)
			for _, row := range reply.GetScan().GetRows() {
				entry := entryOf(string(row.Key), row, reply)
				entry.Snapshot = isSnapshot
				if !yield(entry, nil) {
					return
				}
			}
		}
	}
}

// A cursor has the rows that a scan has still to read.
type cursor struct {
	keySpan
	reverse, keysOnly, hasAdvanced bool
	limit                          int
	// notClosed is true if the pages so far may lack a dependency.
	notClosed bool
	// pin is not nil if the pages must show one moment. It is empty until the first page has named that.
	pin []byte
}

// cursor warns if the options allow no row.
func (o *options) cursor(prefix string) cursor {
	start, end := o.span(prefix)
	unread := cursor{keySpan: keySpan{start, end}.after(o.after, o.reverse), reverse: o.reverse, keysOnly: o.keysOnly, limit: math.MaxInt}
	if o.limit != nil {
		unread.limit = *o.limit
	}
	switch {
	case unread.limit < 0:
		warn("a negative Limit selects no key: omit it to read all keys")
	case end != nil && len(end) == 0:
		warn("an empty End selects no key: omit it to read to the last key")
	case end != nil && string(start) > string(end):
		warn("the bounds select no key: Start must be below End, also in reverse, and both include the prefix")
	}
	return unread
}

func (c *cursor) isDone() bool { return c.limit <= 0 || c.isEmpty() }

func (c *cursor) request(rows int) *pb.Scan {
	return &pb.Scan{Start: c.start, End: c.end, Reverse: c.reverse, KeysOnly: c.keysOnly, Limit: uint32(rows)}
}

func (c *cursor) advance(page *pb.ScanResult, rows int) {
	c.limit, c.hasAdvanced = c.limit-rows, true
	switch {
	case page.GetResume() == nil:
		c.limit = 0
	case c.reverse:
		c.end = page.Resume
	default:
		c.start = page.Resume
	}
}

// nextPage reads a page, and reports whether the whole scan is a snapshot. With [Snapshot], it fails
// unless that is so.
func (c *Client) nextPage(ctx context.Context, unread *cursor, reduce *pb.Reduction, o *options) (reply *pb.Reply, isSnapshot bool, err error) {
	rows, isFirst := min(unread.limit, scanPageRows), !unread.hasAdvanced
	if o.snapshot && unread.limit > scanRowsMax {
		rows = 0 // All rows.
	} else if o.snapshot {
		rows = unread.limit
	}
	scan := unread.request(rows)
	// Without a pin, two pages are never one snapshot, so later ones need not be full.
	scan.Snapshot, scan.FullPage, scan.Pin = o.snapshot, isFirst && !o.snapshot, unread.pin
	command := scanCommand(scan)
	if len(o.filter) > 0 || reduce != nil {
		command.Operation = &pb.Command_Query{Query: &pb.Query{Scan: scan, Filter: o.filter, Reduce: reduce}}
	}
	if reply, err = c.runWith(ctx, command, o); err != nil {
		return nil, false, err
	}
	page := reply.GetScan()
	unread.advance(page, len(page.GetRows()))
	if unread.pin = page.GetPin(); len(unread.pin) == 0 {
		unread.pin = nil
	}
	if o.snapshot && !unread.isDone() {
		return nil, false, newError("BATCH_TOO_LARGE", "the snapshot does not fit one page: read fewer keys")
	}
	if receipt := reply.GetReceipt(); receipt != nil {
		// A node cannot know that a last page had others before it.
		unread.notClosed = unread.notClosed || receipt.NotClosed || (!isFirst && receipt.LevelGiven == pb.Level_LEVEL_CAUSAL)
		receipt.NotClosed = unread.notClosed
	}
	return reply, unread.pin != nil || (isFirst && page.GetSnapshot() && unread.isDone()), nil
}

// readPage sends one scan with the defaults of the handle.
func (c *Client) readPage(ctx context.Context, scan *pb.Scan) (*pb.Reply, error) {
	return c.run(ctx, Op{build: func(*options) *pb.Command { return scanCommand(scan) }})
}

func scanCommand(scan *pb.Scan) *pb.Command {
	return &pb.Command{Operation: &pb.Command_Scan{Scan: scan}}
}
