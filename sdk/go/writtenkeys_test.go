package latitude

import (
	"fmt"
	"testing"
)

func TestARecordWithRoomIsExact(t *testing.T) {
	written := newWrittenKeys()
	written.add(address{"b", "k"})
	k, next := []byte("k"), []byte("k\x00")
	if !written.hasKey(address{"b", "k"}) || !written.hasKeyIn("b", keySpan{}) || !written.hasKeyIn("b", keySpan{k, next}) {
		t.Error("the record misses its key")
	}
	if written.hasKey(address{"b", "kk"}) || written.hasKey(address{"a", "k"}) || written.hasKeyIn("a", keySpan{}) ||
		written.hasKeyIn("b", keySpan{end: k}) || written.hasKeyIn("b", keySpan{start: next}) {
		t.Error("the record reports another key")
	}
}

func TestAFullRecordMissesNoKeyAndStillExcludesDistantOnes(t *testing.T) {
	const count = 2 * recordBytesMax / recordEntryBytes
	written, key := newWrittenKeys(), func(n int) string { return fmt.Sprintf("%c/%06d", "az"[n%2], n) }
	for n := range count {
		if written.add(address{"rows", key(n)}); written.bytes > recordBytesMax {
			t.Fatalf("the record has %d bytes", written.bytes)
		}
	}
	for n := range count {
		if !written.hasKey(address{"rows", key(n)}) || !written.hasKeyIn("rows", keySpan{[]byte(key(n)), []byte(key(n) + "\x00")}) {
			t.Fatalf("the record misses %s", key(n))
		}
	}
	if written.hasKey(address{"rows", "day"}) || written.hasKeyIn("rows", keySpan{[]byte("b"), []byte("z")}) {
		t.Error("the record reports a distant key")
	}
}
