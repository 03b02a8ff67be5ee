package latitudetest

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

// Above the program's own limits, whose errors are more precise.
const replyTimeout = 2 * time.Minute

// A fixture is the program with --fixture. It prints lines of JSON, and removes itself at the end
// of its input.
type fixture struct {
	// The mutex pairs each command with its reply.
	mu     sync.Mutex
	input  io.Writer
	output *bufio.Reader
	// stop ends the program, and returns its standard error.
	stop func() string
}

func program() string {
	return cmp.Or(os.Getenv("LATITUDE_BIN"), "latitude")
}

// run starts a fixture for the rest of the test, and decodes its first line into ready.
func run(t testing.TB, ready any, args ...string) (*fixture, error) {
	command := exec.Command(program(), args...)
	// A setting such as LATITUDE_JOIN could make a node a member of a real cluster.
	command.Env = slices.DeleteFunc(os.Environ(), func(variable string) bool { return strings.HasPrefix(variable, "LATITUDE_") })
	var stderr bytes.Buffer
	command.Stderr, command.SysProcAttr = &stderr, detached
	input, err := command.StdinPipe()
	if err != nil {
		return nil, err
	}
	output, err := command.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := command.Start(); err != nil {
		return nil, fmt.Errorf("%w: set LATITUDE_BIN", err)
	}
	f := &fixture{input: input, output: bufio.NewReader(output)}
	f.stop = sync.OnceValue(func() string {
		input.Close()
		command.Process.Signal(syscall.SIGTERM)
		command.Wait()
		return stderr.String()
	})
	t.Cleanup(func() { f.stop() })
	return f, f.receive(ready)
}

func (f *fixture) execute(t testing.TB, command string) {
	t.Helper()
	f.mu.Lock()
	defer f.mu.Unlock()
	// A failed write shows as a missing reply.
	fmt.Fprintln(f.input, command)
	var reply struct{ Error string }
	if err := f.receive(&reply); err != nil {
		reply.Error = err.Error()
	}
	if reply.Error != "" {
		t.Fatalf("%q failed: %s", command, reply.Error)
	}
}

func (f *fixture) receive(reply any) error {
	defer time.AfterFunc(replyTimeout, func() { f.stop() }).Stop()
	line, _ := f.output.ReadBytes('\n')
	if json.Unmarshal(line, reply) == nil {
		return nil
	}
	return fmt.Errorf("no reply from the program:\n%s%s", line, f.stop())
}
