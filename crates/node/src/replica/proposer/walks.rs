//! Notes each proposal for the steps whose spans the leader walks, and gives each such step its report.

use std::sync::{Arc, Weak};

use latitude_consensus::LeaderToken;
use latitude_range::{Body, SpanNotes, Walked};
use latitude_types::{Error, Reason};
use parking_lot::Mutex;

/// The proposer adds to the notes until the last clone is dropped.
pub(crate) type SharedNotes = Arc<Mutex<SpanNotes>>;

/// A finished walk. Its step can be proposed any number of times.
pub(crate) struct Walk {
    pub(crate) walked: Walked,
    pub(crate) notes: SharedNotes,
    /// The leadership under which the notes began.
    pub(crate) leadership: LeaderToken,
}

impl Walk {
    /// Fails under another leadership, because the notes lack the entries of the leaders in between.
    pub(crate) fn check_leadership(&self, current: LeaderToken) -> Result<(), Error> {
        if self.leadership == current {
            return Ok(());
        }
        let message = "the leader changed while it checked the scans of a transaction: retry";
        Err(Error::new(Reason::LeaderChanged, message))
    }
}

/// The notes that a proposer keeps current.
#[derive(Default)]
pub(super) struct OpenNotes(Vec<Weak<Mutex<SpanNotes>>>);

impl OpenNotes {
    pub(super) fn open(&mut self, notes: &SharedNotes) {
        self.0.retain(|notes| notes.strong_count() > 0);
        self.0.push(Arc::downgrade(notes));
    }

    /// Adds the reports to the next entry, and notes it. `walks` has the ordinal of each walked step.
    pub(super) fn on_entry(
        &mut self,
        body: &mut Body,
        walks: &[(usize, Arc<Walk>)],
        leadership: LeaderToken,
    ) -> Result<(), Error> {
        for (ordinal, walk) in walks {
            walk.check_leadership(leadership)?;
            let report = walk.notes.lock().report(&walk.walked, body, *ordinal);
            let Body::Write(write) = body else { unreachable!("only a write has operations") };
            write.operations[*ordinal].extensions.extend(report);
        }
        self.0.retain(|notes| notes.strong_count() > 0);
        self.0.iter().filter_map(Weak::upgrade).for_each(|notes| notes.lock().note(body));
        Ok(())
    }
}
