package latitude

import (
	"context"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"latitude.invalid/sdk/internal/tracing"
	pb "latitude.invalid/sdk/latitudepb"
)

// How often a client tries its own region again, or a node that it prefers.
const returnInterval = 30 * time.Second

// nodes is the state that all handles of one client share. It keeps a link to its home node, and
// replaces the link when that node fails, or to spread the clients of a region.
type nodes struct {
	target *target
	// The addresses in this client's own random order.
	preferred []string
	// The timeout of Connect.
	timeout time.Duration
	// How long a search waits for silent addresses, which may only be distant. 0 before the first one.
	helloLimit atomic.Int64
	// It ends when the client is closed.
	ctx    context.Context
	cancel context.CancelFunc
	window window
	budget budget
	pool   pool
	// False until a call needs the detour. So long, calls skip the choice of a route.
	hasDiverted atomic.Bool
	// Whether the last search has found only nodes of another cluster.
	isForeign atomic.Bool
	// Whether the nodes did not reach each other at the last try to spread.
	wasCut atomic.Bool
	tracer atomic.Pointer[tracing.Tracer]
	// The region that each address has last reported. With it, a search need not wait for distant nodes.
	regions sync.Map

	mu       sync.Mutex
	ids      *ids
	link     *link
	search   *search
	searched time.Time
	detour   detour
	// Until when each address counts as full.
	fullUntil map[string]time.Time
	// The callers that wait for each lock.
	lockQueues map[lockName][]*lockWaiter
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
		target: t, preferred: shuffled(t.seeds), ctx: ctx, cancel: cancel, window: window{commandsMax: inFlightMax},
		ids: newIDs(), fullUntil: map[string]time.Time{}, pool: pool{current: map[string]*pooled{}},
		detour:     detour{triedUntil: map[string]time.Time{}, scopes: map[logScope]time.Time{}},
		lockQueues: map[lockName][]*lockWaiter{},
	}
}

// connect returns the current link, or waits for a new one.
func (n *nodes) connect(ctx context.Context, deadline time.Time) (*link, *pb.Error) {
	if n.ctx.Err() != nil {
		return nil, refusal(ErrClosed, "the client is closed")
	}
	n.mu.Lock()
	l := n.link
	isUsable := l != nil && l.failure == nil
	isDue := n.search == nil && time.Since(n.searched) > returnInterval
	if !isUsable || isDue && !n.target.isHome(l.region) {
		n.startSearch(false)
	} else if isDue && l.conn.address != n.preferred[0] {
		n.searched = time.Now()
		go n.spread(l)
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

// startSearch looks for a home node. A link that works gives way only to the client's region, unless
// its node is faulty. The caller holds the mutex.
func (n *nodes) startSearch(isFaulty bool) {
	if n.search == nil {
		n.search, n.searched = &search{done: make(chan struct{})}, time.Now()
		// In a goroutine, so that no cancelled caller interrupts it.
		go n.replace(n.link, n.search, isFaulty)
	}
}

func (n *nodes) replace(old *link, s *search, isFaulty bool) {
	defer close(s.done)
	isLast := func(address string) bool { return old != nil && address == old.conn.address }
	// Only one search runs at a time, and nothing else changes n.hello meanwhile.
	found := n.choose(n.target.seeds, isLast, n.hello, nil)
	n.isForeign.Store(found.isForeign)

	n.mu.Lock()
	keepsOld := old != nil && old.failure == nil && (found.failure != nil || !isFaulty && !n.target.isHome(found.hello.Region))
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
		go n.spread(old)
	case found.failure != nil:
		s.failure = found.failure
	default:
		n.settle(found)
		s.link = n.link
	}
}

// settle makes a node the home node. The caller holds the mutex.
func (n *nodes) settle(found candidate) {
	n.hello, n.link = found.hello, n.open(found, false)
	clear(n.detour.scopes)
}

// open starts a link. The caller holds the mutex.
func (n *nodes) open(found candidate, isDetour bool) *link {
	n.ids.observe(found.hello.Clock, time.Now())
	l := newLink(found.conn, found.hello, &n.mu, n.ids)
	l.isDetour.Store(isDetour)
	l.roundTrip = found.elapsed
	go l.run()
	return l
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

// avoid leaves a node that replies but cannot serve, unless the client has just come.
func (n *nodes) avoid(l *link) {
	if len(n.target.seeds) > 1 {
		if time.Since(l.opened) > searchInterval {
			l.leave()
		}
		return
	}
	// One address may be a balancer, or the only node. So the link stays until a new one works.
	n.mu.Lock()
	defer n.mu.Unlock()
	if l == n.link && time.Since(n.searched) > searchInterval {
		n.startSearch(true)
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

func (n *nodes) sharesCluster(other *nodes) bool {
	return n == other || n.clusterID() == other.clusterID()
}

func (n *nodes) clusterID() string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return string(n.hello.GetClusterId())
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
	if n.detour.link != nil {
		n.retireDetour(n.detour.link)
	}
	n.mu.Unlock()
	if l != nil {
		l.leave()
	}
}
