package latitude

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"time"

	"google.golang.org/protobuf/proto"

	pb "latitude.invalid/sdk/latitudepb"
)

const (
	commandBytesMax = 16 << 20
	// The first attempt gets this long, and each one that runs out of time doubles it.
	patienceFirst = time.Second
	patienceMax   = 5 * time.Minute
	// How long a client's own session may be blocked before it begins again.
	blockedMax = 30 * time.Second
)

// A call is one command, from its first attempt to its result.
type call struct {
	*Client
	backoff
	command *pb.Command
	bytes   int
	// How long the link may be silent, and how long the node had for the last attempt.
	patience, timeout time.Duration
	// Since when nodes have failed to serve the command. Queueing and uploading do not count.
	began   time.Time
	isWrite bool
	// An urgent command needs no place in the window, and no token for a retry.
	isUrgent, hasPlace bool
	// The levels that a write may still fall back to.
	weaker []pb.Level
	// Whether an attempt of a write may have been applied.
	isUnknown bool
	// How often a node has rejected the birth as too old.
	expiredBirths int
	// How often a node has rejected the birth as ahead of its clock.
	futureBirths int
	// The last link whose node has answered ID_BEHIND. The birth is above that node's clock.
	overtaken *link
	// Whether the next attempt prefers the detour, and whether the last one has used it.
	wantsDetour, isAway bool
	// Whether the home node has failed to serve this call.
	hasLeftHome bool
	// That of the session in which the call runs.
	generation int64
	trace      *requestTrace
}

// execute retries a command until the deadline, and modifies it. A write keeps its id, so it is
// applied at most once.
func (c *Client) execute(ctx context.Context, command *pb.Command, deadline time.Time) (*pb.Reply, error) {
	trace := c.traceCommand(ctx, command)
	reply, err := c.pinned().executeIn(ctx, trace, command, deadline)
	trace.end(reply, err)
	return reply, err
}

// executeIn is like execute, for a pinned handle, in a span that the caller ends.
func (c *Client) executeIn(ctx context.Context, trace *requestTrace, command *pb.Command, deadline time.Time) (*pb.Reply, error) {
	if c.checksReads {
		command.ChecksReads, command.ContendedCall = isWrite(command), c.contendedCall
	}
	size := proto.Size(command)
	if size > commandBytesMax {
		return nil, newError("VALUE_TOO_LARGE", "the request has more than 16 MiB: split it")
	}
	call := call{Client: c, command: command, bytes: size, patience: patienceFirst, began: time.Now(), trace: trace,
		generation: c.pin,
		backoff:    backoff{budget: &c.nodes.budget, deadline: deadline},
		// A write may wait for a join while it has a place, so a queued join could deadlock.
		isUrgent: command.GetRenewLock() != nil || command.GetUnlock() != nil || command.GetJoin() != nil}
	if isWrite(command) {
		// A write needs a new id at a weaker level, so the client falls back, and not the node.
		call.isWrite, call.weaker, command.Accept = true, command.Accept, nil
		defer c.session.recordWrite(command)
	}
	call.beginRoute()
	reply, err := call.retry(ctx)
	call.endID()
	call.leaveWindow()
	if err == nil && call.isAway {
		call.rememberRoute(reply)
		// The call fails if its session would not cover it.
		if err = call.adopt(ctx, reply.Token); err != nil {
			reply, call.isUnknown = nil, call.isWrite
		}
	}
	if err != nil && call.isUnknown {
		var failed *Error
		errors.As(err, &failed)
		failed.Outcome = Unknown
	}
	return reply, err
}

