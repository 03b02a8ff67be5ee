package latitude

import (
	"context"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "latitude.invalid/sdk/latitudepb"
)

// For a fakeNode, a token is a set of letters, and a put adds its key. The put of "h" and each take
// wait until released is closed.
type fakeNode struct {
	pb.UnimplementedLatitudeServer
	pb.UnimplementedLimiterServer
	number   uint32
	address  string
	released chan struct{}
	streams  atomic.Int64

	mu sync.Mutex
	// It completes the reply to a greeting.
	onHello func(context.Context, *pb.HelloReply) error
	calls   string
}

func startFakeNode(t *testing.T, number uint32) *fakeNode {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer()
	node := &fakeNode{number: number, address: listener.Addr().String(), released: make(chan struct{})}
	node.lists()
	pb.RegisterLatitudeServer(server, node)
	pb.RegisterLimiterServer(server, node)
	go server.Serve(listener)
	t.Cleanup(server.Stop)
	return node
}

func (n *fakeNode) greets(onHello func(context.Context, *pb.HelloReply) error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.onHello = onHello
}

func (n *fakeNode) lists(neighbours ...uint32) {
	n.greets(func(_ context.Context, hello *pb.HelloReply) error {
		hello.ReachableNeighbours = neighbours
		return nil
	})
}

// record adds to the calls that the node has received, and returns them all.
func (n *fakeNode) record(call string) string {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.calls += call
	return n.calls
}

func (n *fakeNode) Hello(ctx context.Context, _ *pb.HelloRequest) (*pb.HelloReply, error) {
	n.mu.Lock()
	onHello := n.onHello
	n.mu.Unlock()
	hello := &pb.HelloReply{ClusterId: make([]byte, 16), Node: n.number, Region: "eu", SessionSlots: 8, FeatureLevel: featureLevelMin}
	return hello, onHello(ctx, hello)
}

func (n *fakeNode) Take(context.Context, *pb.TakeRequest) (*pb.TakeReply, error) {
	n.record("take")
	<-n.released
	return &pb.TakeReply{Allowed: true}, nil
}

func (n *fakeNode) Stream(stream pb.Latitude_StreamServer) error {
	n.streams.Add(1)
	defer n.streams.Add(-1)
	for {
		frame, err := stream.Recv()
		if err != nil {
			return err
		}
		for _, command := range frame.Commands {
			key := command.GetPut().GetKey()
			if n.record(string(key)); string(key) == "h" {
				<-n.released
			}
			letters := slices.Concat(append(command.GetJoin().GetTokens(), command.Token, key)...)
			slices.Sort(letters)
			reply := &pb.Reply{Tag: command.Tag, Token: slices.Compact(letters)}
			if err := stream.Send(&pb.ReplyFrame{Replies: []*pb.Reply{reply}}); err != nil {
				return err
			}
		}
	}
}

func connectToFakeNodes(t *testing.T, addresses ...string) *Client {
	clearLogin(t)
	db, err := Connect(t.Context(), "latitude://"+strings.Join(addresses, ","), Timeout(time.Minute))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { db.Close() })
	return db
}

func waitUntil(t *testing.T, condition func() bool) {
	t.Helper()
	for end := time.Now().Add(time.Minute); !condition(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("the condition stays false")
		}
	}
}

