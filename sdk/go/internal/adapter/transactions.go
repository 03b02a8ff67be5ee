package main

import (
	"context"
	"encoding/json"
	"strings"

	latitude "latitude.invalid/sdk"
)

// changes translates a list of a keyspace, conditions, writes and an optional TTL.
func (a *adapter) changes(item any) latitude.Changes {
	l := list(item.([]any))
	keyspace := a.sessions.get("").Keyspace(l.text(0), request{"ttl": l.at(3)}.options()...)
	return latitude.Changes{Keyspace: keyspace, Conditions: each(l[1], condition), Writes: each(l[2], operation)}
}

// A reader is a *latitude.Tx or a *latitude.View.
type reader interface {
	Get(context.Context, *latitude.Client, string) ([]byte, error)
	Counter(context.Context, *latitude.Client, string) (int64, error)
	GetMany(context.Context, *latitude.Client, []string) ([]latitude.State, error)
	Scan(context.Context, *latitude.Client, string, ...latitude.Option) ([]latitude.Entry, error)
}

func runFunction(ctx context.Context, db *latitude.Client, r request) object {
	var found []any
	steps, runs := r.args(), 0
	function := func(view reader) (err error) {
		runs, found = runs+1, nil
		for i := 0; i < len(steps) && err == nil; i++ {
			var value any
			if value, err = runStep(ctx, db, view, steps[i].([]any), runs == 1); value != nil {
				found = append(found, value)
			}
		}
		return err
	}
	var err error
	if r["op"] == "read" {
		err = db.Read(ctx, func(view *latitude.View) error { return function(view) }, r.options()...)
	} else {
		err = db.Transaction(ctx, func(tx *latitude.Tx) error { return function(tx) }, r.options()...)
	}
	if err != nil {
		return object{"runs": runs, "result": plain(err)}
	}
	return object{"runs": runs, "result": plainEach(found)}
}

// runStep returns a value only for a read.
func runStep(ctx context.Context, db *latitude.Client, view reader, step list, isFirst bool) (value any, err error) {
	tx, _ := view.(*latitude.Tx)
	key, _ := step.at(2).(string)
	switch keyspace := db.Keyspace(step.text(1)); step.text(0) {
	case "get":
		return view.Get(ctx, keyspace, key)
	case "try_get":
		_, _ = view.Get(ctx, keyspace, key)
	case "counter":
		return view.Counter(ctx, keyspace, key)
	case "get_json":
		var document json.RawMessage
		_, err = tx.GetJSON(ctx, keyspace, key, &document)
		return document, err
	case "get_many":
		states, err := view.GetMany(ctx, keyspace, each(step[2], text))
		return len(states), err
	case "scan":
		entries, err := view.Scan(ctx, keyspace, key, request(step[3].(object)).options()...)
		var rows []string
		for _, entry := range entries {
			rows = append(rows, entry.Key+"="+string(entry.Value))
		}
		return strings.Join(rows, " "), err
	case "nest", "nest_repeatable":
		var opts []latitude.Option
		if step.text(0) != "nest" {
			opts = append(opts, latitude.Repeatable())
		}
		err = db.Transaction(ctx, func(inner *latitude.Tx) error {
			inner.Put(keyspace, key, step.bytes(3))
			return nil
		}, opts...)
	case "put_later":
		if !isFirst {
			tx.Put(keyspace, key, step.bytes(3))
		}
	case "put_json":
		tx.PutJSON(keyspace, key, step[3])
	case "put":
		tx.Put(keyspace, key, step.bytes(3))
	case "delete":
		tx.Delete(keyspace, key)
	case "add":
		tx.Add(keyspace, key, integer(step[3]), latitude.AtLeast(0))
	case "append":
		var old []byte
		old, err = tx.Get(ctx, keyspace, key)
		tx.Put(keyspace, key, append(old, step.bytes(3)...))
	case "interfere", "disturb":
		if isFirst || step.text(0) == "disturb" {
			_, err = keyspace.Put(ctx, key, step.bytes(3))
		}
	default:
		err = &latitude.Error{Reason: "INTERNAL", Message: "the function fails"}
	}
	return nil, err
}
