//! Follows all keyspaces of a cluster, and writes their changes in steps.
//!
//! A step is written whenever enough records are in memory, so a backup that is killed continues from there. The last
//! step of a [`Backup::save`] also has the moments that the files up to it can restore.

mod followed;
pub(crate) mod report;
pub(crate) mod steps;
mod undecided;

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use futures::FutureExt;
use futures::future::select_all;
use latitude_client::{Changes, Client, NodeId, Reason, Timestamp, wire};
use latitude_directory::is_restore_keyspace;
use tokio::time::{Instant, sleep_until};

use self::followed::Followed;
use self::report::Reporter;
use self::steps::Steps;
use self::undecided::Findings;
use crate::catalog::{Catalog, read_manifest};
use crate::format::{Change, Manifest, Moments, Record, Undecided};
use crate::place::Place;
use crate::{Error, Result, Selection, folds, gaps};

/// A step is written when its records need this much memory.
pub(crate) const STEP_BYTES: usize = 16 << 20;
/// The number of watches that may catch up at the same time. Each buffers some MiB then.
const CATCHING_UP_MAX: usize = 2;
/// A save fails if the list of keyspaces changes during this many of its barriers.
const RESTARTS_MAX: u32 = 20;
/// The pause between two barriers, while one range's clock is behind another's.
const BARRIER_PAUSE: Duration = Duration::from_millis(20);
/// The pause between two barriers, while the save waits for a stuck transaction or for a cut.
const STUCK_PAUSE: Duration = Duration::from_millis(500);

/// The settings of a backup.
#[derive(Clone, Debug)]
pub struct Options {
    /// The keyspaces to save.
    pub selection: Selection,
    /// Begins a new chain, unless the last one is an unfinished full backup.
    pub full: bool,
    /// With `full`, also begins a chain if the last one is of another cluster.
    pub any_cluster: bool,
    /// Allows unencrypted files in a place that has encrypted ones.
    pub allow_unencrypted: bool,
    /// Also saves roles and users.
    pub users: bool,
    /// The planned time between two saves, by which the cluster judges whether one is late.
    pub every: Option<Duration>,
    /// How long a keyspace may be unavailable, and a node may take to fold its local writes.
    pub timeout: Duration,
}

/// The result of [`Backup::save`].
#[derive(Clone, Debug, Default)]
pub struct Saved {
    /// The newest moment of the backup.
    pub moment: Timestamp,
    /// Whether this completed a full backup.
    pub is_full: bool,
    /// The number of keyspaces.
    pub keyspaces: usize,
    /// The number of records that were written since the last result.
    pub records: u64,
    /// The size of their files.
    pub bytes: u64,
    /// The nodes whose causal and eventual writes may be missing.
    pub unfolded: Vec<NodeId>,
    /// The ids of the transactions that are omitted, because they wait for a keyspace that is not saved.
    pub undecided: Vec<String>,
    /// The keyspaces of which unchanged keys were copied again, because the cluster had forgotten their deletes.
    pub recopied: Vec<String>,
    /// One sentence for each reason why the moment may lack data. Empty if it is complete.
    pub gaps: Vec<String>,
    /// Why the cluster has not recorded this save.
    pub unrecorded: Option<latitude_client::Error>,
    /// The excluded names that no keyspace has.
    pub unknown_excluded: Vec<String>,
}

/// A running backup. After an error, open a new one.
pub struct Backup {
    client: Client,
    options: Options,
    keyspaces: Vec<Followed>,
    /// The names of the keyspaces that are not selected.
    omitted: Vec<String>,
    /// The selected names that no keyspace has.
    unknown: Vec<String>,
    /// Whether the cluster has an unfinished restore.
    has_restore: bool,
    /// Whether a node may run 0.6.0, whose watches clamp a counter to 64 bits without a sign of it.
    may_clamp: bool,
    /// The keyspaces of which earlier runs have added files to the chain.
    with_files: BTreeSet<u32>,
    steps: Steps,
    reporter: Reporter,
    /// The first moment of the chain.
    began: Option<Timestamp>,
    /// The records omit no change that matters at this time or later.
    exact_from: Timestamp,
    newest_change: Timestamp,
    /// The findings since the last barrier began.
    findings: Findings,
    /// The transactions that the last moment lacks.
    undecided: Vec<Undecided>,
    /// The gap of a last moment that is not the time of a cut.
    failed_cut: Option<String>,
    /// The memory of the records that are in no step yet.
    pending_bytes: usize,
    /// Rotates the order in which the watches are read, so that none starves.
    turn: usize,
    saved: Saved,
    progress: Box<dyn FnMut(u64, u64)>,
}

