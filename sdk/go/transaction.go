package latitude

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"latitude.invalid/sdk/internal/tracing"
	pb "latitude.invalid/sdk/latitudepb"
)

// The first and the longest pause before a transaction's function runs again.
const (
	rerunPauseFirst = 2 * time.Millisecond
	rerunPauseMax   = 500 * time.Millisecond
)

// The most keys of one GetMany.
const readKeysMax = 128

const (
	usedLate       = "the transaction is used after its function has returned: wait for each goroutine"
	readAfterWrite = "the transaction reads %v after writing it, which only a put or a delete of a register allows: read it first"
)

// refusedWrites are the refusals of a commit that depend on its writes, and so on the values that
// the function has read.
var refusedWrites = []Reason{
	"ARGUMENT_INVALID", "BATCH_TOO_LARGE", "KEY_EMPTY", "KEY_TOO_LONG", "KEYSPACE_UNKNOWN",
	"OVERFLOW", "PERMISSION_DENIED", "TYPE_MISMATCH", "VALUE_TOO_LARGE",
}

// A Tx is one run of the function of [Client.Transaction]. It is safe for concurrent use. The
// transaction fails if its function returns while a read is in flight. Once the commit is sent, a
// read fails, and a write only logs a warning.
//
// It takes no locks. Each key and each span that it reads becomes a condition of the commit, and its
// writes are buffered. An invalid write fails the transaction.
type Tx struct {
	client  *Client
	options *options
	// It is nil if the run makes ordinary reads.
	moment *moment
	// For a transaction at a moment: the keys that its session has written since the run began.
	sessionWrites *writtenKeys
	// It is nil without tracing.
	traceSpan tracing.Span
	// Only the goroutine of the function uses these two.
	outer           *Tx
	hasNestedWrites bool
	// Its reads of keys need no round, as in a transaction's first run. A commit must check them.
	mayBeStale atomic.Bool

	mu         sync.Mutex
	reads      map[address]*pb.GetResult
	conditions []*pb.CommitCondition
	writes     []*pb.CommitWrite
	// The index of each key's write.
	written map[address]int
	// The written keys of each keyspace, in order.
	sorted        map[string][]string
	readsInFlight int
	// A read has returned the result of an earlier one.
	hasReusedRead bool
	// Whether the function has returned.
	isClosed bool
	// The error of the first invalid write or late use.
	err error
}

type address struct{ keyspace, key string }

func (a address) String() string { return fmt.Sprintf("%q in keyspace %q", a.key, a.keyspace) }

// Transaction runs a function as one strictly serializable transaction. If the function fails, it
// writes nothing and returns that error. It takes the options of [Client.Commit].
//
// The function runs again if another client changes a key that it has read. Its first run may also
// read stale values. So it must have no other effects. Its error or panic reaches the caller only if
// its reads were current. It never runs again after an unknown outcome.
//
// A transaction inside the function commits separately, and cannot write a key that the function
// has read. After its writes, a conflict is an error instead of another run, unless it is
// [Repeatable].
//
// For a function that never writes, use [Client.Read].
func (c *Client) Transaction(ctx context.Context, function func(*Tx) error, opts ...Option) error {
	o, err := c.options(opts, commitOptions|repeatableOption)
	if err != nil {
		return err
	}
	o.level = pb.Level_LEVEL_STRICT
	return c.traceFunction(ctx, "transaction", func(ctx context.Context, trace *functionTrace) error {
		return c.forCheckedCall().runTransaction(ctx, trace, function, o)
	})
}

func (c *Client) runTransaction(ctx context.Context, trace *functionTrace, function func(*Tx) error, o *options) error {
	var next *moment
	// Each request has the whole timeout. A commit that is cut short would have an unknown outcome.
	deadline := deadlineOf(ctx, o.timeout)
	for pause := rerunPauseFirst; ; pause = min(2*pause, rerunPauseMax) {
		tx := c.newTx(o, next)
		tx.mayBeStale.Store(c.contendedCall == 0)
		trace.startRun(ctx, tx)
		changed, err := tx.runAndFinish(tx.inRun(ctx), function)
		trace.endRun()
		if changed == "" {
			return err
		}
		if err := tx.checkRepeatable(changed); err != nil {
			return err
		}
		if time.Until(deadline) <= pause || !sleep(ctx, pause/2+rand.N(pause/2)) {
			message := "other writes changed a key during every run of the transaction, last " + changed
			if len(tx.writes) == 0 {
				message += ": use Read, which has no conflicts"
			}
			return gaveUp(ctx, refusal("DEADLINE_EXCEEDED", message))
		}
		// The rows of a moment are older, so they fail a check more often. Every other run reads current ones.
		c = c.afterConflict()
		if next = nil; len(tx.writes) == 0 && tx.moment == nil {
			next = newMoment(false, nil)
		}
	}
}

