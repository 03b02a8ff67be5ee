package latitudetest

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	latitude "latitude.invalid/sdk"
)

// The second run of a transaction sees the plain writes of its session, and keeps its moment beside
// other writes. The conformance suite runs these tests.

// The runs of a transaction whose second run has kept its moment, or has been checked.
const (
	kept    = 2
	checked = 3
)

var v = []byte("v")

// secondRun runs a transaction whose first two runs conflict. Its second run calls write and then
// read. It checks the result of read, and the number of runs.
func secondRun(t *testing.T, keys *latitude.Client, write func(), read func(*latitude.Tx) any, want any, wantRuns int) {
	t.Helper()
	runs := 0
	var seen any
	equal(t, keys.Transaction(t.Context(), func(tx *latitude.Tx) error {
		_, noCounter := tx.Counter(t.Context(), keys, "hot")
		if runs++; runs <= 2 && noCounter == nil {
			must(keys.Session("").Add(t.Context(), "hot", 1))
		} else if runs <= 2 {
			must(keys.Session("").Put(t.Context(), "hot", v))
		}
		if runs == 2 {
			write()
			seen = read(tx)
		}
		return nil
	}), nil)
	equal(t, seen, want)
	equal(t, runs, wantRuns)
}

func sees(t *testing.T, keys *latitude.Client, key string, write func()) {
	t.Helper()
	secondRun(t, keys, write, func(tx *latitude.Tx) any { return string(must(tx.Get(t.Context(), keys, key))) }, "v", checked)
}

func countersOf(t *testing.T, db *latitude.Client) *latitude.Client {
	must(db.CreateKeyspace(t.Context(), "counters", latitude.KeyspaceSettings{Type: latitude.TypeCounter}))
	return db.Keyspace("counters")
}

func longKey(prefix string, n int) string { return fmt.Sprint(prefix, n, strings.Repeat("x", 4000)) }

// flood writes more keys than the memory of a run's record holds.
func flood(t *testing.T, db *latitude.Client, prefix string) {
	var puts []latitude.Op
	for n := range 300 {
		puts = append(puts, latitude.OpPut(longKey(prefix, n), v))
	}
	must(db.Batch(t.Context(), puts))
}

func TestASecondRunSeesEachKindOfWrite(t *testing.T) {
	_, db := start(t)
	ctx := t.Context()
	puts := func(keys ...string) (ops []latitude.Op) {
		for _, key := range keys {
			ops = append(ops, latitude.OpPut(key, v))
		}
		return ops
	}
	sees(t, db, "put", func() { must(db.PutIfAbsent(ctx, "put", v)) })
	sees(t, db, "causal", func() { must(db.Keyspace("default").Put(ctx, "causal", v, latitude.Causal)) })
	sees(t, db, "batch", func() { must(db.Batch(ctx, puts("a", "batch"))) })
	sees(t, db, "g/c", func() { must(db.Commit(ctx, []latitude.Changes{{Keyspace: db, Writes: puts("g/b", "g/c")}})) })
	sees(t, db, "transact", func() { must(db.Transact(ctx, nil, puts("transact"))) })
	sees(t, db, "taken", func() {
		must(db.Session("").Put(ctx, "taken", v))
		must(db.PutIfAbsent(ctx, "taken", []byte("late")))
	})
	sees(t, db, "failed", func() {
		must(db.Session("").Put(ctx, "failed", v))
		cancelled, cancel := context.WithCancel(ctx)
		cancel()
		equal(t, errorOf(db.Put(cancelled, "failed", v)) != nil, true)
	})
	sees(t, db, longKey("full/", 0), func() { flood(t, db, "full/") })
	must(db.Lock(ctx, "creates the keyspace", time.Minute))
	sees(t, db.Keyspace("locks"), "job", func() { must(db.Lock(ctx, "job", time.Minute, latitude.LockValue(v))) })
}

func TestEachKindOfReadSeesAWriteOfTheSecondRun(t *testing.T) {
	_, db := start(t)
	ctx, counters := t.Context(), countersOf(t, db)
	rows := func(prefix string) func(*latitude.Tx) any {
		return func(tx *latitude.Tx) any { return len(must(tx.Scan(ctx, db, prefix))) }
	}
	secondRun(t, db, func() { must(db.Put(ctx, "row/1", v)) }, rows("row/"), 1, checked)
	secondRun(t, db, func() { flood(t, db, "full/") }, rows(longKey("full/", 299)), 1, checked)
	sum := func(tx *latitude.Tx) any { return must(tx.Counter(ctx, counters, "sum")) }
	secondRun(t, counters, func() { must(counters.Add(ctx, "sum", 7)) }, sum, int64(7), checked)
	// The run keeps the value of its first read, so it must be checked.
	sees(t, db, "hot", func() { must(db.Put(ctx, "hot", []byte("new"))) })
}

func TestOtherWritesKeepTheMomentOfASecondRun(t *testing.T) {
	_, db := start(t)
	ctx, counters := t.Context(), countersOf(t, db)
	write := func() {
		flood(t, db, "log/")
		must(db.Put(ctx, "cold0", v))
		must(counters.Add(ctx, "cold", 1))
		absent, put := []latitude.Condition{latitude.IfAbsent("cold")}, []latitude.Op{latitude.OpPut("checked", v)}
		must(db.Commit(ctx, []latitude.Changes{{Keyspace: db, Conditions: absent, Writes: put}}))
		must(db.Session("").Put(ctx, "cold", v))
	}
	read := func(tx *latitude.Tx) any {
		return len(must(tx.Scan(ctx, db, "cold/"))) + len(must(tx.Get(ctx, db, "cold")))
	}
	secondRun(t, db, write, read, 0, kept)
}

func TestACallCommitsAlthoughEachRunMeetsALocalWrite(t *testing.T) {
	_, db := start(t)
	ctx := t.Context()
	disturb := func([]byte) ([]byte, error) {
		_, err := db.Session("").Put(ctx, "steady", []byte("local"), latitude.Causal)
		time.Sleep(100 * time.Millisecond) // The fold takes less.
		return v, err
	}
	equal(t, db.Transaction(ctx, func(tx *latitude.Tx) error {
		tx.Put(db, "report", must(disturb(must(tx.Get(ctx, db, "steady")))))
		return nil
	}), nil)
	equal(t, string(must(db.Get(ctx, "report")).Value), "v")
	equal(t, string(must(db.Update(ctx, "steady", disturb))), "v")
}