impl std::fmt::Debug for Backup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Backup").field("options", &self.options).finish_non_exhaustive()
    }
}

impl Backup {
    /// Continues the last chain of a place, or begins one. `progress` gets the records and the bytes of each save.
    pub async fn open(
        client: &Client,
        place: &Place,
        options: Options,
        progress: impl FnMut(u64, u64) + 'static,
    ) -> Result<Self> {
        let (catalog, status) = (Catalog::read(place).await?, client.admin().status().await?);
        // A node that starts, or waits for a recovery, does not name its cluster yet.
        if status.cluster_id.is_empty() && !status.not_serving.is_empty() {
            return Err(latitude_client::Error::new(Reason::NoLeader, status.not_serving).into());
        }
        let mut members = status.nodes.iter().filter(|node| node.state() != wire::NodeState::Gone);
        let may_clamp = members.any(|node| node.version != env!("CARGO_PKG_VERSION"));
        let chain = catalog.steps.get(&catalog.last).map(|step| step.chain);
        let chain = catalog.chains().into_iter().find(|of| Some(of.number) == chain);
        let began = chain.and_then(|chain| chain.moments.first().map(|moments| moments.first()));
        let last = match last_step(&catalog, &status).await {
            _ if catalog.last == 0 => None,
            Err(Error::Damaged(_)) if options.full => None,
            Err(Error::Refused(_)) if options.full && options.any_cluster => None,
            Ok(_) if options.full && began.is_some() => None,
            last => Some(last?),
        };
        if catalog.is_encrypted() && !place.keys.encrypts() && !options.allow_unencrypted {
            return Err(Error::Refused(format!(
                "{place} has encrypted backups, and this one would not be encrypted: add --encrypt-to, or \
                 --allow-unencrypted"
            )));
        }
        let began = began.filter(|_| last.is_some());
        let (last, previous) = last.unwrap_or_else(|| {
            let before_the_chain = Manifest {
                number: catalog.last,
                chain: catalog.last.saturating_add(1),
                cluster_id: status.cluster_id,
                cluster_incarnation: status.cluster_incarnation,
                exact_from: status.clock,
                ..Manifest::default()
            };
            (before_the_chain, Vec::new())
        });
        let steps = catalog.steps.range(last.chain..);
        let with_files = steps.flat_map(|(_, step)| &step.files).map(|(id, _)| *id).collect();
        Ok(Self {
            with_files,
            omitted: Vec::new(),
            unknown: Vec::new(),
            has_restore: false,
            may_clamp,
            client: client.clone(),
            reporter: Reporter::new(client, place, options.every),
            options,
            began,
            exact_from: Timestamp(last.exact_from),
            newest_change: Timestamp(last.newest_change),
            steps: Steps::after(place.clone(), &last, previous),
            keyspaces: last.keyspaces.into_iter().map(Followed::from).collect(),
            findings: Findings::default(),
            undecided: Vec::new(),
            failed_cut: None,
            pending_bytes: 0,
            turn: 0,
            saved: Saved::default(),
            progress: Box::new(progress),
        })
    }

    /// The first moment of the chain, unless its full backup is unfinished.
    pub fn began(&self) -> Option<Timestamp> {
        self.began
    }

    /// Writes all changes up to a moment that includes every write that was acknowledged before this call.
    pub async fn save(&mut self) -> Result<Saved> {
        let client = self.client.clone();
        self.refresh_keyspaces().await?;
        if self.began.is_none() {
            // The report at the end repeats a lasting error.
            Box::pin(self.reporter.began(&self.keyspaces)).await;
        }
        let folded = folds::wait(&client, self.options.selection.clone(), self.options.timeout);
        self.saved.unfolded = self.read_during(folded).await??;
        let mut to = self.reach_moment().await?;
        while self.has_dropped() {
            self.save_dropped(to).await?;
            to = self.reach_moment().await?;
        }
        let users = match self.options.users {
            true => Some(client.admin().export_users().await?),
            false => None,
        };
        let from = std::mem::replace(&mut self.exact_from, to);
        self.write_step(Some(Moments { from: from.0, to: to.0 }), users).await?;
        let bytes = self.saved.bytes + self.steps.finish().await?;
        self.keyspaces.iter_mut().for_each(|keyspace| keyspace.is_whole = true);
        let (is_full, keyspaces) = (self.began.is_none(), self.keyspaces.len());
        self.began.get_or_insert(from);
        self.saved.undecided = self.undecided.iter().map(|omitted| omitted.id.clone()).collect();
        self.saved.gaps = self.gaps();
        self.saved.gaps.extend(self.saved.undecided.iter().map(|id| gaps::omitted_transaction(id)));
        let complete = self.saved.gaps.is_empty().then_some(to);
        self.saved.unrecorded = Box::pin(self.reporter.saved(&self.keyspaces, complete)).await;
        Ok(Saved { moment: to, is_full, keyspaces, bytes, ..std::mem::take(&mut self.saved) })
    }