func (c *Client) newTx(o *options, m *moment) *Tx {
	return &Tx{client: c, options: o, moment: m, reads: map[address]*pb.GetResult{}, written: map[address]int{}, sorted: map[string][]string{}}
}

// hasCommit is false inside a [View].
func (tx *Tx) hasCommit() bool { return tx.moment == nil || !tx.moment.isRequired }

// runAndFinish returns the results of finish. It checks the reads after a panic as after an error.
func (tx *Tx) runAndFinish(ctx context.Context, function func(*Tx) error) (changed string, err error) {
	hasReturned := false
	defer func() {
		if hasReturned {
			return
		}
		// The value is nil after runtime.Goexit.
		if value := recover(); value != nil {
			if changed, err = tx.finish(ctx, errPanicked); changed == "" && errors.Is(err, errPanicked) {
				// Here the stack still has the frames of the function.
				panic(value)
			}
		}
	}()
	failure := tx.run(function)
	hasReturned = true
	// A goroutine that the function has only started can show itself before the commit.
	runtime.Gosched()
	return tx.finish(ctx, failure)
}

func (tx *Tx) run(function func(*Tx) error) error {
	defer tx.enter()()
	defer tx.close()
	if tx.moment != nil && tx.hasCommit() {
		tx.sessionWrites = newWrittenKeys()
		defer tx.client.session.beginRecord(tx.sessionWrites)()
	}
	return function(tx)
}

func (tx *Tx) close() {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	tx.isClosed = true
	if tx.readsInFlight > 0 {
		tx.err = invalid(usedLate)
	}
}

// countReads changes the number of reads in flight. It fails once the function has returned.
func (tx *Tx) countReads(change int) error {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	if tx.isClosed {
		tx.err = invalid(usedLate)
		return tx.err
	}
	tx.readsInFlight += change
	return nil
}

// Get reads a register, or returns the value that this transaction has written to it. The value is
// nil if the key does not exist.
func (tx *Tx) Get(ctx context.Context, keyspace *Client, key string) ([]byte, error) {
	results, err := tx.read(ctx, keyspace, []string{key})
	if err != nil {
		return nil, err
	}
	if results[0].Typed != nil {
		return nil, newError("TYPE_MISMATCH", "the keyspace has no registers: use Counter or GetMany")
	}
	return stateOf(results[0], results[0].Version != nil).Value, nil
}

// Counter reads a counter.
func (tx *Tx) Counter(ctx context.Context, keyspace *Client, key string) (int64, error) {
	results, err := tx.read(ctx, keyspace, []string{key})
	if err != nil {
		return 0, err
	}
	if value, ok := results[0].Typed.GetValue().(*pb.TypedValue_Counter); ok {
		return value.Counter, nil
	}
	return 0, newError("TYPE_MISMATCH", "the keyspace has no counters: use Get or GetMany")
}

// GetMany reads keys of any type in parallel. After a write of this transaction, only a put or a
// delete of a register can be read.
func (tx *Tx) GetMany(ctx context.Context, keyspace *Client, keys []string) ([]State, error) {
	results, err := tx.read(ctx, keyspace, keys)
	var states []State
	for _, result := range results {
		states = append(states, stateOf(result, result.Version != nil))
	}
	return states, err
}

// Put writes a register. It replaces an earlier put or delete of the key, and takes [TTL] and
// [KeepExpiry].
func (tx *Tx) Put(keyspace *Client, key string, value []byte, opts ...Option) {
	tx.Write(keyspace, OpPut(key, value, opts...))
}

// Delete deletes a key.
func (tx *Tx) Delete(keyspace *Client, key string) { tx.Write(keyspace, OpDelete(key)) }

// Add adds to a counter or to a register. With [AtLeast] or [AtMost], the transaction can fail with
// [ErrOutOfBounds]. The function cannot read the key afterwards, and cannot have another write of it.
func (tx *Tx) Add(keyspace *Client, key string, amount int64, opts ...Option) {
	tx.Write(keyspace, OpAdd(key, amount, opts...))
}

// Write adds a write of any type. Except for puts and deletes, a key can have only one.
func (tx *Tx) Write(keyspace *Client, op Op) {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	tx.err = cmp.Or(tx.err, tx.buffer(keyspace, op))
}

