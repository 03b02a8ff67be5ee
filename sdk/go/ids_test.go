package latitude

import (
	"testing"
	"time"
)

func TestALowerReadingMovesTheEstimateOnlyALittle(t *testing.T) {
	const ms = time.Millisecond
	for _, c := range []struct {
		after, behind, lowered time.Duration
		epoch                  int
	}{
		{320 * ms, 500 * ms, 10 * ms, 0},
		{time.Minute, 500 * ms, 50 * ms, 0},
		{time.Minute, 501 * ms, 0, 0},
		{400 * time.Second, time.Minute, 200 * ms, 1},
	} {
		ids := newIDs()
		now := ids.at.Add(c.after)
		ids.observe(toMillis(time.Hour)<<clockCounterBits, ids.at)
		ids.observe(toMillis(time.Hour+c.after-c.behind)<<clockCounterBits, now)
		lowered := time.Hour + c.after - fromMillis(ids.begin(now).Birth>>clockCounterBits)
		if lowered != c.lowered || ids.epoch(now) != c.epoch {
			t.Errorf("%+v: lowered by %v, in epoch %d", c, lowered, ids.epoch(now))
		}
	}
}
