package latitude

import (
	"context"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	pb "latitude.invalid/sdk/latitudepb"
)

const (
	frameCommandsMax = 1024
	frameBytes       = 1 << 20
	slotsMax         = 1023
)

// A slot is a session slot that a session has taken. It is free again when the session has no
// command in flight.
type slot struct {
	link     *link
	number   uint32
	commands int
}

// An attempt is a command in flight. It gets exactly one reply, unless it is abandoned.
type attempt struct {
	tag  uint64
	sent time.Time
	// The number of its frame in the stream, from 1.
	frame   uint64
	session *session
	// Nil on a detour.
	slot  *slot
	reply chan *pb.Reply
}

// A frame holds encoded commands. They are encoded at once, so that a caller may reuse its buffers
// after a cancellation.
type frame struct {
	bytes    []byte
	commands int
}

// A link is the command stream to one node, with the session slots on it.
type link struct {
	conn   *connection
	region string
	opened time.Time
	node   uint32
	// A detour takes no slots, because they merge the tokens of only one stream. A former home link
	// is one too. It is set under the client's mutex.
	isDetour atomic.Bool

	// The client's mutex. It guards the fields below, and the sessions.
	mu        *sync.Mutex
	hasFrames *sync.Cond
	ids       *ids
	failure   *pb.Error
	frames    []frame
	pending   map[uint64]*attempt
	freeSlots []uint32
	lastTag   uint64
	lastFrame uint64
	progress
	// When the first request was sent that was abandoned after the last frame.
	unansweredSince time.Time
}

func newLink(conn *connection, hello *pb.HelloReply, mu *sync.Mutex, ids *ids) *link {
	l := &link{
		conn: conn, region: hello.Region, opened: time.Now(), node: hello.Node,
		mu: mu, hasFrames: sync.NewCond(mu), ids: ids, pending: map[uint64]*attempt{},
		lastFrame: 1, // The first frame requests progress.
	}
	for number := min(hello.SessionSlots, slotsMax); number > 0; number-- {
		l.freeSlots = append(l.freeSlots, number)
	}
	return l
}

// send queues a command with the token and the slot of its session, unless that has been reset.
func (l *link) send(command *pb.Command, s *session, generation int64) (*attempt, *pb.Error) {
	a := &attempt{sent: time.Now(), session: s, reply: make(chan *pb.Reply, 1)}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.failure != nil {
		return nil, unsent("the connection to %s has failed", l.conn.address)
	}
	if s.generation.Load() != generation {
		return nil, sessionReset()
	}
	if l.isDetour.Load() {
		command.SessionSlot, command.SlotReset = 0, false
		return a, l.begin(a, command)
	}
	a.slot = s.slot
	isNew := a.slot == nil || a.slot.link != l
	if isNew {
		a.slot = &slot{link: l}
		if len(l.freeSlots) > 0 {
			a.slot.number = l.freeSlots[len(l.freeSlots)-1]
		} else if command.GetRenewLock() == nil {
			// Only a renewal is certain to be alone in its session, and so needs no slot.
			return nil, overloaded("too many sessions have calls in flight")
		}
	}
	takesSlot := isNew && a.slot.number > 0
	command.SessionSlot, command.SlotReset = a.slot.number, takesSlot
	if failure := l.begin(a, command); failure != nil {
		return nil, failure
	}
	if takesSlot {
		l.freeSlots = l.freeSlots[:len(l.freeSlots)-1]
	}
	s.slot = a.slot
	a.slot.commands++
	return a, nil
}

// begin queues the command of an attempt. The caller holds the mutex.
func (l *link) begin(a *attempt, command *pb.Command) *pb.Error {
	l.lastTag++
	command.Tag, command.Token = l.lastTag, a.session.token
	if err := l.queue(&pb.CommandFrame{Commands: []*pb.Command{command}}); err != nil {
		return refusal("ARGUMENT_INVALID", err.Error())
	}
	a.tag, a.frame = l.lastTag, l.lastFrame
	l.pending[a.tag] = a
	return nil
}

// queue appends a frame of one command to the last frame. Protobuf messages merge that way.
func (l *link) queue(alone *pb.CommandFrame) error {
	var last frame
	at := len(l.frames)
	if at > 0 && l.frames[at-1].commands < frameCommandsMax && len(l.frames[at-1].bytes) < frameBytes {
		at--
		last = l.frames[at]
	}
	bytes, err := proto.MarshalOptions{}.MarshalAppend(last.bytes, alone)
	if err != nil {
		return err
	}
	if at == len(l.frames) {
		l.lastFrame++
	}
	l.frames = append(l.frames[:at], frame{bytes, last.commands + 1})
	l.hasFrames.Signal()
	return nil
}

// abandon gives up an attempt, and returns its reply if that has just arrived.
func (l *link) abandon(a *attempt) *pb.Reply {
	l.mu.Lock()
	wasPending := l.finish(a.tag, nil) != nil
	l.mu.Unlock()
	if wasPending {
		return nil
	}
	return <-a.reply
}

// noteSilence records a request without a reply. It ends the link if the node has been silent for
// longer than patience. Calls with short timeouts add up, so that they also find a silent node.
func (l *link) noteSilence(sent time.Time, patience time.Duration) {
	l.mu.Lock()
	if !l.unansweredSince.After(l.heard) {
		l.unansweredSince = sent
	}
	isSilent := l.unansweredSince.After(l.heard) && time.Since(l.unansweredSince) > patience
	l.mu.Unlock()
	if isSilent {
		l.fail(unanswered("no reply in time from %s", l.conn.address))
	}
}

