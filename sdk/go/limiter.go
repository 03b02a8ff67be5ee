package latitude

import (
	"context"
	"time"

	pb "latitude.invalid/sdk/latitudepb"
)

const takeSilenceMax = 2 * time.Second

// Taken is the decision of a rate limit.
type Taken struct {
	Allowed bool
	// Remaining is the approximate number of tokens left.
	Remaining uint64
	// RetryAfter is the time to wait after a refusal, and ResetAfter the time until the bucket is full.
	RetryAfter, ResetAfter time.Duration
}

// Take takes tokens from a cluster-wide bucket that gains count of them in each period. A refusal
// is not an error. An attempt that got no reply may also have used tokens. It takes [Burst],
// [Tokens] and [Timeout].
func (c *Client) Take(ctx context.Context, key string, count uint64, period time.Duration, opts ...Option) (Taken, error) {
	o, err := c.options(opts, timeoutOption|takeOptions)
	if err != nil {
		return Taken{}, err
	}
	if err := positive("the period", period); err != nil {
		return Taken{}, err
	}
	rate := &pb.Rate{Count: count, PeriodMs: uint32(min(toMillis(period), 1<<32-1)), Burst: o.burst}
	request := &pb.TakeRequest{Keyspace: c.keyspace, Key: []byte(key), Rate: rate, Tokens: o.tokens}
	ctx, cancel := context.WithTimeout(ctx, o.timeout)
	defer cancel()
	trace := c.traceRequest(ctx, "take", c.keyspace)
	taken, err := c.retryTake(ctx, trace, request)
	trace.end(nil, err)
	return taken, err
}

func (c *Client) retryTake(ctx context.Context, trace *requestTrace, request *pb.TakeRequest) (Taken, error) {
	deadline, _ := ctx.Deadline()
	retries := backoff{budget: &c.nodes.budget, deadline: deadline}
	for {
		reply, failure := c.takeOnce(ctx, trace, request, deadline)
		if failure == nil {
			retries.succeed()
			return Taken{reply.Allowed, reply.Remaining, fromMillis(reply.RetryAfterMs), fromMillis(reply.ResetAfterMs)}, nil
		}
		if !isTemporary(failure) {
			return Taken{}, rejected(failure)
		}
		if !retries.wait(ctx, failure.RetryAfterMs, pauseMax) || isOverload(failure) && !retries.pay(ctx) {
			return Taken{}, gaveUp(ctx, failure)
		}
	}
}

func (c *Client) takeOnce(ctx context.Context, trace *requestTrace, request *pb.TakeRequest, deadline time.Time) (*pb.TakeReply, *pb.Error) {
	l, failure := c.nodes.connect(ctx, deadline)
	if failure != nil {
		return nil, failure
	}
	trace.onAttempt(l)
	attempt, cancel := context.WithCancel(l.conn.login(ctx))
	defer cancel()
	silence := max(takeSilenceMax, l.seen().patience())
	// The request shares the connection with commands, and may be behind a long transfer.
	defer time.AfterFunc(silence, func() {
		defer cancel()
		for l.isAlive() && sleep(attempt, replyGrace) {
		}
	}).Stop()
	sent := time.Now()
	reply, err := pb.NewLimiterClient(l.conn).Take(attempt, request)
	if err == nil {
		l.noteReply()
		return reply, nil
	}
	failure = l.conn.failure(err)
	if ctx.Err() != nil || time.Until(deadline) < 10*time.Millisecond {
		// One short timeout is no reason to leave the node.
		l.noteSilence(sent, silence)
	} else if failure.Reason == "UNREACHABLE" || failure.Reason == "SHUTTING_DOWN" {
		l.leave()
	}
	return nil, failure
}
