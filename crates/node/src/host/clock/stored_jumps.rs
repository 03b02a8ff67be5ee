//! The row with the jumps that the clock has noted, and its anchor.

use latitude_clock::{Anchor, HybridClock, Jumps, Uptime};
use latitude_storage::{Batch, Column, Engine, key};

/// The boot, the uptime and the physical reading, which precede the jumps. All are zero without an anchor.
const ANCHOR_LEN: usize = 32;

pub(super) fn put(clock: &HybridClock, batch: &mut Batch) {
    // In the other order, neither would show a jump between the two calls.
    let (anchor, jumps) = (clock.anchor(), clock.jumps());
    batch.put(Column::Node, key::node::clock_jumps(), encode(anchor, &jumps));
}

/// `None` for a new store, and for one of an earlier release. An unreadable row counts as one without an anchor or
/// jumps, because the peers have the jumps too.
pub(crate) fn read(engine: &dyn Engine) -> Option<(Option<Anchor>, Jumps)> {
    let row = engine.get(Column::Node, &key::node::clock_jumps()).transpose()?;
    Some(row.ok().and_then(|row| decode(&row)).unwrap_or_default())
}

fn encode(anchor: Option<Anchor>, jumps: &Jumps) -> Vec<u8> {
    let anchor = anchor.map_or(vec![0; ANCHOR_LEN], |Anchor { physical_us, uptime }| {
        [&uptime.boot.to_be_bytes()[..], &uptime.us.to_be_bytes(), &physical_us.to_be_bytes()]
            .concat()
    });
    [anchor, jumps.encode()].concat()
}

fn decode(row: &[u8]) -> Option<(Option<Anchor>, Jumps)> {
    let (boot, row) = row.split_first_chunk()?;
    let (us, row) = row.split_first_chunk()?;
    let (physical_us, jumps) = row.split_first_chunk()?;
    let uptime = Uptime { boot: u128::from_be_bytes(*boot), us: u64::from_be_bytes(*us) };
    let anchor = Anchor { physical_us: u64::from_be_bytes(*physical_us), uptime };
    Some(((anchor.physical_us > 0).then_some(anchor), Jumps::decode(jumps)?))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use latitude_types::Timestamp;

    use super::*;

    #[test]
    fn the_anchor_precedes_the_jumps() {
        let anchor = Anchor { physical_us: 3, uptime: Uptime { boot: 1, us: 2 } };
        let mut jumps = Jumps::default();
        jumps.note(Timestamp::from_ms(4), Timestamp::from_ms(5), Duration::ZERO);
        let words = [0, 1, 2, 3, Timestamp::from_ms(4).0, Timestamp::from_ms(5).0];
        assert_eq!(encode(Some(anchor), &jumps), words.map(u64::to_be_bytes).concat());
        for anchor in [None, Some(anchor)] {
            assert_eq!(decode(&encode(anchor, &jumps)), Some((anchor, jumps.clone())));
        }
    }
}
