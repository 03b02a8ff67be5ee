//! Bugs that are injected by editing a copy of the source, each with the test that must find it.
//!
//! These bugs leave no trace in production code. The test must pass on the copy and fail after the edit. An
//! edit that does not compile is an error; it does not count as caught.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::{judge, passes};
use crate::cargo::{Metadata, cargo, output, root};

/// A bug: one replacement in one file.
#[derive(Debug)]
pub(crate) struct Patch {
    pub(crate) name: &'static str,
    pub(crate) file: &'static str,
    /// The correct code. It occurs exactly once in the file.
    right: &'static str,
    wrong: &'static str,
    /// The arguments of `cargo test` that select the test's program.
    pub(crate) program: &'static str,
    pub(crate) test: &'static str,
}

const CONTROLLER: &str = "crates/placement/src/controller.rs";

// Each list of packages selects other features, and so compiles the dependencies again. There are three lists.
const RULES: &str = "-p latitude-directory -p latitude-placement -p latitude-streams --lib";
const CONSENSUS_UNITS: &str = "-p latitude-consensus --lib";
const CONSENSUS: &str = "-p latitude-consensus --test consensus";
const NODE: &str = "-p latitude-node -p latitude-sim --lib";
const SIM: &str = "-p latitude-node -p latitude-sim-runner --test sim";

