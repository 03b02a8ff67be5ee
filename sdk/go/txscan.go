package latitude

import (
	"bytes"
	"cmp"
	"context"
	"slices"

	"google.golang.org/protobuf/proto"

	pb "latitude.invalid/sdk/latitudepb"
)

// The most bytes of keys and values that a range checks for a transaction.
const scanBytesMax = 4 << 20

// Scan is like [Client.Scan], with this transaction's puts and deletes of registers. The function
// runs again if a key appears, changes or goes in the span, up to the last row within the limit. It
// takes [Start], [End], [After], [Limit], [Reverse] and [KeysOnly].
func (tx *Tx) Scan(ctx context.Context, keyspace *Client, prefix string, opts ...Option) ([]Entry, error) {
	o, invalidOption := options{}.with(opts, spanOptions|scanOptions)
	name, err := tx.client.keyspaceName(keyspace)
	if err = cmp.Or(err, invalidOption); err != nil {
		return nil, err
	}
	scan := o.cursor(prefix)
	buffered, err := tx.bufferedIn(name, scan.keySpan)
	if err != nil {
		return nil, err
	}
	if err := tx.countReads(1); err != nil {
		return nil, err
	}
	entries, marks, err := tx.reader(name).scanMarked(ctx, scan, buffered)
	tx.protect(name, marks)
	if err = cmp.Or(err, tx.countReads(-1)); err != nil {
		return nil, err
	}
	return entries, nil
}

// bufferedIn returns copies of the registers that the transaction has written in a span.
func (tx *Tx) bufferedIn(name string, span keySpan) (map[string]*pb.GetResult, error) {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	buffered := map[string]*pb.GetResult{}
	for target, index := range tx.written {
		if target.keyspace == name && span.contains(target.key) {
			state := registerAfter(tx.writes[index])
			if state == nil {
				return nil, invalid(readAfterWrite, target)
			}
			buffered[target.key] = proto.CloneOf(state)
		}
	}
	return buffered, nil
}

// protect adds conditions on spans. The earliest mark of a span also protects its later scans.
func (tx *Tx) protect(name string, marks []*pb.SpanMark) {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	for _, mark := range marks {
		isProtected := slices.ContainsFunc(tx.conditions, func(condition *pb.CommitCondition) bool {
			known := condition.Condition.GetSpan()
			return known != nil && known.KeyspaceId == mark.KeyspaceId && known.Mark <= mark.Mark &&
				bytes.Equal(known.Start, mark.Start) && bytes.Equal(known.End, mark.End)
		})
		if !isProtected {
			unchanged := &pb.Condition{Expected: &pb.Condition_Span{Span: mark}}
			tx.conditions = append(tx.conditions, &pb.CommitCondition{Keyspace: name, Condition: unchanged})
		}
	}
}

// scanMarked returns the rows that a transaction sees, and the marks that protect them.
func (c *Client) scanMarked(ctx context.Context, scan cursor, buffered map[string]*pb.GetResult) (entries []Entry, marks []*pb.SpanMark, err error) {
	if scan.isDone() {
		return nil, nil, nil
	}

	// Only rows that the transaction has not written count here, so the merged rows end within the
	// part that was read.
	var reply *pb.Reply
	for unread, size := scan, 0; !unread.isDone(); {
		request := unread.request(min(unread.limit, scanPageRows-len(buffered)) + len(buffered))
		request.ReportMarks = true
		if reply, err = c.readPage(ctx, request); err != nil {
			return nil, nil, err
		}
		page, earlier := reply.GetScan(), len(entries)
		if len(page.GetMarks()) == 0 {
			return nil, nil, notEnabled("a scan in a transaction")
		}
		for _, row := range page.Rows {
			if row.Typed != nil && len(buffered) > 0 {
				return nil, nil, invalid("the transaction scans a key after writing it, which only registers allow")
			}
			if buffered[string(row.Key)] == nil && len(entries) < scan.limit {
				entries = append(entries, entryOf(string(row.Key), row, reply))
				size += len(row.Key) + len(row.Value) + proto.Size(row.Typed)
			}
		}
		marks = append(marks, page.Marks...)
		if len(entries) > scanRowsMax || size > scanBytesMax {
			return nil, nil, newError("BATCH_TOO_LARGE", "the scan has read %d rows and %d bytes, but the limits in a transaction are %d and %d",
				len(entries), size, scanRowsMax, scanBytesMax)
		}
		unread.advance(page, len(entries)-earlier)
	}

	for key, state := range buffered {
		if scan.keysOnly {
			state.Value = nil
		}
		if state.Version != nil {
			entries = append(entries, entryOf(key, state, reply))
		}
	}
	slices.SortFunc(entries, func(a, b Entry) int { return cmp.Compare(a.Key, b.Key) })
	if scan.reverse {
		slices.Reverse(entries)
	}
	if len(entries) < scan.limit {
		return entries, marks, nil
	}
	// A change beyond the limit cannot affect the result, so it must not cause a conflict.
	return entries[:scan.limit], clip(marks, scan.through(entries[scan.limit-1].Key, scan.reverse)), nil
}

func clip(marks []*pb.SpanMark, seen keySpan) (clipped []*pb.SpanMark) {
	for _, mark := range marks {
		if part := spanOf(mark).intersect(seen); !part.isEmpty() {
			mark.Start, mark.End = part.start, part.end
			clipped = append(clipped, mark)
		}
	}
	return clipped
}
