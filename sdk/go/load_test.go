package latitude

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	pb "latitude.invalid/sdk/latitudepb"
)

// These tests run on a virtual clock. The conformance suite has real connections.

// A scene is a client whose link has no stream. The test supplies the frames of the node.
type scene struct {
	*testing.T
	db    *Client
	link  *link
	large parts
}

func inScene(t *testing.T, inFlightMax int, test func(*scene)) {
	synctest.Test(t, func(t *testing.T) {
		n := newNodes(&target{seeds: []string{"a.invalid:1", "b.invalid:1"}}, inFlightMax)
		conn, _ := dial(n.target, n.target.seeds[0])
		n.link = newLink(conn, &pb.HelloReply{SessionSlots: 2}, &n.mu, n.ids)
		// These searches never end, so nothing connects.
		n.search, n.detour.search = &search{}, make(chan struct{})
		s := &scene{T: t, link: n.link}
		s.db = &Client{nodes: n, session: &session{}, defaults: &options{timeout: time.Minute}}
		s.receive(&pb.ReplyFrame{FramesRead: 1})
		defer time.Sleep(time.Hour)
		defer n.close()
		test(s)
	})
}

func (s *scene) put(bytes int, opts ...Option) <-chan error {
	result := make(chan error, 1)
	go func() {
		_, err := s.db.Put(context.Background(), "k", make([]byte, bytes), opts...)
		result <- err
	}()
	synctest.Wait()
	return result
}

func (s *scene) receive(frame *pb.ReplyFrame) {
	if err := s.link.receive(frame, &s.large); err != nil {
		s.Fatal(err)
	}
	synctest.Wait()
}

func (s *scene) reply(tag uint64, failure *pb.Error) {
	reply := &pb.Reply{Tag: tag}
	if failure != nil {
		reply.Result = &pb.Reply_Error{Error: failure}
	}
	s.receive(&pb.ReplyFrame{Replies: []*pb.Reply{reply}})
}

// report sends progress for some time. The first commands are in frame 2.
func (s *scene) report(framesRead uint64, duration time.Duration) {
	for range duration / (100 * time.Millisecond) {
		time.Sleep(100 * time.Millisecond)
		s.receive(&pb.ReplyFrame{FramesRead: framesRead})
	}
}

func (s *scene) state() (sent uint64, isOpen bool) {
	synctest.Wait()
	s.link.mu.Lock()
	defer s.link.mu.Unlock()
	return s.link.lastTag, s.link.failure == nil
}

func (s *scene) expectSent(want uint64) {
	s.Helper()
	if sent, isOpen := s.state(); sent != want || !isOpen {
		s.Fatalf("sent %d commands, want %d; the link is open: %v", sent, want, isOpen)
	}
}

func (s *scene) expectLeft() {
	s.Helper()
	if _, isOpen := s.state(); isOpen {
		s.Fatal("the client stays with the node")
	}
}

func TestASlowUploadAndASlowReplyCrossOnce(t *testing.T) {
	inScene(t, 1, func(s *scene) {
		result := s.put(0)
		s.report(1, 20*time.Second)
		whole, _ := proto.Marshal(&pb.ReplyFrame{Replies: []*pb.Reply{{Tag: 1, Token: make([]byte, 20)}}})
		for i := range whole {
			time.Sleep(time.Second)
			s.receive(&pb.ReplyFrame{FramesRead: 2, Part: whole[i : i+1], LastPart: i == len(whole)-1})
		}
		s.expectSent(1)
		expect(s.T, <-result, nil, NotApplied)
	})
}

func TestASilentNodeIsLeft(t *testing.T) {
	inScene(t, 1, func(s *scene) {
		s.put(0)
		queued := s.put(0, Timeout(10*time.Second))
		s.report(1, 5*time.Second)
		time.Sleep(patienceFirst + replyGrace)
		s.expectLeft()
		expect(s.T, <-queued, Reason("UNREACHABLE"), NotApplied)
	})
}

func TestAQueueReportsOverloadDuringAReconnection(t *testing.T) {
	inScene(t, 1, func(s *scene) {
		for range 3 {
			s.put(0)
		}
		queued := s.put(0, Timeout(2*time.Second))
		s.reply(1, nil)
		expect(s.T, <-queued, Reason("TOO_MANY_REQUESTS"), NotApplied)
		s.expectLeft()
	})
}

func TestAStuckNodeIsLeftOnlyForAnother(t *testing.T) {
	inScene(t, 1, func(s *scene) {
		other := s.addDetour()
		s.put(0)
		s.report(2, 2*time.Second)
		s.expectSent(1)
		other.expectSent(1)
	})
	inScene(t, 1, func(s *scene) {
		s.db.nodes.target.seeds = s.db.nodes.target.seeds[:1]
		result := s.put(0)
		s.report(2, 61*time.Second)
		s.expectSent(1)
		expect(s.T, <-result, Reason("DEADLINE_EXCEEDED"), Unknown)
	})
}