func (c *call) retry(ctx context.Context) (*pb.Reply, error) {
	var last *pb.Error
	for !errors.Is(ctx.Err(), context.Canceled) {
		if err := c.checkSession(); err != nil {
			return nil, err
		}
		if ctx.Err() != nil || !time.Now().Before(c.deadline) {
			break
		}
		if !c.enterWindow(ctx) {
			return nil, gaveUp(ctx, cmp.Or(last, c.nodes.queueFailure()))
		}
		var reply *pb.Reply
		// Connect first, so that the birth is above the clock of a new node.
		from, failure := c.connect(ctx)
		if failure == nil {
			if err := c.beginID(ctx); err != nil {
				return nil, err
			}
			reply, from, failure = c.attempt(ctx, from)
		}
		if failure == nil && c.isInOldSession() {
			// Its token would block the new session too.
			c.isUnknown = c.isWrite
			continue
		}
		if failure == nil {
			c.succeed()
			c.unblockSession()
			return reply, nil
		}
		c.isUnknown = c.isUnknown || c.isWrite && failure.Outcome != pb.Outcome_OUTCOME_NOT_APPLIED
		if failure.Reason == "CONFLICT" && failure.Outcome == pb.Outcome_OUTCOME_NOT_APPLIED {
			// No attempt of an aborted transaction takes effect. The retry needs a new id, and no other node.
			c.endID()
			c.isUnknown, c.began, last = false, time.Now(), nil
		}
		// The last attempt is short, so an earlier one tells more.
		if last == nil || time.Until(c.deadline) > 100*time.Millisecond && !explains(last, failure) {
			last = failure
		}
		if c.isUnknown && last.Reason == "CONFLICT" {
			// A conflict advises a new id, which could apply the transaction twice.
			last = nil
		}
		if c.resetsSession(failure) || c.fallsBack(failure) || from != nil && c.repairsID(from, failure) {
			// The errors of an earlier session, level or id do not describe the next attempts.
			last = nil
			continue
		}
		if from != nil && c.leavesFullNode(from, failure) {
			continue
		}
		if !isTemporary(failure) {
			return nil, rejected(failure)
		}
		if !c.prepareRetry(ctx, from, failure) {
			break
		}
	}
	return nil, gaveUp(ctx, last)
}

func (c *call) enterWindow(ctx context.Context) bool {
	if c.isUrgent || c.hasPlace {
		return true
	}
	queued := time.Now()
	c.hasPlace = c.nodes.window.enter(ctx, c.bytes, c.deadline)
	c.began = c.began.Add(time.Since(queued))
	return c.hasPlace
}

func (c *call) leaveWindow() {
	if c.hasPlace {
		c.hasPlace = false
		c.nodes.window.leave(c.bytes)
	}
}

// prepareRetry waits until the next attempt is due, and reports whether there is time for it. l is
// the link of the failure, or nil.
func (c *call) prepareRetry(ctx context.Context, l *link, failure *pb.Error) bool {
	if isOverload(failure) && !c.isUrgent {
		if l != nil && l.servesNothing() && time.Since(c.began) > c.patience {
			c.divert(l, failure)
		}
		// The call keeps its place, or the whole queue would run into the same refusal.
		return c.wait(ctx, failure.RetryAfterMs, overloadPauseMax) && (l == nil || c.pay(ctx))
	}
	// Calls for an unavailable range must not keep the others out.
	c.leaveWindow()
	if l != nil && failure.Reason != "RATE_LIMITED" && !c.judgeNode(ctx, l, failure) {
		return false
	}
	return c.wait(ctx, failure.RetryAfterMs, pauseMax)
}

// judgeNode moves the call if another node may serve it sooner, and the whole client if the node is
// faulty. It returns false if the budget allows no retry in time.
func (c *call) judgeNode(ctx context.Context, l *link, failure *pb.Error) bool {
	if isOfTheReplica(failure) || l.isDetour.Load() && (isOfTheNode(failure) || !l.isOpen()) {
		c.divert(l, failure)
	} else if isOfTheNode(failure) {
		c.nodes.avoid(l)
	}
	if time.Since(latest(c.began, l.opened)) <= c.patience*7/10 {
		return true
	}
	// This node may be cut off from the others, or the command may need more time.
	if l.isAlive() && !c.isUrgent && !c.pay(ctx) {
		return false
	}
	if !c.sparesTransfer(l) && !isOfTheNode(failure) {
		c.divert(l, failure)
	}
	c.patience = min(2*c.patience, patienceMax)
	return true
}

