//! Names and sums for the stages of a receipt.

use crate::pb::v1::Stages;

impl Stages {
    /// The stages that took any time, each with its name and its microseconds.
    pub fn spent(mut self) -> impl Iterator<Item = (&'static str, u64)> {
        self.fields().map(|(name, us)| (name, *us)).into_iter().filter(|(_, us)| *us > 0)
    }

    /// The time of all stages, in microseconds.
    pub fn total_us(self) -> u64 {
        self.spent().fold(0, |total, (_, us)| total.saturating_add(us))
    }

    /// Adds the time of each stage of `other`.
    pub fn include(&mut self, mut other: Self) {
        for ((_, sum), (_, us)) in self.fields().into_iter().zip(other.fields()) {
            *sum = sum.saturating_add(*us);
        }
    }

    fn fields(&mut self) -> [(&'static str, &mut u64); 8] {
        [
            ("queue", &mut self.queue_us),
            ("forward", &mut self.forward_us),
            ("dependency", &mut self.dependency_us),
            ("quorum", &mut self.quorum_us),
            ("sync", &mut self.sync_us),
            ("apply", &mut self.apply_us),
            ("disk", &mut self.disk_us),
            ("other", &mut self.other_us),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_huge_times_of_a_faulty_node_saturate() {
        let mut stages = Stages { sync_us: u64::MAX, disk_us: 2, ..Stages::default() };
        stages.include(stages);
        assert_eq!(stages.spent().collect::<Vec<_>>(), [("sync", u64::MAX), ("disk", 4)]);
        assert_eq!(stages.total_us(), u64::MAX);
    }
}
