// Package latitudetest runs real nodes for the tests of an application. They use the program in
// LATITUDE_BIN, or else latitude.
package latitudetest

import (
	"testing"
	"time"

	latitude "latitude.invalid/sdk"
	"latitude.invalid/sdk/internal/fixtures"
)

const startTimeout = time.Minute

// A Node is a cluster of one node on a free loopback port.
type Node struct {
	Address string
	// URL is the argument for [latitude.Connect].
	URL string
}

// Start runs one node, and waits until it serves requests. At the end of the test, it stops the
// node and removes its files.
func Start(t testing.TB) Node {
	t.Helper()
	var ready struct{ Address string }
	_, err := run(t, &ready, "start", "--fixture", "--listen=127.0.0.1:0", "--log-level=off")
	if err != nil {
		t.Fatalf("the node did not start: %v", err)
	}
	t.Cleanup(fixtures.Register(ready.Address))
	node := Node{ready.Address, "latitude://" + ready.Address}
	if _, err := node.Connect(t, latitude.Timeout(startTimeout)).Get(t.Context(), "ready"); err != nil {
		t.Fatal(err)
	}
	return node
}

// Connect returns a new client, and closes it at the end of the test.
func (n Node) Connect(t testing.TB, opts ...latitude.Option) *latitude.Client {
	t.Helper()
	db, err := latitude.Connect(t.Context(), n.URL, opts...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { db.Close() })
	return db
}
