package latitude

import (
	"bytes"
	"math/big"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/reflect/protoreflect"

	pb "latitude.invalid/sdk/latitudepb"
)

// A Version identifies the write of a value. Versions can be compared with ==.
type Version struct {
	// Time is a hybrid logical timestamp. The higher one wins.
	Time uint64
	// Node is set for a strict or sequential write, and Client for a causal or eventual one.
	Node     uint32
	Client   [16]byte
	Sequence uint64
}

// A Receipt reports how a call was served.
type Receipt struct {
	// Level is weaker than requested only if [Accept] listed it.
	Level  Level
	Node   uint32
	Region string
	// Role is that of the serving replica, such as "leader" or "follower".
	Role string
	// Raw has all fields. Most of them need [FullReceipt].
	Raw *pb.Receipt
	// NotClosed is true if a causal [Client.Scan] or [Client.GetMany] may show a write without its
	// dependencies.
	NotClosed bool
	// Superseded is true if a causal or eventual remove has left a younger add. With [FullReceipt], it is
	// also true if a put is known to lose to a later write.
	Superseded bool
}

// Stages returns the time that the call spent in each stage on the nodes, such as "sync". It needs
// [FullReceipt].
func (r Receipt) Stages() map[string]time.Duration {
	stages := map[string]time.Duration{}
	r.Raw.GetStages().ProtoReflect().Range(func(stage protoreflect.FieldDescriptor, spent protoreflect.Value) bool {
		stages[strings.TrimSuffix(string(stage.Name()), "_us")] = time.Duration(spent.Uint()) * time.Microsecond
		return true
	})
	return stages
}

// The roles, by their numbers in the protocol.
var roles = []string{"", "leader", "follower", "learner"}

// A State is the content of a key. The type of its keyspace decides which field has it.
type State struct {
	// Found is true if the key exists.
	Found   bool
	Version Version
	// Expires is true if the key expires. TTL is the time until then.
	Expires bool
	TTL     time.Duration

	// Value is the value of a register.
	Value []byte
	// Counter is the sum of a counter, or the integer in a register, or else 0.
	Counter int64
	// ExactCounter is nil unless the sum exceeds 64 bits. Counter then has the nearest limit. Only an
	// [Event] can have such a sum: other reads fail with the reason OVERFLOW.
	ExactCounter *big.Int
	// Elements are those of a set, in order.
	Elements []string
	Fields   map[string][]byte
	Flag     bool
	// Siblings are the values that were written concurrently. Pass Context to [Replacing].
	Siblings [][]byte
	Context  []byte
}

// An Entry is a key that was read.
type Entry struct {
	Key string
	State
	Receipt Receipt
	// Snapshot is true in [Client.Scan] if all rows of the scan are those of one moment.
	Snapshot bool
	changed  uint64
}

// Written is the result of a write.
type Written struct {
	// Applied is false if a condition or a bound did not hold.
	Applied bool
	// Version is the new version. After a compare-and-set that was not applied, it is the current one.
	Version Version
	// Sum is the new number after a strict or sequential add. HasSum is false after any other write.
	Sum    int64
	HasSum bool
	// FailedCondition is the index of the first condition that did not hold, if a transaction was
	// not applied.
	FailedCondition int
	Receipt         Receipt
	// A pointer keeps the type comparable.
	existed *[]bool
}

// Existed reports whether each name of an [Edit] with Report existed before: those of Add, those of
// Put in byte order, and those of Remove. A transaction joins the answers of its edits. It is nil if
// the answer is unknown, as after the retry of a causal or eventual edit.
func (w Written) Existed() []bool {
	if w.existed == nil {
		return nil
	}
	return *w.existed
}

// stored is a message with the state of a key.
type stored interface {
	GetValue() []byte
	GetVersion() *pb.Version
	GetTyped() *pb.TypedValue
	GetExpiry() *pb.Expiry
}

