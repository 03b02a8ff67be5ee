//! The manifests of a place: which moments they cover, and which files a moment needs.
//!
//! A damaged manifest does not prevent reading the others. It fails only the operations that depend on it.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::StreamExt;
use latitude_client::{Timestamp, wire};
use prost::Message;

use crate::format::{DataFile, Digest, Manifest, Moments, Undecided, unseal};
use crate::gaps::omitted_transaction;
use crate::place::{DATA, FIRST, LATEST, MANIFESTS, Place, manifest_name, number_of};
use crate::{Damage, Error, Result};

/// The number of manifests that are read at the same time.
const READS: usize = 8;

/// The manifests of a place at the time of [`Catalog::read`].
#[derive(Debug)]
pub struct Catalog {
    pub(crate) place: Place,
    pub(crate) steps: BTreeMap<u64, Step>,
    /// The unusable manifests, by number. A gap has one entry, at its first number.
    pub(crate) damaged: BTreeMap<u64, Damage>,
    /// The highest number in use.
    pub(crate) last: u64,
    /// The sizes of the data files.
    pub(crate) data: BTreeMap<String, u64>,
    /// The public keys of each encrypted chain.
    pub(crate) recipients: BTreeMap<u64, Vec<String>>,
}

/// The parts of a manifest that stay in memory.
#[derive(Debug)]
pub(crate) struct Step {
    pub(crate) chain: u64,
    cluster: Bytes,
    digest: Digest,
    moments: Option<Moments>,
    has_users: bool,
    keyspaces: Vec<String>,
    omitted: Vec<String>,
    gaps: Vec<String>,
    undecided: Vec<Undecided>,
    /// The data files, with the ids of their keyspaces.
    pub(crate) files: Vec<(u32, DataFile)>,
}

/// A full backup and the changes after it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Chain {
    /// The number of its first manifest.
    pub number: u64,
    /// The moments that it can restore, oldest first. Empty if the full backup is unfinished.
    pub moments: Vec<Moments>,
    /// The keyspaces at its last moment.
    pub keyspaces: Vec<String>,
    /// One sentence for each reason why its last moment may lack data.
    pub gaps: Vec<String>,
    /// Whether it has users.
    pub has_users: bool,
    /// Whether its rows and users are encrypted.
    pub is_encrypted: bool,
    /// The size of its data files.
    pub bytes: u64,
}

/// A state that a backup can restore.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Moment {
    /// The state has the changes up to this commit timestamp.
    pub time: Timestamp,
    /// The last manifest that it needs.
    pub manifest: u64,
    /// The checksum of that manifest, which identifies the backup.
    pub digest: [u8; 32],
}

/// A keyspace in a backup.
#[derive(Clone, Debug)]
pub struct SavedKeyspace {
    /// Its id in the saved cluster.
    pub id: u32,
    /// Its name, settings and range bounds.
    pub settings: wire::CreateKeyspaceRequest,
    /// Its changes, oldest first. The files may also have changes after the moment.
    pub files: Vec<DataFile>,
    /// Whether it was dropped before the next save, so that its last changes may be missing.
    pub dropped: bool,
}

impl Catalog {
    /// Reads all manifests.
    pub async fn read(place: &Place) -> Result<Self> {
        let mut damaged = BTreeMap::new();
        let mut pointer = async |name, place_in_order| match read_sealed::<u64>(place, name).await {
            Ok(pointer) => Ok(pointer.map(|(number, _)| number)),
            Err(Error::Damaged(damage)) => Ok(damaged.insert(place_in_order, damage).and(None)),
            Err(error) => Err(error),
        };
        // A backup may be running. It writes data files, their manifest and the pointer in this order.
        let (first, latest) = (pointer(FIRST, 0).await?, pointer(LATEST, u64::MAX).await?);
        let first = first.unwrap_or(1).max(1);
        let listed = place.list(MANIFESTS).await?;
        let numbers = listed.keys().filter_map(|name| number_of(name));
        let numbers: Vec<u64> = numbers.filter(|number| *number >= first).collect();
        let last = numbers.last().copied().max(latest).unwrap_or(0).max(first - 1);
        let data = place.list(DATA).await?;
        let mut catalog = Self {
            place: place.clone(),
            steps: BTreeMap::new(),
            damaged,
            last,
            data,
            recipients: BTreeMap::new(),
        };

        let mut expected = first;
        for number in numbers.iter().copied().chain([last.saturating_add(1)]) {
            if number > expected {
                catalog.damaged.insert(expected, missing(expected, number - expected - 1));
            }
            expected = number.saturating_add(1);
        }
        let read = |number| async move { (number, read_manifest(place, number).await) };
        let mut manifests = futures::stream::iter(numbers).map(read).buffered(READS);
        while let Some((number, manifest)) = manifests.next().await {
            match manifest.and_then(|(manifest, digest)| catalog.add(manifest, digest)) {
                Err(Error::Damaged(damage)) => drop(catalog.damaged.insert(number, damage)),
                other => other?,
            }
        }
        Ok(catalog)
    }

