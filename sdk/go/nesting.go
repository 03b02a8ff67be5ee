package latitude

import (
	"context"
	"runtime"
	"strings"
	"sync"
)

// running has the innermost *Tx whose function each goroutine is in. A function gets no context
// from its transaction, so only its goroutine shows that it nests another.
var running sync.Map

// goroutineID returns the number in the first line of a stack trace: "goroutine 7 [running]:".
func goroutineID() string {
	trace := make([]byte, 40)
	id, _, _ := strings.Cut(strings.TrimPrefix(string(trace[:runtime.Stack(trace, false)]), "goroutine "), " ")
	return id
}

// enter makes tx the goroutine's innermost transaction until leave is called.
func (tx *Tx) enter() (leave func()) {
	id := goroutineID()
	if outer, isNested := running.Swap(id, tx); isNested {
		tx.outer = outer.(*Tx)
		return func() { running.Store(id, outer) }
	}
	return func() { running.Delete(id) }
}

// announceWrites keeps the enclosing functions from running again. It fails if the writes would
// make one of them conflict.
func (tx *Tx) announceWrites(ctx context.Context) error {
	for outer := tx.outer; outer != nil; outer = outer.outer {
		for target := range tx.written {
			if outer.hasCommit() && outer.hasRead(target) && outer.client.nodes.sharesCluster(tx.client.nodes) {
				return invalid("a nested transaction writes %v, which the outer one has read: pass tx on instead", target)
			}
		}
	}
	for outer := tx.outer; outer != nil; outer = outer.outer {
		if err := outer.requireCurrent(ctx); err != nil {
			return err
		}
	}
	for outer := tx.outer; outer != nil; outer = outer.outer {
		// The later reads of a transaction must see these writes.
		outer.moment.abandon()
		if !tx.options.isRepeatable {
			warn("a nested transaction commits separately from the outer one: pass tx on instead")
			outer.hasNestedWrites = true
		}
	}
	return nil
}

// requireCurrent fails if the run has read a stale value. The writes of a nested transaction stay,
// whatever becomes of the run.
func (tx *Tx) requireCurrent(ctx context.Context) error {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	if !tx.mayBeStale.Load() || len(tx.reads) == 0 {
		tx.mayBeStale.Store(false)
		return nil
	}
	changed, err := tx.validate(ctx, tx.client)
	if changed != "" {
		return newError("CONFLICT", "a key that the outer transaction has read has changed, so it must run again")
	}
	tx.mayBeStale.Store(err != nil)
	return err
}

func (tx *Tx) checkRepeatable(changed string) error {
	if !tx.hasNestedWrites {
		return nil
	}
	return invalid("%v has changed, and another run would repeat the writes of a nested transaction, which stay: "+
		"pass tx on instead of nesting, or nest with Repeatable() if repeating is safe", changed)
}

func (tx *Tx) hasRead(target address) bool {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	for _, read := range tx.conditions {
		if mark := read.Condition.GetSpan(); mark != nil && read.Keyspace == target.keyspace && spanOf(mark).contains(target.key) {
			return true
		}
	}
	return tx.reads[target] != nil
}