    /// Collects the changes until a deadline, or until a keyspace is dropped. Without this, the next save omits the
    /// moments in between.
    pub async fn follow_until(&mut self, deadline: Instant) -> Result<()> {
        let mut due = pin!(sleep_until(deadline));
        while !self.has_dropped() && self.read_once(due.as_mut()).await?.is_none() {}
        Ok(())
    }

    /// Repeats barriers until the records have an exact moment, and then until they have the time of a cut. Returns that.
    async fn reach_moment(&mut self) -> Result<Timestamp> {
        let (mut wanted, mut restarts, mut stuck_since) = (None, 0, None);
        let (mut cut, mut first_cut, mut has_no_cut) = (None, None, false);
        loop {
            let complete_to = self.barrier().await?;
            // A keyspace that is missing here may have changes before that time.
            if self.refresh_keyspaces().await? {
                (restarts, cut) = (restarts + 1, None);
                if restarts == RESTARTS_MAX {
                    let message = "the backup reaches no moment, because keyspaces are created or dropped all the time";
                    return Err(
                        latitude_client::Error::new(Reason::DeadlineExceeded, message).into()
                    );
                }
                continue;
            }
            let is_saved = |id| self.keyspaces.iter().any(|keyspace| keyspace.id == id);
            match self.findings.omitted(is_saved) {
                Ok(undecided) => self.undecided = undecided,
                Err(error) => {
                    if stuck_since.get_or_insert_with(Instant::now).elapsed()
                        >= self.options.timeout
                    {
                        return Err(error.into());
                    }
                    self.read_during(sleep_until(Instant::now() + STUCK_PAUSE)).await?;
                    continue;
                }
            }
            let complete_to = self.findings.moment(complete_to);
            // A range whose clock is ahead has reported changes that the others have not reached yet.
            let wanted = *wanted.get_or_insert(self.newest_change);
            let earliest = wanted.max(self.exact_from);
            match cut.filter(|time| *time >= earliest) {
                Some(time) if complete_to >= time => return Ok(time),
                None if complete_to >= earliest && (has_no_cut || self.has_dropped()) => {
                    return Ok(complete_to);
                }
                // Changes arrive during this call, so another barrier must follow even if it fails.
                None if complete_to >= earliest => {
                    let began = first_cut.get_or_insert_with(Instant::now);
                    cut = self.take_cut().await?;
                    let may_retry =
                        self.failed_cut.is_some() && began.elapsed() < self.options.timeout;
                    has_no_cut = cut.is_none() && !may_retry;
                }
                _ => self.read_during(sleep_until(Instant::now() + BARRIER_PAUSE)).await?,
            }
        }
    }

    /// Requests the time of one instant. At any other time, a leader with a slow clock may have written the second of two
    /// writes below it, and another leader the first above it. Without a cut, the data is still worth saving.
    async fn take_cut(&mut self) -> Result<Option<Timestamp>> {
        let (client, ids) = (self.client.clone(), self.keyspaces.iter().map(|of| of.id).collect());
        let cut = self.read_during(Box::pin(client.admin().cut(ids))).await?;
        self.failed_cut = cut.as_ref().err().map(|error| gaps::no_instant(&error.message));
        if cut.is_err() {
            self.read_during(sleep_until(Instant::now() + STUCK_PAUSE)).await?;
        }
        Ok(cut.unwrap_or_default())
    }

    /// The gaps of the current save, without its omitted transactions.
    fn gaps(&self) -> Vec<String> {
        let mut found: Vec<_> =
            self.unknown.iter().map(|name| gaps::unknown_keyspace(name)).collect();
        if !self.saved.unfolded.is_empty() {
            found.push(gaps::unconfirmed(&self.saved.unfolded));
        }
        found.extend(self.has_restore.then(gaps::unfinished_restore));
        found.extend(self.failed_cut.clone());
        found
    }

    fn has_dropped(&self) -> bool {
        self.keyspaces.iter().any(|keyspace| keyspace.is_dropped)
    }

