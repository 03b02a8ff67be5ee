// The Go SDK or go-redis, according to the URL in the argument. `external` in driver.py describes the protocol.
package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"iter"
	"log"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
	latitude "latitude.invalid/sdk"
)

type job struct {
	Feature, Keyspace, Prefix, Value, Position string
	Keys, Elements                             []string
	Callers                                    int
	Seconds                                    float64
}

type operations map[string]func() int

const (
	rate    = 1_000_000
	lockTTL = 10 * time.Second
	unlock  = "return redis.call('get', KEYS[1]) == ARGV[1] and redis.call('del', KEYS[1]) or 0"
)

var ctx = context.Background()

func main() {
	var prepare func(job) operations
	if url := os.Args[1]; strings.HasPrefix(url, "redis:") {
		client := redis.NewClient(must(redis.ParseURL(url + "?pool_size=64")))
		prepare = func(j job) operations { return peer(client, j) }
	} else {
		client := must(latitude.Connect(ctx, url, latitude.Timeout(time.Minute)))
		prepare = func(j job) operations { return ours(client, j) }
	}
	in, out := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	check(out.Encode(slices.Collect(maps.Keys(prepare(job{Keys: []string{""}})))))
	for in.More() {
		var j job
		check(in.Decode(&j))
		call := prepare(j)[j.Feature]
		check(out.Encode("ready"))
		check(in.Decode(new(string)))
		until := time.Now().Add(time.Duration(j.Seconds * float64(time.Second)))
		var calls, total atomic.Int64
		var callers sync.WaitGroup
		for range j.Callers {
			callers.Go(func() {
				for isDue := true; isDue; isDue = time.Now().Before(until) {
					total.Add(int64(call()))
					calls.Add(1)
				}
			})
		}
		callers.Wait()
		check(out.Encode([]int64{calls.Load(), total.Load()}))
	}
}

func ours(client *latitude.Client, j job) operations {
	db, key, value := client.Keyspace(j.Keyspace), j.Keys[0], []byte(j.Value)
	isCorrect := func(entry latitude.Entry) bool { return string(entry.Value) == j.Value }
	isReported := func(event latitude.Event) bool { return string(event.Value) == j.Value }
	add := func() int { return one(must(db.Add(ctx, key, 1)).Applied) }
	watch := func(options ...latitude.Option) int {
		return countFirst(len(j.Keys), db.Watch(ctx, j.Prefix, options...), isReported)
	}
	return operations{
		"get":         func() int { return one(isCorrect(must(db.Get(ctx, key)))) },
		"put":         func() int { return one(must(db.Put(ctx, key, value)).Applied) },
		"keep_expiry": func() int { return one(must(db.Put(ctx, key, value, latitude.KeepExpiry())).Applied) },
		"batch": func() int {
			var puts []latitude.Op
			for _, key := range j.Keys {
				puts = append(puts, latitude.OpPut(key, value))
			}
			return count(must(db.Batch(ctx, puts)), func(result latitude.Result) bool { return result.Err == nil })
		},
		"get_many": func() int { return count(must(db.GetMany(ctx, j.Keys)), isCorrect) },
		"scan":     func() int { return countFirst(len(j.Keys), db.Scan(ctx, j.Prefix), isCorrect) },
		"transaction": func() (read int) {
			check(db.Transaction(ctx, func(tx *latitude.Tx) error {
				states, err := tx.GetMany(ctx, db, j.Keys)
				for _, key := range j.Keys {
					tx.Put(db, key, value)
				}
				read = len(states)
				return err
			}))
			return read
		},
		"counter_add":  add,
		"register_add": add,
		"contains":     func() int { return one(must(db.SetContains(ctx, key, j.Elements[len(j.Elements)-1]))) },
		"lock": func() int {
			check(must(client.Lock(ctx, key, lockTTL)).Release())
			return 1
		},
		"rate_limit":    func() int { return one(must(db.Take(ctx, key, rate, time.Second)).Allowed) },
		"watch":         func() int { return watch(latitude.Initial()) },
		"every_change":  func() int { return watch(latitude.EveryChange(), latitude.Resume(j.Position)) },
		"delete_prefix": func() int { return int(must(db.DeletePrefix(ctx, j.Prefix))) },
	}
}

func peer(db *redis.Client, j job) operations {
	key := j.Keys[0]
	getMany := func(keys []string) int {
		return count(must(db.MGet(ctx, keys...).Result()), func(value any) bool { return value == j.Value })
	}
	indexed := func() []string { return must(db.ZRange(ctx, j.Prefix, 0, -1).Result()) }
	put := func(ttl time.Duration) int { return one(must(db.Set(ctx, key, j.Value, ttl).Result()) == "OK") }
	putAll := func(pipeline redis.Pipeliner) int {
		for _, key := range j.Keys {
			pipeline.Set(ctx, key, j.Value, 0)
		}
		return len(must(pipeline.Exec(ctx)))
	}
	add := func() int { return one(must(db.Incr(ctx, key).Result()) > 0) }
	watch := func() int {
		return count(must(db.XRange(ctx, j.Prefix+"changes", "-", "+").Result()), func(entry redis.XMessage) bool {
			return slices.Contains(slices.Collect(maps.Values(entry.Values)), any(j.Value))
		})
	}
	return operations{
		"get":         func() int { return one(must(db.Get(ctx, key).Result()) == j.Value) },
		"put":         func() int { return put(0) },
		"keep_expiry": func() int { return put(redis.KeepTTL) },
		"batch":       func() int { return putAll(db.Pipeline()) },
		"get_many":    func() int { return getMany(j.Keys) },
		"scan":        func() int { return getMany(indexed()) },
		"transaction": func() (written int) {
			check(db.Watch(ctx, func(tx *redis.Tx) error {
				err := tx.MGet(ctx, j.Keys...).Err()
				written = putAll(tx.TxPipeline())
				return err
			}, j.Keys...))
			return written
		},
		"counter_add":  add,
		"register_add": add,
		"contains":     func() int { return one(must(db.SIsMember(ctx, key, j.Elements[len(j.Elements)-1]).Result())) },
		"lock": func() int {
			name, holder := j.Prefix+"lock", rand.Text()
			for !must(db.SetNX(ctx, name, holder, lockTTL).Result()) {
				time.Sleep(time.Millisecond)
			}
			return must(db.Eval(ctx, unlock, []string{name}, holder).Int())
		},
		"rate_limit": func() int {
			pipeline := db.TxPipeline()
			taken := pipeline.Incr(ctx, j.Prefix+"taken")
			pipeline.ExpireNX(ctx, j.Prefix+"taken", time.Second)
			must(pipeline.Exec(ctx))
			return one(taken.Val() <= rate)
		},
		"watch":         watch,
		"every_change":  watch,
		"delete_prefix": func() int { return int(must(db.Del(ctx, append(indexed(), j.Prefix)...).Result())) - 1 },
	}
}

func count[T any](items []T, holds func(T) bool) (total int) {
	for _, item := range items {
		total += one(holds(item))
	}
	return total
}

func countFirst[T any](limit int, items iter.Seq2[T, error], holds func(T) bool) (total int) {
	for item, err := range items {
		total += one(holds(must(item, err)))
		if limit--; limit == 0 {
			break
		}
	}
	return total
}

func one(holds bool) int {
	if holds {
		return 1
	}
	return 0
}

func must[T any](result T, err error) T {
	check(err)
	return result
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
