package latitudetest

import (
	"errors"
	"fmt"
	"log"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	latitude "latitude.invalid/sdk"
)

// Ordinary mistakes end in an error or a warning. The conformance suite runs these tests.

var patient = latitude.Timeout(time.Minute)

func start(t *testing.T) (Node, *latitude.Client) {
	if os.Getenv("LATITUDE_BIN") == "" {
		t.Skip("needs LATITUDE_BIN")
	}
	node := Start(t)
	return node, node.Connect(t, patient)
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func errorOf(_ any, err error) error { return err }

func equal(t *testing.T, got, want any) {
	t.Helper()
	if got != want {
		t.Errorf("got %v, want %v", got, want)
	}
}

func mentions(t *testing.T, got any, words string) {
	t.Helper()
	if !strings.Contains(fmt.Sprint(got), words) {
		t.Errorf("got %v, want %q", got, words)
	}
}

func captureWarnings(t *testing.T) *strings.Builder {
	warnings := &strings.Builder{}
	log.SetOutput(warnings)
	t.Cleanup(func() { log.SetOutput(os.Stderr) })
	return warnings
}

func appendX(t *testing.T, db, handle *latitude.Client, key string) error {
	return db.Transaction(t.Context(), func(tx *latitude.Tx) error {
		old, err := tx.Get(t.Context(), handle, key)
		tx.Put(handle, key, append(old, 'x'))
		return err
	})
}

func TestOnlyHandlesOfTheSameClusterWork(t *testing.T) {
	node, db := start(t)
	_, foreign := start(t)
	mentions(t, appendX(t, db, foreign, "k"), "another cluster")
	changes := []latitude.Changes{{Keyspace: foreign, Writes: []latitude.Op{latitude.OpPut("k", nil)}}}
	mentions(t, errorOf(db.Commit(t.Context(), changes)), "another cluster")
	equal(t, must(db.Get(t.Context(), "k")).Found, false)
	equal(t, appendX(t, db, node.Connect(t, patient), "k"), nil)
}

func TestNestedWritesAreNotRepeated(t *testing.T) {
	_, db := start(t)
	ctx := t.Context()
	nest := func(read string) error {
		return db.Transaction(ctx, func(tx *latitude.Tx) error {
			return errors.Join(errorOf(tx.Get(ctx, db, read)), appendX(t, db, db, "log"), errorOf(db.Put(ctx, "hot", nil)))
		})
	}
	mentions(t, nest("log"), "the outer one has read")
	mentions(t, nest("hot"), "Repeatable()")
	equal(t, nest("cold"), nil)
	equal(t, string(must(db.Get(ctx, "log")).Value), "xx")
}

func TestALostTransactionNamesTheKeyAndRejectsLateUse(t *testing.T) {
	_, db := start(t)
	ctx, warnings := t.Context(), captureWarnings(t)
	var leaked *latitude.Tx
	err := db.Transaction(ctx, func(tx *latitude.Tx) error {
		leaked = tx
		tx.Put(db, "never", nil)
		return errors.Join(errorOf(tx.GetMany(ctx, db, []string{"warm", "hot"})), errorOf(db.Put(ctx, "hot", nil)))
	}, latitude.Timeout(3*time.Second))
	mentions(t, err, `"hot" in keyspace`)
	mentions(t, errorOf(leaked.Get(ctx, db, "hot")), "has returned")
	leaked.Put(db, "k", nil)
	mentions(t, warnings, "has returned")
}

func TestAnImpossibleScanWarns(t *testing.T) {
	_, db := start(t)
	ctx, warnings := t.Context(), captureWarnings(t)
	for _, option := range []latitude.Option{latitude.Limit(0), latitude.After("z"), latitude.End("a"), latitude.Limit(-1)} {
		equal(t, warnings.String(), "")
		equal(t, db.Transaction(ctx, func(tx *latitude.Tx) error { return errorOf(tx.Scan(ctx, db, "a", option)) }), nil)
	}
	must(db.Count(ctx, "", latitude.Start("9"), latitude.End("1")))
	must(db.Aggregate(ctx, "a", latitude.End("")))
	for _, words := range []string{"negative Limit", "must be below", "empty End"} {
		mentions(t, warnings, words)
	}
}

func TestAnotherPlacementWarnsOrFailsOutsideItsRegions(t *testing.T) {
	_, db := start(t)
	ctx, warnings := t.Context(), captureWarnings(t)
	own := []latitude.Replicas{{Region: must(db.Get(ctx, "k")).Receipt.Region, Count: 1}}
	mars := latitude.Replicas{Region: "mars", Count: 3}
	for _, place := range [][]latitude.Replicas{own, own, nil, {own[0], mars}} {
		equal(t, warnings.String(), "")
		must(db.EnsureKeyspace(ctx, "placed", latitude.KeyspaceSettings{Place: place}))
	}
	mentions(t, warnings, "mars 3")
	for name, place := range map[string][]latitude.Replicas{"placed": {mars}, "default": own} {
		mentions(t, errorOf(db.EnsureKeyspace(ctx, name, latitude.KeyspaceSettings{Place: place})), "placement")
	}
}

func TestAHandleAllowsTheLevelsThatItAccepts(t *testing.T) {
	_, db := start(t)
	handle := db.Keyspace("default", latitude.Accept(latitude.Causal))
	for _, level := range []latitude.Level{latitude.Causal, latitude.Eventual} {
		equal(t, must(handle.Get(t.Context(), "k", level)).Receipt.Level, level)
	}
	mentions(t, errorOf(handle.Get(t.Context(), "k", latitude.Causal, latitude.Accept(latitude.Strict))), "weaker")
}

func TestAVersionHasTheTextOfHTTP(t *testing.T) {
	node, db := start(t)
	for _, level := range []latitude.Level{latitude.Strict, latitude.Causal} {
		text := must(db.Put(t.Context(), "k", nil, level)).Version.String()
		equal(t, must(latitude.ParseVersion(text)), must(db.Get(t.Context(), "k")).Version)
		response := must(http.Get("http://" + node.Address + "/v1/kv/default/k"))
		response.Body.Close()
		equal(t, response.Header.Get("ETag"), `"`+text+`"`)
	}
	highest := "4398046511103.4194303@n4294967295#18446744073709551615"
	equal(t, must(latitude.ParseVersion(highest)).String(), highest)
	for _, text := range []string{"", "4398046511104.0@n1#0", "1.4194304@n1#0", "1.0@n4294967296#0", "1.0@n1#18446744073709551616"} {
		mentions(t, errorOf(latitude.ParseVersion(text)), "not a version")
	}
}

func TestASlidingLoginLeavesTheSessionAsItIs(t *testing.T) {
	_, db := start(t)
	ctx, logins, key := t.Context(), db.Keyspace("default", latitude.Causal), "login"
	user := logins.Session("")
	must(user.Put(ctx, key, nil))
	before := user.Token()
	equal(t, must(logins.Session(user.Token()).Touch(ctx, key, 30*time.Minute)), true)
	equal(t, user.Token(), before)
}
