//! A long run on one cluster. Each round has new keyspaces and histories, which bounds the cost of the checks.
//!
//! ```text
//!   bulk rows ─▶ rounds with all faults, one with a purge ─▶ rounds without restarts ─▶ bulk rows intact? usage level?
//! ```

use std::fmt::Write;
use std::fs;
use std::time::Duration;

use anyhow::{Context, Result};
use latitude_jepsen::bed::Bed;
use latitude_jepsen::bulk::Bulk;
use latitude_jepsen::judge::{Check, Finding};
use latitude_jepsen::nemesis::Fault;
use latitude_jepsen::report;
use latitude_jepsen::run::{Plan, RunResult, run};
use latitude_jepsen::usage::{RESOURCES, Sample, levels_off};
use tokio::time::sleep;

use crate::args::Args;
use crate::verdict::{Verdict, conclude, merged};

/// The timeout of each step between two rounds.
const RESET_TIMEOUT: Duration = Duration::from_secs(300);
/// The time for every node to learn that a keyspace was dropped. Until then, a local read may return its rows.
const DROP_DELAY: Duration = Duration::from_secs(5);

/// Divides a plan into rounds, runs them, and prints a verdict on each and on the whole run.
pub(crate) async fn soak(args: &Args, bed: &mut Bed, whole: &Plan) -> Result<Finding> {
    println!("writing {} MiB of bulk rows; files are in {}", args.bulk, whole.dir.display());
    let bulk = Bulk::write(bed.target(), args.bulk).await?;
    let reader = tokio::spawn(bulk.clone().find_wrong_row(whole.seed));
    let mut checks = Vec::new();
    for round in 1..=args.rounds {
        let name = format!("round {round}");
        println!("\n{name} of {}", args.rounds);
        if round > 1
            && let Err(error) = reset(bed, whole).await
        {
            checks.push((name, vec![Check { name: "started", finding: broken(error) }]));
            break;
        }
        let (faults, first_faults) =
            choose_faults(&whole.faults, &bed.injected, round, args.rounds);
        let plan = Plan {
            faults,
            first_faults,
            // The last round of each half is the last chance for its faults.
            may_overrun: [args.rounds.div_ceil(2), args.rounds].contains(&round),
            // A purge shrinks the stores, so their later growth would break the check of resources.
            purge: whole.purge && round == 1,
            time: whole.time / args.rounds,
            seed: whole.seed.wrapping_add(round.into()),
            dir: whole.dir.join(format!("round-{round}")),
            ..whole.clone()
        };
        let finding = Box::pin(run_round(bed, &plan)).await.unwrap_or_else(broken);
        println!("{name}: {finding}");
        checks.push((name, vec![Check { name: "all checks", finding }]));
        fs::write(whole.dir.join("usage.tsv"), usage_table(bed, usize::MAX))?;
        print!("{}", usage_table(bed, 1));
    }
    reader.abort();
    let intact = match reader.await {
        Ok(wrong_row) => broken(wrong_row),
        Err(error) if error.is_panic() => broken(error.into()),
        Err(_) => bulk.verify().await.map_or_else(broken, |()| Finding::Holds),
    };
    let missing = whole.faults.iter().filter(|fault| !bed.injected.contains(fault));
    let injected = match missing.map(|fault| fault.name()).collect::<Vec<_>>().join(", ") {
        missing if missing.is_empty() => Finding::Holds,
        missing => Finding::Unknown(format!("a failure ended a round before {missing}")),
    };
    let cluster = vec![
        Check { name: "bulk rows intact", finding: intact },
        Check { name: "every fault injected", finding: injected },
    ];
    checks.push(("cluster".to_owned(), cluster));
    checks.extend(bed.usage.iter().map(|(node, samples)| (node.clone(), levels_off(samples))));
    let verdict = Verdict::new(checks);
    println!("\n{}", verdict.text());
    Ok(verdict.worst)
}

/// Returns the faults of a round, and those among them that come first because the run still lacks them.
fn choose_faults(
    all: &[Fault],
    injected: &[Fault],
    round: u32,
    rounds: u32,
) -> (Vec<Fault>, Vec<Fault>) {
    let may_restart = round <= rounds.div_ceil(2);
    let (mut faults, mut first) = (all.to_vec(), all.to_vec());
    faults.retain(|fault| may_restart || !fault.starts_process());
    first.retain(|fault| {
        (rounds == 1 || fault.starts_process() == may_restart) && !injected.contains(fault)
    });
    (faults, first)
}

/// Runs and checks a round. Its histories stay on disk unless every check holds.
async fn run_round(bed: &mut Bed, plan: &Plan) -> Result<Finding> {
    fs::create_dir(&plan.dir)?;
    let target = bed.target().clone();
    let RunResult { results, recovered, available, erased } =
        run(&target, Some(&mut *bed), plan, &mut |line| println!("{line}")).await?;
    let figures = report::figures(&merged(&results));
    let verdict = conclude(
        &results,
        &figures,
        &bed.panics()?,
        recovered,
        &available,
        erased,
        plan.served_within,
    );
    println!("\n{}", verdict.text());
    fs::write(plan.dir.join("verdict.txt"), format!("{figures}\n{}", verdict.text()))?;
    let evidence = format!("see {}", plan.dir.display());
    Ok(match verdict.worst {
        Finding::Holds => {
            results.iter().try_for_each(|result| fs::remove_file(&result.file))?;
            Finding::Holds
        }
        Finding::Broken(_) => Finding::Broken(evidence),
        Finding::Unknown(_) => Finding::Unknown(evidence),
    })
}

/// Starts the nodes that a failed round has left stopped, and drops the keyspaces of the workloads.
async fn reset(bed: &Bed, plan: &Plan) -> Result<()> {
    for node in bed.cluster.nodes() {
        if node.pid().await.is_none() {
            println!("starting {}, which has stopped", node.name());
            node.start().await?;
        }
    }
    bed.cluster.live_within(RESET_TIMEOUT).await.context("the cluster has not recovered")?;
    for (name, _) in plan.workloads.iter().flat_map(|workload| workload.keyspaces()) {
        bed.target().drop_keyspace(name, RESET_TIMEOUT).await?;
    }
    sleep(DROP_DELAY).await;
    Ok(())
}

/// The last `count` samples of each node, separated by tabs.
fn usage_table(bed: &Bed, count: usize) -> String {
    let mut table = format!("node\tseconds\tpid\t{}\n", RESOURCES.map(|(name, _)| name).join("\t"));
    for (node, samples) in &bed.usage {
        for Sample { time, pid, amounts } in &samples[samples.len().saturating_sub(count)..] {
            let amounts = amounts.map(|amount| amount.to_string()).join("\t");
            _ = writeln!(table, "{node}\t{}\t{pid}\t{amounts}", time.as_secs());
        }
    }
    table
}

fn broken(error: anyhow::Error) -> Finding {
    Finding::Broken(format!("{error:#}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_faults_come_first_and_late_rounds_restart_no_node() {
        use Fault::{Kill, Move, Pause, Wipe};
        let (all, injected) = ([Kill, Wipe, Pause, Move], [Kill, Pause]);
        assert_eq!(choose_faults(&all, &injected, 2, 4), (all.to_vec(), vec![Wipe]));
        assert_eq!(choose_faults(&all, &injected, 3, 4), (vec![Pause, Move], vec![Move]));
        assert_eq!(choose_faults(&all, &injected, 1, 1), (all.to_vec(), vec![Wipe, Move]));
    }
}
