package latitude

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	pb "latitude.invalid/sdk/latitudepb"
)

const (
	// A node sends a frame at least once a second.
	watchSilenceMax = 4 * time.Second
	// The wait for the first frame. It takes four round trips on a new connection with TLS.
	watchOpeningRoundTrips = 6
	// How long a watch stays with a node that cannot reach some of its keys.
	watchStallMax = 5 * time.Second
	// How many periods of silence a watch waits behind the large frames of others.
	watchBusyPeriodsMax = 10
)

// A feedFrame is a frame of a watch, with the positions around it.
type feedFrame struct {
	*pb.WatchFrame
	before, after position
}

// A feed receives the frames of a watch, and resumes after failures.
type feed struct {
	client  *Client
	request *pb.WatchRequest
	timeout time.Duration
	at      position
	// No read depends on the events of a hint, so it joins no tokens.
	isHint bool
	// Until its first event, a new watch has only the session's token, which may be reset meanwhile.
	followsSession   bool
	earlierBlockages int64
	// The link to the node at which the last call of Watch has failed, or nil.
	failedAt *link

	frames chan feedFrame
	// The final error. It is set before frames is closed.
	err       error
	isStalled atomic.Bool
	// Why the feed is not receiving frames, or nil.
	failure atomic.Pointer[pb.Error]
}

// startFeed starts a feed that runs until ctx ends.
func startFeed(ctx context.Context, c *Client, request *pb.WatchRequest, from position, timeout time.Duration, isHint bool) *feed {
	f := &feed{client: c.inBackground(), request: request, timeout: timeout, at: from, isHint: isHint, frames: make(chan feedFrame)}
	f.followsSession, f.earlierBlockages = len(from.marks) == 0, c.session.blockages.Load()
	go func() {
		defer close(f.frames)
		if f.err = f.run(ctx); ctx.Err() != nil {
			f.err = newError(ErrClosed, "the watcher or its client is closed")
		}
	}()
	return f
}

// blockages returns how often the client has given up a blocked session since the watch began.
func (f *feed) blockages() int64 { return f.client.session.blockages.Load() - f.earlierBlockages }

func (f *feed) next(ctx context.Context) (feedFrame, error) {
	select {
	case frame, ok := <-f.frames:
		if !ok {
			return frame, f.err
		}
		return frame, nil
	case <-ctx.Done():
		return feedFrame{}, gaveUp(ctx, f.failure.Load())
	}
}

func (f *feed) run(ctx context.Context) error {
	var pause time.Duration
	for {
		failure := f.follow(ctx)
		f.failure.Store(failure)
		f.isStalled.Store(true)
		if failure.Reason == "TOKEN_FOREIGN" && len(f.at.token) > 0 && len(f.at.marks) > 0 {
			// The cluster was recovered. The node answers the old position with a reset.
			f.at.token = nil
			// Resets the client's own session, and fails for any other.
			if err := f.client.join(ctx, deadlineOf(ctx, f.timeout)); errors.Is(err, Reason("TOKEN_FOREIGN")) {
				return err
			}
		} else if !isTemporary(failure) {
			return rejected(failure)
		}
		if pause = min(2*pause, overloadPauseMax); pause == 0 || !isOverload(failure) {
			pause = 100 * time.Millisecond
		}
		if !sleep(ctx, jitter(max(fromMillis(failure.RetryAfterMs), pause))) {
			return ctx.Err()
		}
	}
}

// connect returns the home link, or the detour if the watch has just failed at home.
func (f *feed) connect(ctx context.Context) (*link, *pb.Error) {
	nodes, deadline := f.client.nodes, deadlineOf(ctx, f.timeout)
	home, failure := nodes.connect(ctx, deadline)
	if failure != nil && nodes.isForeign.Load() {
		return nil, foreignCluster()
	}
	failedAt := f.failedAt
	f.failedAt = nil
	if failure == nil && home == failedAt && len(nodes.target.seeds) > 1 {
		return cmp.Or(nodes.connectDetour(ctx, deadline), home), nil
	}
	return home, failure
}

func foreignCluster() *pb.Error {
	return refusal("POSITION_FOREIGN", "the nodes now belong to another cluster: connect again, and watch with the initial content")
}

