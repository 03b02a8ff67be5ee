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

func runTransaction(ctx context.Context, db *latitude.Client, steps list) object {
	var found []any
	runs := 0
	err := db.Transaction(ctx, func(tx *latitude.Tx) (err error) {
		runs, found = runs+1, nil
		for i := 0; i < len(steps) && err == nil; i++ {
			var value any
			if value, err = runStep(ctx, db, tx, steps[i].([]any), runs == 1); value != nil {
				found = append(found, value)
			}
		}
		return err
	})
	if err != nil {
		return object{"runs": runs, "result": plain(err)}
	}
	return object{"runs": runs, "result": plainEach(found)}
}

// runStep returns a value only for a read.
func runStep(ctx context.Context, db *latitude.Client, tx *latitude.Tx, step list, isFirst bool) (value any, err error) {
	key, _ := step.at(2).(string)
	switch keyspace := db.Keyspace(step.text(1)); step.text(0) {
	case "get":
		return tx.Get(ctx, keyspace, key)
	case "counter":
		return tx.Counter(ctx, keyspace, key)
	case "get_json":
		var document json.RawMessage
		_, err = tx.GetJSON(ctx, keyspace, key, &document)
		return document, err
	case "get_many":
		states, err := tx.GetMany(ctx, keyspace, each(step[2], text))
		return len(states), err
	case "scan":
		entries, err := tx.Scan(ctx, keyspace, key, request(step[3].(object)).options()...)
		var rows []string
		for _, entry := range entries {
			rows = append(rows, entry.Key+"="+string(entry.Value))
		}
		return strings.Join(rows, " "), err
	case "nest":
		err = db.Transaction(ctx, func(inner *latitude.Tx) error {
			inner.Put(keyspace, key, step.bytes(3))
			return nil
		})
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
	case "interfere":
		if isFirst {
			_, err = keyspace.Put(ctx, key, step.bytes(3))
		}
	default:
		err = &latitude.Error{Reason: "INTERNAL", Message: "the function fails"}
	}
	return nil, err
}
