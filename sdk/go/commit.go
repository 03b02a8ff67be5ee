package latitude

import (
	"cmp"
	"context"

	pb "latitude.invalid/sdk/latitudepb"
)

// The options of a transaction on any keys.
const commitOptions = timeoutOption | ackOption | receiptOption | traceOption

// The most conditions and writes of a transaction.
const itemsMax = 1024

// Changes are the conditions and writes of a [Client.Commit] in one keyspace.
type Changes struct {
	// Keyspace also gives the writes its default [TTL]. Its other options do not apply.
	Keyspace   *Client
	Conditions []Condition
	Writes     []Op
}

// Committed is the result of [Client.Commit]. Indexes count over all its [Changes].
type Committed struct {
	// Applied is false if a condition or a bound did not hold.
	Applied bool
	// Version is that of all written keys.
	Version Version
	// FailedCondition is the index of a condition that did not hold, or -1.
	FailedCondition int
	// FailedBound is the index among the writes of an add that would have left its bounds, or -1.
	FailedBound int
	Receipt     Receipt
}

// Commit applies all writes atomically if all conditions and bounds hold. The keys can be in any
// keyspaces. It takes [Timeout], [AckReplicas], [FullReceipt] and [Traceparent].
func (c *Client) Commit(ctx context.Context, changes []Changes, opts ...Option) (Committed, error) {
	o, err := c.options(opts, commitOptions)
	if err != nil {
		return Committed{}, err
	}
	commit := &pb.Commit{}
	for _, part := range changes {
		if err := c.addChanges(commit, part); err != nil {
			return Committed{}, err
		}
	}
	return c.commit(ctx, commit, o)
}

func (c *Client) addChanges(commit *pb.Commit, part Changes) error {
	name, err := c.keyspaceName(part.Keyspace)
	if err != nil {
		return err
	}
	for _, condition := range part.Conditions {
		if err := condition.check(); err != nil {
			return err
		}
		commit.Conditions = append(commit.Conditions, &pb.CommitCondition{Keyspace: name, Condition: condition.raw})
	}
	for _, op := range part.Writes {
		write, err := c.commitWrite(part.Keyspace, op)
		if err != nil {
			return err
		}
		commit.Writes = append(commit.Writes, write)
	}
	return nil
}

// checkSize names the number of items. A node cannot, because it stops counting at the limit.
func checkSize(items int) error {
	if items > itemsMax {
		return newError("BATCH_TOO_LARGE", "the transaction has %d conditions and writes, but the limit is %d: split it. "+
			"Each read or scan is a condition for each of its ranges, even an empty one, so give scans a lower bound",
			items, itemsMax)
	}
	return nil
}

func (c *Client) commit(ctx context.Context, commit *pb.Commit, o *options) (Committed, error) {
	if err := checkSize(len(commit.Conditions) + len(commit.Writes)); err != nil {
		return Committed{}, err
	}
	var first string
	switch {
	case len(commit.Conditions) > 0:
		first = commit.Conditions[0].Keyspace
	case len(commit.Writes) > 0:
		first = commit.Writes[0].Keyspace
	default:
		return Committed{}, invalid("the transaction is empty: add a condition or a write")
	}
	reply, err := c.Keyspace(first).runWith(ctx, &pb.Command{Operation: &pb.Command_Commit{Commit: commit}}, o)
	if err != nil {
		return Committed{}, err
	}
	raw := reply.GetCommit()
	result := Committed{raw.GetApplied(), versionOf(raw.GetVersion()), -1, -1, receiptOf(reply.Receipt)}
	switch cause := raw.GetFailed().(type) {
	case *pb.CommitResult_FailedCondition:
		result.FailedCondition = int(cause.FailedCondition)
	case *pb.CommitResult_FailedBound:
		result.FailedBound = int(cause.FailedBound)
	}
	isExplained := result.FailedCondition >= 0 || result.FailedBound >= 0
	if !result.Applied && !isExplained || result.FailedCondition >= len(commit.Conditions) || result.FailedBound >= len(commit.Writes) {
		failed := newError("INTERNAL", "the node's reply does not fit the transaction: report this bug")
		failed.Outcome = Unknown
		return Committed{}, failed
	}
	return result, nil
}

func (c *Client) commitWrite(keyspace *Client, op Op) (*pb.CommitWrite, error) {
	name, err := c.keyspaceName(keyspace)
	if err != nil {
		return nil, err
	}
	write, err := transactWrite(op)
	if err != nil {
		return nil, err
	}
	write.TtlMs = cmp.Or(write.TtlMs, keyspace.defaults.ttl)
	return &pb.CommitWrite{Keyspace: name, Write: write}, nil
}

func (c *Client) keyspaceName(keyspace *Client) (string, error) {
	if keyspace == nil {
		return "", invalid("the keyspace is nil: pass a handle such as db.Keyspace(name)")
	}
	if !c.nodes.sharesCluster(keyspace.nodes) {
		return "", invalid("a keyspace handle belongs to another cluster: use handles of the transaction's client")
	}
	return cmp.Or(keyspace.keyspace, "default"), keyspace.err
}