/// Each name begins with its pitfall in `docs/internals/pitfalls.md`.
pub(crate) const ALL: &[Patch] = &[
    Patch {
        name: "p34-get-unchecked",
        file: "crates/node/src/kv/read/causal.rs",
        right: "else { Unit::Key }",
        wrong: "else { Unit::Nothing }",
        program: SIM,
        test: "a_set_shows_no_element_from_the_log_without_its_unfolded_cause",
    },
    Patch {
        name: "p34-page-unchecked",
        file: "crates/node/src/kv/read/causal.rs",
        right: "{ Unit::Page }",
        wrong: "{ Unit::Key }",
        program: SIM,
        test: "a_page_waits_for_a_late_cause_and_flags_an_unreachable_one",
    },
    Patch {
        name: "p34-watch-unchecked",
        file: "crates/node/src/kv/watch/rows.rs",
        right: "unit: Unit::Key",
        wrong: "unit: Unit::Nothing",
        program: SIM,
        test: "a_watch_holds_back_only_the_key_that_lacks_a_cause",
    },
    Patch {
        name: "p36-log-causes-ignored",
        file: "crates/node/src/kv/read/view.rs",
        right: "if needed > complete {",
        wrong: "if false {",
        program: NODE,
        test: "a_cause_in_the_log_must_be_applied_or_below_the_closed_timestamp",
    },
    Patch {
        name: "p37-only-read-again",
        file: "crates/node/src/kv/read/gaps.rs",
        right: "Ok(checked.ok())",
        wrong: "Ok(None)",
        program: SIM,
        test: "a_busy_key_stays_readable_while_a_link_lags",
    },
    Patch {
        name: "p38-idle-logs-not-compared",
        file: "crates/node/src/control/failover.rs",
        right: "outranks_a_voter || has_recent",
        wrong: "has_recent",
        program: SIM,
        test: "a_voter_that_missed_the_first_write_to_an_idle_range_does_not_delay_the_failover",
    },
    Patch {
        name: "b20-removals-not-repeated",
        file: "crates/node/src/kv/write/local.rs",
        right: "let repeated = match is_remove || !context.is_empty() {",
        wrong: "let repeated = match false {",
        program: SIM,
        test: "a_remove_holds_when_it_is_folded_before_an_earlier_one",
    },
    Patch {
        name: "b20-row-not-a-dependency",
        file: "crates/node/src/kv/write/local.rs",
        right: "is_remove.then_some(changed)",
        wrong: "false.then_some(changed)",
        program: SIM,
        test: "a_remove_holds_at_a_node_whose_log_lacks_an_earlier_one",
    },
    Patch {
        name: "b20-first-copy-trusted",
        file: "crates/node/src/kv/write/local.rs",
        right: "if taken.removes_less {",
        wrong: "if false && taken.removes_less {",
        program: SIM,
        test: "a_remove_holds_after_a_retry_at_a_node_whose_log_lacks_an_earlier_one",
    },
    Patch {
        name: "b20-split-ignored",
        file: "crates/node/src/kv/write/local.rs",
        right: "session.observe_deps(&self.floor_over(key, bound));",
        wrong: "session.observe_entry(handle.id(), epoch, bound);",
        program: SIM,
        test: "a_remove_holds_after_a_retry_at_a_node_that_has_missed_a_split",
    },
    Patch {
        name: "b20-context-not-repeated",
        file: "crates/node/src/kv/write/local.rs",
        right: "match is_remove || !context.is_empty() {",
        wrong: "match is_remove {",
        program: SIM,
        test: "a_write_with_a_context_brings_back_no_replaced_sibling",
    },
    Patch {
        name: "b21-younger-listed",
        file: "crates/node/src/kv/write/local.rs",
        right: "if is_known { Timestamp::ZERO } else { held_up_to }",
        wrong: "Timestamp::MAX.max(held_up_to)",
        program: SIM,
        test: "a_late_copy_keeps_a_later_element",
    },
    Patch {
        name: "p33-promises-ignored",
        file: "crates/node/src/cluster/leases.rs",
        right: "self.promised_us() > 0 || others.into_iter().any(promises)",
        wrong: "false && others.into_iter().any(promises)",
        program: SIM,
        test: "p33_an_early_election_bypasses_no_lease",
    },
    Patch {
        name: "p33-early-vote-granted",
        file: "crates/consensus/src/election/failover.rs",
        right: "if !self.promises_lease()",
        wrong: "if true",
        program: CONSENSUS,
        test: "pitfall_33_a_voter_that_promises_a_lease_refuses_an_early_election",
    },
    Patch {
        name: "p35-cached-get-unchecked",
        file: "crates/client/src/api/cache.rs",
        right: "if needs_causes && ",
        wrong: "if false && needs_causes && ",
        program: SIM,
        test: "a_cached_set_shows_no_effect_without_its_cause",
    },
    Patch {
        name: "m1-joins-without-snapshot",
        file: CONTROLLER,
        right: "!self.is_member(*replica) && self.peer(*replica).has_data",
        wrong: "!self.is_member(*replica) && self.peer(*replica).is_reachable",
        program: RULES,
        test: "a_new_replica_gets_the_data_then_follows_then_votes",
    },
    Patch {
        name: "m41-reported-directory-ignored",
        file: "crates/node/src/replica/catalog_sync.rs",
        right: "self.cluster.catalog.current().version() < reported",
        wrong: "false && self.cluster.catalog.current().version() < reported",
        program: SIM,
        test: "a_node_that_misses_its_removal_from_the_meta_range_catches_up",
    },
    Patch {
        name: "m5-new-voter-counted",
        file: CONTROLLER,
        right: "old.intersection(new)",
        wrong: "new.iter()",
        program: RULES,
        test: "voters_change_only_if_the_loss_of_a_new_one_leaves_a_quorum",
    },
    Patch {
        name: "m13-admitted-early",
        file: CONTROLLER,
        right: "self.ask(replica, self.actual.config_index)",
        wrong: "self.ask(replica, 0)",
        program: RULES,
        test: "a_node_takes_local_writes_once_all_other_members_count_it",
    },
    Patch {
        name: "m14-removed-unsealed",
        file: CONTROLLER,
        right: "OriginState::Sealing) => Err(None)",
        wrong: "OriginState::Sealing) => Ok(())",
        program: RULES,
        test: "a_replica_is_removed_once_its_node_has_stopped_and_all_know",
    },
    Patch {
        name: "m15-removed-early",
        file: CONTROLLER,
        right: "self.ask(replica, *at)",
        wrong: "self.ask(replica, 0)",
        program: RULES,
        test: "a_replica_is_removed_once_its_node_has_stopped_and_all_know",
    },
    Patch {
        name: "m16-watermark-kept",
        file: "crates/streams/src/watermarks.rs",
        right: "if !is_origin(*origin)",
        wrong: "if false",
        program: RULES,
        test: "the_watermark_of_a_removed_origin_does_not_block_other_ranges",
    },
    Patch {
        name: "m23-leaving-blocks",
        file: CONTROLLER,
        right: "if self.may_change_to(&wanted)",
        wrong: "if self.desired.leaving.is_empty() && self.may_change_to(&wanted)",
        program: RULES,
        test: "a_replica_that_cannot_leave_yet_delays_no_other_change",
    },
    Patch {
        name: "m23-record-refuses",
        file: "crates/directory/src/change.rs",
        right: "self.check_next(&next, nodes)?;",
        wrong: "if !self.leaving().is_empty() { return Err(ChangeError::InProgress); }
                self.check_next(&next, nodes)?;",
        program: RULES,
        test: "a_cancelled_change_leaves_its_new_replica_to_be_removed_and_never_returns",
    },
    Patch {
        name: "m30-overlap-accepted",
        file: "crates/consensus/src/apply/spans.rs",
        right: "meta.overlaps(keys)",
        wrong: "meta.id == keys.id",
        program: CONSENSUS,
        test: "m30_a_replica_is_not_made_while_another_base_has_its_keys",
    },
    Patch {
        name: "m31-folded-before-divided",
        file: "crates/node/src/streams/ranges.rs",
        right: "if let Some(end) = origins.span.end() {",
        wrong: "if let Some(end) = None::<&[u8]> {",
        program: NODE,
        test: "m31_a_later_fold_of_the_parent_drops_no_delta_of_the_child",
    },
    Patch {
        name: "m32-delta-under-parent",
        file: "crates/node/src/streams/ranges.rs",
        right: "unclaimed.take(*keyspace, span)",
        wrong: "unclaimed.take(*keyspace, &latitude_types::KeySpan::all())",
        program: NODE,
        test: "m32_after_a_restart_a_delta_belongs_to_the_range_of_its_key",
    },
    Patch {
        name: "m35-child-outside-batch",
        file: "crates/consensus/src/apply/split.rs",
        right: "batch.put(Column::Node,",
        wrong: "Batch::new().put(Column::Node,",
        program: SIM,
        test: "m28_m35_m38_a_split_survives_a_power_cut_at_every_stage",
    },
    Patch {
        name: "m40-newcomer-not-followed",
        file: "crates/node/src/streams/ranges.rs",
        right: "self.track_newcomers(replicas, handle);",
        wrong: "",
        program: SIM,
        test: "m40_a_write_of_a_new_origin_blocks_no_member_that_is_cut_off_at_the_admission",
    },
    Patch {
        name: "m40-waiver-counts-as-held",
        file: "crates/streams/src/watermarks/newcomers.rs",
        right: "Watermark::new(complete, ",
        wrong: "Watermark::new(waived, ",
        program: RULES,
        test: "only_later_dependencies_wait_for_the_stream_of_a_newcomer",
    },
    Patch {
        name: "m40-waiver-above-admission",
        file: "crates/streams/src/watermarks/newcomers.rs",
        right: "self.waived.min(folded)",
        wrong: "self.waived.max(folded)",
        program: RULES,
        test: "an_admission_below_the_waiver_cuts_it",
    },
    Patch {
        name: "m40-waiver-for-all-ranges",
        file: "crates/streams/src/watermarks/newcomers.rs",
        right: "watermarks.all(",
        wrong: "watermarks.any(",
        program: RULES,
        test: "a_waiver_holds_only_if_no_other_range_needs_the_stream",
    },
    Patch {
        name: "m40-visible-before-admission",
        file: "crates/node/src/streams/receiving.rs",
        right: "if !origins.iter().any(has_admission)",
        wrong: "if false",
        program: NODE,
        test: "a_delta_of_a_newcomer_is_held_and_waits_for_its_admission",
    },
    Patch {
        name: "m40-watch-passes-newcomer",
        file: "crates/node/src/streams/watched.rs",
        right: "state.watermarks.is_newcomer(range, origin)",
        wrong: "false",
        program: NODE,
        test: "a_watch_passes_no_delta_of_a_newcomer",
    },
    Patch {
        name: "m40-early-delta-deleted",
        file: "crates/node/src/streams/newcomers.rs",
        right: "state.removed.remove(&(range, node));",
        wrong: "",
        program: NODE,
        test: "a_newcomer_is_followed_and_retained_only_while_it_is_a_member",
    },
    Patch {
        name: "m40-newcomer-streams-below-base",
        file: "crates/node/src/streams/ranges.rs",
        right: "keep_own_above(range, origins.commit_ts.time)",
        wrong: "keep_own_above(range, Timestamp::ZERO)",
        program: NODE,
        test: "a_newcomer_streams_above_its_base_and_repeats_no_other_range",
    },
    Patch {
        name: "h1-vote-ignored",
        file: "crates/consensus/src/heartbeat.rs",
        right: "self.log.vote_and_last().0 == Some(vote)",
        wrong: "self.log.vote_and_last().0.is_some()",
        program: CONSENSUS,
        test: "a_deposed_leader_is_not_confirmed_by_a_voter_that_has_voted_again",
    },
    Patch {
        name: "h2-vote-set-late",
        file: "crates/consensus/src/log.rs",
        right: "self.state().vote = Some(*vote);",
        wrong: "self.shared.committer.durable().await?; self.state().vote = Some(*vote);",
        program: CONSENSUS_UNITS,
        test: "a_replica_rejects_its_former_leader_before_its_new_vote_is_durable",
    },
    Patch {
        name: "h3-granted-vote-ignored",
        file: "crates/consensus/src/log.rs",
        right: "self.state().vote = Some(*vote);",
        wrong: "if vote.committed { self.state().vote = Some(*vote); }",
        program: CONSENSUS,
        test: "a_leader_that_has_voted_for_another_is_not_confirmed_by_its_last_follower",
    },
    Patch {
        name: "h4-earlier-heartbeat-counted",
        file: "crates/consensus/src/replication/acks.rs",
        right: "acked.last.is_some_and(|sent| sent.ticket > ticket)",
        wrong: "acked.last.is_some_and(|sent| sent.ticket.0 + 2 > ticket.0)",
        program: CONSENSUS,
        test: "a_read_is_not_confirmed_by_a_heartbeat_that_left_before_it_arrived",
    },
    Patch {
        name: "h5-unapplied-log-ignored",
        file: "crates/consensus/src/replication/read_index.rs",
        right: "self.progress.borrow().index == last.index",
        wrong: "true",
        program: CONSENSUS,
        test: "a_read_needs_a_quorum_of_a_configuration_that_is_not_applied_yet",
    },
    Patch {
        name: "h6-stamped-entry-ignored",
        file: "crates/node/src/replica/handle.rs",
        right: "|| self.proposer.is_idle()",
        wrong: "|| (self.proposer.is_idle() || true)",
        program: SIM,
        test: "h6_a_strict_read_waits_for_an_entry_that_is_not_in_the_log_yet",
    },
    Patch {
        name: "h7-heartbeat-extends-lease",
        file: "crates/consensus/src/group/read.rs",
        right: "acks.hold_lease(",
        wrong: "acks.are_fresh(",
        program: CONSENSUS,
        test: "shared_heartbeats_never_count_for_a_lease",
    },
    Patch {
        name: "h8-own-log-committed",
        file: "crates/consensus/src/heartbeat.rs",
        right: "prev_log_id: commit,",
        wrong: "prev_log_id: self.log.vote_and_last().1,",
        program: CONSENSUS,
        test: "a_commit_index_does_not_commit_an_entry_of_a_former_leader",
    },
    Patch {
        name: "h9-pre-vote-granted",
        file: "crates/consensus/src/quiet.rs",
        right: "(state.last_append, state.trusted) = (now, now);",
        wrong: "state.last_append = now;",
        program: CONSENSUS,
        test: "a_follower_that_misses_heartbeats_cannot_depose_the_leader",
    },
    Patch {
        name: "h15-later-commit-accepted",
        file: "crates/consensus/src/heartbeat.rs",
        right: "id.leader_id == vote.leader_id",
        wrong: "id.leader_id >= vote.leader_id",
        program: CONSENSUS_UNITS,
        test: "a_commit_index_of_a_later_term_commits_no_entry_of_the_sender",
    },
];

