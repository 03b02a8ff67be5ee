package latitude

import (
	"slices"
	"time"
	"unicode/utf8"

	pb "latitude.invalid/sdk/latitudepb"
)

// An Option modifies a call. A call fails with the reason ARGUMENT_INVALID if it gets an option
// that it does not take.
//
// All reads and writes take a [Level], [Accept], [Timeout], [MaxStaleness], [AckReplicas],
// [FullReceipt] and [Traceparent]. [Connect] and [Client.Keyspace] take these and [TTL] as
// defaults. One of these that cannot affect its call, such as MaxStaleness on a write, is logged
// once with [log/slog].
type Option interface {
	describe() (name string, kind optionKind)
	apply(*options) error
}

// An optionKind is a bit for the options that the same calls take.
type optionKind uint

const (
	levelOption optionKind = 1 << iota
	timeoutOption
	acceptOption
	stalenessOption
	ackOption
	receiptOption
	traceOption
	connectOptions
	ttlOption
	// No option has this kind. It marks the calls that only warn of a TTL.
	unusedTTL
	keepExpiryOption
	siblingsOption
	boundOptions
	spanOptions
	scanOptions
	snapshotOption
	filterOption
	reduceOptions
	watchOptions
	lockValueOption
	lockKeyspaceOption
	takeOptions
	repeatableOption

	callOptions = levelOption | timeoutOption | acceptOption | stalenessOption | ackOption | receiptOption | traceOption
)

type options struct {
	// The kinds that the call itself was given, without the defaults of its handle.
	given optionKind

	level        pb.Level
	accept       []pb.Level
	timeout      time.Duration
	maxStaleness *uint32
	ackReplicas  uint32
	receipt      pb.ReceiptDetail
	traceparent  string
	loginToken   string
	inFlightMax  int

	ttl         *uint64
	keepsExpiry bool
	siblings    []byte
	least, most *int64

	start, after               string
	end                        *string
	limit                      *int
	reverse, keysOnly, initial bool
	snapshot                   bool
	position                   string
	everyChange                bool
	sinceMs                    uint64

	filter        []string
	sum, min, max *string
	top           int
	topBy         string

	lockValue     []byte
	lockKeyspace  string
	burst, tokens uint64
	isRepeatable  bool
}

// with returns a copy of o with more options, which must be of the allowed kinds.
func (o options) with(more []Option, allowed optionKind) (*options, error) {
	o.given = 0
	if allowed&ttlOption == 0 {
		o.ttl = nil
	}
	for _, option := range more {
		name, kind := option.describe()
		if kind == ttlOption && allowed&unusedTTL != 0 {
			warn("TTL has no effect on a read or a delete")
			continue
		}
		if kind&allowed == 0 {
			return &o, invalid("this call does not take the option %s", name)
		}
		if err := option.apply(&o); err != nil {
			return &o, err
		}
		o.given |= kind
	}
	return &o, nil
}

// fallbacks returns the accepted levels. Those of a handle apply only to calls at a stronger level.
func (o *options) fallbacks() []pb.Level {
	if o.given&acceptOption != 0 {
		return o.accept
	}
	return slices.DeleteFunc(slices.Clone(o.accept), func(level pb.Level) bool { return level <= o.level })
}

// warnOfUnused names the given options that have no effect on a command.
func (o *options) warnOfUnused(command *pb.Command) {
	if o.given&stalenessOption != 0 && isWrite(command) {
		warn("MaxStaleness has no effect on a write")
	}
	if o.given&ackOption != 0 && !isWrite(command) {
		warn("AckReplicas has no effect on a read")
	}
	if o.given&acceptOption != 0 && len(o.accept) > 0 && isConditional(command) {
		warn("Accept has no effect on a conditional write")
	}
}

type option struct {
	name string
	kind optionKind
	set  func(*options)
	err  error
}

func (p option) describe() (string, optionKind) { return p.name, p.kind }

func (p option) apply(o *options) error {
	if p.err == nil {
		p.set(o)
	}
	return p.err
}

func positive(name string, duration time.Duration) error {
	// A bare number, such as 1800, is in nanoseconds.
	if duration < time.Millisecond {
		return invalid("%s must be at least 1ms, not %v", name, duration)
	}
	return nil
}

