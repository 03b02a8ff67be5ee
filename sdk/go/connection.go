package latitude

import (
	"context"
	"io"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	pb "latitude.invalid/sdk/latitudepb"
)

const (
	replyBytesMax = 20 << 20
	// A fixed flow-control window saves the pings with which gRPC would estimate one.
	windowBytes = 4 << 20
)

// A connection is a gRPC connection to one node.
type connection struct {
	*grpc.ClientConn
	address string
	headers metadata.MD
	// The number of unary calls in flight.
	unaryCalls atomic.Int64
}

// dial does not wait: the first call connects.
func dial(t *target, address string) (*connection, *pb.Error) {
	var security credentials.TransportCredentials = plaintext{insecure.NewCredentials()}
	if t.tls != nil {
		security = revocable{credentials.NewTLS(t.tls.config()), t.tls}
	}
	// With its own resolver, gRPC tries all addresses of a name, 250 ms apart.
	conn, err := grpc.NewClient("dns:///"+address,
		grpc.WithDisableServiceConfig(),
		grpc.WithTransportCredentials(security),
		grpc.WithNoProxy(),
		grpc.WithInitialWindowSize(windowBytes),
		grpc.WithInitialConnWindowSize(windowBytes),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(replyBytesMax)))
	if err != nil {
		return nil, unsent("%s: %v", address, err)
	}
	headers := metadata.MD{}
	if t.authorization != "" {
		headers.Set("authorization", t.authorization)
	}
	return &connection{ClientConn: conn, address: address, headers: headers}, nil
}

// Invoke makes a unary call. The generated clients use it.
func (c *connection) Invoke(ctx context.Context, method string, request, reply any, opts ...grpc.CallOption) error {
	c.unaryCalls.Add(1)
	defer c.unaryCalls.Add(-1)
	return c.ClientConn.Invoke(ctx, method, request, reply, opts...)
}

// login replaces the gRPC headers of ctx with the client's own.
func (c *connection) login(ctx context.Context) context.Context {
	return metadata.NewOutgoingContext(ctx, c.headers)
}

// failure returns the node's details of a gRPC error, or else UNREACHABLE.
func (c *connection) failure(err error) *pb.Error {
	if err == io.EOF {
		return unanswered("%s has ended the stream", c.address)
	}
	found := status.Convert(err)
	for _, detail := range found.Details() {
		if failure, ok := detail.(*pb.Error); ok {
			return failure
		}
	}
	return unanswered("%s: %s", c.address, tlsCause(found.Message()))
}
