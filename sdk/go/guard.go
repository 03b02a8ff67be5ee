package latitude

import (
	"context"
	"errors"
	"sync"
	"time"

	pb "latitude.invalid/sdk/latitudepb"
)

// Timers stop while the machine sleeps, so a guard checks the time at least this often.
const guardCheckInterval = 100 * time.Millisecond

// A Guard is a lock that this process has taken. It is safe for concurrent use.
type Guard struct {
	// Fence is higher for each new holder. Pass it to the protected resource, which rejects lower ones.
	Fence uint64

	client   *Client
	keyspace string
	lock     *pb.Lock
	ctx      context.Context
	end      context.CancelCauseFunc
	release  func() error

	mu sync.Mutex
	// The lock is held for valid, counted from the first sending of the last successful command.
	sent  time.Time
	valid time.Duration
}

func newGuard(ctx context.Context, c *Client, take *pb.Command, result *pb.LockResult, sent time.Time) *Guard {
	g := &Guard{
		Fence: result.Fence, client: c.inBackground(), keyspace: take.Keyspace, lock: take.GetLock(),
		sent: sent, valid: fromMillis(result.ValidMs),
	}
	g.ctx, g.end = context.WithCancelCause(context.WithoutCancel(ctx))
	g.release = sync.OnceValue(g.unlock)
	go g.renew(sent)
	go func() {
		for sleep(g.ctx, min(g.left(), guardCheckInterval)) {
		}
	}()
	return g
}

// Context ends when the lock is released or lost. After a loss, its [context.Cause] matches
// [ErrLockLost].
func (g *Guard) Context() context.Context { return g.ctx }

// Held reports whether the lock is held. Once it is false, it stays so.
func (g *Guard) Held() bool { return g.left() > 0 }

// Release frees the lock, and takes at most 10 s. It returns [ErrLockLost] if the lock was lost
// before. After any other error, the lock expires with its TTL. Further calls return the same result.
func (g *Guard) Release() error { return g.release() }

// left returns how long the lock is certain to be held. It ends the context when that time is over.
func (g *Guard) left() time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.leftLocked()
}

func (g *Guard) leftLocked() time.Duration {
	left := g.valid - sinceWithSleep(g.sent)
	if left <= 0 {
		g.end(g.lost())
	}
	if g.ctx.Err() != nil {
		return 0
	}
	return left
}

func (g *Guard) lost() error {
	return newError(ErrLockLost, "the lock %q is no longer held", g.lock.Key)
}

func (g *Guard) renew(sent time.Time) {
	// In a session of its own, so that no renewal waits for a causal write on an unreachable node.
	client := *g.client
	client.session = &session{resets: true}
	renew := &pb.Command_RenewLock{RenewLock: &pb.RenewLock{Key: g.lock.Key, Fence: g.Fence, TtlMs: g.lock.TtlMs}}
	for {
		// A third of the way from the last sending to the end of the lock.
		elapsed := time.Since(sent)
		if !sleep(g.ctx, (elapsed+g.left())/3-elapsed) {
			return
		}
		sent = time.Now()
		reply, err := client.execute(g.ctx, &pb.Command{Keyspace: g.keyspace, Operation: renew}, sent.Add(g.left()))
		if err != nil {
			continue
		}
		g.mu.Lock()
		if result := reply.GetLock(); !result.GetApplied() {
			g.end(g.lost())
		} else if g.leftLocked() > 0 {
			g.sent, g.valid = sent, fromMillis(result.ValidMs)
		}
		g.mu.Unlock()
	}
}

func (g *Guard) unlock() error {
	timeout := min(max(g.left(), time.Second), 10*time.Second)
	g.end(nil)
	unlock := &pb.Command_Unlock{Unlock: &pb.Unlock{Key: g.lock.Key, Fence: g.Fence}}
	command := &pb.Command{Keyspace: g.keyspace, Operation: unlock}
	reply, err := g.client.execute(context.WithoutCancel(g.ctx), command, time.Now().Add(timeout))
	if errors.Is(context.Cause(g.ctx), ErrLockLost) || err == nil && !reply.GetLock().GetApplied() {
		return g.lost()
	}
	return err
}
