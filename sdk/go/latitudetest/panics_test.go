package latitudetest

import (
	"runtime/debug"
	"testing"

	latitude "latitude.invalid/sdk"
)

func TestAPanicAfterAStaleReadRepeatsTheFunction(t *testing.T) {
	_, db := start(t)
	ctx, runs := t.Context(), 0
	equal(t, db.Transaction(ctx, func(tx *latitude.Tx) error {
		value := must(tx.Get(ctx, db, "new"))
		if runs++; runs == 1 {
			must(db.Session("").Put(ctx, "new", v))
		}
		tx.Put(db, "initial", []byte{value[0]})
		return nil
	}), nil)
	equal(t, runs, 2)
	equal(t, string(must(db.Get(ctx, "initial")).Value), "v")
}

func explode() error { panic("bug") }

func TestAPanicAfterCurrentReadsContinuesWithItsStack(t *testing.T) {
	_, db := start(t)
	ctx, runs := t.Context(), 0
	defer func() {
		mentions(t, string(debug.Stack()), "latitudetest.explode")
		equal(t, recover(), "bug")
		equal(t, runs, 1)
		equal(t, must(db.Get(ctx, "written")).Found, false)
	}()
	_ = db.Transaction(ctx, func(tx *latitude.Tx) error {
		runs++
		must(tx.Get(ctx, db, "read"))
		tx.Put(db, "written", v)
		return explode()
	})
}