    /// Writes the last step that has the dropped keyspaces, with the moments up to `to`.
    async fn save_dropped(&mut self, to: Timestamp) -> Result<()> {
        // `--at` selects the last step that has a millisecond, so the next step must not share this one.
        let from = std::mem::replace(&mut self.exact_from, Timestamp::from_ms(to.ms() + 1));
        self.write_step(Some(Moments { from: from.0, to: to.0 }), None).await?;
        self.keyspaces.retain(|keyspace| !keyspace.is_dropped);
        self.saved.bytes += self.steps.finish().await?;
        Ok(())
    }

    /// Reads the watches until every one has passed a barrier. Returns the time up to which all are complete.
    async fn barrier(&mut self) -> Result<Timestamp> {
        self.findings = Findings::default();
        self.keyspaces.iter_mut().for_each(Followed::start_barrier);
        loop {
            let waiting =
                self.keyspaces.iter().filter(|of| of.deadline(self.options.timeout).is_some());
            let unstarted = self.keyspaces.iter().position(|of| !of.is_started());
            // The scan of a new keyspace would make the moments before a drop inexact.
            let unstarted = unstarted.filter(|_| !self.has_dropped());
            if let Some(index) = unstarted.filter(|_| waiting.count() < CATCHING_UP_MAX) {
                let began = Instant::now();
                let started = self.keyspaces[index].start(&self.client).await;
                // The other watches were not read meanwhile.
                self.keyspaces
                    .iter_mut()
                    .for_each(|keyspace| keyspace.extend_deadline(began.elapsed()));
                self.unless_dropped(index, started).await?;
                continue;
            }
            let deadlines =
                self.keyspaces.iter().filter_map(|of| of.deadline(self.options.timeout));
            let Some(deadline) = deadlines.min() else {
                let complete_to = self.keyspaces.iter().filter_map(Followed::complete_to).min();
                // Without a watch, the last selected keyspace was dropped.
                return Ok(complete_to.unwrap_or(self.newest_change.max(self.exact_from)));
            };
            if self.read_once(pin!(sleep_until(deadline))).await?.is_some() {
                self.keyspaces.iter().try_for_each(|of| of.check_deadline(self.options.timeout))?;
            }
        }
    }

    async fn read_during<T>(&mut self, other: impl Future<Output = T>) -> Result<T> {
        let mut other = pin!(other);
        loop {
            if let Some(result) = self.read_once(other.as_mut()).await? {
                return Ok(result);
            }
        }
    }

    /// Handles the next changes of any watch, unless `other` ends first.
    async fn read_once<T>(&mut self, other: impl Future<Output = T>) -> Result<Option<T>> {
        self.turn += 1;
        let started = self.keyspaces.iter_mut().enumerate().filter(|(_, of)| of.is_started());
        let mut reads: Vec<_> =
            started.map(|(index, of)| Box::pin(of.next().map(move |next| (index, next)))).collect();
        if reads.is_empty() {
            return Ok(Some(other.await));
        }
        let first = self.turn % reads.len();
        reads.rotate_left(first);
        let (index, changes) = tokio::select! {
            biased;
            result = other => return Ok(Some(result)),
            (next, ..) = select_all(reads) => next,
        };
        match changes {
            Ok(changes) => self.record(index, changes).await?,
            Err(error) => self.unless_dropped(index, Err(error.into())).await?,
        }
        Ok(None)
    }

    async fn record(&mut self, index: usize, changes: Changes) -> Result<()> {
        let keyspace = &mut self.keyspaces[index];
        self.exact_from = self.exact_from.max(changes.merged_to.unwrap_or_default());
        for passed in changes.passed {
            self.findings.add_passed(keyspace.id, passed);
        }
        for event in changes.events {
            let unknown =
                "the cluster has a value that this program cannot save: use a newer release";
            let record = Record::of_event(event, self.may_clamp)
                .ok_or_else(|| Error::Refused(unknown.into()))?;
            keyspace.is_whole &= record.change() != Change::Clear;
            if record.change() == Change::Clear
                && !self.saved.recopied.contains(&keyspace.settings.name)
            {
                self.saved.recopied.push(keyspace.settings.name.clone());
            }
            self.newest_change = self.newest_change.max(Timestamp(record.changed));
            self.findings.add_change(Timestamp(record.changed));
            self.pending_bytes += keyspace.records.push(&record);
            self.saved.records += 1;
        }
        (self.progress)(self.saved.records, self.steps.bytes());
        if self.pending_bytes >= STEP_BYTES {
            let started = Instant::now();
            self.write_step(None, None).await?;
            // A slow place must not count as an unavailable keyspace.
            self.keyspaces.iter_mut().for_each(|of| of.extend_deadline(started.elapsed()));
        }
        Ok(())
    }

