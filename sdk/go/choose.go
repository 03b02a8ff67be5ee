package latitude

import (
	"bytes"
	"cmp"
	"context"
	"strings"
	"time"

	pb "latitude.invalid/sdk/latitudepb"
)

const (
	helloTimeout = 5 * time.Second
	// How long a usable node waits for the reply of a better one.
	choiceTimeout = 500 * time.Millisecond
)

// A candidate is a usable node with its greeting, or else a failure.
type candidate struct {
	conn    *connection
	hello   *pb.HelloReply
	failure *pb.Error
	// The time of the handshakes and the call.
	elapsed time.Duration
	// Whether the failure is that the nodes belong to another cluster.
	isForeign bool
}

func (c candidate) discard() {
	if c.conn != nil {
		go c.conn.Close()
	}
}

// choose greets all seeds at once. It prefers a node that was not tried, then one with room, then
// the client's region, then the first reply. known is the greeting of an earlier node, or nil. It
// rejects the node of except, unless that is nil.
func (n *nodes) choose(seeds []string, wasTried func(string) bool, known *pb.HelloReply, except *link) candidate {
	t := n.target
	began, limit := time.Now(), time.Duration(n.helloLimit.Load())
	usual := cmp.Or(limit, helloTimeout)
	// The first search knows no distance, so it may use the whole timeout.
	ctx, cancel := context.WithTimeout(n.ctx, cmp.Or(limit, max(helloTimeout, n.timeout)))
	defer cancel()
	candidates := make(chan candidate)
	for _, address := range seeds {
		go func() { candidates <- greet(ctx, t, address, known) }()
	}
	penalty := func(c candidate) (sum int) {
		if wasTried(c.conn.address) {
			sum += 4
		}
		if n.isFull(c.conn.address) {
			sum += 2
		}
		if !t.isHome(c.hello.Region) {
			sum++
		}
		return sum
	}
	var best, refused candidate
	var messages []string
	foreign := 0
	for range seeds {
		switch c := <-candidates; {
		case c.failure != nil:
			// This node may soon be usable, and so deserves the next search.
			left := usual - time.Since(began)
			defer time.AfterFunc(left, cancel).Stop()
			messages = append(messages, c.failure.Message)
			if c.failure.Reason == "UNAUTHENTICATED" {
				refused = c
			}
			if c.isForeign {
				foreign++
			}
		case except != nil && c.hello.Node == except.node:
			c.discard()
		case best.conn == nil || penalty(c) < penalty(best):
			best.discard()
			if best = c; penalty(best) == 0 {
				cancel()
			}
			defer time.AfterFunc(choiceTimeout, cancel).Stop()
		default:
			c.discard()
		}
	}
	if best.conn != nil {
		usual = max(helloTimeout, 2*best.elapsed)
	} else if time.Since(began) >= usual {
		usual = max(usual, min(2*usual, n.timeout))
	}
	n.helloLimit.Store(int64(usual))
	switch {
	case best.conn != nil:
		return best
	case refused.failure != nil:
		return refused
	}
	return candidate{failure: unsent("%s", strings.Join(messages, "; ")), isForeign: foreign == len(seeds)}
}

func greet(ctx context.Context, t *target, address string, known *pb.HelloReply) candidate {
	began := time.Now()
	conn, failure := dial(t, address)
	if failure != nil {
		return candidate{failure: failure}
	}
	hello, err := pb.NewLatitudeClient(conn).Hello(conn.login(ctx), &pb.HelloRequest{Region: t.region})
	isForeign := false
	switch {
	case err != nil:
		failure = conn.failure(err)
		failure.Outcome = pb.Outcome_OUTCOME_NOT_APPLIED
	case hello.NotServing != "":
		failure = unsent("%s: %s", address, hello.NotServing)
	case len(hello.ClusterId) == 0:
		failure = unsent("%s belongs to no cluster yet: run `latitude init`", address)
	case hello.SessionSlots == 0:
		failure = unsent("%s has version %s, which is too old for this client: upgrade it", address, hello.Version)
	case known != nil && !bytes.Equal(hello.ClusterId, known.ClusterId):
		isForeign = true
		failure = unsent("%s belongs to another cluster than the node that this client has used before", address)
	case hello.ClusterIncarnation < known.GetClusterIncarnation():
		failure = unsent("%s has missed a recovery of the cluster", address)
	default:
		return candidate{conn: conn, hello: hello, elapsed: time.Since(began)}
	}
	go conn.Close()
	return candidate{failure: failure, isForeign: isForeign}
}
