package latitude

import (
	"context"
	"errors"
	"net"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"

	pb "latitude.invalid/sdk/latitudepb"
)

// These tests cover what only Go has: contexts and options. The conformance suite covers the rest.

// silentNode answers Join, and passes all other commands to the test without a reply.
type silentNode struct {
	pb.UnimplementedLatitudeServer
	received chan *pb.Command
}

func (*silentNode) Hello(context.Context, *pb.HelloRequest) (*pb.HelloReply, error) {
	return &pb.HelloReply{ClusterId: make([]byte, 16), Clock: 1 << 50, SessionSlots: slotsMax, FeatureLevel: featureLevelMin}, nil
}

func (n *silentNode) Stream(stream pb.Latitude_StreamServer) error {
	for {
		frame, err := stream.Recv()
		if err != nil {
			return err
		}
		for _, command := range frame.Commands {
			if command.GetJoin() == nil {
				n.received <- command
			} else if err := stream.Send(&pb.ReplyFrame{Replies: []*pb.Reply{{Tag: command.Tag}}}); err != nil {
				return err
			}
		}
	}
}

func connectToSilentNode(t *testing.T) (*Client, <-chan *pb.Command) {
	clearLogin(t)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server, node := grpc.NewServer(), &silentNode{received: make(chan *pb.Command, 100)}
	pb.RegisterLatitudeServer(server, node)
	go server.Serve(listener)
	t.Cleanup(server.Stop)
	db, err := Connect(context.Background(), "latitude://"+listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { db.Close() })
	return db, node.received
}

func clearLogin(t *testing.T) {
	for _, name := range []string{"CA", "CERT", "KEY", "PASSWORD", "TOKEN"} {
		t.Setenv("LATITUDE_"+name, "")
	}
}

func expect(t *testing.T, err, target error, outcome Outcome) {
	t.Helper()
	if !errors.Is(err, target) || errors.Is(err, ErrUnknownOutcome) != (outcome == Unknown) {
		t.Errorf("got %v, want %v with the outcome %s", err, target, outcome)
	}
}

func TestOnlyAWriteThatWasSentIsUnknownAfterACancellation(t *testing.T) {
	db, received := connectToSilentNode(t)
	cancelledOnArrival := func() context.Context {
		ctx, cancel := context.WithCancel(context.Background())
		go func() { <-received; cancel() }()
		return ctx
	}
	_, err := db.Get(cancelledOnArrival(), "k")
	expect(t, err, context.Canceled, NotApplied)
	ctx := cancelledOnArrival()
	_, err = db.Put(ctx, "k", nil)
	expect(t, err, context.Canceled, Unknown)
	_, err = db.Put(ctx, "k", nil)
	expect(t, err, context.Canceled, NotApplied)
}

func TestAWriteWithoutAReplyIsUnknownAtItsDeadline(t *testing.T) {
	db, _ := connectToSilentNode(t)
	ctx, cancel := context.WithTimeout(context.Background(), 300*time.Millisecond)
	defer cancel()
	_, err := db.Put(ctx, "k", nil)
	expect(t, err, context.DeadlineExceeded, Unknown)
	_, err = db.Put(context.Background(), "k", nil, Timeout(300*time.Millisecond))
	expect(t, err, context.DeadlineExceeded, Unknown)
}

func TestCloseEndsCalls(t *testing.T) {
	db, received := connectToSilentNode(t)
	go func() { <-received; db.Close() }()
	_, err := db.Put(context.Background(), "k", nil)
	expect(t, err, ErrClosed, Unknown)
	_, err = db.Put(context.Background(), "k", nil)
	expect(t, err, ErrClosed, NotApplied)
}

func TestATransactionFailsIfItsFunctionReturnsDuringARead(t *testing.T) {
	db, received := connectToSilentNode(t)
	err := db.Transaction(t.Context(), func(tx *Tx) error {
		tx.Put(db, "never", nil)
		go tx.Get(t.Context(), db, "k")
		<-received
		return nil
	})
	expect(t, err, Reason("ARGUMENT_INVALID"), NotApplied)
}

func TestWrongArgumentsAreRejected(t *testing.T) {
	db, _ := connectToSilentNode(t)
	ctx := context.Background()
	errorOf := func(_ any, err error) error { return err }
	for _, err := range []error{
		errorOf(db.Put(ctx, "k", nil, AtLeast(0))),
		errorOf(db.Put(ctx, "k", nil, TTL(0))),
		errorOf(db.Keyspace("k", AtLeast(0)).Put(ctx, "k", nil)),
		errorOf(db.Persist(ctx, "k", TTL(time.Second))),
		errorOf(db.OpenWatchKey(ctx, "k", End("z"))),
		errorOf(db.EnsureKeyspace(ctx, "k", KeyspaceSettings{Type: "list"})),
		errorOf(db.Keyspace("\xff").Get(ctx, "k")),
		errorOf(db.CompareAndSet(ctx, IfExists("k"), nil)),
		errorOf(db.CompareAndSet(ctx, Condition{}, nil)),
		errorOf(db.Transact(ctx, []Condition{{}}, nil)),
		errorOf(db.Transact(ctx, nil, []Op{OpGet("k")})),
		errorOf(db.Transact(ctx, nil, []Op{OpPut("k", nil, Causal)})),
		errorOf(db.Batch(ctx, []Op{{}})),
		errorOf(db.TryLock(ctx, "k", time.Minute, LockKeyspace("\xff"))),
	} {
		expect(t, err, Reason("ARGUMENT_INVALID"), NotApplied)
	}
	expect(t, errorOf(db.Session("?").Get(ctx, "k")), Reason("TOKEN_INVALID"), NotApplied)
}

func TestNoErrorQuotesAPassword(t *testing.T) {
	clearLogin(t)
	for _, url := range []string{
		"ada:secret@eu1", "latitude://ada:secret@eu1", "latitude://ada:secret", "latitude://ada:secret/x@eu1",
		"latitude://ada:x?secret@eu1", "latitude://ada:secret%@eu1", "latitude://:secret@eu1",
	} {
		_, err := parseURL(url, "")
		if err == nil || strings.Contains(err.Error(), "secret") {
			t.Errorf("%s: %v", url, err)
		}
	}
}
