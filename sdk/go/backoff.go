package latitude

import (
	"context"
	"math/rand/v2"
	"sync"
	"time"
)

const (
	pauseFirst = 10 * time.Millisecond
	pauseMax   = 250 * time.Millisecond
	// The longest pause after overload.
	overloadPauseMax = time.Second

	budgetTokens     = 100
	tokensPerSecond  = 10
	tokensPerSuccess = 0.1
)

// A budget limits a client's retries after overload and after timeouts of a live node. The zero
// value is full.
type budget struct {
	mu       sync.Mutex
	spent    float64
	refilled time.Time
}

func (b *budget) take() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	now := time.Now()
	b.spent, b.refilled = max(b.spent-now.Sub(b.refilled).Seconds()*tokensPerSecond, 0), now
	if b.spent+1 > budgetTokens {
		return false
	}
	b.spent++
	return true
}

func (b *budget) add(tokens float64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.spent = max(b.spent-tokens, 0)
}

// A backoff spaces the attempts of one call. Its waits return false if the call must give up.
type backoff struct {
	budget   *budget
	deadline time.Time
	pause    time.Duration
	hasPaid  bool
}

// wait sleeps for a pause that doubles up to limit, and at least for the node's hint.
func (b *backoff) wait(ctx context.Context, hintMs uint32, limit time.Duration) bool {
	b.pause = min(max(2*b.pause, pauseFirst), limit)
	wait := jitter(max(fromMillis(hintMs), b.pause))
	return wait < time.Until(b.deadline) && sleep(ctx, wait)
}

// pay waits for a token of the budget.
func (b *backoff) pay(ctx context.Context) bool {
	for !b.tryPay() {
		if !b.wait(ctx, 0, overloadPauseMax) {
			return false
		}
	}
	return true
}

func (b *backoff) tryPay() bool {
	isPaid := b.budget.take()
	b.hasPaid = b.hasPaid || isPaid
	return isPaid
}

// succeed refills the budget. A retry returns its token, so that all waiting calls follow quickly
// once a node has recovered.
func (b *backoff) succeed() {
	if b.hasPaid {
		b.budget.add(1)
	} else {
		b.budget.add(tokensPerSuccess)
	}
}

// jitter adds up to a half, so that clients that failed together do not retry together.
func jitter(pause time.Duration) time.Duration {
	return pause + rand.N(pause/2)
}
