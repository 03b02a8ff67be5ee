package latitude

import (
	"context"
	"strings"
	"sync"
	"time"

	pb "latitude.invalid/sdk/latitudepb"
)

// How often a client that uses another region tries its own again.
const returnInterval = 30 * time.Second

// nodes is the state that all handles of one client share. It keeps a link to one node, and
// replaces the link when that fails.
type nodes struct {
	target *target
	// It ends when the client is closed.
	ctx    context.Context
	cancel context.CancelFunc
	window window
	budget budget

	mu       sync.Mutex
	ids      *ids
	link     *link
	search   *search
	searched time.Time
	// Until when each address counts as full.
	fullUntil map[string]time.Time
	// The greeting of the last node, which identifies the cluster.
	hello *pb.HelloReply
}

// A search looks for a node. All callers that need one wait for the same search.
type search struct {
	done    chan struct{}
	link    *link
	failure *pb.Error
}

func newNodes(t *target, inFlightMax int) *nodes {
	ctx, cancel := context.WithCancel(context.Background())
	return &nodes{
		target: t, ctx: ctx, cancel: cancel, window: window{commandsMax: inFlightMax},
		ids: newIDs(), fullUntil: map[string]time.Time{},
	}
}

// connect returns the current link, or waits for a new one.
func (n *nodes) connect(ctx context.Context, deadline time.Time) (*link, *pb.Error) {
	if n.ctx.Err() != nil {
		return nil, &pb.Error{Reason: string(ErrClosed), Message: "the client is closed", Outcome: pb.Outcome_OUTCOME_NOT_APPLIED}
	}
	n.mu.Lock()
	l := n.link
	isUsable := l != nil && l.failure == nil
	if n.search == nil && (!isUsable || !n.target.isHome(l.region) && time.Since(n.searched) > returnInterval) {
		n.search, n.searched = &search{done: make(chan struct{})}, time.Now()
		// In a goroutine, so that no cancelled caller interrupts it.
		go n.replace(l, n.search)
	}
	s := n.search
	n.mu.Unlock()
	if isUsable {
		return l, nil
	}
	select {
	case <-s.done:
		return s.link, s.failure
	case <-ctx.Done():
	case <-time.After(time.Until(deadline)):
	}
	return nil, unsent("no reply in time from %s", strings.Join(n.target.seeds, ", "))
}

func (n *nodes) replace(old *link, s *search) {
	defer close(s.done)
	last := ""
	if old != nil {
		last = old.conn.address
	}
	// Only one search runs at a time, and only it uses n.hello.
	found := choose(n.ctx, n.target, last, n.isFull, n.hello)

	n.mu.Lock()
	keepsOld := old != nil && old.failure == nil && (found.failure != nil || !n.target.isHome(found.hello.Region))
	n.mu.Unlock()
	if old != nil && !keepsOld {
		// Before the new link sends, so that no late reply replaces a newer token.
		old.leave()
	}

	n.mu.Lock()
	defer n.mu.Unlock()
	n.search = nil
	switch {
	case n.ctx.Err() != nil:
		found.discard()
		s.failure = unsent("the client is closed")
	case keepsOld:
		found.discard()
		s.link = old
	case found.failure != nil:
		s.failure = found.failure
	default:
		n.hello = found.hello
		n.ids.observe(found.hello.Clock, time.Now())
		n.link = newLink(found.conn, found.hello, &n.mu, n.ids)
		go n.link.run()
		s.link = n.link
	}
}

// queueFailure is the failure of a call that has got no place in the window.
func (n *nodes) queueFailure() *pb.Error {
	n.mu.Lock()
	isConnected := n.link != nil && n.link.failure == nil
	n.mu.Unlock()
	// A short reconnection is not the cause of a long wait.
	if !isConnected && !n.window.hasServed() {
		return unsent("no reply in time from %s", strings.Join(n.target.seeds, ", "))
	}
	return overloaded("the call has waited too long behind others of this client: make fewer calls at once")
}

// avoid leaves a node that replies but cannot serve, unless there is no other or the client has
// just come.
func (n *nodes) avoid(l *link) {
	if len(n.target.seeds) > 1 && time.Since(l.opened) > 100*time.Millisecond {
		l.leave()
	}
}

// leaveFull leaves a node without room, but only once in a while, because all may be full. It
// reports whether the node is left.
func (n *nodes) leaveFull(l *link) bool {
	if len(n.target.seeds) > 1 && !n.isFull(l.conn.address) {
		n.mu.Lock()
		n.fullUntil[l.conn.address] = time.Now().Add(returnInterval)
		n.mu.Unlock()
		l.leave()
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	return l.failure != nil
}

func (n *nodes) isFull(address string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return time.Now().Before(n.fullUntil[address])
}

func (n *nodes) close() {
	n.cancel()
	n.mu.Lock()
	l := n.link
	n.mu.Unlock()
	if l != nil {
		l.leave()
	}
}
