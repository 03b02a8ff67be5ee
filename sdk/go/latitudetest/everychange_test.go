package latitudetest

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	latitude "latitude.invalid/sdk"
)

// keeping returns a new keyspace that keeps its changes.
func keeping(t *testing.T, valueType latitude.ValueType) *latitude.Client {
	_, db := start(t)
	settings := latitude.KeyspaceSettings{Type: valueType, Group: "/", KeepChanges: time.Hour}
	equal(t, must(db.CreateKeyspace(t.Context(), "kept", settings)).KeepChanges, time.Hour)
	return db.Keyspace("kept")
}

func nextEvents(t *testing.T, w *latitude.Watcher, count int) (events []latitude.Event) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for range count {
		events = append(events, must(w.Next(ctx)))
	}
	return events
}

func changesOf(events []latitude.Event) (text string) {
	for _, e := range events {
		text += fmt.Sprintf("%s %s>%s;", e.Kind, e.Old.Value, e.Value)
	}
	return text
}

func TestEveryChangeSurvivesAPause(t *testing.T) {
	keys, ctx := keeping(t, latitude.TypeRegister), t.Context()
	w := must(keys.OpenWatch(ctx, "o/", latitude.EveryChange()))
	w.Close()
	first := must(keys.Put(ctx, "o/1", []byte("1"), latitude.TTL(time.Hour)))
	must(keys.Put(ctx, "o/1", []byte("2")))
	must(keys.Delete(ctx, "o/1"))
	must(keys.Transact(ctx, nil, []latitude.Op{latitude.OpPut("o/2", []byte("3")), latitude.OpPut("o/3", []byte("3"))}))

	events := nextEvents(t, must(keys.OpenWatch(ctx, "o/", latitude.EveryChange(), latitude.Resume(w.Position()))), 5)
	equal(t, changesOf(events), "put >1;put 1>2;delete 2>;put >3;put >3;")
	equal(t, events[0].Old.Found, false)
	equal(t, events[1].Old.Version, first.Version)
	equal(t, events[1].Old.Expires, true)
	var old int
	equal(t, events[2].OldJSON(&old), nil)
	equal(t, old, 2)
	equal(t, events[3].Changed, events[4].Changed)
	equal(t, events[3].Index < events[4].Index, true)
	for _, event := range events {
		equal(t, event.Merged || event.Partial, false)
	}
}

func TestEveryChangeOfASetIsPartial(t *testing.T) {
	keys, ctx := keeping(t, latitude.TypeSet), t.Context()
	must(keys.Edit(ctx, "s", latitude.Edit{Add: []string{"a", "b"}}))
	w := must(keys.OpenWatchKey(ctx, "s", latitude.EveryChange()))
	must(keys.Edit(ctx, "s", latitude.Edit{Add: []string{"c"}, Remove: []string{"a"}}))
	event := nextEvents(t, w, 1)[0]
	equal(t, fmt.Sprint(event.Partial, event.Old.Elements, event.Elements), "true [a] [c]")
}

func TestEveryChangeSinceAnEarlierTime(t *testing.T) {
	keys, ctx, since := keeping(t, latitude.TypeRegister), t.Context(), latitude.Since(10*time.Minute)
	must(keys.Put(ctx, "k", []byte("1")))
	must(keys.Put(ctx, "k", []byte("2")))
	w := must(keys.OpenWatchKey(ctx, "k", since))
	early := w.Position()
	equal(t, changesOf(nextEvents(t, w, 2)), "put >1;put 1>2;")
	must(keys.Put(ctx, "k", []byte("3")))
	resumed := must(keys.OpenWatchKey(ctx, "k", since, latitude.Resume(w.Position())))
	equal(t, changesOf(nextEvents(t, resumed, 1)), "put 2>3;")
	resumed = must(keys.OpenWatchKey(ctx, "k", since, latitude.Resume(early)))
	equal(t, changesOf(nextEvents(t, resumed, 3)), "put >1;put 1>2;put 2>3;")
}

func TestEveryChangeMarksTheInitialContentAsMerged(t *testing.T) {
	keys, ctx := keeping(t, latitude.TypeRegister), t.Context()
	must(keys.Put(ctx, "k", []byte("1")))
	events := nextEvents(t, must(keys.OpenWatch(ctx, "", latitude.EveryChange(), latitude.Initial())), 2)
	equal(t, changesOf(events), "put >1;caught_up >;")
	equal(t, events[0].Merged, true)
}

func TestEveryChangeIsRefused(t *testing.T) {
	keys := keeping(t, latitude.TypeRegister)
	for _, err := range []error{
		errorOf(keys.Keyspace("default").OpenWatch(t.Context(), "", latitude.EveryChange())),
		errorOf(keys.OpenWatch(t.Context(), "", latitude.EveryChange(), latitude.Causal)),
		errorOf(keys.OpenWatch(t.Context(), "", latitude.Since(0))),
		errorOf(keys.OpenWatch(t.Context(), "", latitude.Since(time.Hour), latitude.Initial())),
	} {
		if !errors.Is(err, latitude.Reason("ARGUMENT_INVALID")) {
			t.Errorf("got %v, want ARGUMENT_INVALID", err)
		}
	}
}
