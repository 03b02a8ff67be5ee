//! Verifies the files of a place, and deletes old chains.

use std::time::Duration;

use crate::catalog::Catalog;
use crate::format::seal;
use crate::place::{FIRST, MANIFESTS, number_of};
use crate::{Damage, Error, Result};

/// Reads every file, and returns the damaged ones. `progress` gets the records and the bytes that were read so far.
pub async fn verify(catalog: &Catalog, mut progress: impl FnMut(u64, u64)) -> Result<Vec<Damage>> {
    catalog.require_backup()?;
    if catalog.place.keys.decrypts() {
        catalog
            .recipients
            .values()
            .try_for_each(|recipients| catalog.place.keys.check_readable(recipients))?;
    }
    let mut damaged: Vec<Damage> = catalog.damage().cloned().collect();
    let (mut records, mut bytes) = (0, 0);
    for (_, file) in catalog.steps.values().flat_map(|step| &step.files) {
        match catalog.place.verify(file).await {
            Ok(()) => (records, bytes) = (records + file.records, bytes + file.len),
            Err(Error::Damaged(damage)) => damaged.push(damage),
            Err(error) => return Err(error),
        }
        progress(records, bytes);
    }
    Ok(damaged)
}

/// The result of [`prune`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Pruned {
    /// The number of deleted chains.
    pub chains: usize,
    /// The size of the deleted data files.
    pub bytes: u64,
    /// The keyspaces for which old chains were kept, because newer ones omit them.
    pub kept_for: Vec<String>,
    /// Whether old chains were kept, because all saves of the newer ones are incomplete.
    pub kept_complete: bool,
}

/// Deletes the chains that end more than `keep` before the newest moment. It first reads the chain of that
/// moment, and deletes nothing if a file of it is damaged. A second run completes an interrupted one.
pub async fn prune(catalog: &Catalog, keep: Duration) -> Result<Pruned> {
    let (pruned, first, old) = select_old(catalog, keep).await?;
    // The pointer hides the old chains, so it too must wait for the check.
    catalog.place.write(FIRST, seal(&first).0).await?;
    catalog.place.delete(old).await?;
    Ok(pruned)
}

/// Returns the result that [`prune`] would have, and changes nothing.
pub async fn preview_prune(catalog: &Catalog, keep: Duration) -> Result<Pruned> {
    Ok(select_old(catalog, keep).await?.0)
}

/// Also returns the first manifest that stays, and the files to delete.
async fn select_old(catalog: &Catalog, keep: Duration) -> Result<(Pruned, u64, Vec<String>)> {
    let newest = catalog.newest()?;
    catalog.keyspaces(newest.manifest, |_| true).await?;
    let oldest_ms =
        newest.time.ms().saturating_sub(keep.as_millis().try_into().unwrap_or(u64::MAX));
    let chains = catalog.chains();
    let is_recent = |moments: &crate::Moments| moments.last().ms() >= oldest_ms;
    let kept = chains.iter().position(|chain| chain.moments.last().is_some_and(is_recent));
    let kept = kept.expect("the chain of the newest moment is whole");
    let (place, mut first, mut kept_for) = (&catalog.place, chains[kept].number, Vec::new());
    // A keyspace that is omitted during an outage has its only copy in an older chain.
    for name in catalog.omitted(&newest) {
        let chain = catalog.newest_with(name).map(|moment| catalog.steps[&moment.manifest].chain);
        if let Some(chain) = chain.filter(|chain| *chain < chains[kept].number) {
            first = first.min(chain);
            kept_for.push(name.to_owned());
        }
    }
    let complete = catalog.newest_complete_chain().filter(|chain| *chain < chains[kept].number);
    first = complete.map_or(first, |chain| chain.min(first));
    let kept = chains.partition_point(|chain| chain.number < first);

    let manifests = place.list(MANIFESTS).await?;
    let is_old = |name: &&String| number_of(name).is_some_and(|number| number < first);
    let old_data = catalog.data.iter().filter(|(name, _)| is_old(name));
    let bytes = old_data.map(|(_, len)| len).sum();
    let old: Vec<_> = manifests.keys().chain(catalog.data.keys()).filter(is_old).cloned().collect();
    if !old.is_empty() {
        read_chain(catalog, newest.manifest).await?;
    }
    Ok((Pruned { chains: kept, bytes, kept_for, kept_complete: complete.is_some() }, first, old))
}

/// Reads the data files of a chain up to a manifest. That includes dropped keyspaces, whose only other copy may be in
/// an older chain.
async fn read_chain(catalog: &Catalog, manifest: u64) -> Result<()> {
    let steps = catalog.steps.range(catalog.steps[&manifest].chain..=manifest);
    for (_, step) in steps {
        for (_, file) in &step.files {
            catalog.place.verify(file).await?;
        }
    }
    Ok(())
}
