package latitude

import (
	"container/list"
	"context"
	"sync"
	"time"
)

const (
	inFlightDefault = 1024
	// No further command is sent while this many bytes are in flight.
	inFlightBytes = 8 << 20
	// An older reply says nothing about the current latency.
	latencyAgeMax = 5 * time.Second
	// The node may have to replicate the bytes over a thin link, here of 4 Mbit/s.
	timePerByte = 2 * time.Microsecond
)

// A window bounds the commands in flight. Other calls wait for a place in the order of their
// arrival, and each is woken only once.
type window struct {
	commandsMax int

	mu              sync.Mutex
	commands, bytes int
	// Of *waiter. It is empty unless the window is full.
	queue list.List
	// A moving average of the time to a successful reply, and when the last one arrived.
	average  time.Duration
	measured time.Time
}

type waiter struct {
	bytes           int
	since, deadline time.Time
	// Closed when the waiter is removed from the queue, with or without a place.
	done     chan struct{}
	hasPlace bool
}

// enter reports whether the call has got a place in time. It must then call leave.
func (w *window) enter(ctx context.Context, bytes int, deadline time.Time) bool {
	w.mu.Lock()
	if w.hasRoom() {
		w.commands, w.bytes = w.commands+1, w.bytes+bytes
		w.mu.Unlock()
		return true
	}
	queued := &waiter{bytes: bytes, since: time.Now(), deadline: deadline, done: make(chan struct{})}
	element := w.queue.PushBack(queued)
	w.mu.Unlock()

	expiry := time.NewTimer(time.Until(deadline))
	defer expiry.Stop()
	select {
	case <-queued.done:
		return queued.hasPlace
	case <-expiry.C:
	case <-ctx.Done():
	}
	w.mu.Lock()
	w.queue.Remove(element)
	w.mu.Unlock()
	if queued.hasPlace {
		w.leave(bytes)
	}
	return false
}

// leave passes a place on. It refuses calls that would probably expire in flight, because the head
// of a long queue has only such calls.
func (w *window) leave(bytes int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.commands, w.bytes = w.commands-1, w.bytes-bytes
	for w.queue.Len() > 0 && w.hasRoom() {
		next, now := w.queue.Remove(w.queue.Front()).(*waiter), time.Now()
		if next.deadline.Sub(now) > max(2*w.latencyLocked(now), now.Sub(next.since)/10) {
			next.hasPlace = true
			w.commands, w.bytes = w.commands+1, w.bytes+next.bytes
		}
		close(next.done)
	}
}

// observe takes the latency of a successful attempt.
func (w *window) observe(sent, now time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.average, w.measured = (7*w.latencyLocked(now)+now.Sub(sent))/8, now
}

// allowance is the time that a slow but working node may need for the commands in flight.
func (w *window) allowance(now time.Time) time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	return 4*w.latencyLocked(now) + time.Duration(w.bytes)*timePerByte
}

// hasServed reports whether a command has succeeded lately.
func (w *window) hasServed() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return time.Since(w.measured) <= latencyAgeMax
}

func (w *window) latencyLocked(now time.Time) time.Duration {
	if now.Sub(w.measured) > latencyAgeMax {
		return 0
	}
	return w.average
}

func (w *window) hasRoom() bool {
	return w.commands < w.commandsMax && w.bytes < inFlightBytes
}
