// Package latitudetest runs a real node for the tests of an application.
package latitudetest

import (
	"bytes"
	"cmp"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	latitude "latitude.invalid/sdk"
)

const (
	startTimeout = time.Minute
	pollInterval = 20 * time.Millisecond
)

// A Node is a cluster of one node on a free loopback port.
type Node struct {
	Address string
	// URL is the argument for [latitude.Connect].
	URL string
}

// Start runs the program in LATITUDE_BIN, or else latitude, and waits until it serves requests. At
// the end of the test, it kills the node and removes its files.
func Start(t testing.TB) Node {
	t.Helper()
	directory := t.TempDir()
	log, err := os.Create(filepath.Join(directory, "log"))
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	command := exec.Command(cmp.Or(os.Getenv("LATITUDE_BIN"), "latitude"),
		"start", "--listen=127.0.0.1:0", "--log-format=json", "--store", filepath.Join(directory, "store"))
	// A setting such as LATITUDE_JOIN could make the node a member of a real cluster.
	command.Env = slices.DeleteFunc(os.Environ(), func(variable string) bool { return strings.HasPrefix(variable, "LATITUDE_") })
	command.Stderr = log
	if err := command.Start(); err != nil {
		t.Fatalf("cannot run the node: %v: set LATITUDE_BIN", err)
	}
	ended := make(chan struct{})
	go func() { command.Wait(); close(ended) }()
	t.Cleanup(func() { command.Process.Kill(); <-ended })

	address := loggedAddress(log.Name(), ended)
	if address == "" {
		output, _ := os.ReadFile(log.Name())
		t.Fatalf("the node did not start:\n%s", output)
	}
	node := Node{address, "latitude://" + address}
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

// loggedAddress returns "" if the node ends, or does not listen in time.
func loggedAddress(log string, ended <-chan struct{}) string {
	for began := time.Now(); time.Since(began) < startTimeout; {
		select {
		case <-ended:
			return ""
		case <-time.After(pollInterval):
		}
		output, _ := os.ReadFile(log)
		for line := range bytes.Lines(output) {
			var event struct{ Message, Address string }
			if json.Unmarshal(line, &event) == nil && event.Message == "listening" {
				return event.Address
			}
		}
	}
	return ""
}
