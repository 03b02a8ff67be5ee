package latitude

import (
	"bytes"

	pb "latitude.invalid/sdk/latitudepb"
)

// A keySpan has the keys from start and before end. A nil end is no bound.
type keySpan struct{ start, end []byte }

func spanOf(mark *pb.SpanMark) keySpan { return keySpan{mark.Start, mark.End} }

func (s keySpan) isEmpty() bool { return s.end != nil && bytes.Compare(s.start, s.end) >= 0 }

func (s keySpan) contains(key string) bool {
	return string(s.start) <= key && (s.end == nil || key < string(s.end))
}

func (s keySpan) covers(other keySpan) bool {
	return bytes.Compare(s.start, other.start) <= 0 && (s.end == nil || other.end != nil && bytes.Compare(other.end, s.end) <= 0)
}

func (s keySpan) intersect(other keySpan) keySpan {
	if bytes.Compare(s.start, other.start) < 0 {
		s.start = other.start
	}
	if s.end == nil || other.end != nil && bytes.Compare(other.end, s.end) < 0 {
		s.end = other.end
	}
	return s
}

// after returns the part that a scan reads after a key. Without a key, that is the whole span.
func (s keySpan) after(key string, reverse bool) keySpan {
	switch {
	case key == "":
		return s
	case reverse:
		return s.intersect(keySpan{end: []byte(key)})
	}
	return s.intersect(keySpan{start: []byte(key + "\x00")})
}

// through returns the part that a scan has read when it returns a key.
func (s keySpan) through(key string, reverse bool) keySpan {
	if reverse {
		return s.intersect(keySpan{start: []byte(key)})
	}
	return s.intersect(keySpan{end: []byte(key + "\x00")})
}
