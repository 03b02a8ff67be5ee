package latitude

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	pb "latitude.invalid/sdk/latitudepb"
)

// How much longer a node that was full attracts no client whose own node works.
const shunInterval = 10 * time.Minute

func shuffled(seeds []string) []string {
	order := slices.Clone(seeds)
	rand.Shuffle(len(order), func(i, j int) { order[i], order[j] = order[j], order[i] })
	return order
}

// spread moves to the most preferred node of the same region, so that a restarted node gets its share
// of clients. It is no search, so no call waits for a node that hangs.
func (n *nodes) spread(home *link) {
	for _, address := range n.preferred[:slices.Index(n.preferred, home.conn.address)] {
		n.mu.Lock()
		known, wasFull := n.hello, time.Since(n.fullUntil[address]) < shunInterval
		n.mu.Unlock()
		if region, isKnown := n.regions.Load(address); wasFull || isKnown && region != home.region {
			continue
		}
		ctx, cancel := context.WithTimeout(n.ctx, helloTimeout)
		own, err := pb.NewLatitudeClient(home.conn).Hello(home.conn.login(ctx), &pb.HelloRequest{Region: n.target.region})
		if err != nil || len(own.ReachableNeighbours) == 0 {
			cancel()
			n.wasCut.CompareAndSwap(false, err == nil)
			return
		}
		found := n.greet(ctx, address, known)
		cancel()
		if found.failure != nil || found.hello.Region != home.region {
			found.discard()
			continue
		}
		// After a cut, the nodes get one period to exchange their local writes.
		isCut := !reachEachOther(own, found.hello)
		if n.wasCut.Swap(isCut) || isCut {
			found.discard()
		} else {
			n.move(home, found)
		}
		return
	}
}

// HAZARD: a session needs the local writes of its last node, so it would be blocked at a node that is
// cut off.
func reachEachOther(one, other *pb.HelloReply) bool {
	return slices.Contains(one.ReachableNeighbours, other.Node) && slices.Contains(other.ReachableNeighbours, one.Node)
}

// move replaces a home link that works, unless a search or a failure has come first.
func (n *nodes) move(old *link, found candidate) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.link != old || old.failure != nil || n.search != nil || n.ctx.Err() != nil {
		found.discard()
		return
	}
	// Its calls finish there, and no late reply replaces a newer token.
	old.isDetour.Store(true)
	n.settle(found)
	go old.leaveWhenIdle(n.ctx)
}
