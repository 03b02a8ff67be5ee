package latitude

import (
	"context"
	"time"
)

// sinceWithSleep is like time.Since, but includes the time that the machine has slept. Go's
// monotonic clock stops during sleep, and the wall clock does not.
func sinceWithSleep(then time.Time) time.Duration {
	now := time.Now()
	return max(now.Sub(then), now.Round(0).Sub(then.Round(0)))
}

// sleep returns false if ctx ends first.
func sleep(ctx context.Context, duration time.Duration) bool {
	select {
	case <-time.After(duration):
		return true
	case <-ctx.Done():
		return false
	}
}

// deadlineOf returns the end of the timeout, or the deadline of ctx if that is earlier.
func deadlineOf(ctx context.Context, timeout time.Duration) time.Time {
	deadline := time.Now().Add(timeout)
	if own, ok := ctx.Deadline(); ok && own.Before(deadline) {
		return own
	}
	return deadline
}

func latest(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// toMillis rounds a positive duration up.
func toMillis(duration time.Duration) uint64 {
	return uint64((duration-1)/time.Millisecond) + 1
}

func fromMillis[T uint32 | uint64](count T) time.Duration {
	return time.Duration(count) * time.Millisecond
}
