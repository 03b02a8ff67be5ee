package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"sync"
	"time"

	latitude "latitude.invalid/sdk"
)

const forever = 24 * time.Hour

// named holds the objects that requests have made.
type named[T any] struct{ objects sync.Map }

func (n *named[T]) set(name string, object *T) { n.objects.Store(name, object) }

func (n *named[T]) get(name string) *T {
	object, ok := n.objects.Load(name)
	if !ok {
		panic(fmt.Sprintf("unknown name %q", name))
	}
	return object.(*T)
}

type adapter struct {
	url string
	// The client's own session has the empty name.
	sessions  named[latitude.Client]
	watchers  named[latitude.Watcher]
	guards    named[latitude.Guard]
	observers named[func() (*latitude.Leader, error, bool)]
}

func (a *adapter) perform(r request) (any, error) {
	ctx, name := context.Background(), r.text("name")
	switch r["op"] {
	case "connect":
		db, err := latitude.Connect(ctx, a.url, r.options()...)
		a.sessions.set("", db)
		return nil, err
	case "session":
		a.sessions.set(r.text("session"), a.sessions.get("").Session(r.args().text(0)))
		return nil, nil
	case "next":
		ctx, cancel := context.WithTimeout(ctx, secondsOr(forever, r["timeout"]))
		defer cancel()
		event, err := a.watchers.get(name).Next(ctx)
		if errors.Is(err, context.DeadlineExceeded) {
			return nil, nil
		}
		return event, err
	case "position":
		return a.watchers.get(name).Position(), nil
	case "leader":
		leader, err, _ := (*a.observers.get(name))()
		return leader, err
	case "held":
		return a.guards.get(name).Held(), nil
	case "release":
		_ = a.guards.get(name).Release() // The protocol reports no failure of a release.
		return nil, nil
	}
	db := a.sessions.get(r.text("session"))
	if keyspace, ok := r["keyspace"].(string); ok {
		defaults, _ := r["handle"].(object)
		db = db.Keyspace(keyspace, request(defaults).options()...)
	}
	switch r["op"] {
	case "commit":
		return db.Commit(ctx, each([]any(r.args()), a.changes), r.options()...)
	case "transaction", "read":
		return runFunction(ctx, db, r), nil
	case "observe":
		next, _ := iter.Pull2(db.Observe(ctx, r.args().text(0), r.options()...))
		a.observers.set(name, &next)
		return nil, nil
	case "watch", "watch_key":
		open := db.OpenWatch
		if r["op"] == "watch_key" {
			open = db.OpenWatchKey
		}
		watcher, err := open(ctx, r.args().text(0), r.options()...)
		a.watchers.set(name, watcher)
		return nil, err
	case "lock", "try_lock":
		return a.lock(ctx, db, r)
	}
	return call(ctx, db, r)
}

func (a *adapter) lock(ctx context.Context, db *latitude.Client, r request) (any, error) {
	ctx, cancel := context.WithTimeout(ctx, secondsOr(forever, r["wait"]))
	defer cancel()
	lock := db.Lock
	if r["op"] == "try_lock" {
		lock = db.TryLock
	}
	guard, err := lock(ctx, r.args().text(0), secondsOr(10*time.Second, r["ttl"]), r.options()...)
	if errors.Is(err, latitude.ErrLockHeld) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	a.guards.set(r.text("name"), guard)
	return guard.Fence, nil
}

