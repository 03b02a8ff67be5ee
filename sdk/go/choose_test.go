package latitude

import (
	"context"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "latitude.invalid/sdk/latitudepb"
)

func TestNewAndOldClientsPassANodeThatHangsBehindABalancer(t *testing.T) {
	node := startFakeNode(t, 1)
	var open atomic.Int64
	node.greets(func(ctx context.Context, _ *pb.HelloReply) error {
		defer open.Add(-1)
		if open.Add(1) == 1 {
			<-ctx.Done()
		}
		return ctx.Err()
	})
	db := connectToFakeNodes(t, node.address)
	waitUntil(t, func() bool { return open.Load() == 0 })
	patientHome(t, db).leave()
	_, err := db.Put(t.Context(), "a", nil)
	expect(t, err, nil, NotApplied)
}

func TestTheFirstConnectionOutlastsTheRefusalOfLaterOnes(t *testing.T) {
	node, third := startFakeNode(t, 1), make(chan struct{})
	var greetings atomic.Int64
	node.greets(func(ctx context.Context, _ *pb.HelloReply) error {
		switch greetings.Add(1) {
		case 1:
			// On a slow machine, the client may connect again.
			if <-third; ctx.Err() == nil {
				node.lists()
			}
			return nil
		case 3:
			close(third)
		}
		return status.Error(codes.Unavailable, "too many connections")
	})
	connectToFakeNodes(t, node.address)
}
