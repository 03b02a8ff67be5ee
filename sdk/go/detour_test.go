package latitude

import (
	"context"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	pb "latitude.invalid/sdk/latitudepb"
)

// addDetour returns the scene of a second node.
func (s *scene) addDetour() *scene {
	n := s.db.nodes
	conn, _ := dial(n.target, n.target.seeds[1])
	n.detour.link = newLink(conn, &pb.HelloReply{Node: 2}, &n.mu, n.ids)
	n.detour.link.isDetour.Store(true)
	return &scene{T: s.T, db: s.db, link: n.detour.link}
}

func (s *scene) lastCommand() *pb.Command {
	s.link.mu.Lock()
	defer s.link.mu.Unlock()
	var sent pb.CommandFrame
	if err := proto.Unmarshal(s.link.frames[len(s.link.frames)-1].bytes, &sent); err != nil {
		s.Fatal(err)
	}
	return sent.Commands[len(sent.Commands)-1]
}

func (s *scene) serve(token string) {
	s.receive(&pb.ReplyFrame{Replies: []*pb.Reply{{Tag: s.lastCommand().Tag, Token: []byte(token)}}})
}

func TestOnlyStrictCallsFollowAStuckOneAndTheyReturn(t *testing.T) {
	inScene(t, 2, func(home *scene) {
		away := home.addDetour()
		home.put(0, Strict)
		home.report(2, 2*time.Second)
		away.serve("")
		home.put(0, Strict)
		home.put(0, Causal)
		for _, node := range []*scene{home, away} {
			node.expectSent(2)
			node.serve("")
		}
		time.Sleep(returnInterval)
		home.put(0, Strict)
		home.expectSent(3)
	})
}

func TestADeleteThatNeedsTheLogIgnoresTheLevelOfItsHandle(t *testing.T) {
	inScene(t, 1, func(s *scene) {
		go s.db.Keyspace("likes", Causal, TTL(time.Hour)).Delete(context.Background(), "k")
		s.expectSent(1)
		s.reply(1, refusal("LEVEL_NOT_FOR_CONDITION", ""))
		if again := s.lastCommand(); again.Level != pb.Level_LEVEL_STRICT || again.TtlMs != nil {
			s.Fatal(again)
		}
	})
}
