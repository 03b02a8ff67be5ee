package latitude

import (
	"bytes"
	"context"
	"encoding/base64"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	pb "latitude.invalid/sdk/latitudepb"
)

const (
	tokenCharactersMax = 128 << 10
	// The least time for merging the token of a detour. It suffices to replace a silent node.
	mergeTimeout = 3 * time.Second
)

// A session is the state behind a token. The client's mutex guards the fields that change.
type session struct {
	// A client's own session begins again if no node can serve it.
	resets bool
	// The text that the session was made from, if that is not a token. All its calls fail.
	damaged string

	token []byte
	// The epoch in which the client's births are known to be above all that the session has seen, or -1.
	epoch   int
	blocked blockage
	slot    *slot
	// It increases with each reset.
	generation atomic.Int64
	// Calls begin in this generation. It follows when one has failed with SESSION_RESET, so no reset
	// is silent.
	reported atomic.Int64
	// The number of resets that ended a blockage, and not a rejected token.
	blockages atomic.Int64
	// Until when its calls begin on the detour.
	awayUntil time.Time

	// The records of the transactions that run at a moment. recordsMu guards them instead.
	records   []*writtenKeys
	recordsMu sync.Mutex
}

func (s *session) reset(isBlocked bool) {
	s.token, s.slot, s.blocked, s.awayUntil = nil, nil, blockage{}, time.Time{}
	s.generation.Add(1)
	if isBlocked {
		s.blockages.Add(1)
	}
}

// A blockage is a run of calls that no node could serve, with the keyspace and level of the first.
type blockage struct {
	keyspace     string
	level        pb.Level
	since, until time.Time
}

// Session returns a handle with another session: the one that token continues, or a new one if
// token is empty. If the token is damaged, all calls fail with the reason TOKEN_INVALID.
func (c *Client) Session(token string) *Client {
	handle := *c
	if decoded, err := decodeToken(token); err != nil {
		handle.session = &session{damaged: token}
	} else if len(decoded) > 0 {
		handle.session = &session{token: decoded, epoch: -1}
	} else {
		c.nodes.mu.Lock()
		defer c.nodes.mu.Unlock()
		handle.session = &session{epoch: c.nodes.ids.confirmedEpoch}
	}
	return &handle
}

// pinned returns the handle for all requests of a call that begins now. They fail after a reset of
// the session.
func (c *Client) pinned() *Client {
	if c.isPinned || !c.session.resets {
		return c
	}
	handle := *c
	handle.isPinned, handle.pin = true, c.session.reported.Load()
	return &handle
}

func (c *Client) inBackground() *Client {
	handle := *c
	handle.isBackground = true
	return &handle
}

// Token returns the session as text. It covers all calls that have returned.
func (c *Client) Token() string {
	if c.session.damaged != "" {
		return c.session.damaged
	}
	return base64.StdEncoding.EncodeToString(c.rawToken())
}

// Join makes this session see all that up to 16 other sessions have seen.
func (c *Client) Join(ctx context.Context, tokens ...string) error {
	o, err := c.options(nil, 0)
	if err != nil {
		return err
	}
	decoded := make([][]byte, len(tokens))
	for i, token := range tokens {
		if decoded[i], err = decodeToken(token); err != nil {
			return err
		}
	}
	return c.join(ctx, deadlineOf(ctx, o.timeout), decoded...)
}

// join merges tokens into the session. It also gives the client a clock above the session's.
func (c *Client) join(ctx context.Context, deadline time.Time, tokens ...[]byte) error {
	c.nodes.mu.Lock()
	epoch := c.nodes.ids.epoch(time.Now())
	c.nodes.mu.Unlock()
	command := &pb.Command{Operation: &pb.Command_Join{Join: &pb.Join{Tokens: tokens}}}
	if _, err := c.execute(ctx, command, deadline); err != nil {
		return err
	}
	c.nodes.mu.Lock()
	defer c.nodes.mu.Unlock()
	c.session.epoch, c.nodes.ids.confirmedEpoch = epoch, epoch
	return nil
}

func (c *call) isInOldSession() bool { return c.generation != c.session.generation.Load() }

func (c *call) checkSession() error {
	if c.isBackground {
		c.generation = c.session.generation.Load()
	} else if c.isInOldSession() {
		c.nodes.mu.Lock()
		defer c.nodes.mu.Unlock()
		c.session.reported.Store(c.session.generation.Load())
		return rejected(sessionReset())
	}
	return nil
}

// adopt adds the token of a reply from the detour to the session.
func (c *call) adopt(ctx context.Context, token []byte) error {
	s := c.session
	c.nodes.mu.Lock()
	needsJoin := len(token) > 0 && !c.isInOldSession() && !bytes.Equal(token, c.command.Token)
	if needsJoin && s.slot == nil && bytes.Equal(s.token, c.command.Token) {
		// No other reply has changed the token, and none from the home node can overwrite it.
		s.token, needsJoin = token, false
	}
	c.nodes.mu.Unlock()
	if !needsJoin {
		return nil
	}
	deadline := c.deadline
	if c.command.GetJoin() == nil {
		deadline = latest(deadline, time.Now().Add(mergeTimeout))
	}
	return c.join(ctx, deadline, token)
}

func (c *Client) rawToken() []byte {
	c.nodes.mu.Lock()
	defer c.nodes.mu.Unlock()
	return c.session.token
}

func decodeToken(text string) ([]byte, error) {
	if len(text) <= tokenCharactersMax {
		if token, err := base64.StdEncoding.DecodeString(strings.TrimSpace(text)); err == nil {
			return token, nil
		}
	}
	return nil, damagedToken()
}

func damagedToken() error {
	return newError("TOKEN_INVALID", "the session token is damaged: begin a new session")
}