    /// Ignores the failure of a keyspace's watch if the keyspace was dropped.
    async fn unless_dropped(&mut self, index: usize, result: Result<()>) -> Result<()> {
        let (Err(error), id) = (result, self.keyspaces[index].id) else { return Ok(()) };
        self.refresh_keyspaces().await?;
        match self.keyspaces.iter_mut().find(|keyspace| keyspace.id == id) {
            Some(keyspace) if keyspace.is_dropped => keyspace.end(),
            Some(_) => return Err(error),
            None => {}
        }
        Ok(())
    }

    /// Loads the current keyspaces and their settings. Returns whether one was created or dropped.
    async fn refresh_keyspaces(&mut self) -> Result<bool> {
        let current = self.client.admin().export_keyspaces().await?;
        let (mut known, mut has_new) = (std::mem::take(&mut self.keyspaces), false);
        self.has_restore = false;
        self.omitted.clear();
        let Selection { only, excluded } = &self.options.selection;
        (self.unknown, self.saved.unknown_excluded) = (only.clone(), excluded.clone());
        for wire::ExportedKeyspace { keyspace_id: id, settings } in current {
            let settings = settings.unwrap_or_default();
            if is_restore_keyspace(&settings.name) {
                self.has_restore = true;
                continue;
            }
            self.unknown.retain(|name| *name != settings.name);
            self.saved.unknown_excluded.retain(|name| *name != settings.name);
            if !self.options.selection.contains(&settings.name) {
                self.omitted.push(settings.name);
                continue;
            }
            let index = known.iter().position(|of| of.id == id);
            has_new |= index.is_none();
            let mut keyspace =
                index.map_or_else(|| Followed::new(id), |index| known.swap_remove(index));
            keyspace.settings = settings;
            if index.is_none() && self.with_files.contains(&id) {
                // A run in between has omitted it, so the files have keys that may be deleted by now.
                keyspace
                    .records
                    .push(&Record { change: Change::Clear as i32, ..Record::default() });
            }
            self.keyspaces.push(keyspace);
        }
        let has_changed = has_new || known.iter().any(|keyspace| !keyspace.is_dropped);
        for mut keyspace in known.extract_if(.., |keyspace| keyspace.is_whole) {
            keyspace.is_dropped = true;
            self.keyspaces.push(keyspace);
        }
        if self.keyspaces.is_empty() {
            return Err(Error::Refused("no keyspace is selected: compare --keyspace and --exclude with `latitude admin keyspace list`".into()));
        }
        if !known.is_empty() {
            // These were not followed up to their drop, so the moments before it are not exact.
            let now = Timestamp(self.client.admin().status().await?.clock);
            self.exact_from = self.exact_from.max(now);
        }
        Ok(has_changed || !known.is_empty())
    }

    async fn write_step(
        &mut self,
        moments: Option<Moments>,
        users: Option<wire::Accounts>,
    ) -> Result<()> {
        self.pending_bytes = 0;
        let (saved, unstarted): (Vec<_>, Vec<_>) =
            self.keyspaces.iter_mut().partition(|keyspace| {
                moments.is_none() || keyspace.is_started() || keyspace.is_dropped
            });
        let (keyspaces, records) = saved.into_iter().map(Followed::take_step).unzip();
        let unstarted = unstarted.iter().map(|keyspace| &keyspace.settings.name);
        let omitted = self.omitted.iter().chain(unstarted).cloned().collect();
        let (exact_from, newest_change) = (self.exact_from.0, self.newest_change.0);
        let manifest = Manifest {
            keyspaces,
            moments,
            users,
            omitted,
            undecided: if moments.is_some() { self.undecided.clone() } else { Vec::new() },
            gaps: if moments.is_some() { self.gaps() } else { Vec::new() },
            exact_from,
            newest_change,
            ..Manifest::default()
        };
        self.steps.write(manifest, records).await
    }
}

/// The last manifest and its checksum, if its chain is whole and belongs to this cluster.
async fn last_step(catalog: &Catalog, status: &wire::StatusReply) -> Result<(Manifest, Vec<u8>)> {
    let (last, digest) = read_manifest(&catalog.place, catalog.last).await?;
    // After a recovery the watches begin with a reset, so the chain can go on.
    if last.cluster_id != status.cluster_id
        || !(1..=status.cluster_incarnation).contains(&last.cluster_incarnation)
    {
        return Err(Error::Refused(format!(
            "the backup in {} is of another cluster: check --to, or begin a new chain with --full",
            catalog.place
        )));
    }
    catalog.place.keys.check_same(&last.recipients)?;
    catalog.keyspaces(catalog.last, |_| true).await?;
    Ok((Manifest { cluster_incarnation: status.cluster_incarnation, ..last }, digest.into()))
}
