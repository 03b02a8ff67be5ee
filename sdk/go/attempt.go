package latitude

import (
	"context"
	"time"

	pb "latitude.invalid/sdk/latitudepb"
)

const (
	// A node replies with the cause of a timeout. The client waits this much longer for that reply,
	// and less at the deadline of the call.
	replyGrace, deadlineGrace = 250 * time.Millisecond, 50 * time.Millisecond
	// How often an unanswered attempt checks the progress of its link.
	checkInterval = 750 * time.Millisecond
	// The timeout of an attempt without an alternative. It is limited, because only errors reset a
	// blocked session.
	soleTimeout = 10 * time.Second
	// The timeout of an attempt that reads several ranges at one moment, which takes several
	// round trips between regions.
	snapshotTimeout = 4 * time.Second
)

// attempt sends the command once. It returns the link too, unless the command was not sent or the
// attempt was abandoned.
func (c *call) attempt(ctx context.Context, l *link) (*pb.Reply, *link, *pb.Error) {
	sent := time.Now()
	left := c.deadline.Sub(sent)
	c.patience = max(c.patience, l.seen().patience())
	c.timeout = c.timeoutAt(sent)
	c.command.TimeoutMs = uint32(max(min(c.timeout, left).Milliseconds(), 1))
	isAboveClock := c.overtaken != nil && c.overtaken.node == l.node
	c.command.IdReplaceable = c.isWrite && !usesLog(c.command.Level) && !c.isUnknown && !isAboveClock
	c.trace.onAttempt(l)
	a, failure := l.send(c.command, c.session, c.generation)
	if failure != nil {
		return nil, nil, failure
	}
	reply, isStuck := c.await(ctx, l, a, sent)
	if reply == nil {
		reply = l.abandon(a)
	}
	if reply != nil {
		if reply.GetError() == nil {
			c.nodes.window.observe(sent, time.Now())
			// The client may have moved to another node meanwhile.
			c.isAway = l.isDetour.Load()
		}
		return reply, l, reply.GetError()
	}
	l.noteSilence(sent, c.patience)
	c.leaveAfterUpload(l, a)
	failure = unanswered("no reply in time from %s", l.conn.address)
	if l.isAlive() && l.seen().heard.After(sent) {
		failure.Reason = "DEADLINE_EXCEEDED"
	}
	if isStuck {
		c.divert(l, failure)
		c.patience = min(2*c.patience, patienceMax)
	}
	return nil, nil, failure
}

// timeoutAt returns the time that the node gets for an attempt. A slow node gets more, so that it
// does not drop work that would come again.
func (c *call) timeoutAt(now time.Time) time.Duration {
	if c.isUrgent || len(c.weaker) > 0 || len(c.command.Accept) > 0 {
		return c.patience
	}
	if len(c.nodes.target.seeds) == 1 {
		return max(c.patience, soleTimeout)
	}
	allowance := c.nodes.window.allowance(now)
	if mayTakeLong(c.command) {
		allowance = max(allowance, snapshotTimeout)
	}
	timeout := min(allowance, c.deadline.Sub(now)/2)
	return max(c.patience, timeout)
}

// await returns the reply, or nil if the call has ended or is stuck. A call counts as stuck only
// when another node can take it, so a slow node without an alternative gets no command twice.
func (c *call) await(ctx context.Context, l *link, a *attempt, sent time.Time) (reply *pb.Reply, isStuck bool) {
	end := c.deadline.Add(deadlineGrace)
	check := time.NewTimer(min(checkInterval, end.Sub(sent)))
	defer check.Stop()
	for uploading := sent; ; {
		select {
		case reply := <-a.reply:
			return reply, false
		case <-ctx.Done():
			return nil, false
		case <-check.C:
		}
		now, seen := time.Now(), l.seen()
		if seen.hasUnread(a.frame) && seen.heard.After(uploading) {
			uploading, c.began = now, seen.heard
			l.noteTransfer()
		}
		silentAt := latest(sent, seen.heard).Add(c.patience + replyGrace)
		// The node has read the command before the next check. Its reply may be behind other replies.
		stuckAt := latest(uploading, seen.replied).Add(checkInterval + c.timeout)
		switch {
		case !now.Before(silentAt):
			l.fail(unanswered("no reply in time from %s", l.conn.address))
			return <-a.reply, false
		case !now.Before(end):
			return nil, false
		case now.Before(stuckAt):
			check.Reset(min(checkInterval, silentAt.Sub(now), end.Sub(now), stuckAt.Sub(now)))
		case len(c.nodes.target.seeds) > 1 && !c.sparesTransfer(l):
			if c.hasAlternative(l) && (c.isUrgent || c.tryPay()) {
				return nil, true
			}
			check.Reset(min(searchInterval, silentAt.Sub(now), end.Sub(now)))
		default:
			check.Reset(min(checkInterval, silentAt.Sub(now), end.Sub(now)))
		}
	}
}

// hasAlternative starts the search for a detour if necessary, and does not wait for it.
func (c *call) hasAlternative(l *link) bool {
	if l.isDetour.Load() {
		return true
	}
	other, _, _ := c.nodes.tryDetour()
	return other != nil
}

// sparesTransfer reports whether to stay with a node after a timeout, because leaving would restart
// a long upload or download. Transfers may never cease, so a call stays only for its first timeout.
func (c *call) sparesTransfer(l *link) bool {
	seen := l.seen()
	return c.patience < 2*seen.patience() && time.Since(seen.transferred) < patienceFirst
}

// leaveAfterUpload keeps the place of an abandoned command while its bytes occupy the link.
// Otherwise expired commands would pile up in front of a slow link.
func (c *call) leaveAfterUpload(l *link, a *attempt) {
	if !c.hasPlace || !l.seen().hasUnread(a.frame) {
		return
	}
	c.hasPlace = false
	window, bytes := &c.nodes.window, c.bytes
	go func() {
		defer window.leave(bytes)
		for l.isAlive() && l.seen().hasUnread(a.frame) {
			time.Sleep(100 * time.Millisecond)
		}
	}()
}
