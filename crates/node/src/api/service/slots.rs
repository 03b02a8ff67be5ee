//! The session slots of a command stream.
//!
//! Concurrent commands of one session return different tokens, and a client that keeps the last one would lose the
//! others. So each reply's token is merged with those that were sent before it in the same slot.

use std::collections::BTreeMap;

use bytes::Bytes;
use latitude_rpc::pb::v1;
use latitude_types::{Error, Reason};

/// The highest number of a slot.
pub(super) const SLOT_MAX: u32 = 1023;

#[derive(Default)]
pub(super) struct Slots {
    slots: BTreeMap<u32, Slot>,
    /// The commands in flight that have a slot, by tag.
    commands: BTreeMap<u64, InSlot>,
}

#[derive(Default)]
struct Slot {
    resets: u64,
    /// The token of the last reply.
    token: Bytes,
}

struct InSlot {
    slot: u32,
    /// The slot's resets when the command began. After another one, the slot belongs to another session.
    resets: u64,
    sent: Bytes,
}

impl Slots {
    /// Call it for each command, in the order of their arrival.
    pub(super) fn begin(&mut self, command: &v1::Command) -> Result<(), Error> {
        let number = command.session_slot;
        if number > SLOT_MAX {
            let message = format!("there is no session slot {number}: use 1 to {SLOT_MAX}");
            return Err(Error::new(Reason::ArgumentInvalid, message));
        }
        if number > 0 {
            let slot = self.slots.entry(number).or_default();
            if command.slot_reset {
                *slot = Slot { resets: slot.resets + 1, token: Bytes::new() };
            }
            let (resets, sent) = (slot.resets, command.token.clone());
            self.commands.insert(command.tag, InSlot { slot: number, resets, sent });
        }
        Ok(())
    }

    /// Call it for each reply, in the order in which they are sent. `join` merges the slot's token and the reply's.
    pub(super) fn finish(
        &mut self,
        reply: &mut v1::Reply,
        join: impl FnOnce(&Bytes, &Bytes) -> Bytes,
    ) {
        let Some(command) = self.commands.remove(&reply.tag) else { return };
        let slot = self.slots.get_mut(&command.slot).filter(|slot| slot.resets == command.resets);
        let Some(slot) = slot.filter(|_| !reply.token.is_empty()) else { return };
        // A reply's token covers that of its command.
        if !slot.token.is_empty() && slot.token != command.sent && slot.token != reply.token {
            reply.token = join(&slot.token, &reply.token);
        }
        // A copy, because the token of a forwarded command shares its memory with the whole reply.
        slot.token = Bytes::copy_from_slice(&reply.token);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn begin(
        slots: &mut Slots,
        tag: u64,
        session_slot: u32,
        slot_reset: bool,
        token: &'static str,
    ) {
        let token = token.into();
        slots
            .begin(&v1::Command { tag, session_slot, slot_reset, token, ..Default::default() })
            .unwrap();
    }

    fn finish(slots: &mut Slots, tag: u64, token: &'static str) -> Bytes {
        let mut reply = v1::Reply { tag, token: token.into(), ..Default::default() };
        slots.finish(&mut reply, |slot, reply| [&slot[..], reply].concat().into());
        reply.token
    }

    #[test]
    fn the_last_reply_of_a_slot_covers_the_earlier_ones() {
        let mut slots = Slots::default();
        for (tag, slot) in [(1, 7), (2, 7), (3, 7), (4, 8), (5, 0)] {
            begin(&mut slots, tag, slot, tag == 1, "");
        }
        assert_eq!(finish(&mut slots, 2, "b"), "b");
        assert_eq!(finish(&mut slots, 4, "d"), "d");
        assert_eq!(finish(&mut slots, 5, "e"), "e");
        assert_eq!(finish(&mut slots, 3, ""), "", "an error has no token");
        assert_eq!(finish(&mut slots, 1, "a"), "ba");
        begin(&mut slots, 6, 7, false, "ba");
        assert_eq!(finish(&mut slots, 6, "f"), "f", "the command had the slot's token");
        assert!(slots.commands.is_empty());
    }

    #[test]
    fn a_reset_separates_two_sessions() {
        let mut slots = Slots::default();
        begin(&mut slots, 1, 7, true, "");
        begin(&mut slots, 2, 7, false, "");
        finish(&mut slots, 1, "a");
        begin(&mut slots, 3, 7, true, "");
        assert_eq!(finish(&mut slots, 2, "late"), "late");
        assert_eq!(finish(&mut slots, 3, "c"), "c");
    }

    #[test]
    fn a_slot_above_the_limit_is_refused() {
        let command = v1::Command { session_slot: SLOT_MAX + 1, ..Default::default() };
        assert_eq!(Slots::default().begin(&command).unwrap_err().reason, Reason::ArgumentInvalid);
    }
}
