package latitude

import (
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
	buffered, err := tx.bufferedIn(name, scan)
	if err != nil {
		return nil, err
	}
	if err := tx.countReads(1); err != nil {
		return nil, err
	}
	tx.abandonMomentIf(func(written *writtenKeys) bool { return written.hasKeyIn(name, scan.keySpan) })
	entries, err := tx.scanMerged(ctx, name, scan, buffered)
	if err = cmp.Or(err, tx.countReads(-1)); err != nil {
		return nil, err
	}
	return entries, nil
}

// bufferedIn returns copies of the written registers that can affect the result of a scan. Once puts
// fill its limit, further writes cannot.
func (tx *Tx) bufferedIn(name string, scan cursor) (map[string]*pb.GetResult, error) {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	buffered, puts, keys := map[string]*pb.GetResult{}, 0, slices.All(tx.sorted[name])
	if scan.reverse {
		keys = slices.Backward(tx.sorted[name])
	}
	for _, key := range keys {
		if puts >= scan.limit {
			break
		}
		if !scan.contains(key) {
			continue
		}
		state := registerAfter(tx.writes[tx.written[address{name, key}]])
		if state == nil {
			return nil, invalid(readAfterWrite, address{name, key})
		}
		if buffered[key] = proto.CloneOf(state); state.Version != nil {
			puts++
		}
	}
	return buffered, nil
}

// remember keeps copies of the stored rows among the entries for later reads. The conditions on the
// spans protect them.
func (tx *Tx) remember(name string, entries []Entry, rows map[string]*pb.Row) {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	for _, entry := range entries {
		if row, target := rows[entry.Key], (address{name, entry.Key}); row != nil && tx.reads[target] == nil {
			tx.reads[target] = proto.CloneOf(&pb.GetResult{Value: row.Value, Version: row.Version, Typed: row.Typed, Expiry: row.Expiry})
		}
	}
}

// protect adds the conditions of one scan. An earlier mark also protects the later scans within its
// span. The spans of one scan are disjoint, and are not compared with each other.
func (tx *Tx) protect(name string, marks []*pb.SpanMark) {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	earlier := tx.conditions
	for _, mark := range marks {
		isProtected := slices.ContainsFunc(earlier, func(condition *pb.CommitCondition) bool {
			known := condition.Condition.GetSpan()
			return known != nil && known.KeyspaceId == mark.KeyspaceId && known.Mark <= mark.Mark &&
				spanOf(known).covers(spanOf(mark))
		})
		if !isProtected {
			unchanged := &pb.Condition{Expected: &pb.Condition_Span{Span: mark}}
			tx.conditions = append(tx.conditions, &pb.CommitCondition{Keyspace: name, Condition: unchanged})
		}
	}
}

// scanMerged returns the rows that the function sees, and protects them.
func (tx *Tx) scanMerged(ctx context.Context, name string, scan cursor, buffered map[string]*pb.GetResult) (entries []Entry, err error) {
	if scan.isDone() {
		return nil, nil
	}
	deletes := 0
	for _, state := range buffered {
		if state.Version == nil {
			deletes++
		}
	}

	// Rows that the transaction has deleted do not count, so the merged rows end within the part that
	// was read.
	var reply *pb.Reply
	var marks []*pb.SpanMark
	rows := map[string]*pb.Row{}
	for unread, size := scan, 0; !unread.isDone(); {
		request := unread.request(min(unread.limit, scanPageRows-deletes) + deletes)
		request.ReportMarks = tx.hasCommit()
		if reply, err = tx.send(ctx, name, scanCommand(request)); err != nil {
			return nil, err
		}
		page, counted := reply.GetScan(), 0
		for _, row := range page.GetRows() {
			if row.Typed != nil && len(buffered) > 0 {
				return nil, invalid("the transaction scans a key after writing it, which only registers allow")
			}
			key := string(row.Key)
			own := buffered[key]
			if counted == unread.limit || own != nil && own.Version == nil {
				continue
			}
			if counted++; own == nil {
				entries, rows[key] = append(entries, entryOf(key, row, reply)), row
				size += len(row.Key) + len(row.Value) + proto.Size(row.Typed)
			}
		}
		marks = append(marks, page.GetMarks()...)
		if len(entries) > scanRowsMax || size > scanBytesMax {
			return nil, newError("BATCH_TOO_LARGE", "the scan has read %d rows and %d bytes, but the limits in a function are %d and %d",
				len(entries), size, scanRowsMax, scanBytesMax)
		}
		unread.advance(page, counted)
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
	if len(entries) >= scan.limit {
		// A change beyond the limit cannot affect the result, so it must not cause a conflict.
		entries, marks = entries[:scan.limit], clip(marks, scan.through(entries[scan.limit-1].Key, scan.reverse))
	}
	tx.protect(name, marks)
	if !scan.keysOnly {
		tx.remember(name, entries, rows)
	}
	return entries, nil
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