// beginID gives a write its id, unless it has one.
func (c *call) beginID(ctx context.Context) error {
	if !c.isWrite || c.command.Id != nil {
		return nil
	}
	c.nodes.mu.Lock()
	for c.session.epoch != c.nodes.ids.epoch(time.Now()) {
		c.nodes.mu.Unlock()
		if err := c.join(ctx, c.deadline); err != nil {
			return err
		}
		c.nodes.mu.Lock()
	}
	c.command.Id = c.nodes.ids.begin(time.Now())
	c.nodes.mu.Unlock()
	return nil
}

func (c *call) endID() {
	if c.command.Id != nil {
		c.nodes.mu.Lock()
		defer c.nodes.mu.Unlock()
		c.nodes.ids.end(c.command.Id)
		c.command.Id = nil
	}
}

// repairsID keeps the fault of an id from later writes. It reports whether to retry at once.
func (c *call) repairsID(l *link, failure *pb.Error) bool {
	switch failure.Reason {
	case "ID_REUSED", "ID_RETIRED":
		// This process has not retired the id, so another one shares the client id.
		c.nodes.mu.Lock()
		c.nodes.ids.replaceClient()
		c.nodes.mu.Unlock()
	case "CLOCK_UNSYNCED":
		// The birth may come from this node's clock.
		if !c.isUnknown {
			c.endID()
		}
	case "ID_BEHIND":
		if c.command.IdReplaceable && !c.isUnknown {
			c.overtaken = l
			c.endID()
			return true
		}
	case "ID_EXPIRED":
		c.expiredBirths++
		c.nodes.mu.Lock()
		c.nodes.ids.expireClock()
		c.nodes.mu.Unlock()
		c.endID()
		// An unknown outcome counts even in the first reply: the node may have forwarded the write twice.
		return !c.isUnknown && c.expiredBirths == 1
	case "ID_FROM_FUTURE":
		if c.futureBirths++; c.futureBirths == 1 && len(c.nodes.target.seeds) > 1 {
			// This node's clock may be behind, so a second node decides.
			l.leave()
			return true
		}
		c.nodes.mu.Lock()
		c.nodes.ids.discardClock(c.command.Id)
		c.nodes.mu.Unlock()
		c.endID()
		return !c.isUnknown && c.futureBirths <= 2
	}
	return false
}

func (c *call) leavesFullNode(l *link, failure *pb.Error) bool {
	// Every node forwards a log write to the same leader.
	return lacksRoom(failure) && !usesLog(c.command.Level) && c.nodes.leaveFull(l)
}

func (c *call) fallsBack(failure *pb.Error) bool {
	if len(c.weaker) == 0 || c.isUnknown || !lacksQuorum(failure) {
		return false
	}
	c.endID()
	c.command.Level, c.weaker = c.weaker[0], c.weaker[1:]
	c.beginRoute()
	return true
}

// resetsSession gives up the client's own session if no node can serve it. It reports whether the
// token of the attempt is old.
func (c *call) resetsSession(failure *pb.Error) bool {
	s := c.session
	if c.isInOldSession() {
		return true
	}
	if !s.resets || len(c.command.Token) == 0 {
		return false
	}
	c.nodes.mu.Lock()
	defer c.nodes.mu.Unlock()
	isBlocked := true
	switch failure.Reason {
	case "REPLICA_BEHIND", "NOT_FOLDED", "TOKEN_FROM_FUTURE":
		// Failures that are far apart do not add up.
		if time.Since(s.blocked.until) > blockedMax {
			s.blocked = blockage{keyspace: c.command.Keyspace, level: c.command.Level, since: time.Now()}
		}
		s.blocked.until = time.Now()
		if time.Since(s.blocked.since) < blockedMax {
			return false
		}
	case "TOKEN_FOREIGN", "TOKEN_INVALID":
		if len(c.command.GetJoin().GetTokens()) > 0 {
			return false
		}
		isBlocked = false
	default:
		return false
	}
	if bytes.Equal(s.token, c.command.Token) {
		s.reset(isBlocked)
	}
	return true
}

// unblockSession notes a success, which ends a blockage of the same keyspace and level.
func (c *call) unblockSession() {
	if c.session.resets && c.command.GetJoin() == nil {
		c.nodes.mu.Lock()
		defer c.nodes.mu.Unlock()
		if b := &c.session.blocked; b.keyspace == c.command.Keyspace && b.level == c.command.Level {
			*b = blockage{}
		}
	}
}
