//! Applies the model to the reads and writes of each consistency level.

use std::time::Duration;

use latitude_types::Level;

use super::{Loss, RoundTrips, Site, losses};

/// A request at a level.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Operation {
    /// A read whose session is not ahead of the replica.
    Read(Level),
    /// A write that waits for no more replicas than its level does.
    Write(Level),
}

impl Operation {
    /// Whether it needs a majority of the voters. Any one replica serves the other operations.
    pub fn needs_quorum(self) -> bool {
        matches!(self, Self::Read(Level::Strict) | Self::Write(Level::Strict | Level::Sequential))
    }
}

/// How a range collects its quorums.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Protocol {
    /// The voter in the client's region completes the quorum.
    NearbyVoter,
    /// The leader collects the quorum of a write, and reads under its lease.
    Lease,
}

/// The replicas of one range.
#[derive(Clone, Debug)]
pub struct Replication<'a> {
    /// The voters, the leader first.
    pub voters: Vec<Site<'a>>,
    /// The replicas that do not vote.
    pub learners: Vec<Site<'a>>,
    /// How the voters reach a quorum.
    pub protocol: Protocol,
}

impl<'a> Replication<'a> {
    /// The latency of an operation for a client in the region `client`.
    pub fn latency(
        &self,
        operation: Operation,
        client: &str,
        round_trips: &RoundTrips,
    ) -> Option<Duration> {
        if !operation.needs_quorum() {
            return self.limit(operation, client, round_trips);
        }
        let (leader, voters) = (self.voters.first()?.region, regions(&self.voters));
        match (self.protocol, operation) {
            (Protocol::NearbyVoter, _) => round_trips.strict(client, leader, &voters),
            (Protocol::Lease, Operation::Read(_)) => round_trips.between(client, leader),
            _ => round_trips.through_leader(client, leader, &voters),
        }
    }

    /// The round trip to the nearest replicas that suffice for an operation.
    pub fn limit(
        &self,
        operation: Operation,
        client: &str,
        round_trips: &RoundTrips,
    ) -> Option<Duration> {
        let (replicas, needed) = self.serving(operation);
        round_trips.reach(client, &regions(&replicas), needed)
    }

    /// The single losses that stop an operation for all clients.
    pub fn stopped_by(&self, operation: Operation) -> Vec<Loss<'a>> {
        let (replicas, needed) = self.serving(operation);
        losses(&replicas, needed)
    }

    /// Whether a region serves an operation while it is cut off from all others.
    pub fn serves_alone(&self, operation: Operation, region: &str) -> bool {
        let (replicas, needed) = self.serving(operation);
        replicas.iter().filter(|site| site.region == region).count() >= needed
    }

    /// The replicas that can take part in an operation, and how many of them must.
    fn serving(&self, operation: Operation) -> (Vec<Site<'a>>, usize) {
        match operation.needs_quorum() {
            true => (self.voters.clone(), self.voters.len() / 2 + 1),
            false => (self.voters.iter().chain(&self.learners).copied().collect(), 1),
        }
    }
}

fn regions<'a>(sites: &[Site<'a>]) -> Vec<&'a str> {
    sites.iter().map(|site| site.region).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_learner_keeps_only_the_local_operations_available() {
        let range = Replication {
            voters: ["a", "b", "c"].map(|zone| Site { region: "eu", zone }).to_vec(),
            learners: vec![Site { region: "us", zone: "a" }],
            protocol: Protocol::NearbyVoter,
        };
        let (read, write) =
            (Operation::Read(Level::Sequential), Operation::Write(Level::Sequential));
        assert!(range.stopped_by(read).is_empty());
        assert_eq!(range.stopped_by(write), [Loss::Region("eu")]);
        let alone =
            |operation| ["eu", "us", "ap"].map(|region| range.serves_alone(operation, region));
        assert_eq!((alone(read), alone(write)), ([true, true, false], [true, false, false]));
    }
}
