//! A physical reading that follows the wall clock, but never goes back and ignores unconfirmed jumps.

/// A reading that is more than two steps ahead slows down by this fraction instead of by half. Clients
/// extrapolate the cluster's time with their own clocks for ten seconds, and would otherwise get too far
/// ahead of it.
const FAR_AHEAD_SLOWDOWN: u64 = 64;

/// Turns steps back of the wall clock into slews, and ignores its jumps.
///
/// ```text
///   wall   ──────╱│     ╱          a step ahead:  followed at once
///               ╱ │    ╱           a step back:   at half speed until the wall clock has caught up
///   reading ───╱──┴╌╌╱             a jump:        not followed until [`Slew::follow`]
/// ```
///
/// The wall clock catches up with a step back of `x` after `2x`, and with a confirmed jump back after `64x`.
/// Until then the reading is ahead of the wall clock, as the timestamps made from it are anyway.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Slew {
    /// The last reading: microseconds since the Unix epoch.
    reading_us: u64,
    /// The monotonic clock at that reading.
    monotonic_us: u64,
    /// The wall clock's offset from the monotonic clock when the reading last followed it.
    followed_us: i64,
    /// The largest step of the wall clock. A larger one is a jump.
    step_max_us: u64,
}

impl Slew {
    pub(crate) fn new(wall_us: u64, monotonic_us: u64, step_max_us: u64) -> Self {
        let followed_us = wall_offset_us(wall_us, monotonic_us);
        Self { reading_us: wall_us, monotonic_us, followed_us, step_max_us }
    }

    /// The current reading. It is never below the previous one, nor below the wall clock without its
    /// unconfirmed jump.
    pub(crate) fn read(&mut self, wall_us: u64, monotonic_us: u64) -> u64 {
        if self.jump_us(wall_us, monotonic_us).is_none() {
            self.followed_us = wall_offset_us(wall_us, monotonic_us);
        }
        let wall_us = monotonic_us.saturating_add_signed(self.followed_us);
        let elapsed = monotonic_us.saturating_sub(self.monotonic_us);
        let steady = self.reading_us.saturating_add(elapsed);
        let ahead = steady.saturating_sub(wall_us);
        let slower = if ahead > 2 * self.step_max_us { FAR_AHEAD_SLOWDOWN } else { 2 };
        // Rounded up, so that the reading slows down even if it is read every microsecond.
        self.reading_us = (steady - ahead.min(elapsed.div_ceil(slower))).max(wall_us);
        self.monotonic_us = self.monotonic_us.max(monotonic_us);
        self.reading_us
    }

    /// The size of an unconfirmed jump of the wall clock; negative for a jump back.
    pub(crate) fn jump_us(&self, wall_us: u64, monotonic_us: u64) -> Option<i64> {
        let jump = wall_offset_us(wall_us, monotonic_us).saturating_sub(self.followed_us);
        (jump.unsigned_abs() > self.step_max_us).then_some(jump)
    }

    /// Accepts the wall clock as correct. The reading follows it as it does after a step.
    pub(crate) fn follow(&mut self, wall_us: u64, monotonic_us: u64) {
        self.followed_us = wall_offset_us(wall_us, monotonic_us);
    }

    /// The last reading.
    pub(crate) fn last_us(&self) -> u64 {
        self.reading_us
    }

    /// Moves the reading ahead.
    pub(crate) fn advance(&mut self, by_us: u64) {
        self.reading_us = self.reading_us.saturating_add(by_us);
    }

    /// Sets the reading, even to an earlier time.
    pub(crate) fn set(&mut self, reading_us: u64, monotonic_us: u64) {
        self.reading_us = reading_us;
        self.monotonic_us = monotonic_us;
    }
}

fn wall_offset_us(wall_us: u64, monotonic_us: u64) -> i64 {
    (i128::from(wall_us) - i128::from(monotonic_us)).clamp(i64::MIN.into(), i64::MAX.into()) as i64
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const STEP_MAX: u64 = 10_000;

    #[test]
    fn a_step_back_is_gone_after_twice_its_size() {
        let mut slew = Slew::new(10_000, 0, STEP_MAX);
        assert_eq!(slew.read(4_000, 0), 10_000, "after a step back the reading stays");
        assert_eq!(slew.read(10_000, 6_000), 13_000, "half speed");
        assert_eq!(slew.read(16_000, 12_000), 16_000, "caught up");
        assert_eq!(slew.read(17_000, 13_000), 17_000, "and at full speed again");
    }

    #[test]
    fn a_step_ahead_is_followed_at_once_and_a_jump_is_not() {
        let mut slew = Slew::new(10_000, 0, STEP_MAX);
        assert_eq!(slew.read(20_010, 10), 20_010);
        assert_eq!(slew.jump_us(20_020, 20), None);
        for wall in [900_000, 100] {
            assert_eq!(slew.read(wall, 30), 20_030);
            assert_eq!(slew.jump_us(wall, 30), Some(wall as i64 - 20_030));
        }
        assert_eq!(slew.read(20_040, 40), 20_040, "the wall clock jumped back again");
        slew.follow(900_000, 50);
        assert_eq!(slew.read(900_000, 50), 900_000, "the jump was confirmed");
    }

    #[test]
    fn a_confirmed_jump_back_is_slewed_slowly() {
        let mut slew = Slew::new(1_000_000, 0, STEP_MAX);
        slew.follow(0, 0);
        assert_eq!(slew.read(64_000, 64_000), 1_063_000);
        assert_eq!(slew.jump_us(64_000, 64_000), None);
    }

    proptest! {
        #[test]
        fn the_reading_is_monotonic_and_tracks_elapsed_time(
            steps in prop::collection::vec((0u64..1_000_000, 0u64..10_000), 1..100)
        ) {
            let (mut slew, mut monotonic, mut last) = (Slew::new(500_000, 0, STEP_MAX), 0, 0);
            for (wall, elapsed) in steps {
                monotonic += elapsed;
                let followed = slew.jump_us(wall, monotonic).is_none();
                let reading = slew.read(wall, monotonic);
                prop_assert!(reading >= last && (reading >= wall || !followed));
                prop_assert!(reading <= last.max(500_000) + elapsed + STEP_MAX);
                last = reading;
            }
        }
    }
}