    fn add(&mut self, manifest: Manifest, digest: Digest) -> Result<()> {
        let Manifest { number, chain, previous, keyspaces, moments, users, omitted, .. } = manifest;
        let before = self.steps.get(&(number - 1)).filter(|_| chain != number);
        if before.is_some_and(|before| before.chain != chain || previous != before.digest) {
            let problem =
                "does not continue the previous manifest: one of them is from another backup";
            return Err(Damage::new(&manifest_name(number), problem).into());
        }
        let (mut names, mut files) = (Vec::new(), Vec::new());
        for keyspace in keyspaces {
            names.push(keyspace.settings.name);
            files.extend(keyspace.file.map(|file| (keyspace.id, file)));
        }
        let has_users = users.is_some() || manifest.encrypted_users.is_some();
        if !manifest.recipients.is_empty() {
            self.recipients.insert(chain, manifest.recipients);
        }
        let (cluster, gaps, undecided) = (manifest.cluster_id, manifest.gaps, manifest.undecided);
        self.steps.insert(
            number,
            Step {
                chain,
                cluster,
                digest,
                moments,
                has_users,
                keyspaces: names,
                omitted,
                gaps,
                undecided,
                files,
            },
        );
        Ok(())
    }

    /// The manifests that are missing or damaged.
    pub fn damage(&self) -> impl Iterator<Item = &Damage> {
        self.damaged.values()
    }

    /// Fails if the place has no file of a backup.
    pub fn require_backup(&self) -> Result<()> {
        match self.steps.is_empty() && self.damaged.is_empty() {
            true => Err(Error::Refused(format!(
                "there is no backup in {}: name the place that has the folder `manifests`",
                self.place
            ))),
            false => Ok(()),
        }
    }

    /// The chains, oldest first. A chain ends before its first damaged manifest.
    pub fn chains(&self) -> Vec<Chain> {
        let (mut chains, mut next) = (Vec::<Chain>::new(), 0);
        for (&number, step) in &self.steps {
            if step.chain == number {
                let is_encrypted = self.recipients.contains_key(&number);
                chains.push(Chain { number, is_encrypted, ..Chain::default() });
            } else if number != next {
                continue;
            }
            next = number + 1;
            let chain = chains.last_mut().expect("a step continues a chain that has begun");
            let sizes = step.files.iter().map(|(_, file)| file.len);
            chain.bytes = sizes.fold(chain.bytes, u64::saturating_add);
            chain.has_users |= step.has_users;
            let Some(moments) = step.moments else { continue };
            chain.keyspaces.clone_from(&step.keyspaces);
            chain.gaps.clone_from(&step.gaps);
            chain.gaps.extend(step.undecided.iter().map(|of| omitted_transaction(&of.id)));
            match chain.moments.last_mut() {
                Some(before) if before.to >= moments.from => before.to = moments.to,
                _ => chain.moments.push(moments),
            }
        }
        chains
    }

    fn moments(&self) -> impl DoubleEndedIterator<Item = (Moment, Moments, &Step)> {
        self.steps.iter().filter_map(|(&manifest, step)| {
            let moments = step.moments?;
            Some((Moment { time: moments.last(), manifest, digest: step.digest }, moments, step))
        })
    }