func (tx *Tx) buffer(keyspace *Client, op Op) error {
	if tx.isClosed {
		warn(usedLate)
		return invalid(usedLate)
	}
	write, err := tx.client.commitWrite(keyspace, op)
	if err != nil {
		return err
	}
	// The caller may reuse its slices.
	write = proto.CloneOf(write)
	target := addressOf(write)
	switch index, isWritten := tx.written[target]; {
	case !isWritten:
		tx.written[target] = len(tx.writes)
		tx.writes = append(tx.writes, write)
		place, _ := slices.BinarySearch(tx.sorted[target.keyspace], target.key)
		tx.sorted[target.keyspace] = slices.Insert(tx.sorted[target.keyspace], place, target.key)
	case registerAfter(write) != nil && registerAfter(tx.writes[index]) != nil:
		keepExpiryOf(tx.writes[index].Write, write.Write)
		tx.writes[index] = write
	default:
		return invalid("the transaction writes %v twice: use one add or one edit", target)
	}
	return nil
}

// read returns copies, which the caller may change.
func (tx *Tx) read(ctx context.Context, keyspace *Client, keys []string) ([]*pb.GetResult, error) {
	name, err := tx.client.keyspaceName(keyspace)
	if err != nil {
		return nil, err
	}
	if err := tx.countReads(1); err != nil {
		return nil, err
	}
	tx.abandonMomentIf(func(written *writtenKeys) bool {
		return slices.ContainsFunc(keys, func(key string) bool { return written.hasKey(address{name, key}) })
	})
	err = tx.fetchAll(ctx, name, keys)
	if err := cmp.Or(err, tx.countReads(-1)); err != nil {
		return nil, err
	}
	tx.mu.Lock()
	defer tx.mu.Unlock()
	results := make([]*pb.GetResult, len(keys))
	for i, key := range keys {
		target := address{name, key}
		result := tx.reads[target]
		if index, isWritten := tx.written[target]; isWritten {
			if result = registerAfter(tx.writes[index]); result == nil || tx.reads[target].Typed != nil {
				return nil, invalid(readAfterWrite, target)
			}
		}
		results[i] = proto.CloneOf(result)
	}
	return results, nil
}

// abandonMomentIf abandons a transaction's moment before a read that includes a write of its own
// session. That also holds for a key that the run has read already: only the check notices that its
// value is old.
func (tx *Tx) abandonMomentIf(isWritten func(*writtenKeys) bool) {
	if tx.sessionWrites == nil {
		return
	}
	tx.client.session.recordsMu.Lock()
	defer tx.client.session.recordsMu.Unlock()
	if isWritten(tx.sessionWrites) {
		tx.moment.abandon()
	}
}

// send makes a read of this run in a keyspace.
func (tx *Tx) send(ctx context.Context, name string, read *pb.Command) (*pb.Reply, error) {
	o, deadline := tx.options, deadlineOf(ctx, tx.options.timeout)
	return tx.moment.read(ctx, func(opaque []byte) (*pb.Reply, error) {
		return tx.client.execute(tx.inRun(ctx), &pb.Command{
			Keyspace: name, Region: tx.client.nodes.target.region, Level: o.level, Receipt: o.receipt,
			Traceparent: o.traceparent, Moment: opaque, Operation: read.Operation,
			MayBeStale: read.GetGetMany() != nil && tx.mayBeStale.Load(),
		}, deadline)
	})
}

// fetchAll reads in parallel the keys that no earlier read or scan has returned.
func (tx *Tx) fetchAll(ctx context.Context, name string, keys []string) error {
	tx.mu.Lock()
	unread := slices.DeleteFunc(slices.Clone(keys), func(key string) bool { return tx.reads[address{name, key}] != nil })
	tx.hasReusedRead = tx.hasReusedRead || len(unread) < len(keys)
	tx.mu.Unlock()
	for together := range slices.Chunk(unread, itemsMax) {
		chunks := slices.Collect(slices.Chunk(together, readKeysMax))
		failures := make([]error, len(chunks))
		var others sync.WaitGroup
		for i := 1; i < len(chunks); i++ {
			others.Go(func() { failures[i] = tx.fetch(ctx, name, chunks[i]) })
		}
		failures[0] = tx.fetch(ctx, name, chunks[0])
		others.Wait()
		if err := cmp.Or(failures...); err != nil {
			return err
		}
	}
	return nil
}