/// Applies each patch in turn. Returns a line for each that its test did not find.
pub(super) fn missed(mut patches: Vec<&Patch>, limit: Duration) -> Result<Vec<String>> {
    let dir = Metadata::load()?.target_dir()?.join("planted");
    // The copy has its own target directory, so that no other build can pick up a crate with a bug.
    let (copy, target) = (dir.join("source"), dir.join("target"));
    let list = ["ls-files", "-z", "--cached", "--others", "--exclude-standard"];
    let files = output(Command::new("git").current_dir(root()).args(list))?;
    copy_source(&root(), files.split('\0'), &copy)?;

    // A program is built once without a bug. Each later build removes one bug and adds the next.
    patches.sort_by_key(|patch| (patch.program, patch.file));
    let mut missed = Vec::new();
    for group in patches.chunk_by(|left, right| left.program == right.program) {
        println!("building and testing `{}` without a bug", group[0].program);
        let controls: Vec<_> =
            group.iter().map(|patch| patch.passes(&copy, &target, limit)).collect();
        for (patch, control) in group.iter().zip(controls) {
            let file = copy.join(patch.file);
            let source = fs::read_to_string(&file).context(patch.file)?;
            missed.extend(judge(patch.name, || {
                ensure!(control?, "{} fails without the bug", patch.test);
                fs::write(&file, patch.apply(&source)?)?;
                ensure!(!patch.passes(&copy, &target, limit)?, "{} passes", patch.test);
                Ok(patch.test.to_owned())
            }));
            fs::write(&file, source)?;
        }
    }
    Ok(missed)
}

