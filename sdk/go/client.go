// Package latitude is the client of the Latitude key-value database.
//
// A call retries until its timeout, at any node of the URL, and a write is applied at most once.
// A call that fails had no effect, unless its error matches [ErrUnknownOutcome].
package latitude

import (
	"cmp"
	"context"
	"errors"
	"time"

	pb "latitude.invalid/sdk/latitudepb"
)

// A Client is a handle to a keyspace in a session. It is safe for concurrent use. The handles that
// it makes share its connection.
type Client struct {
	nodes    *nodes
	session  *session
	keyspace string
	defaults *options
	// An error in the arguments of Keyspace, which all calls return.
	err error
	// The requests of a pinned handle belong to one call, which began in this generation of the session.
	isPinned bool
	pin      int64
	// No caller sees the errors of its requests, so they continue in a new session.
	isBackground bool
	// The conditions of its writes check the reads of the same call.
	checksReads bool
	// The id of a call that runs again after a conflict, or 0.
	contendedCall uint64
}

// Connect connects to a cluster. ctx limits only this call. The URL has the form
//
//	latitude://[USER[:PASSWORD]@]HOST[:PORT],…[/KEYSPACE][?level=…&region=…&ca=…&cert=…&key=…]
//
// It takes [LoginToken], [MaxInFlight], and the defaults of all calls.
func Connect(ctx context.Context, url string, opts ...Option) (*Client, error) {
	defaults, err := options{timeout: 10 * time.Second, inFlightMax: inFlightDefault}.with(opts, callOptions|ttlOption|connectOptions)
	if err != nil {
		return nil, err
	}
	t, err := parseURL(url, defaults.loginToken)
	if err != nil {
		return nil, err
	}
	if t.level != "" {
		level, err := t.level.number()
		if err != nil {
			return nil, err
		}
		defaults.level = cmp.Or(defaults.level, level)
	}
	shared := newNodes(t, defaults.inFlightMax)
	shared.timeout = defaults.timeout
	c := &Client{nodes: shared, session: &session{resets: true}, keyspace: t.keyspace, defaults: defaults}
	if err := c.Join(ctx); err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

// Close closes the connection of this handle and of all that share it, and ends their watches.
// Release locks first, or they stay taken until they expire. It always returns nil.
func (c *Client) Close() error {
	c.nodes.close()
	return nil
}

// Keyspace returns a handle to another keyspace in the same session. opts become its defaults.
// It inherits the other defaults, but a [TTL] only within the same keyspace.
func (c *Client) Keyspace(name string, opts ...Option) *Client {
	handle, inherited := *c, *c.defaults
	if cmp.Or(name, "default") != cmp.Or(c.keyspace, "default") {
		inherited.ttl = nil
	}
	defaults, err := inherited.with(opts, callOptions|ttlOption)
	handle.keyspace, handle.defaults, handle.err = name, defaults, cmp.Or(c.err, err, checkKeyspaceName(name))
	return &handle
}

// options checks the handle, and adds the options of a call to its defaults.
func (c *Client) options(opts []Option, allowed optionKind) (*options, error) {
	if c.session.damaged != "" {
		return nil, damagedToken()
	}
	if c.err != nil {
		return nil, c.err
	}
	return c.defaults.with(opts, allowed)
}

// run executes an operation in the handle's keyspace.
func (c *Client) run(ctx context.Context, op Op) (*pb.Reply, error) {
	if err := op.check(); err != nil {
		return nil, err
	}
	o, err := c.options(op.opts, callOptions|op.takes)
	if err != nil {
		return nil, err
	}
	return c.runWith(ctx, op.build(o), o)
}

func (c *Client) runWith(ctx context.Context, command *pb.Command, o *options) (*pb.Reply, error) {
	command.Keyspace, command.Region = c.keyspace, c.nodes.target.region
	command.Level, command.Accept, command.TtlMs = o.level, o.fallbacks(), o.ttl
	command.MaxStalenessMs, command.AckReplicas, command.Receipt = o.maxStaleness, o.ackReplicas, o.receipt
	command.Traceparent = o.traceparent
	o.warnOfUnused(command)
	// A write that needs the log ignores a weaker default of the handle, and never falls back.
	levelIfLogNeeded := o.level
	if o.given&levelOption == 0 {
		levelIfLogNeeded = pb.Level_LEVEL_STRICT
	}
	if isConditional(command) {
		command.Level, command.Accept = levelIfLogNeeded, nil
	}
	c = c.pinned()
	deadline := deadlineOf(ctx, o.timeout)
	trace := c.traceCommand(ctx, command)
	reply, err := c.executeIn(ctx, trace, command, deadline)
	if errors.Is(err, Reason("LEVEL_NOT_FOR_CONDITION")) && command.Level != levelIfLogNeeded && !errors.Is(err, ErrUnknownOutcome) {
		// Only the node knows that the type needs the log, as for the delete of a counter.
		command.Level, command.Accept = levelIfLogNeeded, nil
		reply, err = c.executeIn(ctx, trace, command, deadline)
	}
	trace.end(reply, err)
	return reply, err
}
