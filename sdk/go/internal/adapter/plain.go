package main

import (
	"cmp"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"maps"
	"math/big"

	latitude "latitude.invalid/sdk"
)

type object = map[string]any

// A transaction is the only write whose result can name a failed condition.
type transaction latitude.Written

// plain returns a result in the form that the protocol has for it.
func plain(result any) any {
	switch r := result.(type) {
	case error:
		var failed *latitude.Error
		if !errors.As(r, &failed) {
			return object{"error": r.Error()}
		}
		result := object{"error": failed.Reason, "unknown": errors.Is(r, latitude.ErrUnknownOutcome)}
		if failed.KeyspaceFull {
			result["keyspace_full"] = true
		}
		return result
	case []byte:
		return orNull(string(r), r != nil)
	case []latitude.Entry:
		return plainEach(r)
	case []latitude.Result:
		return plainEach(r)
	case latitude.Result:
		if r.Err != nil {
			return plain(r.Err)
		} else if r.Entry.Key != "" {
			return plain(r.Entry)
		}
		return plain(r.Written)
	case latitude.Entry:
		return withState(r.State, object{
			"key": r.Key, "exists": r.Found, "version": plain(r.Version), "receipt": plain(r.Receipt),
			"context": hex.EncodeToString(r.Context), "expires": r.Expires, "snapshot": r.Snapshot,
		})
	case latitude.Event:
		return withState(r.State, object{"key": r.Key, "kind": r.Kind})
	case latitude.Written:
		return object{
			"applied": r.Applied, "version": plain(r.Version), "sum": orNull(r.Sum, r.HasSum),
			"failed_condition": nil, "existed": r.Existed(), "receipt": plain(r.Receipt),
		}
	case transaction:
		fields := plain(latitude.Written(r)).(object)
		fields["failed_condition"] = orNull(r.FailedCondition, !r.Applied)
		return fields
	case latitude.Committed:
		return object{"applied": r.Applied, "failed_condition": r.FailedCondition, "failed_bound": r.FailedBound}
	case latitude.Version:
		if r.Client != [16]byte{} {
			return []uint64{r.Time, 0, binary.BigEndian.Uint64(r.Client[:8]), binary.BigEndian.Uint64(r.Client[8:]), r.Sequence}
		}
		return orNull([]uint64{r.Time, 1, uint64(r.Node), r.Sequence}, r != latitude.Version{})
	case latitude.Receipt:
		return object{
			"level": r.Level, "node": r.Node, "region": r.Region, "not_closed": r.NotClosed, "superseded": r.Superseded,
		}
	case latitude.Aggregate:
		return object{
			"count": r.Count, "skipped": r.Skipped, "sum": plain(&r.Sum), "min": plain(r.Min), "max": plain(r.Max),
			"top": plainEach(r.Top), "incomparable": r.Incomparable, "warnings": plainEach(r.Warnings), "snapshot": r.Snapshot,
			"not_closed": r.NotClosed,
		}
	case latitude.Ranked:
		return []any{r.Key, plain(&r.Number)}
	case *latitude.Number:
		if r == nil {
			return nil
		}
		return json.Number(r.String())
	case latitude.Part:
		return withState(r.State, object{"size": r.Size})
	case []latitude.KeyspaceInfo:
		return plainEach(r)
	case latitude.KeyspaceInfo:
		return object{"name": r.Name, "type": r.Type, "log_only": r.LogOnly, "value_limit": r.ValueLimit}
	case *latitude.Leader:
		if r == nil {
			return nil
		}
		return object{"value": string(r.Value), "fence": r.Fence}
	case latitude.Taken:
		return object{"allowed": r.Allowed}
	}
	return result
}

func withState(state latitude.State, result object) object {
	fields := object{}
	for name, value := range state.Fields {
		fields[name] = string(value)
	}
	siblings := []string{}
	for _, sibling := range state.Siblings {
		siblings = append(siblings, string(sibling))
	}
	maps.Copy(result, object{
		"value": plain(state.Value), "counter": cmp.Or(state.ExactCounter, big.NewInt(state.Counter)), "elements": plainEach(state.Elements),
		"fields": fields, "flag": state.Flag, "siblings": siblings,
	})
	return result
}

func plainEach[T any](items []T) []any {
	all := make([]any, len(items))
	for i, item := range items {
		all[i] = plain(item)
	}
	return all
}

func orNull(value any, isSet bool) any {
	if isSet {
		return value
	}
	return nil
}