// follow makes one call of Watch, and judges its node by the failure.
func (f *feed) follow(ctx context.Context) *pb.Error {
	nodes := f.client.nodes
	l, failure := f.connect(ctx)
	if failure != nil {
		return failure
	}
	conn, failure := nodes.pool.acquire(nodes.target, l.conn.address)
	if failure != nil {
		return failure
	}
	failure = f.receive(ctx, conn, l.seen().roundTrip)
	leaves := isTemporary(failure) && failure.Reason != "RATE_LIMITED" && ctx.Err() == nil
	nodes.pool.release(conn, leaves)
	if leaves {
		if f.failedAt = l; l.isDetour.Load() {
			nodes.leaveDetour(l)
		} else if isOfTheNode(failure) {
			nodes.avoid(l)
		}
	}
	return failure
}

// receive passes on frames until the call fails.
func (f *feed) receive(ctx context.Context, conn *pooled, roundTrip time.Duration) *pb.Error {
	call, cancel := context.WithCancel(conn.login(ctx))
	defer cancel()
	var received atomic.Uint64
	silence := time.AfterFunc(max(watchSilenceMax, watchOpeningRoundTrips*roundTrip), func() {
		before := received.Load()
		for range watchBusyPeriodsMax {
			if !conn.isBusy() || !sleep(call, watchSilenceMax) {
				break
			}
		}
		if received.Load() == before {
			cancel()
		}
	})
	defer silence.Stop()

	f.request.Token, f.request.Position = f.at.token, f.at.marks
	if len(f.at.marks) > 0 {
		f.request.Initial, f.request.SinceMs = false, 0
	}
	f.request.ReportProgress = true
	var large parts
	stream, err := pb.NewLatitudeClient(conn).Watch(call, f.request)
	for flowed := time.Now(); err == nil; silence.Reset(watchSilenceMax) {
		var frame *pb.WatchFrame
		if frame, err = stream.Recv(); err != nil {
			break
		}
		received.Add(1)
		if part := frame; len(part.Part) > 0 {
			conn.lastPart.Store(new(time.Now()))
			frame = &pb.WatchFrame{}
			if err = large.add(part.Part, part.LastPart, frame); err != nil || !part.LastPart {
				continue
			}
		}
		silence.Stop()
		if f.request.EveryChange && slices.ContainsFunc(frame.Events, func(of *pb.Event) bool { return of.Detail == nil }) {
			return refusal("NOT_ENABLED", conn.address+" is too old to report every change: upgrade it")
		}
		if failure := f.pass(ctx, frame); failure != nil {
			return failure
		}
		f.followsSession = f.followsSession && len(frame.Events) == 0
		if len(frame.Stalled) == 0 {
			flowed = time.Now()
		} else if time.Since(flowed) > watchStallMax {
			if f.followsSession && f.blockages() > 0 {
				return sessionReset()
			}
			return unsent("%s cannot reach some of the keys", conn.address)
		}
	}
	if call.Err() != nil {
		return unsent("%s sends no frames", conn.address)
	}
	return conn.failure(err)
}

// pass hands a frame to the watcher, and advances the position.
func (f *feed) pass(ctx context.Context, frame *pb.WatchFrame) *pb.Error {
	after := f.at
	if frame.PositionContinues {
		after.marks = append(after.marks, frame.Position...)
	} else if len(frame.Position) > 0 {
		after.marks = frame.Position
	}
	if len(frame.Token) > 0 {
		after.token = frame.Token
	}
	// A read after an event must not be older than that event.
	if len(frame.Events) > 0 && len(after.token) > 0 && !f.isHint {
		// The token includes the watch's first one, which may block every new session.
		if f.blockages() > 1 {
			return sessionReset()
		}
		if failure := f.joinSession(ctx, after.token); failure != nil {
			return failure
		}
	}
	f.failure.Store(nil)
	f.isStalled.Store(len(frame.Stalled) > 0)
	select {
	case f.frames <- feedFrame{frame, f.at, after}:
		f.at = after
		return nil
	case <-ctx.Done():
		return unsent("the watcher is closed")
	}
}

// joinSession merges a token into the session. After a temporary failure, the events come again.
func (f *feed) joinSession(ctx context.Context, token []byte) *pb.Error {
	var failed *Error
	if !errors.As(f.client.join(ctx, deadlineOf(ctx, f.timeout), token), &failed) {
		return nil
	}
	if failed.Reason == "TOKEN_FOREIGN" || failed.Reason == "TOKEN_INVALID" {
		// Resets the client's own session, and fails for any other.
		if errors.Is(f.client.join(ctx, deadlineOf(ctx, f.timeout)), failed.Reason) {
			return &pb.Error{Reason: string(failed.Reason), Message: failed.Message}
		}
	}
	return unsent("%s", failed.Message)
}
