package latitude

import (
	"context"
	"sync"

	pb "latitude.invalid/sdk/latitudepb"
)

// A moment keeps the reads of one run of a function at one time. [pb.MomentReply] has the protocol.
//
// A function that only reads requires its moment. A transaction uses one only while all replies are
// exact. It then continues with ordinary reads, and is checked.
type moment struct {
	isRequired bool
	// It holds an item while a read lets a node choose the moment.
	choosing chan struct{}

	mu sync.Mutex
	// Empty until a node has chosen the moment.
	opaque []byte
	// Whether the run cannot continue at this moment. opaque then belongs to the next run.
	isLost bool
}

func newMoment(isRequired bool, opaque []byte) *moment {
	return &moment{isRequired: isRequired, choosing: make(chan struct{}, 1), opaque: present(opaque)}
}

// state treats a run without a moment like one that has lost it.
func (m *moment) state() (opaque []byte, isLost bool) {
	if m == nil {
		return nil, true
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.opaque, m.isLost
}

// abandon continues a transaction with ordinary reads.
func (m *moment) abandon() {
	if m != nil && !m.isRequired {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.isLost = true
	}
}

// read calls send with the moment, or with nil for an ordinary read.
func (m *moment) read(ctx context.Context, send func(opaque []byte) (*pb.Reply, error)) (*pb.Reply, error) {
	if m == nil {
		return send(nil)
	}
	reply, err := m.try(ctx, send)
	switch {
	case reply != nil || err != nil:
		return reply, err
	case m.isRequired:
		return nil, invalid("this run of the function is discarded, and another one follows: pass this error on")
	}
	m.abandon()
	return send(nil)
}

// try returns neither a reply nor an error if the read is impossible at this moment.
func (m *moment) try(ctx context.Context, send func(opaque []byte) (*pb.Reply, error)) (*pb.Reply, error) {
	select {
	case m.choosing <- struct{}{}:
	case <-ctx.Done():
		return nil, gaveUp(ctx, nil)
	}
	opaque, isLost := m.state()
	if len(opaque) == 0 {
		defer func() { <-m.choosing }()
	} else {
		<-m.choosing
	}
	if isLost {
		return nil, nil
	}
	reply, err := send(opaque)
	if err != nil {
		return nil, err
	}
	echo := reply.Moment
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.isLost {
		m.opaque, m.isLost = echo.GetMoment(), echo.GetRunAgain() || !m.isRequired && !echo.GetExact()
	}
	if echo.GetRunAgain() || m.isRequired && m.isLost {
		return nil, nil
	}
	return reply, nil
}
