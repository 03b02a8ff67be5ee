package main

import (
	"encoding/hex"
	"encoding/json"
	"fmt"
	"time"

	latitude "latitude.invalid/sdk"
)

// A request has the names and units of the Python SDK.
type request map[string]any

func (r request) text(name string) string {
	text, _ := r[name].(string)
	return text
}

func (r request) args() list {
	args, _ := r["args"].([]any)
	return args
}

// options translates the fields that are not part of the protocol itself.
func (r request) options() []latitude.Option {
	var opts []latitude.Option
	for name, value := range r {
		switch name {
		case "id", "op", "args", "session", "name", "keyspace", "wait", "per", "top_by", "handle",
			"add", "put", "remove", "report", "type", "group", "log_only", "default_ttl", "value_limit", "survive":
			continue
		case "max_in_flight":
			opts = append(opts, latitude.MaxInFlight(int(integer(value))))
			continue
		case "top":
			opts = append(opts, latitude.Top(int(integer(value)), r.text("top_by")))
			continue
		case "ttl":
			if r["op"] == "lock" || r["op"] == "try_lock" {
				continue
			}
		}
		if value != nil && value != false {
			opts = append(opts, option(name, value))
		}
	}
	return opts
}

func (r request) edit() latitude.Edit {
	edit := latitude.Edit{Add: each(r["add"], text), Put: map[string][]byte{}, Remove: each(r["remove"], text), Report: r["report"] == true}
	fields, _ := r["put"].(object)
	for name, value := range fields {
		edit.Put[name] = []byte(text(value))
	}
	return edit
}

func (r request) settings() latitude.KeyspaceSettings {
	settings := latitude.KeyspaceSettings{
		Type: latitude.ValueType(r.text("type")), Group: r.text("group"),
		LogOnly: r["log_only"] == true, DefaultTTL: secondsOr(0, r["default_ttl"]),
	}
	if limit := r["value_limit"]; limit != nil {
		settings.ValueLimit = uint32(integer(limit))
	}
	return settings
}

func option(name string, value any) latitude.Option {
	switch name {
	case "level":
		return latitude.Level(value.(string))
	case "accept":
		return latitude.Accept(each(value, func(level any) latitude.Level { return latitude.Level(level.(string)) })...)
	case "timeout":
		return latitude.Timeout(seconds(value))
	case "max_staleness":
		return latitude.MaxStaleness(seconds(value))
	case "ack_replicas":
		return latitude.AckReplicas(uint32(integer(value)))
	case "every_change":
		return latitude.EveryChange()
	case "full_receipt":
		return latitude.FullReceipt()
	case "traceparent":
		return latitude.Traceparent(value.(string))
	case "token":
		return latitude.LoginToken(value.(string))
	case "ttl":
		return latitude.TTL(seconds(value))
	case "context":
		return latitude.Replacing(must(hex.DecodeString(value.(string))))
	case "least":
		return latitude.AtLeast(integer(value))
	case "most":
		return latitude.AtMost(integer(value))
	case "start":
		return latitude.Start(value.(string))
	case "end":
		return latitude.End(value.(string))
	case "after":
		return latitude.After(value.(string))
	case "snapshot":
		return latitude.Snapshot()
	case "limit":
		return latitude.Limit(int(integer(value)))
	case "reverse":
		return latitude.Reverse()
	case "keys_only":
		return latitude.KeysOnly()
	case "where":
		if one, ok := value.(string); ok {
			return latitude.Where(one)
		}
		return latitude.Where(each(value, text)...)
	case "sum":
		return latitude.Sum(value.(string))
	case "min":
		return latitude.Min(value.(string))
	case "max":
		return latitude.Max(value.(string))
	case "initial":
		return latitude.Initial()
	case "position":
		return latitude.Resume(value.(string))
	case "value":
		return latitude.LockValue([]byte(value.(string)))
	case "burst":
		return latitude.Burst(uint64(integer(value)))
	case "tokens":
		return latitude.Tokens(uint64(integer(value)))
	}
	panic(fmt.Sprintf("unknown option %s", name))
}

// A list has the arguments of a call.
type list []any

// at returns nil for an argument that was omitted.
func (l list) at(i int) any {
	if i < len(l) {
		return l[i]
	}
	return nil
}

func (l list) text(i int) string {
	if l.at(i) == nil {
		return ""
	}
	return l[i].(string)
}

func (l list) bytes(i int) []byte { return []byte(l.text(i)) }

// operation translates a list such as ["put", "k", "v"].
func operation(item any) latitude.Op {
	l := list(item.([]any))
	switch key := l.text(1); l.text(0) {
	case "get":
		return latitude.OpGet(key)
	case "put":
		return latitude.OpPut(key, l.bytes(2))
	case "delete":
		return latitude.OpDelete(key)
	case "compare_and_set":
		if l.at(3) == nil {
			return latitude.OpCompareAndDelete(expected(l[1:]))
		}
		return latitude.OpCompareAndSet(expected(l[1:]), l.bytes(3))
	case "add":
		bounds, _ := l.at(3).(object)
		return latitude.OpAdd(key, integer(l[2]), request(bounds).options()...)
	case "reset":
		return latitude.OpReset(key)
	case "set_add":
		return latitude.OpSetAdd(key, l.text(2))
	case "set_remove":
		return latitude.OpSetRemove(key, l.text(2))
	case "map_put":
		return latitude.OpMapPut(key, l.text(2), l.bytes(3))
	case "map_remove":
		return latitude.OpMapRemove(key, l.text(2))
	case "edit":
		return latitude.OpEdit(key, request(l[2].(object)).edit())
	case "enable":
		return latitude.OpEnable(key)
	case "disable":
		return latitude.OpDisable(key)
	}
	panic(fmt.Sprintf("unknown operation %v", item))
}

// condition translates a list such as ["equals", "k", "v"].
func condition(item any) latitude.Condition {
	switch l := list(item.([]any)); l.text(0) {
	case "exists":
		return latitude.IfExists(l.text(1))
	case "absent", "equals":
		return expected(l[1:])
	}
	panic(fmt.Sprintf("unknown condition %v", item))
}

// expected translates a key and its value, which is null if the key is absent.
func expected(l list) latitude.Condition {
	if l.at(1) == nil {
		return latitude.IfAbsent(l.text(0))
	}
	return latitude.IfValue(l.text(0), l.bytes(1))
}

func each[T any](items any, translate func(any) T) []T {
	if items == nil {
		return nil
	}
	var all []T
	for _, item := range items.([]any) {
		all = append(all, translate(item))
	}
	return all
}

func text(value any) string { return value.(string) }

func integer(value any) int64 { return must(value.(json.Number).Int64()) }

func seconds(value any) time.Duration {
	return time.Duration(must(value.(json.Number).Float64()) * float64(time.Second))
}

// secondsOr returns the first of the values that is not null, or else the fallback.
func secondsOr(fallback time.Duration, values ...any) time.Duration {
	for _, value := range values {
		if value != nil {
			return seconds(value)
		}
	}
	return fallback
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
