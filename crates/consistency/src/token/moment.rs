//! The moment of a function that only reads. Its client sends it with each read, so that nodes keep no state.
//!
//! ```text
//!   version │ length, token │ time │ due by │ flags │ last keyspace │ listed ranges
//! ```

use std::collections::BTreeSet;

use latitude_types::{Error, KeyspaceId, Level, RangeId, Reason, Timestamp};

use super::{Reader, Token, Writer};

const VERSION: u8 = 1;
/// The most ranges that a moment lists.
const RANGES_MAX: usize = 1024;

/// A timestamp at which several reads take effect, and the ranges for which it is known to be late enough.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Moment {
    time: Timestamp,
    due_by: Timestamp,
    /// The local writes of the session at its first read. The token's clock is never below `time`.
    session: Token,
    /// In these ranges, no entry after `time` has a write that the reads must include.
    listed: BTreeSet<RangeId>,
    level: Level,
    /// The highest id of a keyspace that existed at the first read.
    pub last_keyspace: KeyspaceId,
    /// Whether a node has sent the moment with a read of one range.
    pub is_for_one_range: bool,
}

impl Moment {
    /// The earliest moment of a session's sequential reads.
    pub fn sequential(session: &Token, last_keyspace: KeyspaceId) -> Self {
        let (clock, own) = (session.clock, session.own.clone());
        Self {
            time: session.session_ts.time,
            due_by: Timestamp::ZERO,
            session: Token { clock, own, ..Token::new(session.cluster) },
            listed: BTreeSet::new(),
            level: Level::Sequential,
            last_keyspace,
            is_for_one_range: false,
        }
    }

    /// The earliest moment of strict reads that begin at `now`.
    pub fn strict(session: &Token, last_keyspace: KeyspaceId, now: Timestamp) -> Self {
        let mut moment = Self::sequential(session, last_keyspace);
        moment.raise(now);
        Self { due_by: now, level: Level::Strict, ..moment }
    }

    /// The reads show all changes up to this time, and no later one.
    pub fn time(&self) -> Timestamp {
        self.time
    }

    /// Strict reads return no register that was due at this time.
    pub fn due_by(&self) -> Timestamp {
        self.due_by
    }

    /// The level of all reads.
    pub fn level(&self) -> Level {
        self.level
    }

    /// The session that each replica must admit, and whose local writes it must have folded.
    pub fn session(&self) -> &Token {
        &self.session
    }

    /// The ranges that need not catch up again.
    pub fn listed(&self) -> &BTreeSet<RangeId> {
        &self.listed
    }

    /// Lists a range, and raises the time to the last entry that the reads need there.
    pub fn list(&mut self, range: RangeId, needed: Timestamp) {
        self.listed.insert(range);
        self.raise(needed);
    }

    /// Lists a range if the time can stay. That only saves work, so it leaves room for [`Self::list`].
    pub fn list_if_covered(&mut self, range: RangeId, needed: Timestamp) {
        if needed <= self.time && self.listed.len() < RANGES_MAX / 2 {
            self.listed.insert(range);
        }
    }

    /// Merges another successor of the same moment. A range stays listed at every later time.
    pub fn join(&mut self, other: &Self) {
        self.listed.extend(&other.listed);
        self.raise(other.time);
    }

    fn raise(&mut self, time: Timestamp) {
        self.time = self.time.max(time);
        self.session.observe_clock(time);
    }

    /// Encodes the moment.
    ///
    /// # Errors
    /// [`Reason::BatchTooLarge`] if it lists too many ranges.
    pub fn encode(&self) -> Result<Vec<u8>, Error> {
        if self.listed.len() > RANGES_MAX {
            let message = format!(
                "the reads of one moment need more than {RANGES_MAX} ranges, and the empty ranges that deleted or \
                 expired keys leave behind count too: give each scan a lower bound (`start` or `after`) near its first \
                 live key, or read fewer keys"
            );
            return Err(Error::new(Reason::BatchTooLarge, message));
        }
        let token = self.session.encode();
        let mut out = Writer { bytes: vec![VERSION], clock: self.session.clock };
        out.number(token.len() as u64);
        out.bytes.extend(token);
        out.time(self.time);
        out.time(self.due_by);
        out.number((self.level == Level::Strict).into());
        out.number(self.is_for_one_range.into());
        out.number(self.last_keyspace.0.into());
        out.number(self.listed.len() as u64);
        self.listed.iter().for_each(|range| out.number(range.0));
        Ok(out.bytes)
    }

    /// Decodes a moment of any cluster.
    ///
    /// # Errors
    /// [`Reason::ArgumentInvalid`] if it is malformed.
    pub fn decode(bytes: &[u8]) -> Result<Self, Error> {
        read(bytes).ok_or_else(|| {
            let message = "the moment cannot be read: send the moment of an earlier reply unchanged, or an empty one";
            Error::new(Reason::ArgumentInvalid, message)
        })
    }
}

fn read(bytes: &[u8]) -> Option<Moment> {
    let mut reader = Reader { rest: bytes.strip_prefix(&[VERSION])?, clock: Timestamp::ZERO };
    let token_len = usize::try_from(reader.number()?).ok()?;
    let (token, rest) = reader.rest.split_at_checked(token_len)?;
    let session = Token::decode(token).ok()?;
    reader = Reader { rest, clock: session.clock };
    let time = reader.time()?;
    let due_by = reader.time().filter(|due_by| *due_by <= time)?;
    let level = if reader.number()? == 0 { Level::Sequential } else { Level::Strict };
    let is_for_one_range = reader.number()? != 0;
    let last_keyspace = KeyspaceId(u32::try_from(reader.number()?).ok()?);
    let count = reader.number().filter(|count| *count <= RANGES_MAX as u64)?;
    let listed = (0..count).map(|_| reader.number().map(RangeId)).collect::<Option<_>>()?;
    let moment = Moment { time, due_by, session, listed, level, last_keyspace, is_for_one_range };
    reader.rest.is_empty().then_some(moment)
}

#[cfg(test)]
mod tests {
    use latitude_types::{ClusterIdentity, NodeId};

    use super::*;

    #[test]
    fn optional_ranges_fill_half_of_the_list_and_necessary_ones_the_rest() {
        let (mut session, now) = (Token::new(ClusterIdentity::default()), Timestamp::from_ms(90));
        session.observe_own_write(NodeId(2), Timestamp::from_ms(80));
        let mut moment = Moment::strict(&session, KeyspaceId(16), now);
        moment.list_if_covered(RangeId(1), now.next());
        assert!(moment.listed().is_empty());

        let ranges = (1..=RANGES_MAX as u64).map(RangeId);
        ranges.clone().for_each(|range| moment.list_if_covered(range, now));
        assert_eq!((moment.listed().len(), moment.time()), (RANGES_MAX / 2, now));
        ranges.for_each(|range| moment.list(range, now.next()));
        assert_eq!((moment.time(), moment.due_by()), (now.next(), now));
        assert_eq!(Moment::decode(&moment.encode().unwrap()).as_ref(), Ok(&moment));
        moment.list(RangeId(0), now);
        let Error { reason, message, .. } = moment.encode().unwrap_err();
        assert_eq!(reason, Reason::BatchTooLarge);
        assert!(message.contains("empty ranges") && message.contains("lower bound"), "{message}");
    }
}
