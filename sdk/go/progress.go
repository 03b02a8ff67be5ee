package latitude

import (
	"errors"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	pb "latitude.invalid/sdk/latitudepb"
)

// progress is what the frames of a node show about a link. It tells a slow link from a dead one.
type progress struct {
	// The command frames that the node has read. It is 0 until the first report.
	framesRead uint64
	// When the last frame arrived, the last one with replies or a part, and the last success.
	heard, replied, served time.Time
	// When a long upload or download was last seen in flight.
	transferred time.Time
	// When the first part of an incomplete frame arrived, or zero.
	partsSince time.Time
	// An upper bound, from the fastest reply.
	roundTrip time.Duration
}

// patience is the least time that an attempt gets at this distance.
func (p progress) patience() time.Duration { return max(patienceFirst, 2*p.roundTrip) }

func (p *progress) observe(frame *pb.ReplyFrame, now time.Time) {
	p.heard, p.framesRead = now, max(p.framesRead, frame.FramesRead)
	if len(frame.Replies) > 0 || len(frame.Part) > 0 {
		p.replied = now
	}
	switch {
	case len(frame.Part) == 0 || frame.LastPart:
		p.partsSince = time.Time{}
	case p.partsSince.IsZero():
		p.partsSince = now
	case now.Sub(p.partsSince) > checkInterval:
		p.transferred = now
	}
}

// hasUnread reports whether a command frame is known to be still on its way.
func (p progress) hasUnread(frame uint64) bool {
	return p.framesRead > 0 && p.framesRead < frame
}

// parts collects a large frame that a node sends in parts.
type parts struct {
	received [][]byte
	bytes    int
}

// add keeps a part. After the last one, it joins them, and decodes the frame into whole.
func (p *parts) add(part []byte, isLast bool, whole proto.Message) error {
	if p.bytes += len(part); p.bytes > replyBytesMax {
		return errors.New("a frame has more than 20 MiB")
	}
	if p.received = append(p.received, part); !isLast {
		return nil
	}
	joined := slices.Concat(p.received...)
	*p = parts{}
	return proto.Unmarshal(joined, whole)
}
