package latitude

import (
	"context"
	"maps"
	"slices"
	"time"
)

const (
	// The least time between the starts of two searches.
	searchInterval = 100 * time.Millisecond
	// The same for a detour after a failed search, or behind one address.
	detourRetryInterval = time.Second
	// Calls wait for a search of a detour until it is this old, and then try the home node again.
	detourWaitMax = time.Second
)

// A detour is a link to a second node. It takes only the calls that the home node cannot serve, so
// that other sessions stay at home. The client's mutex guards it.
type detour struct {
	link *link
	// It is closed when the running search ends. Nil if none is running.
	search   chan struct{}
	searched time.Time
	// Whether the next search must wait for detourRetryInterval.
	isResting bool
	// Until when each address counts as tried.
	triedUntil map[string]time.Time
	// Until when the calls of each scope begin on the detour.
	scopes map[logScope]time.Time
}

// tryDetour returns the detour, or else the search for one, or neither.
func (n *nodes) tryDetour() (l *link, search <-chan struct{}, started time.Time) {
	n.mu.Lock()
	defer n.mu.Unlock()
	d := &n.detour
	if d.link != nil && (d.link.failure != nil || d.link.node == n.link.node) {
		n.retireDetour(d.link)
	}
	if d.link == nil && d.search == nil && (!d.isResting || time.Since(d.searched) > detourRetryInterval) {
		d.search, d.searched = make(chan struct{}), latest(time.Now(), d.searched.Add(searchInterval))
		go n.findDetour(d.searched)
	}
	return d.link, d.search, d.searched
}

// connectDetour returns nil if no other node replies soon. It leaves half the time for the home node.
func (n *nodes) connectDetour(ctx context.Context, deadline time.Time) *link {
	l, search, started := n.tryDetour()
	if search != nil {
		select {
		case <-search:
			l, _, _ = n.tryDetour()
		case <-ctx.Done():
		case <-time.After(min(detourWaitMax-time.Since(started), time.Until(deadline)/2)):
		}
	}
	return l
}

func (n *nodes) findDetour(start time.Time) {
	sleep(n.ctx, time.Until(start))
	d := &n.detour
	n.mu.Lock()
	home, known, triedUntil := n.link, n.hello, maps.Clone(d.triedUntil)
	n.mu.Unlock()
	seeds := n.target.seeds
	if len(seeds) > 1 {
		seeds = slices.DeleteFunc(slices.Clone(seeds), func(seed string) bool { return seed == home.conn.address })
	}
	wasTried := func(address string) bool { return start.Before(triedUntil[address]) }
	found := n.choose(seeds, wasTried, known, home)

	n.mu.Lock()
	defer n.mu.Unlock()
	close(d.search)
	d.search, d.isResting = nil, found.failure != nil || len(n.target.seeds) == 1
	if found.failure != nil || n.ctx.Err() != nil {
		found.discard()
		clear(d.scopes)
		return
	}
	if wasTried(found.conn.address) {
		// All nodes have had their turn.
		clear(d.triedUntil)
	}
	d.link = n.open(found, true)
}

// leaveDetour makes the next detour take another node, if l is still the detour.
func (n *nodes) leaveDetour(l *link) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.retireDetour(l)
}

// retireDetour lets the commands in flight finish. The caller holds the mutex.
func (n *nodes) retireDetour(l *link) {
	if n.detour.link != l {
		return
	}
	n.detour.link = nil
	n.detour.triedUntil[l.conn.address] = time.Now().Add(returnInterval)
	go l.leaveWhenIdle(n.ctx)
}