func (tx *Tx) fetch(ctx context.Context, name string, keys []string) error {
	reply, err := tx.send(ctx, name, getManyCommand(keys))
	if err = cmp.Or(err, checkResults(reply, keys)); err != nil {
		return err
	}
	tx.mu.Lock()
	defer tx.mu.Unlock()
	for i, result := range reply.GetGetMany().Results {
		// A concurrent read may have come first.
		if key := keys[i]; tx.reads[address{name, key}] == nil && !tx.isClosed {
			tx.reads[address{name, key}] = result
			unchanged := &pb.Condition{Key: []byte(key), Expected: &pb.Condition_Changed{Changed: result.Changed}}
			tx.conditions = append(tx.conditions, &pb.CommitCondition{Keyspace: name, Condition: unchanged})
		}
	}
	return nil
}

// finish applies the writes unless the function has failed. If a key or a span has changed since it
// was read, it writes nothing and names that.
func (tx *Tx) finish(ctx context.Context, failure error) (changed string, err error) {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	if failure == nil {
		failure = tx.err
	}
	client := *tx.client
	if tx.hasReusedRead {
		// The commit must check even the session's latest writes.
		client.contendedCall = 0
	}
	if failure == nil && len(tx.writes) > 0 {
		var result Committed
		err := tx.announceWrites(ctx)
		if err == nil {
			result, err = client.commit(ctx, &pb.Commit{Conditions: tx.conditions, Writes: tx.writes}, tx.options)
		}
		if failed, ok := errors.AsType[*Error](err); ok && failed.Outcome == NotApplied && slices.Contains(refusedWrites, failed.Reason) {
			// If the check fails too, the first refusal explains more.
			changed, _ := tx.validate(ctx, &client)
			return changed, err
		}
		if err != nil {
			return "", err
		}
		if result.FailedBound < 0 {
			return tx.changedRead(result), nil
		}
		counter := addressOf(tx.writes[result.FailedBound])
		failure = newError(ErrOutOfBounds, "the add would take %v out of bounds: nothing was written", counter)
	}
	// Exact replies show one position of one log, so they need no check.
	if _, isLost := tx.moment.state(); len(tx.writes) == 0 && !isLost {
		return "", failure
	}
	// A result or a failure counts only if the reads that led to it are current.
	changed, err = tx.validate(ctx, &client)
	return changed, cmp.Or(err, failure)
}

// validate names a key or a span that has changed since it was read. The caller holds tx.mu.
func (tx *Tx) validate(ctx context.Context, client *Client) (changed string, err error) {
	if len(tx.conditions) == 0 {
		return "", nil
	}
	result, err := client.commit(ctx, &pb.Commit{Conditions: tx.conditions}, tx.options)
	if tx.mayBeStale.Load() && len(tx.reads) > 0 && errors.Is(err, Reason("BATCH_TOO_LARGE")) {
		// With current values, the function might have read fewer keys.
		return tx.changedRead(Committed{}), nil
	}
	if err != nil {
		if failed, ok := errors.AsType[*Error](err); ok {
			failed.Outcome = NotApplied // The request has no writes.
		}
		return "", err
	}
	return tx.changedRead(result), nil
}

// changedRead names the key or the span of the failed condition, if there is one.
func (tx *Tx) changedRead(result Committed) string {
	if result.Applied {
		return ""
	}
	failed := tx.conditions[result.FailedCondition]
	if span := failed.Condition.GetSpan(); span != nil {
		return "the span from " + address{failed.Keyspace, string(span.Start)}.String()
	}
	return address{failed.Keyspace, string(failed.Condition.Key)}.String()
}

func addressOf(write *pb.CommitWrite) address { return address{write.Keyspace, keyOf(write.Write)} }

// keepExpiryOf makes a put with [KeepExpiry] keep the expiry of the earlier write that it replaces.
func keepExpiryOf(earlier, later *pb.TransactWrite) {
	put := later.GetPutKeepingExpiry()
	if put == nil {
		return
	}
	if earlier.GetPutKeepingExpiry() == nil {
		later.Operation = &pb.TransactWrite_Put{Put: put}
	}
	if earlier.GetDelete() == nil {
		later.TtlMs = earlier.TtlMs
	}
}

// registerAfter returns the state of a register after a put or a delete, and nil for any other write.
func registerAfter(write *pb.CommitWrite) *pb.GetResult {
	if put := cmp.Or(write.Write.GetPut(), write.Write.GetPutKeepingExpiry()); put != nil && len(put.Context) == 0 {
		return &pb.GetResult{Value: put.Value, Version: &pb.Version{}}
	}
	if remove := write.Write.GetDelete(); remove != nil && len(remove.Context) == 0 {
		return &pb.GetResult{}
	}
	return nil
}
