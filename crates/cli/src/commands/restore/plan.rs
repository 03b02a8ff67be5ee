//! Chooses the moment, the keyspaces and the users of a restore, and checks that the cluster can take them.

use latitude_backup::{Catalog, Moment, SavedKeyspace};
use latitude_client::wire::Accounts;
use latitude_client::{Client, Timestamp};

use super::job::Job;
use super::{RestoreArgs, keyspace};
use crate::failure::Failure;
use crate::text::date;

/// The content of a restore.
pub(super) struct Plan {
    pub(super) moment: Moment,
    /// With their new names and placements.
    pub(super) keyspaces: Vec<SavedKeyspace>,
    /// With the time at which they were saved.
    pub(super) users: Option<(Timestamp, Accounts)>,
    /// Whether users are wanted, and the backup has none.
    pub(super) lacks_users: bool,
    /// The reasons why the backup may lack data that the cluster had at the moment.
    pub(super) gaps: Vec<String>,
    /// Describes the keyspaces that were excluded from the backup, and omitted settings.
    pub(super) warnings: Vec<String>,
}

impl Plan {
    /// `begun` is the moment of an interrupted run. The backup may have newer ones by now.
    pub(super) async fn new(
        catalog: &Catalog,
        args: &RestoreArgs,
        begun: Option<(Moment, &str)>,
    ) -> Result<Self, Failure> {
        catalog.require_backup()?;
        let moment = match (begun, args.at) {
            (Some((moment, _)), _) if catalog.has(&moment) => moment,
            (Some((moment, job)), _) => {
                return Err(Failure::UsageWithHint {
                    message: format!(
                        "the cluster has an unfinished restore of the moment {}, which this place lacks",
                        date(moment.time.unix_ms())
                    ),
                    hint: format!(
                        "continue it from its own place, or give it up with `latitude admin keyspace drop {job}`"
                    ),
                });
            }
            (None, Some(at)) => catalog.at(at).ok_or_else(|| no_moment(catalog, at))?,
            (None, None) => catalog.newest()?,
        };
        catalog.check_key(&moment)?;
        let is_wanted = |name: &str| {
            !args.only_users && args.keyspace.as_ref().is_none_or(|wanted| wanted == name)
        };
        let mut keyspaces = catalog.keyspaces(moment.manifest, is_wanted).await?;
        if let Some(name) = args.keyspace.as_ref().filter(|_| keyspaces.is_empty()) {
            return Err(no_keyspace(catalog, name, moment));
        }
        let dropped = keyspaces.iter().filter(|saved| saved.dropped).map(|saved| format!(
"the keyspace {:?} was dropped before the next save, so it lacks any change that had not reached the backup by then", saved.settings.name));
        let omitted = catalog.omitted(&moment).into_iter().filter(|name| is_wanted(name));
        let omitted = omitted.map(|name| {
            format!(
                "the keyspace {name:?} was not saved at this moment: {}",
                where_to_find(catalog, name)
            )
        });
        let stored = catalog.gaps(&moment, &keyspaces).into_iter();
        let (gaps, warnings) = (stored.chain(dropped).collect(), omitted.collect());
        for SavedKeyspace { settings, .. } in &mut keyspaces {
            if let Some(name) = &args.rename {
                settings.name.clone_from(name);
            }
            if let Some(voters) = &args.place {
                settings.place.clone_from(&voters.regions);
                settings.homes.clear();
                (settings.learners, settings.prefer, settings.follow_readers) = Default::default();
            }
        }
        let wants_users = args.keyspace.is_none() && !args.no_users;
        let users = if wants_users { catalog.users(&moment).await? } else { None };
        if let Some((saved, _)) = users.as_ref().filter(|_| !args.only_users)
            && *saved < moment.time
        {
            return Err(old_users(*saved));
        }
        Ok(Self {
            moment,
            keyspaces,
            lacks_users: wants_users && users.is_none(),
            users,
            gaps,
            warnings,
        })
    }

    /// Fails if a keyspace or a role is in the way, or if the cluster rejects a setting that the restore cannot omit. It
    /// does not change the cluster.
    pub(super) async fn check(&mut self, client: &Client, job: &Job) -> Result<(), Failure> {
        for SavedKeyspace { settings, .. } in &mut self.keyspaces {
            let found = keyspace::check(client, job, settings).await?;
            let checked = keyspace::adapt(client, settings, &mut self.warnings).await;
            if !matches!(found, keyspace::Found::Begun(_)) {
                checked.map_err(|error| keyspace::refusal(settings, error))?;
            }
        }
        let Some((_, accounts)) = &self.users else { return Ok(()) };
        let existing = client.admin().users().await?.roles;
        let differs = |role: &&latitude_client::wire::RoleGrant| {
            existing.iter().any(|other| other.name == role.name && other != *role)
        };
        match accounts.roles.iter().find(differs) {
            None => Ok(()),
            Some(role) => Err(Failure::UsageWithHint {
                message: format!(
                    "the role {:?} exists with other rights than in the backup",
                    role.name
                ),
                hint: "drop that role, or restore with --no-users".into(),
            }),
        }
    }
}

fn old_users(saved: Timestamp) -> Failure {
    Failure::UsageWithHint {
        message: format!(
            "the backup's users are from {}, before the restored moment, so they may have revoked rights",
            date(saved.unix_ms())
        ),
        hint: "restore with --no-users, and then with --only-users if you accept those users"
            .into(),
    }
}

fn no_moment(catalog: &Catalog, unix_ms: u64) -> Failure {
    let chains = catalog.chains();
    let intervals = chains.iter().flat_map(|chain| &chain.moments);
    let before = intervals.clone().map(|of| of.last().unix_ms()).filter(|ms| *ms < unix_ms).max();
    let after = intervals.map(|of| of.first().unix_ms()).filter(|ms| *ms > unix_ms).min();
    let nearest: Vec<String> = before.into_iter().chain(after).map(date).collect();
    let mut message = format!("the backup does not have the moment {}", date(unix_ms));
    if let Some(damage) = catalog.damage().next() {
        message += &format!(", and {damage}");
    }
    let hint = match &nearest[..] {
        [] => "see `latitude backup list`".into(),
        _ => format!(
            "use --at {}; `latitude backup list` shows all moments",
            nearest.join(" or --at ")
        ),
    };
    Failure::UsageWithHint { message, hint }
}

fn no_keyspace(catalog: &Catalog, name: &str, moment: Moment) -> Failure {
    let message = format!("the backup has no keyspace {name:?} at {}", date(moment.time.unix_ms()));
    Failure::UsageWithHint { message, hint: where_to_find(catalog, name) }
}

fn where_to_find(catalog: &Catalog, keyspace: &str) -> String {
    match catalog.newest_with(keyspace) {
        Some(moment) => format!("its newest moment is --at {}", date(moment.time.unix_ms())),
        None => "`latitude backup list` shows the keyspaces".into(),
    }
}