    /// The newest moment. It fails if a damaged manifest may have a newer one.
    pub fn newest(&self) -> Result<Moment> {
        self.require_backup()?;
        let newest = self.moments().next_back().map(|(moment, ..)| moment);
        if let Some((_, damage)) = self.damaged.range(newest.map_or(0, |of| of.manifest)..).next() {
            return Err(damage.clone().into());
        }
        newest.ok_or_else(|| {
            Error::Refused(format!(
                "the backup in {} is unfinished: run `latitude backup create` again",
                self.place
            ))
        })
    }

    /// The last moment within a millisecond of Unix time, if the backup has one.
    pub fn at(&self, unix_ms: u64) -> Option<Moment> {
        let covers = |moments: &Moments| {
            (moments.first().unix_ms()..=moments.last().unix_ms()).contains(&unix_ms)
        };
        let (moment, ..) = self.moments().rfind(|(_, moments, _)| covers(moments))?;
        let end = Timestamp(Timestamp::from_unix_ms(unix_ms + 1).0.saturating_sub(1));
        Some(Moment { time: moment.time.min(end), ..moment })
    }

    /// The newest moment that has a keyspace of this name.
    pub fn newest_with(&self, keyspace: &str) -> Option<Moment> {
        let has_it = |step: &Step| step.keyspaces.iter().any(|name| name == keyspace);
        self.moments().rfind(|(_, _, step)| has_it(step)).map(|(moment, ..)| moment)
    }

    /// The chain of the newest save that is complete.
    pub(crate) fn newest_complete_chain(&self) -> Option<u64> {
        let is_complete = |step: &Step| step.gaps.is_empty() && step.undecided.is_empty();
        self.moments().rfind(|(_, _, step)| is_complete(step)).map(|(_, _, step)| step.chain)
    }

    /// The keyspaces that the cluster had at a moment of this backup, and that were not saved.
    pub fn omitted(&self, moment: &Moment) -> Vec<&str> {
        let step = &self.steps[&moment.manifest];
        step.omitted
            .iter()
            .filter(|name| !step.keyspaces.contains(name))
            .map(String::as_str)
            .collect()
    }

    /// The reasons why these keyspaces may lack data at a moment of this backup, beside [`SavedKeyspace::dropped`].
    pub fn gaps(&self, moment: &Moment, keyspaces: &[SavedKeyspace]) -> Vec<String> {
        let own = &self.steps[&moment.manifest];
        // A write that the previous save lacked has arrived at an unknown time, so only the last moment surely has it.
        let is_last = own.moments.is_some_and(|moments| moments.last() == moment.time);
        let mut earlier = self.steps.range(..moment.manifest).map(|(_, step)| step);
        let previous = earlier.rfind(|step| step.moments.is_some() && step.cluster == own.cluster);
        // An operator selects the previous save by the millisecond of its moment, with which this save begins.
        let previous_end = previous.and_then(|step| step.moments).map(|moments| moments.last());
        let is_previous =
            !is_last && previous_end.is_some_and(|end| end.unix_ms() == moment.time.unix_ms());
        let mut gaps = Vec::new();
        for step in previous.filter(|_| !is_last).into_iter().chain((!is_previous).then_some(own)) {
            let undecided = step
                .undecided
                .iter()
                .filter(|of| keyspaces.iter().any(|saved| of.keyspaces.contains(&saved.id)))
                .map(|of| omitted_transaction(&of.id));
            for gap in step.gaps.iter().cloned().chain(undecided) {
                if !gaps.contains(&gap) {
                    gaps.push(gap);
                }
            }
        }
        gaps
    }

    /// Whether any chain is encrypted, even one whose manifests are damaged.
    pub fn is_encrypted(&self) -> bool {
        !self.recipients.is_empty() || self.data.keys().any(|name| name.ends_with(".zst.age"))
    }

    /// Fails if a moment of this backup is encrypted, and the place has no key for it.
    pub fn check_key(&self, moment: &Moment) -> Result<()> {
        let recipients = self.recipients.get(&self.steps[&moment.manifest].chain);
        recipients.map_or(Ok(()), |recipients| self.place.keys.check_readable(recipients))
    }

