package latitude

import (
	"reflect"
	"testing"
	"time"
)

func TestAJumpOfTheWallClockOnlyMakesSessionsReadTheClock(t *testing.T) {
	for jump, epoch := range map[time.Duration]int{100 * time.Millisecond: 0, 101 * time.Millisecond: 1, time.Hour: 1} {
		ids, clock := newIDs(), toMillis(time.Hour)<<clockCounterBits
		ids.observe(clock, ids.at)
		// No function of package time moves only one of its two readings. The field ext is the monotonic one.
		now := ids.at.Add(jump)
		*(*time.Duration)(reflect.ValueOf(&now).Elem().FieldByName("ext").Addr().UnsafePointer()) -= jump
		// This reply has waited through the pause.
		ids.observe(clock, now)
		if birth := ids.begin(now).Birth; birth != clock+1 || ids.epoch(now) != epoch {
			t.Errorf("after %v: birth %d in epoch %d", jump, birth, ids.epoch(now))
		}
	}
}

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