// patientHome returns the home link, on which the next attempt does not time out.
func patientHome(t *testing.T, db *Client) *link {
	l, failure := db.nodes.connect(t.Context(), time.Now().Add(time.Minute))
	if failure != nil {
		t.Fatal(failure)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.roundTrip = time.Minute
	return l
}

// A restart is a client that is at old, and prefers next, which has just restarted.
type restart struct {
	*testing.T
	db        *Client
	old, next *fakeNode
}

func afterRestart(t *testing.T) restart {
	old, next := startFakeNode(t, 1), startFakeNode(t, 2)
	next.greets(func(context.Context, *pb.HelloReply) error { return status.Error(codes.Unavailable, "it is starting") })
	db := connectToFakeNodes(t, old.address, next.address)
	old.lists(2)
	next.lists(1)
	db.nodes.preferred = []string{next.address, old.address}
	return restart{t, db, old, next}
}

// passPeriodsUntil makes the client look for its preferred node every 200 ms.
func (r restart) passPeriodsUntil(condition func(home *link) bool) {
	r.Helper()
	n := r.db.nodes
	waitUntil(r.T, func() bool {
		n.mu.Lock()
		if time.Since(n.searched) > 200*time.Millisecond {
			n.searched = time.Now().Add(-2 * returnInterval)
		}
		n.mu.Unlock()
		return condition(patientHome(r.T, r.db))
	})
}

// moveDuring makes the client move while the old node holds a call. It returns the call's result.
func (r restart) moveDuring(call func() error) <-chan error {
	result := make(chan error, 1)
	patientHome(r.T, r.db)
	go func() { result <- call() }()
	waitUntil(r.T, func() bool { return r.old.record("") != "" })
	r.passPeriodsUntil(func(home *link) bool { return home.node == 2 })
	return result
}

func (r restart) put(key string) error {
	_, err := r.db.Put(r.Context(), key, nil)
	return err
}

func (r restart) expectCalls(old, next string) {
	r.Helper()
	if atOld, atNext := r.old.record(""), r.next.record(""); atOld != old || atNext != next {
		r.Fatalf("the nodes have received %q and %q, want %q and %q", atOld, atNext, old, next)
	}
}

func (r restart) expectStays() {
	r.Helper()
	home := patientHome(r.T, r.db)
	if r.db.nodes.spread(home); patientHome(r.T, r.db) != home {
		r.Fatal("the client has moved")
	}
}

func TestCallsInFlightFinishAtTheOldNodeAndTheSessionKeepsAllTokens(t *testing.T) {
	r := afterRestart(t)
	held := r.moveDuring(func() error { return r.put("h") })
	expect(t, r.put("n"), nil, NotApplied)
	close(r.old.released)
	expect(t, <-held, nil, NotApplied)
	r.expectCalls("h", "n")
	if token := string(r.db.rawToken()); token != "hn" {
		t.Fatalf("the token is %q", token)
	}
	waitUntil(t, func() bool { return r.old.streams.Load() == 0 })
}

func TestACallOutsideTheStreamFinishesAtTheOldNode(t *testing.T) {
	r := afterRestart(t)
	held := r.moveDuring(func() error {
		_, err := r.db.Take(t.Context(), "k", 1, time.Second)
		return err
	})
	// A link that counted as idle would end meanwhile.
	time.Sleep(3 * searchInterval)
	close(r.old.released)
	close(r.next.released)
	expect(t, <-held, nil, NotApplied)
	r.expectCalls("take", "")
}

func TestAClientStaysUntilBothNodesHaveReachedEachOtherForAPeriod(t *testing.T) {
	r := afterRestart(t)
	for _, lists := range [][2][]uint32{{nil, nil}, {{3}, {1}}, {{3}, {1}}, {{2}, {3}}, {{2}, {3}}} {
		r.old.lists(lists[0]...)
		r.next.lists(lists[1]...)
		r.expectStays()
	}
	r.next.lists(1)
	r.expectStays()
	r.passPeriodsUntil(func(home *link) bool { return home.node == 2 })
}

func TestANodeThatWasFullAttractsNoClient(t *testing.T) {
	r := afterRestart(t)
	r.db.nodes.mu.Lock()
	r.db.nodes.fullUntil[r.next.address] = time.Now()
	r.db.nodes.mu.Unlock()
	r.expectStays()
}

func TestANodeThatIsKnownToBeDistantIsNotGreeted(t *testing.T) {
	r := afterRestart(t)
	r.next.greets(func(_ context.Context, hello *pb.HelloReply) error {
		hello.Region = "us"
		return nil
	})
	waitUntil(t, func() bool {
		r.expectStays()
		region, _ := r.db.nodes.regions.Load(r.next.address)
		return region == "us"
	})
	// A greeting would now make the client move.
	r.next.lists(1)
	r.expectStays()
}

func TestNoCallWaitsForAPreferredNodeThatHangs(t *testing.T) {
	r := afterRestart(t)
	// Calls without a link wait only for a search.
	var isOutsideSearch atomic.Bool
	r.next.greets(func(ctx context.Context, _ *pb.HelloReply) error {
		r.db.nodes.mu.Lock()
		isOutsideSearch.Store(r.db.nodes.search == nil)
		r.db.nodes.mu.Unlock()
		<-ctx.Done()
		return ctx.Err()
	})
	r.passPeriodsUntil(func(*link) bool { return isOutsideSearch.Load() })
}

func TestEachClientHasItsOwnOrderOfPreference(t *testing.T) {
	firsts := map[string]bool{}
	for range 200 {
		firsts[newNodes(&target{seeds: []string{"a", "b", "c"}}, 1).preferred[0]] = true
	}
	if len(firsts) != 3 {
		t.Fatal(firsts)
	}
}
