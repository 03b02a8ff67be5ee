//! Injected bugs that need a rare execution, each with the test that provokes it.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::{judge, passes};
use crate::programs::{Program, command_for};

/// An injected bug and its test.
pub(super) struct Directed {
    /// The bug's name in `crates/probe/src/bug.rs`.
    pub(super) name: &'static str,
    /// The test's program.
    program: &'static str,
    /// The start of the test's name.
    test: &'static str,
}

const fn bug(name: &'static str, program: &'static str, test: &'static str) -> Directed {
    Directed { name, program, test }
}

pub(super) const ALL: &[Directed] = &[
    bug("expiry-bumps-version", "range", "v2_"),
    bug("expiry-without-tombstone", "range", "v3_"),
    bug("expired-fold-skipped", "range", "v4_"),
    bug("expired-fold-shown", "range", "v5_"),
    bug("due-life-served", "sim", "no_level_serves_an_expired_set_"),
    bug("ended-life-continued", "sim", "v7_"),
    bug("earlier-life-dropped", "sim", "a_cart_that_was_refreshed_"),
    bug("hidden-content-kept", "sim", "a_cart_that_was_refreshed_"),
    bug("hidden-life-dropped-early", "sim", "a_cart_that_was_refreshed_"),
    bug("guard-from-reply", "sim", "v9_"),
    bug("reset-ignored", "sim", "v12_"),
    bug("expiry-not-a-change", "sim", "v13_"),
    bug("downtime-trusted", "sim", "a_lock_outlasts_a_jump_while_all_hosts_reboot_"),
    bug("renewal-hides-jump", "sim", "a_renewal_with_a_shorter_ttl_after_a_jump_"),
    bug("mark-past-split", "sim", "v16_"),
    bug("buffer-kept-over-snapshot", "sim", "v17_"),
    bug("mark-ignored", "sim", "v18_"),
    bug("cut-without-pause", "sim", "reads_keep_the_order_of_writes_"),
    bug("broken-pause-named", "sim", "reads_keep_the_order_of_writes_"),
    bug("cut-at-drivers-clock", "sim", "reads_have_the_acknowledged_writes_"),
    bug("earlier-cut-shared", "sim", "a_read_shares_no_cut_"),
    bug("earlier-lock-ignored", "sim", "a_read_of_several_keys_has_both_writes_"),
    bug("later-leader-in-cut", "sim", "a_leader_that_was_elected_after_the_cut_"),
    bug("cut-without-quorum", "sim", "a_leader_without_a_quorum_confirms_no_cut"),
    bug("get-ignores-cut", "sim", "a_get_after_a_cut_has_"),
    bug("transaction-outside-cut", "sim", "a_transaction_that_a_get_has_seen_"),
    bug("decision-omitted", "sim", "a_session_reads_its_commit_and_writes_on_"),
    bug("decision-not-inherited", "sim", "a_reader_of_a_decision_"),
    bug("decision-needs-stream", "sim", "a_session_outlives_a_coordinator_"),
    bug("session-below-decision", "sim", "a_sequential_read_does_not_go_back_behind_"),
    bug("decision-used-alone", "latitude_range", "a_decision_is_used_only_"),
    bug("remove-forgets-decision", "sim", "a_local_remove_relies_on_"),
    bug("decision-unasked", "sim", "dropping_a_keyspace_aborts_no_"),
    bug("open-coordinator-sealed", "sim", "a_session_does_not_miss_a_commit_"),
    bug("refusal-ignores-vote", "sim", "the_retry_of_a_commit_is_not_"),
    bug("moment-unchecked", "sim", "v20_"),
    bug("dropped-tombstone-ignored", "sim", "v21_"),
    bug("pin-skips-locks", "sim", "a_pin_waits_for_"),
    bug("pin-not-rewound", "sim", "long_reads_are_exact_"),
    bug("joins-round-in-flight", "latitude_consistency", "a_round_serves_only_"),
    bug("acknowledged-without-vote", "consensus", "a_reply_with_a_higher_vote_"),
    bug("learner-counted", "sim", "a_learner_is_counted_neither_"),
    bug("snapshot-wipes-first", "consensus", "a_crash_at_any_step_twice_"),
    bug("two-snapshots", "sim", "a_read_has_every_write_up_to_"),
    bug("log-deps-dropped", "sim", "a_session_that_reads_a_log_write_"),
    bug("read-unrecorded", "sim", "a_session_sees_the_unfolded_write_"),
    bug("node-writes-ignored", "sim", "a_request_sees_the_writes_that_its_node_"),
    bug("fold-not-enforced", "sim", "a_lock_that_stops_a_fold_fails_"),
    bug("listed-causes-ignored", "sim", "a_strict_request_sees_the_causes_"),
    bug("stable-causes-ignored", "sim", "a_strict_request_sees_the_stable_"),
    bug("relays-ignored", "sim", "a_strict_request_waits_for_a_cause_"),
    bug("fold-gap", "range", "p3_overlapping_"),
    bug("retried-remove-skipped", "range", "golden_scripts_"),
    bug("relay-forgets", "sim", "a_node_that_lags_beyond_"),
    bug("install-wipes-overlay", "sim", "a_snapshot_that_is_installed_"),
    bug("seal-ignored", "sim", "a_sealed_node_forwards_"),
    bug("retry-counted-twice", "sim", "an_add_accepted_by_two_nodes_counts_once_after_"),
    bug("merge-unequal-folds", "sim", "no_write_fails_during_a_merge_"),
    bug("merge-unequal-streams", "latitude_node", "a_member_confirms_only_once_"),
    bug("merge-keeps-admission", "latitude_node", "after_a_merge_an_origin_does_not_"),
    bug("frozen-lease", "sim", "a_frozen_range_serves_no_read_"),
    bug("dropped-changes-ignored", "range", "a_sweep_resets_only_the_readers_"),
    bug("index-trusted-after-snapshot", "sim", "a_replica_serves_no_kept_changes_"),
    bug("purge-ignores-horizon", "sim", "a_purge_lets_no_late_retry_"),
];

/// Whether a test must first pass without its bug.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Control {
    Run,
    AlreadyPassed,
}

impl Directed {
    /// Runs the test with the bug. Returns a line if the test did not find it.
    pub(super) fn missed(
        &self,
        programs: &[Program],
        control: Control,
        limit: Duration,
    ) -> Option<String> {
        let Self { name, program, test } = self;
        judge(name, || -> Result<String> {
            let mut command = command_for(programs, program)?;
            // A property test must not record the failure in the source tree.
            command.arg(format!("::{test}")).env("PROPTEST_DISABLE_FAILURE_PERSISTENCE", "1");
            if control == Control::Run {
                ensure!(
                    passes(command.env_remove("PLANT"), limit)?,
                    "{test}* fails without the bug"
                );
            }
            ensure!(!passes(command.env("PLANT", name), limit)?, "{test}* passes");
            Ok(format!("{test}*"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cargo::root;

    #[test]
    fn every_bug_exists() {
        let bugs = std::fs::read_to_string(root().join("crates/probe/src/bug.rs")).unwrap();
        for Directed { name, .. } in ALL {
            assert!(bugs.contains(&format!("\"{name}\"")), "{name}");
        }
    }
}
