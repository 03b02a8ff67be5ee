package latitude

import (
	"cmp"
	"context"

	pb "latitude.invalid/sdk/latitudepb"
)

// A Condition is the expected state of a key.
type Condition struct {
	raw *pb.Condition
	err error
}

func (c Condition) check() error {
	if c.raw == nil {
		return cmp.Or[error](c.err, invalid("a condition is empty: make it with a function such as IfExists"))
	}
	return nil
}

// IfExists holds if the key exists.
func IfExists(key string) Condition {
	return Condition{raw: &pb.Condition{Key: []byte(key), Expected: &pb.Condition_Exists{Exists: true}}}
}

// IfAbsent holds if the key does not exist.
func IfAbsent(key string) Condition {
	return Condition{raw: &pb.Condition{Key: []byte(key), Expected: &pb.Condition_Exists{Exists: false}}}
}

// IfValue holds if the register exists and has this value.
func IfValue(key string, value []byte) Condition {
	return Condition{raw: &pb.Condition{Key: []byte(key), Expected: &pb.Condition_Value{Value: value}}}
}

// IfVersion holds if the register has this version. The zero version is that of an absent key.
func IfVersion(key string, version Version) Condition {
	if version == (Version{}) {
		return IfAbsent(key)
	}
	return Condition{raw: &pb.Condition{Key: []byte(key), Expected: &pb.Condition_Version{Version: version.raw()}}}
}

// IfUnchanged holds if a key of any type has not changed since a strict or sequential
// [Client.GetMany] returned the entry.
func IfUnchanged(entry Entry) Condition {
	if entry.Found && entry.changed == 0 {
		return Condition{err: invalid("IfUnchanged needs an entry from GetMany at strict or sequential")}
	}
	return Condition{raw: &pb.Condition{Key: []byte(entry.Key), Expected: &pb.Condition_Changed{Changed: entry.changed}}}
}

// Transact applies all writes atomically if all conditions hold. All keys must be in one group. It
// takes [TTL], for the writes that have none of their own. [Client.Commit] takes any keys.
func (c *Client) Transact(ctx context.Context, conditions []Condition, writes []Op, opts ...Option) (Written, error) {
	if err := checkSize(len(conditions) + len(writes)); err != nil {
		return Written{}, err
	}
	transact := &pb.Transact{}
	for _, condition := range conditions {
		if err := condition.check(); err != nil {
			return Written{}, err
		}
		transact.Conditions = append(transact.Conditions, condition.raw)
	}
	for _, op := range writes {
		write, err := transactWrite(op)
		if err != nil {
			return Written{}, err
		}
		transact.Writes = append(transact.Writes, write)
	}
	return c.write(ctx, Op{opts: opts, takes: ttlOption, build: func(*options) *pb.Command {
		return &pb.Command{Operation: &pb.Command_Transact{Transact: transact}}
	}})
}

func transactWrite(op Op) (*pb.TransactWrite, error) {
	if err := op.check(); err != nil {
		return nil, err
	}
	o, err := options{}.with(op.opts, op.takes)
	if err != nil {
		return nil, err
	}
	// An operation has the same field name in both messages.
	write := &pb.TransactWrite{TtlMs: o.ttl}
	from, to := op.build(o).ProtoReflect(), write.ProtoReflect()
	operation := from.WhichOneof(from.Descriptor().Oneofs().ByName("operation"))
	field := to.Descriptor().Fields().ByName(operation.Name())
	if field == nil {
		return nil, invalid("a transaction cannot have `%s`: use a condition", operation.Name())
	}
	to.Set(field, from.Get(operation))
	return write, nil
}
