//! The one rule for who may lead. Every automatic transfer rates its target here.

/// A leader's knowledge of a voter. The default has no flaw.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Candidate {
    /// It has not replied recently.
    pub is_unreachable: bool,
    /// It lacks entries that are not in flight.
    pub lacks_log: bool,
    /// It may still refuse to campaign, because of a lease that it promised before its start.
    pub has_just_started: bool,
    /// Its node is shutting down.
    pub is_stopping: bool,
    /// Its node's clock disagrees with the others.
    pub has_wrong_clock: bool,
    /// Its node was not admitted to the range's local writes yet, so it could not fold them.
    pub is_no_origin: bool,
    /// A change of the range's replicas removes it from the voters.
    pub is_leaving: bool,
    /// Its node has less free space than its minimum.
    pub is_disk_full: bool,
    /// Its node replies to the leader, but cannot open a connection to it.
    pub cannot_connect: bool,
    /// Its node keeps failing, or is slow, or was so recently.
    pub declines: bool,
}

/// The reason why a voter is not fit, the worst first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[expect(missing_docs, reason = "the fields of `Candidate` describe the variants")]
pub enum Flaw {
    // The transfer would fail.
    Unreachable,
    LacksLog,
    JustStarted,
    // The voter would pass the range on at once.
    Stopping,
    WrongClock,
    NoOrigin,
    Leaving,
    DiskFull,
    // The voter would accept writes.
    CannotConnect,
    Declines,
}

/// How well a voter would lead. A greater value is better.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Fitness {
    /// A transfer would leave the range without a leader for an election timeout.
    Unable(Flaw),
    /// It is better than no leader.
    LastResort(Flaw),
    /// It has no known flaw.
    Fit,
}

impl Candidate {
    /// Rates the voter by its worst flaw.
    pub fn fitness(self) -> Fitness {
        let ratings = [
            (self.is_unreachable, Fitness::Unable(Flaw::Unreachable)),
            (self.lacks_log, Fitness::Unable(Flaw::LacksLog)),
            (self.has_just_started, Fitness::Unable(Flaw::JustStarted)),
            (self.is_stopping, Fitness::LastResort(Flaw::Stopping)),
            (self.has_wrong_clock, Fitness::LastResort(Flaw::WrongClock)),
            (self.is_no_origin, Fitness::LastResort(Flaw::NoOrigin)),
            (self.is_leaving, Fitness::LastResort(Flaw::Leaving)),
            (self.is_disk_full, Fitness::LastResort(Flaw::DiskFull)),
            (self.cannot_connect, Fitness::LastResort(Flaw::CannotConnect)),
            (self.declines, Fitness::LastResort(Flaw::Declines)),
        ];
        let found = ratings.into_iter().filter_map(|(applies, rating)| applies.then_some(rating));
        found.min().unwrap_or(Fitness::Fit)
    }
}

/// Why a leader transfers its range.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TransferCause {
    /// Another voter is preferred, or leads fewer ranges.
    Balance,
    /// The leader is much slower than its peers.
    Slow,
    /// The leader rejects writes for lack of space.
    DiskFull,
    /// The leader cannot stay: it stops, leaves the range, is no origin, has a wrong clock or accepts no connections.
    Forced,
}

impl TransferCause {
    /// Whether the transfer may go to such a voter. A leader that can stay accepts no voter that would return the
    /// range, or leaders would circle.
    pub fn accepts(self, fitness: Fitness) -> bool {
        match self {
            Self::Balance | Self::Slow => fitness == Fitness::Fit,
            Self::DiskFull => fitness > Fitness::LastResort(Flaw::DiskFull),
            Self::Forced => !matches!(fitness, Fitness::Unable(_)),
        }
    }

    /// The best acceptable voter. The first one wins a tie.
    pub fn choose<T>(self, voters: impl IntoIterator<Item = (T, Candidate)>) -> Option<T> {
        let rated = voters.into_iter().map(|(voter, candidate)| (voter, candidate.fitness()));
        let accepted = rated.filter(|(_, fitness)| self.accepts(*fitness));
        accepted.min_by_key(|(_, fitness)| std::cmp::Reverse(*fitness)).map(|(voter, _)| voter)
    }
}

#[cfg(test)]
mod tests {
    use super::TransferCause::{Balance, DiskFull, Forced, Slow};
    use super::*;

    type Row = (fn(&mut Candidate), &'static [TransferCause]);

    /// Each flaw with the causes that accept it, the best first.
    const ROWS: [Row; 11] = [
        (|_| {}, &[Balance, Slow, DiskFull, Forced]),
        (|voter| voter.declines = true, &[DiskFull, Forced]),
        (|voter| voter.cannot_connect = true, &[DiskFull, Forced]),
        (|voter| voter.is_disk_full = true, &[Forced]),
        (|voter| voter.is_leaving = true, &[Forced]),
        (|voter| voter.is_no_origin = true, &[Forced]),
        (|voter| voter.has_wrong_clock = true, &[Forced]),
        (|voter| voter.is_stopping = true, &[Forced]),
        (|voter| voter.has_just_started = true, &[]),
        (|voter| voter.lacks_log = true, &[]),
        (|voter| voter.is_unreachable = true, &[]),
    ];

    #[test]
    fn each_cause_accepts_only_the_flaws_of_its_rows() {
        for (spoil, accepting) in ROWS {
            let mut voter = Candidate::default();
            spoil(&mut voter);
            for cause in [Balance, Slow, DiskFull, Forced] {
                let is_chosen = cause.choose([(1, voter)]).is_some();
                assert_eq!(is_chosen, accepting.contains(&cause), "{cause:?}: {voter:?}");
            }
        }
    }

    #[test]
    fn the_worst_flaw_counts_and_the_first_of_the_best_voters_wins() {
        let mut voter = Candidate::default();
        for (spoil, _) in &ROWS[1..=8] {
            let better = voter;
            spoil(&mut voter);
            assert_eq!(Forced.choose([(1, voter), (2, better), (3, better)]), Some(2), "{voter:?}");
        }
    }
}