func call(ctx context.Context, db *latitude.Client, r request) (any, error) {
	args, opts := r.args(), r.options()
	switch r["op"] {
	case "token":
		return db.Token(), nil
	case "join":
		return nil, db.Join(ctx, each([]any(args), text)...)
	case "get":
		return db.Get(ctx, args.text(0), opts...)
	case "get_many":
		return db.GetMany(ctx, each(args[0], text), opts...)
	case "scan":
		var entries []latitude.Entry
		for entry, err := range db.Scan(ctx, args.text(0), opts...) {
			if err != nil {
				return nil, err
			}
			entries = append(entries, entry)
		}
		return entries, nil
	case "count":
		return db.Count(ctx, args.text(0), opts...)
	case "aggregate":
		return db.Aggregate(ctx, args.text(0), opts...)
	case "update":
		// It appends a suffix, or deletes the key if that is null.
		return db.Update(ctx, args.text(0), func(old []byte) ([]byte, error) {
			if args.at(1) == nil {
				return nil, latitude.ErrDelete
			}
			return []byte(string(old) + args.text(1)), nil
		}, opts...)
	case "put":
		return db.Put(ctx, args.text(0), args.bytes(1), opts...)
	case "delete":
		return db.Delete(ctx, args.text(0), opts...)
	case "delete_prefix":
		return db.DeletePrefix(ctx, args.text(0), opts...)
	case "set_home":
		return nil, db.SetHome(ctx, args.text(0), args.text(1), latitude.Survive(r.text("survive")), opts...)
	case "put_if_absent":
		return db.PutIfAbsent(ctx, args.text(0), args.bytes(1), opts...)
	case "compare_and_set":
		if args.at(2) == nil {
			return db.CompareAndDelete(ctx, expected(args), opts...)
		}
		return db.CompareAndSet(ctx, expected(args), args.bytes(2), opts...)
	case "add":
		return db.Add(ctx, args.text(0), integer(args[1]), opts...)
	case "reset":
		return db.Reset(ctx, args.text(0), opts...)
	case "set_add":
		return db.SetAdd(ctx, args.text(0), args.text(1), opts...)
	case "set_remove":
		return db.SetRemove(ctx, args.text(0), args.text(1), opts...)
	case "map_put":
		return db.MapPut(ctx, args.text(0), args.text(1), args.bytes(2), opts...)
	case "map_remove":
		return db.MapRemove(ctx, args.text(0), args.text(1), opts...)
	case "enable":
		return db.Enable(ctx, args.text(0), opts...)
	case "disable":
		return db.Disable(ctx, args.text(0), opts...)
	case "touch":
		return db.Touch(ctx, args.text(0), seconds(args[1]), opts...)
	case "persist":
		return db.Persist(ctx, args.text(0), opts...)
	case "edit":
		return db.Edit(ctx, args.text(0), r.edit(), opts...)
	case "get_part":
		return db.GetPart(ctx, args.text(0), each(args.at(1), text), opts...)
	case "map_get":
		return db.MapGet(ctx, args.text(0), args.text(1), opts...)
	case "set_contains":
		return db.SetContains(ctx, args.text(0), args.text(1), opts...)
	case "size":
		return db.Size(ctx, args.text(0), opts...)
	case "put_json":
		return db.PutJSON(ctx, args.text(0), args[1], opts...)
	case "create_keyspace":
		return db.CreateKeyspace(ctx, args.text(0), r.settings(), opts...)
	case "ensure_keyspace":
		return db.EnsureKeyspace(ctx, args.text(0), r.settings(), opts...)
	case "drop_keyspace":
		return nil, db.DropKeyspace(ctx, args.text(0), opts...)
	case "list_keyspaces":
		return db.ListKeyspaces(ctx, opts...)
	case "get_json":
		var value json.RawMessage
		_, err := db.GetJSON(ctx, args.text(0), &value, opts...)
		return value, err
	case "transact":
		written, err := db.Transact(ctx, each(args[0], condition), each(args[1], operation), opts...)
		return transaction(written), err
	case "batch":
		results, _ := db.Batch(ctx, each(args[0], operation), opts...) // Each result has its own error.
		return results, nil
	case "take":
		return db.Take(ctx, args.text(0), uint64(integer(args[1])), secondsOr(time.Second, args.at(2), r["per"]), opts...)
	}
	return nil, fmt.Errorf("unknown operation %v", r["op"])
}