// A Level is a consistency level, and an [Option]. Without one, a call has the default level of its
// keyspace. Conditional writes are strict unless the call itself names a level.
type Level string

// The levels, from the strongest to the weakest.
const (
	Strict     Level = "strict"
	Sequential Level = "sequential"
	Causal     Level = "causal"
	Eventual   Level = "eventual"
)

// The levels, by their numbers in the protocol.
var levels = []Level{"", Strict, Sequential, Causal, Eventual}

func (l Level) number() (pb.Level, error) {
	if at := slices.Index(levels, l); at > 0 {
		return pb.Level(at), nil
	}
	return 0, invalid("the levels are strict, sequential, causal and eventual")
}

func (Level) describe() (string, optionKind) { return "Level", levelOption }

func (l Level) apply(o *options) (err error) {
	o.level, err = l.number()
	return err
}

// Accept lists weaker levels to fall back to, in order. Without it, no call is weakened.
func Accept(weaker ...Level) Option {
	numbers := make([]pb.Level, len(weaker))
	var err error
	for i := 0; i < len(weaker) && err == nil; i++ {
		numbers[i], err = weaker[i].number()
	}
	return option{"Accept", acceptOption, func(o *options) { o.accept = numbers }, err}
}

// Timeout limits all attempts of a call together. The default is 10 s. An earlier deadline of the
// context also applies.
func Timeout(limit time.Duration) Option {
	return option{"Timeout", timeoutOption, func(o *options) { o.timeout = limit }, positive("Timeout", limit)}
}

// MaxStaleness bounds the age of the state that a read returns.
func MaxStaleness(bound time.Duration) Option {
	millis := uint32(min(toMillis(bound), 1<<32-1))
	set := func(o *options) { o.maxStaleness = &millis }
	return option{"MaxStaleness", stalenessOption, set, positive("MaxStaleness", bound)}
}

// AckReplicas sets the number of replicas that must persist a write before it returns.
func AckReplicas(count uint32) Option {
	return option{"AckReplicas", ackOption, func(o *options) { o.ackReplicas = count }, nil}
}

// Traceparent sets the W3C trace context that a node logs if the call is slow. An invalid one is
// ignored.
func Traceparent(header string) Option {
	// It often comes from an HTTP request, and Protobuf cannot encode invalid UTF-8.
	if !utf8.ValidString(header) {
		header = ""
	}
	return option{"Traceparent", traceOption, func(o *options) { o.traceparent = header }, nil}
}

// FullReceipt requests all fields of [Receipt.Raw].
func FullReceipt() Option {
	return option{"FullReceipt", receiptOption, func(o *options) { o.receipt = pb.ReceiptDetail_RECEIPT_DETAIL_FULL }, nil}
}

// LoginToken makes [Connect] log in with a token.
func LoginToken(token string) Option {
	return option{"LoginToken", connectOptions, func(o *options) { o.loginToken = token }, nil}
}

// MaxInFlight makes [Connect] limit the commands in flight. Further calls wait in a queue until
// their deadline. The default is 1024.
func MaxInFlight(commands int) Option {
	var err error
	if commands < 1 {
		err = invalid("MaxInFlight must be at least 1, not %d", commands)
	}
	return option{"MaxInFlight", connectOptions, func(o *options) { o.inFlightMax = commands }, err}
}

// TTL makes the key expire this long after a write. As the default of a handle or a batch, it
// applies to each write that takes this option.
func TTL(ttl time.Duration) Option {
	millis := toMillis(ttl)
	return option{"TTL", ttlOption, func(o *options) { o.ttl = &millis }, positive("TTL", ttl)}
}

// KeepExpiry makes a put, a compare-and-set or an update leave the expiry of an existing register as
// it is. A [TTL] then applies only to a new key. The write is conditional: see [Level].
func KeepExpiry() Option {
	return option{"KeepExpiry", keepExpiryOption, func(o *options) { o.keepsExpiry = true }, nil}
}

// Replacing makes a put or a delete replace the siblings of a read. Pass its [State.Context].
func Replacing(context []byte) Option {
	return option{"Replacing", siblingsOption, func(o *options) { o.siblings = context }, nil}
}

// AtLeast makes an add conditional: the new sum must not be below the bound.
func AtLeast(bound int64) Option {
	return option{"AtLeast", boundOptions, func(o *options) { o.least = &bound }, nil}
}