impl Patch {
    fn apply(&self, source: &str) -> Result<String> {
        let Self { name, file, right, wrong, .. } = self;
        let count = source.matches(right).count();
        ensure!(count == 1, "{name}: {file} has `{right}` {count} times, not once");
        Ok(source.replace(right, wrong))
    }

    /// Builds and runs the test in the copy. The limit does not include the build.
    fn passes(&self, copy: &Path, target: &Path, limit: Duration) -> Result<bool> {
        let command = |argument: &str| {
            let mut command = cargo(&["test", "--quiet", argument]);
            command.args(self.program.split(' ')).current_dir(copy).env_remove("PLANT");
            command.env("CARGO_TARGET_DIR", target).env("CARGO_INCREMENTAL", "1");
            // No test here depends on real time. Unoptimized futures need a larger stack: 64 MiB.
            command.env("CARGO_PROFILE_DEV_OPT_LEVEL", "0").env("RUST_MIN_STACK", "67108864");
            command
        };
        let built = command("--no-run").output().context("cannot start cargo")?;
        let errors = String::from_utf8_lossy(&built.stderr);
        ensure!(built.status.success(), "the build failed\n{errors}");
        passes(&mut command(self.test), limit)
    }
}

/// Makes `copy` hold exactly these files of `source`. Writes only files that differ, so cargo reuses its last build.
fn copy_source<'a>(source: &Path, files: impl Iterator<Item = &'a str>, copy: &Path) -> Result<()> {
    let mut copied = BTreeSet::new();
    for file in files.filter(|file| source.join(file).is_file()) {
        let (content, path) = (fs::read(source.join(file))?, copy.join(file));
        if fs::read(&path).ok().as_ref() != Some(&content) {
            fs::create_dir_all(path.parent().unwrap_or(copy))?;
            // `fs::copy` may keep the modification time, and cargo would then keep the last bug.
            fs::write(&path, content)
                .with_context(|| format!("cannot write {}", path.display()))?;
        }
        copied.insert(path);
    }
    remove_others(copy, &copied)
}