// noteReply records a reply outside the stream.
func (l *link) noteReply() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.heard = time.Now()
}

// noteTransfer records that a long upload is in flight.
func (l *link) noteTransfer() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.transferred = time.Now()
}

func (l *link) seen() progress {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.progress
}

func (l *link) isOpen() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.failure == nil
}

func (l *link) isIdle() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.pending) == 0 && l.conn.unaryCalls.Load() == 0
}

// isAlive reports whether the link works, and the node has just sent a frame.
func (l *link) isAlive() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.failure == nil && time.Since(l.heard) < patienceFirst+replyGrace
}

// servesNothing reports whether no command has succeeded lately, and none is in flight.
func (l *link) servesNothing() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.pending) == 0 && time.Since(latest(l.served, l.opened)) > patienceFirst
}

// finish removes an attempt, or returns nil if it is not pending. The caller holds the mutex.
func (l *link) finish(tag uint64, token []byte) *attempt {
	a := l.pending[tag]
	if a == nil {
		return nil
	}
	delete(l.pending, tag)
	if a.slot == nil {
		return a
	}
	isCurrent := a.session.slot == a.slot
	if isCurrent && len(token) > 0 {
		// The node has merged the slot's earlier tokens into this one.
		a.session.token = token
	}
	if a.slot.commands--; a.slot.commands == 0 {
		if a.slot.number > 0 {
			l.freeSlots = append(l.freeSlots, a.slot.number)
		}
		if isCurrent {
			a.session.slot = nil
		}
	}
	return a
}

// fail ends the stream. The commands in flight get this failure.
func (l *link) fail(failure *pb.Error) {
	l.mu.Lock()
	if l.failure == nil {
		l.failure, l.frames = failure, nil
	}
	for tag := range l.pending {
		l.finish(tag, nil).reply <- &pb.Reply{Result: &pb.Reply_Error{Error: failure}}
	}
	l.hasFrames.Signal()
	l.mu.Unlock()
	// Closing can wait for a node that does not read.
	go l.conn.Close()
}

func (l *link) leave() {
	l.fail(unanswered("the client has left %s", l.conn.address))
}

// leaveWhenIdle lets the calls in flight finish, unless ctx ends.
func (l *link) leaveWhenIdle(ctx context.Context) {
	for sleep(ctx, searchInterval) && !l.isIdle() {
	}
	l.leave()
}

// run receives replies until the stream ends.
func (l *link) run() {
	stream, err := pb.NewLatitudeClient(l.conn).Stream(l.conn.login(context.Background()))
	if err == nil {
		go l.write(stream)
	}
	hasReplied := false
	var large parts
	for err == nil {
		var replies *pb.ReplyFrame
		if replies, err = stream.Recv(); err == nil {
			hasReplied = true
			err = l.receive(replies, &large)
		}
	}
	// The error is about the stream, so the node may have executed any command on it. Only a login
	// is checked before the first one.
	failure := l.conn.failure(err)
	if hasReplied || failure.Reason != "UNAUTHENTICATED" && failure.Reason != "RATE_LIMITED" {
		failure.Outcome = pb.Outcome_OUTCOME_UNKNOWN
	}
	l.fail(failure)
}

func (l *link) receive(frame *pb.ReplyFrame, large *parts) error {
	replies := frame.Replies
	if len(frame.Part) > 0 {
		whole := &pb.ReplyFrame{}
		if err := large.add(frame.Part, frame.LastPart, whole); err != nil {
			return err
		}
		replies = whole.Replies
	}
	attempts, clock := make([]*attempt, len(replies)), uint64(0)
	l.mu.Lock()
	l.observe(frame, time.Now())
	for i, reply := range replies {
		attempts[i] = l.finish(reply.Tag, reply.Token)
		// Any other error shows the session nothing, and may come from a node whose clock is wrong.
		if reply.GetError().GetReason() == "ID_BEHIND" {
			clock = max(clock, reply.Clock)
		} else if reply.GetError() == nil {
			clock, l.served = max(clock, reply.Clock), l.heard
			if attempts[i] != nil {
				l.roundTrip = min(l.roundTrip, l.heard.Sub(attempts[i].sent))
			}
		}
	}
	l.ids.observe(clock, l.heard)
	l.mu.Unlock()
	for i, a := range attempts {
		if a != nil {
			a.reply <- replies[i]
		}
	}
	return nil
}

// write sends frames until the link fails. If sending fails, run receives the cause.
func (l *link) write(stream pb.Latitude_StreamClient) {
	if stream.Send(&pb.CommandFrame{ReportProgress: true}) != nil {
		return
	}
	for {
		// Callers that are ready to run can still add their commands to the frame.
		runtime.Gosched()
		l.mu.Lock()
		for len(l.frames) == 0 && l.failure == nil {
			l.hasFrames.Wait()
		}
		frames := l.frames
		l.frames = nil
		l.mu.Unlock()
		if len(frames) == 0 {
			return
		}
		for _, frame := range frames {
			// Unknown fields are sent as they are.
			message := &pb.CommandFrame{}
			message.ProtoReflect().SetUnknown(frame.bytes)
			if stream.Send(message) != nil {
				return
			}
		}
	}
}