// AtMost makes an add conditional: the new sum must not be above the bound.
func AtMost(bound int64) Option {
	return option{"AtMost", boundOptions, func(o *options) { o.most = &bound }, nil}
}

// Start omits the keys before this one from a scan, an aggregate or a watch.
func Start(key string) Option {
	return option{"Start", spanOptions, func(o *options) { o.start = key }, nil}
}

// End omits this key and all later ones from a scan, an aggregate or a watch.
func End(key string) Option {
	return option{"End", spanOptions, func(o *options) { o.end = &key }, nil}
}

// After continues a scan behind a key, in either direction. An empty key has no effect.
func After(key string) Option {
	return option{"After", scanOptions, func(o *options) { o.after = key }, nil}
}

// Snapshot makes a scan or an aggregate read all rows at one moment, or fail. It needs level strict
// or sequential.
func Snapshot() Option {
	return option{"Snapshot", snapshotOption, func(o *options) { o.snapshot = true }, nil}
}

// Limit ends a scan after this many keys.
func Limit(count int) Option {
	return option{"Limit", scanOptions, func(o *options) { o.limit = &count }, nil}
}

// Reverse scans in descending order.
func Reverse() Option {
	return option{"Reverse", scanOptions, func(o *options) { o.reverse = true }, nil}
}

// KeysOnly omits the values from a scan.
func KeysOnly() Option {
	return option{"KeysOnly", scanOptions, func(o *options) { o.keysOnly = true }, nil}
}

// Initial makes a watch report the existing keys first, and then [EventCaughtUp].
func Initial() Option {
	return option{"Initial", watchOptions, func(o *options) { o.initial = true }, nil}
}

// Resume continues a watch of the same keys from a position, unless that is empty.
func Resume(position string) Option {
	return option{"Resume", watchOptions, func(o *options) { o.position = position }, nil}
}

// EveryChange makes a watch report every change with [Event.Old], also after a pause, or else an
// [EventReset]. It needs [KeyspaceSettings.KeepChanges], and level strict or sequential. Pass it
// again with [Resume].
func EveryChange() Option {
	return option{"EveryChange", watchOptions, func(o *options) { o.everyChange = true }, nil}
}

// Since makes a watch begin this long ago, and implies [EveryChange]. It excludes [Initial]. A
// position in [Resume] overrides it.
func Since(ago time.Duration) Option {
	set := func(o *options) { o.everyChange, o.sinceMs = true, toMillis(ago) }
	return option{"Since", watchOptions, set, positive("Since", ago)}
}

// Repeatable declares a nested [Client.Transaction] safe to repeat, so that the enclosing function
// may run again.
func Repeatable() Option {
	return option{"Repeatable", repeatableOption, func(o *options) { o.isRepeatable = true }, nil}
}

// LockValue sets the value of a lock's key while it is held, such as the holder's address.
func LockValue(value []byte) Option {
	value = slices.Clone(value)
	return option{"LockValue", lockValueOption, func(o *options) { o.lockValue = value }, nil}
}

// LockKeyspace takes or observes a lock in another log-only keyspace than "locks".
func LockKeyspace(name string) Option {
	return option{"LockKeyspace", lockKeyspaceOption, func(o *options) { o.lockKeyspace = name }, nil}
}

// Burst sets the capacity of the bucket of [Client.Take]. The default is its count.
func Burst(tokens uint64) Option {
	return option{"Burst", takeOptions, func(o *options) { o.burst = tokens }, nil}
}

// Tokens sets the number of tokens for [Client.Take]. The default is 1.
func Tokens(count uint64) Option {
	return option{"Tokens", takeOptions, func(o *options) { o.tokens = count }, nil}
}

// span returns the keys with the prefix that are also between Start and End. A nil end is no bound.
func (o *options) span(prefix string) (start, end []byte) {
	for i := len(prefix) - 1; i >= 0 && end == nil; i-- {
		if prefix[i] != 0xff {
			end = append([]byte(prefix[:i]), prefix[i]+1)
		}
	}
	if o.end != nil && (end == nil || *o.end < string(end)) {
		end = present([]byte(*o.end))
	}
	return []byte(max(prefix, o.start)), end
}

// present keeps an empty value from becoming an absent field.
func present(value []byte) []byte {
	if value == nil {
		return []byte{}
	}
	return value
}