    /// Whether the moment belongs to this backup.
    pub fn has(&self, moment: &Moment) -> bool {
        self.steps.get(&moment.manifest).is_some_and(|step| step.digest == moment.digest)
    }

    /// The keyspaces up to a manifest that pass the filter. It fails if one of their files is missing or has the
    /// wrong size.
    pub async fn keyspaces(
        &self,
        manifest: u64,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<Vec<SavedKeyspace>> {
        let step = |number| {
            let damage =
                || self.damaged.get(&number).cloned().unwrap_or_else(|| missing(number, 0));
            self.steps.get(&number).ok_or_else(damage)
        };
        let chain = step(manifest)?.chain;
        let mut keyspaces = BTreeMap::new();
        let (last, _) = read_manifest(&self.place, manifest).await?;
        for keyspace in last.keyspaces {
            if is_wanted(&keyspace.settings.name) {
                let saved = SavedKeyspace {
                    id: keyspace.id,
                    settings: keyspace.settings,
                    files: Vec::new(),
                    dropped: keyspace.dropped,
                };
                keyspaces.insert(keyspace.id, saved);
            }
        }
        for number in chain..=manifest {
            for (id, file) in &step(number)?.files {
                let Some(keyspace) = keyspaces.get_mut(id) else { continue };
                let len = self.data.get(&file.name).ok_or_else(|| "is missing".to_string());
                let checked = len.and_then(|len| file.check_len(*len));
                checked.map_err(|problem| Damage::new(&file.name, problem))?;
                keyspace.files.push(file.clone());
            }
        }
        Ok(keyspaces.into_values().collect())
    }

    /// The settings of each keyspace at the newest moment, by id. It fails for a backup of another cluster.
    pub async fn settings_by_id(
        &self,
        cluster: &[u8],
    ) -> Result<Vec<(u32, wire::CreateKeyspaceRequest)>> {
        let (manifest, _) = read_manifest(&self.place, self.newest()?.manifest).await?;
        if manifest.cluster_id != cluster {
            return Err(Error::Refused(format!(
                "the backup in {} is of another cluster",
                self.place
            )));
        }
        Ok(manifest
            .keyspaces
            .into_iter()
            .map(|keyspace| (keyspace.id, keyspace.settings))
            .collect())
    }

    /// The newest users of the cluster that has this moment, with the time at which they were saved. Older users
    /// would bring back revoked rights.
    pub async fn users(&self, of: &Moment) -> Result<Option<(Timestamp, wire::Accounts)>> {
        let cluster = read_manifest(&self.place, of.manifest).await?.0.cluster_id;
        for (moment, ..) in self.moments().rev().filter(|(_, _, step)| step.has_users) {
            let (manifest, _) = read_manifest(&self.place, moment.manifest).await?;
            if manifest.cluster_id == cluster {
                self.check_key(&moment)?;
                let users = manifest.into_users(&self.place.keys);
                let users = users
                    .map_err(|problem| Damage::new(&manifest_name(moment.manifest), problem))?;
                return Ok(users.map(|users| (moment.time, users)));
            }
        }
        Ok(None)
    }
}

fn missing(number: u64, more: u64) -> Damage {
    let name = manifest_name(number);
    match more {
        0 => Damage::new(&name, "is missing"),
        more => Damage::new(&name, format!("is missing, and so are the next {more}")),
    }
}

async fn read_sealed<M: Message + Default>(
    place: &Place,
    name: &str,
) -> Result<Option<(M, Digest)>> {
    let Some(file) = place.read(name).await? else { return Ok(None) };
    Ok(Some(unseal(&file).map_err(|problem| Damage::new(name, problem))?))
}

pub(crate) async fn read_manifest(place: &Place, number: u64) -> Result<(Manifest, Digest)> {
    let name = manifest_name(number);
    let read = read_sealed::<Manifest>(place, &name).await?;
    let (manifest, digest) = read.ok_or_else(|| missing(number, 0))?;
    if manifest.number != number || !(1..=number).contains(&manifest.chain) {
        let problem = format!("has the content of manifest {}", manifest.number);
        return Err(Damage::new(&name, problem).into());
    }
    Ok((manifest, digest))
}
