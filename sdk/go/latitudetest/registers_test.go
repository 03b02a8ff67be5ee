package latitudetest

import (
	"errors"
	"math"
	"testing"
	"time"

	latitude "latitude.invalid/sdk"
)

var keep = latitude.KeepExpiry()

func hours(count time.Duration) latitude.Option { return latitude.TTL(count * time.Hour) }

// holds checks the value of a key, and the hours until its expiry. 0: it has none.
func holds(t *testing.T, db *latitude.Client, key, value string, hours float64) {
	t.Helper()
	entry := must(db.Get(t.Context(), key))
	equal(t, string(entry.Value), value)
	equal(t, math.Ceil(entry.TTL.Hours()-0.1), hours)
}

func TestAWriteCanKeepTheExpiry(t *testing.T) {
	_, db := start(t)
	ctx, value := t.Context(), []byte("1")
	// The level and the TTL of the handle must not apply.
	weak := db.Keyspace("default", latitude.Causal, latitude.Accept(latitude.Eventual), hours(9))
	puts := func(key string) []latitude.Op { return []latitude.Op{latitude.OpPut(key, value, keep)} }
	for name, write := range map[string]func(key string) error{
		"put":  func(key string) error { return errorOf(weak.Put(ctx, key, value, keep)) },
		"json": func(key string) error { return errorOf(weak.PutJSON(ctx, key, 1, keep)) },
		"cas": func(key string) error {
			return errorOf(weak.CompareAndSet(ctx, latitude.IfVersion(key, must(db.Get(ctx, key)).Version), value, keep))
		},
		"update": func(key string) error {
			return errorOf(weak.Update(ctx, key, func([]byte) ([]byte, error) { return value, nil }, keep))
		},
		"batch":    func(key string) error { return errorOf(weak.Batch(ctx, puts(key))) },
		"transact": func(key string) error { return errorOf(weak.Transact(ctx, nil, puts(key))) },
		"commit": func(key string) error {
			return errorOf(db.Commit(ctx, []latitude.Changes{{Keyspace: weak, Writes: puts(key)}}))
		},
		"transaction": func(key string) error {
			return db.Transaction(ctx, func(tx *latitude.Tx) error { tx.PutJSON(weak, key, 1, keep); return nil })
		},
	} {
		must(db.Put(ctx, name+"/expiring", nil, hours(2)))
		must(db.Put(ctx, name+"/lasting", nil))
		for state, left := range map[string]float64{"/expiring": 2, "/lasting": 0, "/new": 9} {
			equal(t, write(name+state), nil)
			holds(t, db, name+state, "1", left)
		}
	}
	must(db.Update(ctx, "put/new", func([]byte) ([]byte, error) { return nil, latitude.ErrDelete }, keep))
	equal(t, must(db.Get(ctx, "put/new")).Found, false)

	mentions(t, errorOf(db.Put(ctx, "k", nil, keep, latitude.Causal)), "LEVEL_NOT_FOR_CONDITION")
	for _, err := range []error{
		errorOf(db.PutIfAbsent(ctx, "k", nil, keep)),
		errorOf(db.CompareAndDelete(ctx, latitude.IfAbsent("k"), keep)),
		errorOf(db.Add(ctx, "k", 1, keep)),
		errorOf(db.Batch(ctx, puts("k"), keep)),
		errorOf(db.Transact(ctx, nil, puts("k"), keep)),
		errorOf(db.Keyspace("default", keep).Put(ctx, "k", nil)),
	} {
		mentions(t, err, "does not take the option KeepExpiry")
	}
}

func TestATransactionKeepsTheExpiryOfItsEarlierWrite(t *testing.T) {
	_, db := start(t)
	ctx := t.Context()
	for key, c := range map[string]struct {
		earlier latitude.Op
		left    float64
	}{
		"expiring": {latitude.OpPut("expiring", nil, hours(3)), 3},
		"lasting":  {latitude.OpPut("lasting", nil), 0},
		"deleted":  {latitude.OpDelete("deleted"), 9},
		"kept":     {latitude.OpPut("kept", nil, keep, hours(3)), 2},
		"new":      {latitude.OpPut("new", nil, keep, hours(3)), 3},
	} {
		if key != "new" {
			must(db.Put(ctx, key, nil, hours(2)))
		}
		equal(t, db.Transaction(ctx, func(tx *latitude.Tx) error {
			tx.Write(db, c.earlier)
			tx.Put(db, key, []byte("last"), keep, hours(9))
			equal(t, string(must(tx.Get(ctx, db, key))), "last")
			equal(t, string(must(tx.Scan(ctx, db, key))[0].Value), "last")
			return nil
		}), nil)
		holds(t, db, key, "last", c.left)
	}
}

func TestAnAddChangesTheIntegerInARegister(t *testing.T) {
	_, db := start(t)
	ctx := t.Context()
	must(db.Put(ctx, "coins", []byte("5"), hours(2)))
	equal(t, must(db.Keyspace("default", latitude.Causal).Add(ctx, "coins", -7)).Sum, int64(-2))
	holds(t, db, "coins", "-2", 2)
	mentions(t, errorOf(db.Add(ctx, "coins", 1, latitude.Causal)), "LEVEL_NOT_FOR_CONDITION")
	for text, number := range map[string]int64{
		"-9223372036854775808": math.MinInt64, "9223372036854775807": math.MaxInt64, "42": 42,
		"9223372036854775808": 0, "07": 0, "+7": 0, "7 ": 0, "-": 0, "": 0,
	} {
		must(db.Put(ctx, "text", []byte(text)))
		equal(t, must(db.Get(ctx, "text")).Counter, number)
	}
	err := db.Transaction(ctx, func(tx *latitude.Tx) error {
		tx.Put(db, "sword", nil)
		tx.Add(db, "coins", -1, latitude.AtLeast(0))
		return nil
	})
	equal(t, errors.Is(err, latitude.ErrOutOfBounds), true)
	equal(t, must(db.Get(ctx, "sword")).Found, false)
}
