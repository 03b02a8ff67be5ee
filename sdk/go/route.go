package latitude

import (
	"context"
	"maps"
	"reflect"
	"time"

	pb "latitude.invalid/sdk/latitudepb"
)

// A logScope names calls that need the Raft log of a keyspace.
type logScope struct {
	keyspace string
	// Set for calls without a level. The node chooses theirs, and not the same for all operations.
	operation reflect.Type
}

func usesLog(level pb.Level) bool {
	return level == pb.Level_LEVEL_STRICT || level == pb.Level_LEVEL_SEQUENTIAL
}

// needsLog reports whether the command needs the log, whatever the defaults of its keyspace are.
func (c *call) needsLog() bool {
	switch c.command.Operation.(type) {
	case *pb.Command_Lock, *pb.Command_RenewLock, *pb.Command_Unlock:
		return true
	}
	return usesLog(c.command.Level)
}

// scope returns false for a call that may be causal or eventual by request.
func (c *call) scope() (logScope, bool) {
	if len(c.weaker) > 0 || len(c.command.Accept) > 0 {
		return logScope{}, false
	}
	if c.needsLog() {
		return logScope{keyspace: c.command.Keyspace}, true
	}
	return logScope{c.command.Keyspace, reflect.TypeOf(c.command.Operation)}, c.command.Level == pb.Level_LEVEL_UNSPECIFIED
}

// beginRoute chooses the detour if similar calls have lately needed it.
func (c *call) beginRoute() {
	c.wantsDetour, c.hasLeftHome = false, false
	if !c.nodes.hasDiverted.Load() || c.command.GetJoin() != nil {
		return
	}
	scope, hasScope := c.scope()
	c.nodes.mu.Lock()
	defer c.nodes.mu.Unlock()
	now := time.Now()
	c.wantsDetour = now.Before(c.session.awayUntil) || hasScope && now.Before(c.nodes.detour.scopes[scope])
}

// connect returns the link for the next attempt.
func (c *call) connect(ctx context.Context) (*link, *pb.Error) {
	l, failure := c.nodes.connect(ctx, c.deadline)
	if failure != nil {
		return nil, failure
	}
	if c.wantsDetour {
		if other := c.nodes.connectDetour(ctx, c.deadline); other != nil {
			l = other
		} else if !c.hasLeftHome {
			c.returnHome()
		}
	}
	if isAway := l.isDetour.Load(); c.isAway != isAway {
		c.isAway, c.began = isAway, time.Now()
	}
	return l, nil
}

// divert moves only this call from the home node to the detour, or back.
func (c *call) divert(l *link, failure *pb.Error) {
	if l.isDetour.Load() {
		c.nodes.leaveDetour(l)
		c.returnHome()
	} else if l.isOpen() {
		c.wantsDetour, c.hasLeftHome = true, true
		c.nodes.hasDiverted.Store(true)
		if c.needsLog() && !blocksSession(failure.Reason) || lacksQuorum(failure) {
			c.rememberScope()
		}
	}
}

func (c *call) returnHome() {
	c.nodes.mu.Lock()
	defer c.nodes.mu.Unlock()
	c.wantsDetour, c.session.awayUntil = false, time.Time{}
	if scope, hasScope := c.scope(); hasScope {
		delete(c.nodes.detour.scopes, scope)
	}
}

// rememberRoute saves later calls the wait at home, after the detour has served this one.
func (c *call) rememberRoute(reply *pb.Reply) {
	if !c.hasLeftHome || c.command.GetJoin() != nil {
		return
	}
	if c.needsLog() || usesLog(reply.Receipt.GetLevelAsked()) {
		c.rememberScope()
		return
	}
	c.nodes.mu.Lock()
	defer c.nodes.mu.Unlock()
	c.session.awayUntil = time.Now().Add(returnInterval)
}

func (c *call) rememberScope() {
	if scope, hasScope := c.scope(); hasScope {
		c.nodes.mu.Lock()
		defer c.nodes.mu.Unlock()
		now := time.Now()
		maps.DeleteFunc(c.nodes.detour.scopes, func(_ logScope, until time.Time) bool { return until.Before(now) })
		c.nodes.detour.scopes[scope] = now.Add(returnInterval)
	}
}