func TestANodeGetsTimeToReplicateALargeWrite(t *testing.T) {
	inScene(t, 1, func(s *scene) {
		other := s.addDetour()
		s.put(4 << 20)
		s.report(2, 8*time.Second)
		s.expectSent(1)
		other.expectSent(0)
		s.report(2, 2*time.Second)
		other.expectSent(1)
	})
}

func TestOneTimeoutDoesNotRestartAnUpload(t *testing.T) {
	inScene(t, 2, func(s *scene) {
		s.addDetour()
		s.put(frameBytes)
		s.put(0)
		s.report(2, time.Second)
		s.reply(1, &pb.Error{Code: int32(codes.DeadlineExceeded), Reason: "DEADLINE_EXCEEDED"})
		s.report(2, time.Second)
		s.expectSent(3)
	})
}

func TestCallsBeyondTheWindowWaitUnsent(t *testing.T) {
	for _, full := range []struct{ commands, bytes int }{{inFlightDefault, 0}, {2, inFlightBytes / 2}} {
		inScene(t, inFlightDefault, func(s *scene) {
			for range full.commands + 2 {
				s.put(full.bytes)
			}
			expect(s.T, <-s.put(0, Timeout(time.Second)), Reason("TOO_MANY_REQUESTS"), NotApplied)
			s.expectSent(uint64(full.commands))
			s.reply(1, nil)
			s.expectSent(uint64(full.commands) + 1)
		})
	}
}

func TestARenewalNeedsNoPlaceAndNoSlot(t *testing.T) {
	inScene(t, 2, func(s *scene) {
		for range 2 {
			s.put(0)
			s.db = s.db.Session("")
		}
		renewal := &pb.Command{Operation: &pb.Command_RenewLock{RenewLock: &pb.RenewLock{}}}
		go s.db.execute(context.Background(), renewal, time.Now().Add(time.Second))
		s.expectSent(3)
	})
}

func TestAnExpiredUploadKeepsItsPlace(t *testing.T) {
	inScene(t, 1, func(s *scene) {
		s.put(0, Timeout(time.Second))
		s.put(0)
		s.report(1, 5*time.Second)
		s.expectSent(1)
		s.report(2, 300*time.Millisecond)
		s.expectSent(2)
	})
}

func TestRefusalsDrawOnTheBudgetAndAllCallsRecover(t *testing.T) {
	inScene(t, 500, func(s *scene) {
		var results []<-chan error
		for range 1000 {
			results = append(results, s.put(0))
		}
		refusal, answered := overloaded(""), uint64(0)
		refusal.RetryAfterMs = 200
		answer := func(failure *pb.Error, rounds int) {
			for range rounds {
				for sent, _ := s.state(); answered < sent; answered++ {
					s.reply(answered+1, failure)
				}
				time.Sleep(100 * time.Millisecond)
			}
		}
		answer(refusal, 1)
		s.expectSent(500)
		answer(refusal, 9)
		if sent, _ := s.state(); sent > 500+budgetTokens+tokensPerSecond {
			s.Fatalf("sent %d commands", sent)
		}
		answer(nil, 100)
		for _, result := range results {
			expect(s.T, <-result, nil, NotApplied)
		}
	})
}

func TestAStandingQueueSendsOnlyCallsThatHaveTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := window{commandsMax: 4}
		var calls sync.WaitGroup
		// Five times the capacity.
		for range 2000 {
			time.Sleep(10 * time.Millisecond)
			calls.Go(func() {
				deadline := time.Now().Add(time.Second)
				if w.enter(context.Background(), 1, deadline) {
					sent := time.Now()
					time.Sleep(200 * time.Millisecond)
					if time.Now().After(deadline) {
						t.Fail()
					}
					w.observe(sent, time.Now())
					w.leave(1)
				}
			})
		}
		calls.Wait()
		if w.commands != 0 || w.bytes != 0 || w.allowance(time.Now().Add(2*latencyAgeMax)) != 0 {
			t.Error("the window is not as it began")
		}
	})
}

func TestLimitsAreChecked(t *testing.T) {
	if _, err := (options{}).with([]Option{MaxInFlight(0)}, connectOptions); !errors.Is(err, Reason("ARGUMENT_INVALID")) {
		t.Error(err)
	}
	var large parts
	if err := large.add(make([]byte, replyBytesMax), false, nil); err != nil {
		t.Error(err)
	}
	if large.add([]byte{0}, false, nil) == nil {
		t.Error("parts grow without a bound")
	}
}