/// Removes every file and directory below `dir` that the kept files do not need.
fn remove_others(dir: &Path, kept: &BTreeSet<PathBuf>) -> Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let path = entry.path();
        if entry.file_type()?.is_dir() {
            remove_others(&path, kept)?;
            if fs::read_dir(&path)?.next().is_none() {
                fs::remove_dir(path)?;
            }
        } else if !kept.contains(&path) {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_patch_applies() {
        let read = |file| fs::read_to_string(root().join(file)).unwrap();
        for patch in ALL {
            patch.apply(&read(patch.file)).unwrap();
        }
    }

    #[test]
    fn a_patch_must_match_exactly_once() {
        let patch = &ALL[0];
        assert_eq!(patch.apply(patch.right).unwrap(), patch.wrong);
        assert!(patch.apply("").is_err());
        assert!(patch.apply(&patch.right.repeat(2)).is_err());
    }

    #[test]
    fn a_copy_loses_old_bugs_and_deleted_files_and_keeps_the_rest_untouched() {
        let dir = tempfile::tempdir().unwrap();
        let (source, copy) = (dir.path().join("source"), dir.path().join("copy"));
        let files = ["same", "patched", "old/deleted"];
        fs::create_dir_all(source.join("old")).unwrap();
        for file in files {
            fs::write(source.join(file), "right").unwrap();
        }
        copy_source(&source, files.into_iter(), &copy).unwrap();
        let long_ago = std::time::UNIX_EPOCH;
        fs::File::open(copy.join("same")).unwrap().set_modified(long_ago).unwrap();
        fs::write(copy.join("patched"), "wrong").unwrap();
        fs::remove_file(source.join("old/deleted")).unwrap();

        copy_source(&source, files.into_iter(), &copy).unwrap();
        assert_eq!(fs::metadata(copy.join("same")).unwrap().modified().unwrap(), long_ago);
        assert_eq!(fs::read_to_string(copy.join("patched")).unwrap(), "right");
        assert!(!copy.join("old").exists());
    }
}
