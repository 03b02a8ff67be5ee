package latitude

import (
	"cmp"
	"context"
	"slices"
	"time"

	pb "latitude.invalid/sdk/latitudepb"
)

const (
	// The longest time between requests, and the time until a watch that has ended is replaced.
	lockWaitMax = 5 * time.Second
	// The time for further events, which may show that the lock is taken again.
	lockSettle = time.Millisecond
)

type lockName struct{ keyspace, key string }

// A lockWaiter waits until a lock that was refused may be free. Of a client's waiters for one lock,
// only the first watches it. So a release causes one request.
//
// The watch begins with the key's current state, so it cannot miss a release between the refusal
// and its own start. A stale replica causes only a needless request.
type lockWaiter struct {
	client  *Client
	name    lockName
	timeout time.Duration
	// It is closed when the waiter is the first.
	turn chan struct{}
	// The watch, or nil.
	feed       *feed
	stop       context.CancelFunc
	opensAt    time.Time
	isCaughtUp bool
	isHeld     bool
	// It fires when the lock is free, according to the last event.
	free <-chan time.Time
}

// newLockWaiter joins the queue of a lock. The waiter must be closed.
func (c *Client) newLockWaiter(key string, o *options) *lockWaiter {
	name := lockName{cmp.Or(o.lockKeyspace, locksKeyspace), key}
	w := &lockWaiter{client: c, name: name, timeout: o.timeout, turn: make(chan struct{}), stop: func() {}}
	c.nodes.mu.Lock()
	defer c.nodes.mu.Unlock()
	if len(c.nodes.lockQueues[name]) == 0 {
		close(w.turn)
	}
	c.nodes.lockQueues[name] = append(c.nodes.lockQueues[name], w)
	return w
}

// wait returns when the lock was released or should have expired. Without a working watch, it
// returns after the pause.
func (w *lockWaiter) wait(ctx context.Context, pause time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, lockWaitMax)
	defer cancel()
	select {
	case <-w.turn:
	case <-ctx.Done():
		return
	}
	if w.feed == nil && time.Now().After(w.opensAt) {
		w.open()
	}
	for check := time.After(pause); w.feed != nil; {
		select {
		case frame, ok := <-w.feed.frames:
			if ok {
				w.apply(frame.WatchFrame)
				continue
			}
			w.stop()
			w.feed, w.opensAt = nil, time.Now().Add(lockWaitMax)
		case <-check:
			if !w.isCaughtUp || w.feed.isStalled.Load() {
				return
			}
			check = time.After(pauseMax)
		case <-w.free:
			return
		case <-ctx.Done():
			return
		}
	}
	if w.client.nodes.ctx.Err() == nil {
		sleep(ctx, pause)
	}
}

// close closes the watch, and passes the turn on.
func (w *lockWaiter) close() {
	w.stop()
	nodes := w.client.nodes
	nodes.mu.Lock()
	defer nodes.mu.Unlock()
	queue := nodes.lockQueues[w.name]
	if len(queue) == 1 {
		delete(nodes.lockQueues, w.name)
		return
	}
	place := slices.Index(queue, w)
	if place == 0 {
		close(queue[1].turn)
	}
	nodes.lockQueues[w.name] = slices.Delete(queue, place, place+1)
}

func (w *lockWaiter) open() {
	request := &pb.WatchRequest{
		Keyspace: w.name.keyspace, Start: []byte(w.name.key), End: []byte(w.name.key + "\x00"),
		Level: pb.Level_LEVEL_SEQUENTIAL, Initial: true,
	}
	life, stop := context.WithCancel(w.client.nodes.ctx)
	w.feed, w.stop = startFeed(life, w.client.Session(""), request, position{}, w.timeout, true), stop
	w.isCaughtUp, w.isHeld = false, false
}

func (w *lockWaiter) apply(frame *pb.WatchFrame) {
	for _, event := range frame.Events {
		w.isHeld, w.free = event.Kind == pb.EventKind_EVENT_KIND_PUT, nil
		if !w.isHeld {
			w.free = time.After(lockSettle)
		} else if event.Expiry != nil {
			// A request for an expired lock succeeds before the cluster has removed the key.
			w.free = time.After(fromMillis(event.Expiry.RemainingMs) + lockSettle)
		}
	}
	if frame.CaughtUp && !w.isCaughtUp {
		if w.isCaughtUp = true; !w.isHeld {
			w.free = time.After(lockSettle)
		}
	}
}