func stateOf(raw stored, found bool) State {
	typed, expiry := raw.GetTyped(), raw.GetExpiry()
	state := State{
		Found: found, Version: versionOf(raw.GetVersion()),
		Expires: expiry != nil, TTL: fromMillis(expiry.GetRemainingMs()),
		Counter: typed.GetCounter(), Flag: typed.GetFlag(), Context: typed.GetSiblings().GetContext(),
	}
	if exact := typed.GetExactCounter(); exact != "" {
		state.ExactCounter, _ = new(big.Int).SetString(exact, 10)
	}
	if found && typed == nil {
		state.Value = present(raw.GetValue())
		state.Counter = integerOf(state.Value)
	}
	for _, element := range typed.GetSet().GetElements() {
		state.Elements = append(state.Elements, string(element))
	}
	if fields := typed.GetMap(); fields != nil {
		state.Fields = make(map[string][]byte, len(fields.Fields))
		for _, field := range fields.Fields {
			state.Fields[string(field.Field)] = field.Value
		}
	}
	for _, sibling := range typed.GetSiblings().GetSiblings() {
		state.Siblings = append(state.Siblings, sibling.Value)
	}
	return state
}

func entryOf(key string, raw stored, reply *pb.Reply) Entry {
	return Entry{Key: key, State: stateOf(raw, raw.GetVersion() != nil), Receipt: receiptOf(reply.Receipt)}
}

func writtenOf(reply *pb.Reply) Written {
	var w Written
	switch result := reply.Result.(type) {
	case *pb.Reply_Write:
		w = Written{Applied: true, Version: versionOf(result.Write.Version)}
	case *pb.Reply_CompareAndSet:
		w = Written{Applied: result.CompareAndSet.Applied, Version: versionOf(result.CompareAndSet.Version)}
	case *pb.Reply_CounterAdd:
		add := result.CounterAdd
		w = Written{Applied: add.Applied, Version: versionOf(add.Version), Sum: add.GetSum(), HasSum: add.Sum != nil}
	case *pb.Reply_Transact:
		all := result.Transact
		w = Written{Applied: all.Applied, Version: versionOf(all.Version), FailedCondition: int(all.FailedCondition)}
		w.existed = &all.Existed
	case *pb.Reply_Edit:
		w = Written{Applied: true, Version: versionOf(result.Edit.Version), existed: &result.Edit.Existed}
	case *pb.Reply_Touch:
		w = Written{Applied: result.Touch.Exists}
	}
	w.Receipt = receiptOf(reply.Receipt)
	return w
}

func receiptOf(raw *pb.Receipt) Receipt {
	return Receipt{
		Level: nameOf(levels, raw.GetLevelGiven()), Node: raw.GetNode(), Region: raw.GetRegion(),
		Role: nameOf(roles, raw.GetRole()), Raw: raw, NotClosed: raw.GetNotClosed(),
		Superseded: raw.GetSuperseded(),
	}
}

// nameOf returns the empty name for a number that this client does not know.
func nameOf[Name ~string, Enum ~int32](names []Name, number Enum) Name {
	if number < 0 || int(number) >= len(names) {
		return ""
	}
	return names[number]
}

func versionOf(raw *pb.Version) Version {
	version := Version{Time: raw.GetTime(), Node: raw.GetNode(), Sequence: raw.GetSequence()}
	copy(version.Client[:], raw.GetClient())
	return version
}

func (v Version) raw() *pb.Version {
	raw := &pb.Version{Time: v.Time, Sequence: v.Sequence, Writer: &pb.Version_Node{Node: v.Node}}
	if v.Client != [16]byte{} {
		raw.Writer = &pb.Version_Client{Client: v.Client[:]}
	}
	return raw
}

// integerOf returns the number in a register as an add writes it, or else 0.
func integerOf(value []byte) int64 {
	// This check also spares most other values the allocation of an error.
	digits := bytes.TrimPrefix(value, []byte("-"))
	if len(digits) == 0 || len(digits) > 19 || digits[0] < '1' || digits[0] > '9' {
		return 0
	}
	if number, err := strconv.ParseInt(string(value), 10, 64); err == nil {
		return number
	}
	return 0
}
