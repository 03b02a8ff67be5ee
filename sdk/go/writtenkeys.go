package latitude

import (
	"cmp"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	pb "latitude.invalid/sdk/latitudepb"
)

// The memory of one run's record. Each entry counts with its length and recordEntryBytes.
const (
	recordBytesMax   = 1 << 20
	recordEntryBytes = 64
)

// writtenKeys records the keys that a session writes during one run of a transaction's function. The
// run's moment may lack these writes. The session's recordsMu guards it.
//
// It never misses a key. A full record keeps only prefixes. It then also reports the unwritten keys
// with those prefixes, which costs the transaction a check.
type writtenKeys struct {
	// The flat addresses of the keys, cut to lengthMax.
	prefixes  map[string]bool
	lengthMax int
	bytes     int
}

func newWrittenKeys() *writtenKeys {
	return &writtenKeys{prefixes: map[string]bool{}, lengthMax: recordBytesMax}
}

func (w *writtenKeys) add(target address) {
	w.insert(target.flat())
	for w.bytes > recordBytesMax {
		// Cutting a quarter off the longest entries merges neighbours.
		longest := 0
		for prefix := range w.prefixes {
			longest = max(longest, len(prefix))
		}
		w.shorten(longest * 3 / 4)
	}
}

func (w *writtenKeys) hasKey(target address) bool { return w.prefixes[w.cut(target.flat())] }

func (w *writtenKeys) hasKeyIn(keyspace string, keys keySpan) bool {
	// A cut keeps the order of addresses and raises none. So the prefix of a key in the span is in
	// these bounds.
	start, end := w.cut(address{keyspace, string(keys.start)}.flat()), keyspace+"\x01"
	if keys.end != nil {
		end = address{keyspace, string(keys.end)}.flat()
	}
	for prefix := range w.prefixes {
		if start <= prefix && prefix < end {
			return true
		}
	}
	return false
}

func (w *writtenKeys) cut(flat string) string { return flat[:min(len(flat), w.lengthMax)] }

func (w *writtenKeys) insert(flat string) {
	if prefix := w.cut(flat); !w.prefixes[prefix] {
		// A substring would keep the whole address in memory.
		w.prefixes[strings.Clone(prefix)] = true
		w.bytes += len(prefix) + recordEntryBytes
	}
}

func (w *writtenKeys) shorten(lengthMax int) {
	longer := w.prefixes
	*w = writtenKeys{prefixes: map[string]bool{}, lengthMax: lengthMax}
	for prefix := range longer {
		w.insert(prefix)
	}
}

// flat sorts by keyspace and then by key, because no keyspace has a zero byte in its name.
func (a address) flat() string { return a.keyspace + "\x00" + a.key }

// beginRecord records the keys of the writes that end from now on, until end is called.
func (s *session) beginRecord(record *writtenKeys) (end func()) {
	s.recordsMu.Lock()
	defer s.recordsMu.Unlock()
	s.records = append(s.records, record)
	return func() {
		s.recordsMu.Lock()
		defer s.recordsMu.Unlock()
		s.records = slices.DeleteFunc(s.records, func(other *writtenKeys) bool { return other == record })
	}
}

// recordWrite runs when a write ends, whatever the outcome. An error may hide an applied write, and a
// failed condition shows the caller a state that the moment may lack.
func (s *session) recordWrite(write *pb.Command) {
	s.recordsMu.Lock()
	defer s.recordsMu.Unlock()
	if len(s.records) == 0 {
		return
	}
	for _, target := range addressesOf(write) {
		for _, record := range s.records {
			if write.GetDeletePrefix() != nil {
				record.shorten(len(record.cut(target.flat())))
			}
			record.add(target)
		}
	}
}

// addressesOf returns the keys that a command may change. They exclude those of a transaction's
// conditions.
func addressesOf(write *pb.Command) (addresses []address) {
	keyspace := cmp.Or(write.Keyspace, "default")
	switch operation := write.Operation.(type) {
	case *pb.Command_Commit:
		for _, item := range operation.Commit.Writes {
			addresses = append(addresses, address{cmp.Or(item.Keyspace, keyspace), keyOf(item.Write)})
		}
		return addresses
	case *pb.Command_Transact:
		for _, item := range operation.Transact.Writes {
			addresses = append(addresses, address{keyspace, keyOf(item)})
		}
		return addresses
	case *pb.Command_DeletePrefix:
		return []address{{keyspace, string(operation.DeletePrefix.Prefix)}}
	case *pb.Command_Lock, *pb.Command_RenewLock, *pb.Command_Unlock:
		keyspace = cmp.Or(write.Keyspace, "locks")
	}
	return []address{{keyspace, keyOf(write)}}
}

// keyOf takes a [pb.TransactWrite], or a [pb.Command] that writes one key.
func keyOf(write proto.Message) string {
	message := write.ProtoReflect()
	field := message.WhichOneof(message.Descriptor().Oneofs().ByName("operation"))
	if field == nil {
		return ""
	}
	return string(message.Get(field).Message().Interface().(interface{ GetKey() []byte }).GetKey())
}
