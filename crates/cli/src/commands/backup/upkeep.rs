//! `latitude backup list`, `verify` and `prune`. They contact no cluster.

use clap::Args;
use latitude_backup::{Catalog, Chain, Damage, Moments, Place, Pruned};
use serde_json::{Value as Json, json};

use super::note_gaps;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::flags::place::{IdentityArgs, PlaceArgs};
use crate::message::printable;
use crate::output::human::{count, size};
use crate::output::progress::Progress;
use crate::output::table::{print_all, table, yes};
use crate::output::{Format, Output};
use crate::text::date;
use crate::units::Lifetime;

#[derive(Args, Debug)]
pub(super) struct ListArgs {
    #[command(flatten)]
    place: PlaceArgs,
}

#[derive(Args, Debug)]
pub(super) struct VerifyArgs {
    #[command(flatten)]
    place: PlaceArgs,
    #[command(flatten)]
    keys: IdentityArgs,
}

#[derive(Args, Debug)]
pub(super) struct PruneArgs {
    #[command(flatten)]
    place: PlaceArgs,
    /// Keep every chain that ends within this time before the newest moment
    #[arg(long, value_name = "DURATION")]
    keep: Lifetime,
    /// Show what would be deleted, and change nothing
    #[arg(long)]
    dry_run: bool,
}

async fn catalog(place: &PlaceArgs, output: &mut Output<'_>) -> Result<Catalog, Failure> {
    let catalog = Catalog::read(&place.open(false, Place::TIMEOUT, output)?).await?;
    catalog.require_backup()?;
    Ok(catalog)
}

pub(super) async fn list(args: ListArgs, output: &mut Output<'_>) -> Result<Exit, Failure> {
    let catalog = catalog(&args.place, output).await?;
    let chains = catalog.chains();
    print_all(&chains, chains_table, chain_json, output)?;
    for Chain { number, gaps, .. } in &chains {
        for gap in gaps {
            output.note(&format!(
                "the last moment of chain {number} is incomplete: {}",
                printable(gap)
            ))?;
        }
    }
    for damage in catalog.damage() {
        output.note(&format!("warning: {damage}"))?;
    }
    Ok(if catalog.damage().next().is_some() { Exit::No } else { Exit::Success })
}

/// One line for each interval of moments.
fn chains_table(chains: &[Chain]) -> String {
    let mut rows = Vec::new();
    for chain in chains {
        let mut intervals: Vec<_> = chain.moments.iter().map(bounds).collect();
        if intervals.is_empty() {
            intervals.push(["unfinished".into(), "-".into()]);
        }
        let mut about = [
            size(chain.bytes),
            yes(chain.has_users),
            printable(&chain.keyspaces.join(", ")),
            yes(chain.is_encrypted),
        ];
        for [from, to] in intervals {
            let [size, users, keyspaces, encrypted] = std::mem::take(&mut about);
            rows.push([chain.number.to_string(), from, to, size, users, keyspaces, encrypted]);
        }
    }
    let header = ["CHAIN", "FROM", "TO", "SIZE", "USERS", "KEYSPACES", "ENCRYPTED"];
    if chains.iter().any(|chain| chain.is_encrypted) {
        return table(header, rows.into_iter());
    }
    let [header @ .., _] = header;
    table(header, rows.into_iter().map(|[row @ .., _]| row))
}

fn chain_json(chain: &Chain) -> Json {
    let moments =
        chain.moments.iter().map(bounds).map(|[from, to]| json!({ "from": from, "to": to }));
    json!({
        "chain": chain.number,
        "moments": moments.collect::<Vec<_>>(),
        "bytes": chain.bytes,
        "users": chain.has_users,
        "encrypted": chain.is_encrypted,
        "keyspaces": chain.keyspaces,
        "incomplete": chain.gaps,
    })
}

fn bounds(moments: &Moments) -> [String; 2] {
    [moments.first(), moments.last()].map(|time| date(time.unix_ms()))
}

pub(super) async fn verify(args: VerifyArgs, output: &mut Output<'_>) -> Result<Exit, Failure> {
    let place = args.place.open(false, Place::TIMEOUT, output)?.with_keys(args.keys.keys()?);
    let catalog = Catalog::read(&place).await?;
    if catalog.is_encrypted() && args.keys.identity.is_empty() {
        output.note("only the checksums of encrypted files are verified: add --identity to decrypt them too")?;
    }
    let chains = catalog.chains();
    let total = chains.iter().map(|chain| chain.bytes).fold(0, u64::saturating_add);
    let (progress, mut records) = (Progress::new(Some(total), output.format()), 0);
    let damaged = latitude_backup::verify(&catalog, |rows, bytes| {
        progress.set(rows, bytes);
        records = rows;
    });
    let damaged = damaged.await?;
    drop(progress);
    // Files that are all intact are no backup yet if the first run was interrupted.
    let newest = damaged.is_empty().then(|| catalog.newest()).transpose()?;
    let newest = newest.map(|moment| date(moment.time.unix_ms()));
    let last_chain = chains.iter().rfind(|chain| !chain.moments.is_empty());
    let gaps = last_chain.map_or(&[][..], |chain| &chain.gaps);
    match (output.format(), &newest) {
        (Format::Text, Some(newest)) => {
            let records = count(records, "record");
            output
                .line(&format!("all files are intact: {records}; the newest moment is {newest}"))?;
            note_gaps(gaps, output)?;
            if !gaps.is_empty() {
                output.note(
                    "the backup is usable, but its newest moment is incomplete: remove the cause, and save again",
                )?;
            }
        }
        (Format::Text, None) => {
            damaged.iter().try_for_each(|damage| output.line(&printable(&damage.to_string())))?;
            output.note(
                "the backup is damaged: replace these files from a copy, or begin a new chain with `backup create --full`",
            )?;
        }
        (Format::Json, _) => {
            let json =
                |Damage { file, problem }: &Damage| json!({ "file": file, "problem": problem });
            let damaged: Vec<_> = damaged.iter().map(json).collect();
            output.json(&json!({ "records": records, "newest": newest, "damaged": damaged, "incomplete": gaps }))?;
        }
    }
    // A job accepts the code 1 of an incomplete backup, so damage has that of `BACKUP_DAMAGED`.
    Ok(match (damaged.is_empty(), gaps.is_empty()) {
        (false, _) => Exit::Refused,
        (true, false) => Exit::No,
        (true, true) => Exit::Success,
    })
}

pub(super) async fn prune(args: PruneArgs, output: &mut Output<'_>) -> Result<Exit, Failure> {
    let catalog = catalog(&args.place, output).await?;
    let (Pruned { chains, bytes, kept_for, kept_complete }, deleted) = match args.dry_run {
        true => (latitude_backup::preview_prune(&catalog, args.keep.0).await?, "would be deleted"),
        false => (latitude_backup::prune(&catalog, args.keep.0).await?, "deleted"),
    };
    for name in kept_for {
        output.note(&format!(
            "warning: old chains stay, because the newer ones omit the keyspace {name:?}"
        ))?;
    }
    if kept_complete {
        output
            .note("warning: old chains stay, because all saves of the newer ones are incomplete")?;
    }
    match output.format() {
        Format::Text if bytes == 0 => {
            output.line(&format!("{} {deleted}", count(chains as u64, "chain")))?
        }
        Format::Text => {
            output.line(&format!(
                "{} {deleted}, {}",
                count(chains as u64, "chain"),
                size(bytes)
            ))?;
        }
        Format::Json => {
            output.json(&json!({ "chains": chains, "bytes": bytes, "dry_run": args.dry_run }))?
        }
    }
    Ok(Exit::Success)
}
