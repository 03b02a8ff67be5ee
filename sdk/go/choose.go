package latitude

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	pb "latitude.invalid/sdk/latitudepb"
)

const (
	// The feature level of release 0.6.0.
	featureLevelMin = 9
	helloTimeout    = 5 * time.Second
	// How long a usable node waits for the reply of a better one.
	choiceTimeout = 500 * time.Millisecond
	// How long greetings continue after the choice, if the region of an address is unknown.
	learnTimeout = 2 * time.Second
	// The most further connections of one search to silent addresses. Behind a balancer, each may
	// reach another node.
	redialsMax = 9
)

// A candidate is a usable node with its greeting, or else a failure. An unusable node has no conn.
type candidate struct {
	conn    *connection
	hello   *pb.HelloReply
	failure *pb.Error
	// The time of the handshakes and the call.
	elapsed time.Duration
	// Whether the failure is that the nodes belong to another cluster.
	isForeign bool
}

// A greeting is the result of one address.
type greeting struct {
	address string
	candidate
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
	began, limit := time.Now(), time.Duration(n.helloLimit.Load())
	usual := cmp.Or(limit, helloTimeout)
	// The first search knows no distance, so it may use the whole timeout.
	ctx, cancel := context.WithTimeout(n.ctx, cmp.Or(limit, max(helloTimeout, n.timeout)))
	greetings := make(chan greeting)
	// Each message makes one silent address open a further connection.
	redial := make(chan struct{}, redialsMax)
	pauses := time.Tick(min(max(n.timeout/(redialsMax+1), 250*time.Millisecond), time.Second))
	for _, address := range seeds {
		go func() { greetings <- greeting{address, n.greetRepeatedly(ctx, address, known, redial)} }()
	}
	penalty := func(address string) (sum int) {
		if wasTried(address) {
			sum += 4
		}
		if n.isFull(address) {
			sum += 2
		}
		if region, isKnown := n.regions.Load(address); isKnown && !n.target.isHome(region.(string)) {
			sum++
		}
		return sum
	}
	var best, refused candidate
	var messages []string
	var choiceEnds <-chan time.Time
	foreign, redials, unanswered := 0, 0, slices.Clone(seeds)
	mayWin := func(address string) bool { return best.conn == nil || penalty(address) < penalty(best.conn.address) }
choice:
	for slices.ContainsFunc(unanswered, mayWin) {
		var next greeting
		select {
		case next = <-greetings:
		case <-pauses:
			// One at a time, because the cause of the silence may be overload.
			if redials++; redials <= redialsMax {
				redial <- struct{}{}
			}
			continue
		case <-choiceEnds:
			break choice
		}
		at := slices.Index(unanswered, next.address)
		unanswered = slices.Delete(unanswered, at, at+1)
		switch c := next.candidate; {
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
		case best.conn == nil:
			best, choiceEnds, pauses = c, time.After(choiceTimeout), nil
		case mayWin(next.address):
			best.discard()
			best = c
		default:
			c.discard()
		}
	}
	go n.finishGreetings(unanswered, greetings, cancel)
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

// finishGreetings discards the greetings that have lost. It cancels them only once their regions are
// known, because distant nodes reply after the choice.
func (n *nodes) finishGreetings(unanswered []string, greetings <-chan greeting, cancel func()) {
	defer cancel()
	defer time.AfterFunc(learnTimeout, cancel).Stop()
	isUnknown := func(address string) bool {
		_, isKnown := n.regions.Load(address)
		return !isKnown
	}
	for range unanswered {
		if n.target.region == "" || !slices.ContainsFunc(unanswered, isUnknown) {
			cancel()
		}
		(<-greetings).discard()
	}
}

// greetRepeatedly opens further connections on request, while an address is silent. The first one
// stays open, because the address may only be distant.
func (n *nodes) greetRepeatedly(ctx context.Context, address string, known *pb.HelloReply, redial <-chan struct{}) candidate {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results, ended := make(chan candidate), make(chan struct{})
	defer close(ended)
	greet := func(isFirst bool) {
		c := n.greet(ctx, address, known)
		// An overloaded node may refuse a later connection, and still answer the first.
		if isFirst || c.hello != nil || c.failure.Reason == "UNAUTHENTICATED" {
			select {
			case results <- c:
			case <-ended:
				c.discard()
			}
		}
	}
	go greet(true)
	for {
		select {
		case c := <-results:
			return c
		case <-redial:
			go greet(false)
		}
	}
}

func (n *nodes) greet(ctx context.Context, address string, known *pb.HelloReply) candidate {
	t, began := n.target, time.Now()
	conn, failure := dial(t, address)
	if failure != nil {
		return candidate{failure: failure}
	}
	hello, err := pb.NewLatitudeClient(conn).Hello(conn.login(ctx), &pb.HelloRequest{Region: t.region})
	if err == nil {
		n.regions.Store(address, hello.Region)
	}
	isForeign := false
	switch {
	case err != nil:
		failure = conn.failure(err)
		failure.Outcome = pb.Outcome_OUTCOME_NOT_APPLIED
	case hello.FeatureLevel < featureLevelMin:
		failure = unsent("%s: it runs version %s, but this SDK needs nodes of 0.6.0 or later: upgrade it", address, hello.Version)
	case hello.NotServing != "":
		failure = unsent("%s: %s", address, hello.NotServing)
	case len(hello.ClusterId) == 0:
		failure = unsent("%s belongs to no cluster yet: run `latitude init`", address)
	case known != nil && !bytes.Equal(hello.ClusterId, known.ClusterId):
		isForeign = true
		failure = unsent("%s belongs to another cluster than the node that this client has used before", address)
	case hello.ClusterIncarnation < known.GetClusterIncarnation():
		failure = unsent("%s has missed a recovery of the cluster", address)
	default:
		return candidate{conn: conn, hello: hello, elapsed: time.Since(began)}
	}
	go conn.Close()
	return candidate{hello: hello, failure: failure, isForeign: isForeign}
}
