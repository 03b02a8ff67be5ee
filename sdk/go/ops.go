package latitude

import pb "latitude.invalid/sdk/latitudepb"

// An Op is an operation for [Client.Batch] or a transaction. Each takes the options of the
// method with the same name.
type Op struct {
	// The key of a get.
	key  string
	opts []Option
	// The kinds of options that it takes in addition to those of any call.
	takes optionKind
	build func(*options) *pb.Command
	err   error
}

func (op Op) check() error {
	if op.build == nil && op.err == nil {
		return invalid("the operation is empty: make it with a function such as OpPut")
	}
	return op.err
}

// OpGet is [Client.Get] for a batch.
func OpGet(key string, opts ...Option) Op {
	return Op{key: key, opts: opts, takes: unusedTTL, build: func(*options) *pb.Command {
		return &pb.Command{Operation: &pb.Command_Get{Get: &pb.Get{Key: []byte(key)}}}
	}}
}

// OpPut is [Client.Put] for a batch or a transaction.
func OpPut(key string, value []byte, opts ...Option) Op {
	return Op{opts: opts, takes: ttlOption | keepExpiryOption | siblingsOption, build: func(o *options) *pb.Command {
		put := &pb.Put{Key: []byte(key), Value: value, Context: o.siblings}
		if o.keepsExpiry {
			return &pb.Command{Operation: &pb.Command_PutKeepingExpiry{PutKeepingExpiry: put}}
		}
		return &pb.Command{Operation: &pb.Command_Put{Put: put}}
	}}
}

// OpDelete is [Client.Delete] for a batch or a transaction.
func OpDelete(key string, opts ...Option) Op {
	return Op{opts: opts, takes: unusedTTL | siblingsOption, build: func(o *options) *pb.Command {
		return &pb.Command{Operation: &pb.Command_Delete{Delete: &pb.Delete{Key: []byte(key), Context: o.siblings}}}
	}}
}

// OpCompareAndSet is [Client.CompareAndSet] for a batch.
func OpCompareAndSet(expected Condition, value []byte, opts ...Option) Op {
	return swap(expected, present(value), opts, ttlOption|keepExpiryOption)
}

// OpCompareAndDelete is [Client.CompareAndDelete] for a batch.
func OpCompareAndDelete(expected Condition, opts ...Option) Op {
	return swap(expected, nil, opts, unusedTTL)
}

func swap(expected Condition, value []byte, opts []Option, takes optionKind) Op {
	swap := &pb.CompareAndSet{Key: expected.raw.GetKey(), NewValue: value}
	switch state := expected.raw.GetExpected().(type) {
	case *pb.Condition_Value:
		swap.Expected = &pb.CompareAndSet_Value{Value: state.Value}
	case *pb.Condition_Version:
		swap.Expected = &pb.CompareAndSet_Version{Version: state.Version}
	case *pb.Condition_Exists:
		if !state.Exists {
			swap.Expected = &pb.CompareAndSet_Absent{Absent: true}
		}
	}
	if swap.Expected == nil {
		return Op{err: invalid("this call takes IfValue, IfVersion or IfAbsent: use Transact for other conditions")}
	}
	return Op{opts: opts, takes: takes, build: func(o *options) *pb.Command {
		if o.keepsExpiry {
			return &pb.Command{Operation: &pb.Command_CompareAndSetKeepingExpiry{CompareAndSetKeepingExpiry: swap}}
		}
		return &pb.Command{Operation: &pb.Command_CompareAndSet{CompareAndSet: swap}}
	}}
}

// OpAdd is [Client.Add] for a batch or a transaction. [Client.Transact] takes no bounds.
func OpAdd(key string, amount int64, opts ...Option) Op {
	return Op{opts: opts, takes: ttlOption | boundOptions, build: func(o *options) *pb.Command {
		add := &pb.CounterAdd{Key: []byte(key), Amount: amount, Least: o.least, Most: o.most}
		return &pb.Command{Operation: &pb.Command_CounterAdd{CounterAdd: add}}
	}}
}

// OpReset is [Client.Reset] for a batch or a transaction.
func OpReset(key string, opts ...Option) Op {
	return Op{opts: opts, takes: ttlOption, build: func(*options) *pb.Command {
		return &pb.Command{Operation: &pb.Command_CounterReset{CounterReset: &pb.CounterReset{Key: []byte(key)}}}
	}}
}

// OpSetAdd is [Client.SetAdd] for a batch or a transaction.
func OpSetAdd(key, element string, opts ...Option) Op {
	return Op{opts: opts, takes: ttlOption, build: func(*options) *pb.Command {
		add := &pb.SetAdd{Key: []byte(key), Element: []byte(element)}
		return &pb.Command{Operation: &pb.Command_SetAdd{SetAdd: add}}
	}}
}

// OpSetRemove is [Client.SetRemove] for a batch or a transaction.
func OpSetRemove(key, element string, opts ...Option) Op {
	return Op{opts: opts, takes: ttlOption, build: func(*options) *pb.Command {
		remove := &pb.SetRemove{Key: []byte(key), Element: []byte(element)}
		return &pb.Command{Operation: &pb.Command_SetRemove{SetRemove: remove}}
	}}
}

// OpMapPut is [Client.MapPut] for a batch or a transaction.
func OpMapPut(key, field string, value []byte, opts ...Option) Op {
	return Op{opts: opts, takes: ttlOption, build: func(*options) *pb.Command {
		put := &pb.MapPut{Key: []byte(key), Field: []byte(field), Value: value}
		return &pb.Command{Operation: &pb.Command_MapPut{MapPut: put}}
	}}
}

// OpMapRemove is [Client.MapRemove] for a batch or a transaction.
func OpMapRemove(key, field string, opts ...Option) Op {
	return Op{opts: opts, takes: ttlOption, build: func(*options) *pb.Command {
		remove := &pb.MapRemove{Key: []byte(key), Field: []byte(field)}
		return &pb.Command{Operation: &pb.Command_MapRemove{MapRemove: remove}}
	}}
}

// OpEnable is [Client.Enable] for a batch or a transaction.
func OpEnable(key string, opts ...Option) Op {
	return Op{opts: opts, takes: ttlOption, build: func(*options) *pb.Command {
		return &pb.Command{Operation: &pb.Command_FlagEnable{FlagEnable: &pb.FlagEnable{Key: []byte(key)}}}
	}}
}

// OpDisable is [Client.Disable] for a batch or a transaction.
func OpDisable(key string, opts ...Option) Op {
	return Op{opts: opts, takes: ttlOption, build: func(*options) *pb.Command {
		return &pb.Command{Operation: &pb.Command_FlagDisable{FlagDisable: &pb.FlagDisable{Key: []byte(key)}}}
	}}
}
