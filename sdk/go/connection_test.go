package latitude

import (
	"bytes"
	"context"
	"encoding/binary"
	"io"
	"net"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "latitude.invalid/sdk/latitudepb"
)

// The resolver is replaced before any test runs, because the goroutines of connections read it.
func init() {
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		client, server := net.Pipe()
		go answerQuery(server)
		return client, nil
	}}
}

// answerQuery is a name server on which two.test has the addresses 127.0.0.1 and 127.0.0.2.
func answerQuery(conn net.Conn) {
	defer conn.Close()
	var length uint16
	if binary.Read(conn, binary.BigEndian, &length) != nil {
		return
	}
	query := make([]byte, length)
	if _, err := io.ReadFull(conn, query); err != nil {
		return
	}
	const headerBytes, answerCountAt = 12, 7
	question := query[headerBytes:]
	question = question[:bytes.IndexByte(question, 0)+5]
	reply := append([]byte{query[0], query[1], 0x85, 0x80, 0, 1, 0, 0, 0, 0, 0, 0}, question...)
	if string(question) == "\x03two\x04test\x00\x00\x01\x00\x01" {
		for _, host := range []byte{1, 2} {
			reply[answerCountAt]++
			reply = append(reply, 0xc0, headerBytes, 0, 1, 0, 1, 0, 0, 0, 1, 0, 4, 127, 0, 0, host)
		}
	}
	_, _ = conn.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(reply))), reply...))
}

func TestASilentAddressDoesNotHideTheOthersOfItsName(t *testing.T) {
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	_, port, _ := net.SplitHostPort(silent.Addr().String())
	working, err := net.Listen("tcp", "127.0.0.2:"+port)
	if err != nil {
		t.Skipf("there is no second loopback address: %v", err)
	}
	server := grpc.NewServer()
	go server.Serve(working)
	defer server.Stop()

	conn, failure := dial(&target{}, "two.test:"+port)
	if failure != nil {
		t.Fatal(failure)
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	if _, err := pb.NewLatitudeClient(conn).Hello(ctx, &pb.HelloRequest{}); status.Code(err) != codes.Unimplemented {
		t.Fatalf("the call did not reach the server: %v", err)
	}
}
