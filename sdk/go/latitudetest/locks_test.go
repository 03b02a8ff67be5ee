package latitudetest

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	latitude "latitude.invalid/sdk"
	"latitude.invalid/sdk/internal/tracing"
)

// A caller that waits for a lock follows its key, and sends few requests. The conformance suite runs
// these tests.

// requests counts the requests of a client.
type requests struct {
	tracing.Tracer
	count atomic.Int64
}

type noSpan struct{}

func (noSpan) Into(ctx context.Context) context.Context { return ctx }
func (noSpan) Traceparent() string                      { return "" }
func (noSpan) IsRecording() bool                        { return false }
func (noSpan) End(*tracing.Result)                      {}

func (r *requests) Request(context.Context, string, string) tracing.Span {
	r.count.Add(1)
	return noSpan{}
}

// awaitQuiet returns once the client has sent nothing for longer than any pause.
func (r *requests) awaitQuiet(t *testing.T) {
	t.Helper()
	for range 60 {
		before := r.count.Load()
		if time.Sleep(time.Second); before > 0 && r.count.Load() == before {
			return
		}
	}
	t.Error("the waiters keep sending requests")
}

func takeAndRelease(ctx context.Context, db *latitude.Client) error {
	guard, err := db.Lock(ctx, "job", time.Hour)
	if err != nil {
		return err
	}
	return guard.Release()
}

func TestWaitersAreQuietAndAllGetTheLock(t *testing.T) {
	node, holder := start(t)
	db, sent := node.Connect(t, patient), &requests{}
	db.SetTracer(sent)
	guard := must(holder.Lock(t.Context(), "job", time.Hour))
	var waits sync.WaitGroup
	for range 50 {
		waits.Go(func() { equal(t, takeAndRelease(t.Context(), db), nil) })
	}
	sent.awaitQuiet(t)
	equal(t, guard.Release(), nil)
	waits.Wait()
}

func TestAReleaseIsSeenBeforeAndAfterTheWatchBegins(t *testing.T) {
	node, holder := start(t)
	db := node.Connect(t, patient)
	// A release that is missed costs 5 s, so the rounds would exceed this limit.
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for round := range 40 {
		guard := must(holder.Lock(ctx, "job", time.Hour))
		time.AfterFunc(time.Duration(round%2)*50*time.Millisecond, func() { _ = guard.Release() })
		equal(t, takeAndRelease(ctx, db), nil)
	}
}

func TestAContextAndCloseEndAWaitForALock(t *testing.T) {
	node, holder := start(t)
	db, sent := node.Connect(t, patient), &requests{}
	db.SetTracer(sent)
	must(holder.Lock(t.Context(), "job", time.Hour))
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	equal(t, errors.Is(takeAndRelease(ctx, db), context.DeadlineExceeded), true)
	var waits sync.WaitGroup
	for range 3 {
		waits.Go(func() { equal(t, errors.Is(takeAndRelease(t.Context(), db), latitude.ErrClosed), true) })
	}
	sent.awaitQuiet(t)
	db.Close()
	waits.Wait()
}
