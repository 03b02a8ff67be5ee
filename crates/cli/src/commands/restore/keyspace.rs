//! Creates the keyspaces of a restore, or takes over empty ones.
//!
//! During the restore, a keyspace has no default TTL, no size limit and the largest value limit. Its rows may be older
//! than those settings.

use std::time::Duration;

use latitude_client::wire::{
    AlterKeyspaceRequest, CreateKeyspaceRequest, ExportedKeyspace, Placement,
};
use latitude_client::{Client, Level, Reason, Scan};

use super::job::{Job, State};
use crate::failure::Failure;
use crate::message::printable;

const VALUE_LEN_MAX: u32 = 8 << 20;
const NO_PREFERENCE: &str = "none";
/// How long empty ranges may take to reach their homes.
const HOMES_WAIT: Duration = Duration::from_secs(600);

/// The relation of a restored keyspace to the cluster.
pub(super) enum Found {
    Absent,
    /// An empty keyspace with this id and these range bounds can take the rows.
    Empty(u32, Vec<bytes::Bytes>),
    /// The job has begun to fill it.
    Begun(State),
}

/// Fails if the cluster has a keyspace of this name that the restore must not write to.
pub(super) async fn check(
    client: &Client,
    job: &Job,
    wanted: &CreateKeyspaceRequest,
) -> Result<Found, Failure> {
    let (name, existing) = (&wanted.name, client.admin().export_keyspaces().await?);
    let names = existing.iter().filter_map(|keyspace| Some(&*keyspace.settings.as_ref()?.name));
    if let Some(rival) = job.rival(names, name).await? {
        return Err(Failure::UsageWithHint {
            message: format!(
                "another restore of the keyspace {name:?} is running or was interrupted"
            ),
            hint: format!("finish it, or give it up with `latitude admin keyspace drop {rival}`"),
        });
    }
    let found = existing.into_iter().find_map(|ExportedKeyspace { keyspace_id, settings }| {
        Some((keyspace_id, settings.filter(|settings| settings.name == *name)?))
    });
    let Some((id, found)) = found else { return Ok(Found::Absent) };
    let state = job.state(name).await?;
    if state.keyspace_id == id {
        return Ok(Found::Begun(state));
    }
    let fixed = |of: &CreateKeyspaceRequest| (of.r#type, of.log_only, of.group_separator.clone());
    let why = if fixed(&found) != fixed(wanted) || found.default_ttl_ms != 0 {
        "with other settings"
    } else if has_keys(client, name).await? {
        "and is not empty"
    } else {
        return Ok(Found::Empty(id, found.split_at));
    };
    Err(Failure::UsageWithHint {
        message: format!("the keyspace {name:?} exists {why}"),
        hint: "restore into a new cluster, or give one keyspace another name with --keyspace NAME --as NEW".into(),
    })
}

/// Checks the settings with the cluster. Omits a preference that it rejects, and adds a warning.
pub(super) async fn adapt(
    client: &Client,
    wanted: &mut CreateKeyspaceRequest,
    warnings: &mut Vec<String>,
) -> Result<(), latitude_client::Error> {
    // If another setting has caused the error, the next check fails too.
    while let Err(error) = client.admin().check_keyspace(wanted.clone()).await {
        if error.reason != Reason::ArgumentInvalid || ["", NO_PREFERENCE].contains(&&*wanted.prefer)
        {
            return Err(error);
        }
        let region = printable(&std::mem::replace(&mut wanted.prefer, NO_PREFERENCE.into()));
        warnings.push(format!(
            "the keyspace {:?} is restored without --prefer {region}, because it has no voter in that region",
            wanted.name
        ));
    }
    Ok(())
}

async fn has_keys(client: &Client, name: &str) -> Result<bool, Failure> {
    let keyspace = client.keyspace(name).with_level(Level::Strict);
    let mut next = Some(Scan::all().keys_only().limit(1));
    while let Some(scan) = next {
        let page = keyspace.scan_entries(scan).await?.value;
        if !page.entries.is_empty() {
            return Ok(true);
        }
        next = page.next;
    }
    Ok(false)
}

/// Makes the keyspace ready for its rows, and returns its progress.
pub(super) async fn prepare(
    client: &Client,
    job: &Job,
    wanted: &CreateKeyspaceRequest,
) -> Result<State, Failure> {
    let admin = client.admin();
    let relaxed = CreateKeyspaceRequest {
        value_len_max: VALUE_LEN_MAX,
        default_ttl_ms: 0,
        max_size_bytes: 0,
        keep_changes_ms: 0,
        ..wanted.clone()
    };
    let refused = |error| refusal(wanted, error);
    let keyspace_id = match check(client, job, wanted).await? {
        Found::Begun(state) => return Ok(state),
        Found::Absent => admin.create_keyspace(relaxed).await.map_err(refused)?.keyspace_id,
        Found::Empty(id, bounds) => {
            let change = alteration(relaxed);
            let mut altered = admin.alter_keyspace(change.clone()).await;
            // The empty keyspace may prefer a region that the saved placement lacks.
            if altered.as_ref().is_err_and(|error| error.reason == Reason::ArgumentInvalid) {
                let prefer = NO_PREFERENCE.into();
                altered = admin.alter_keyspace(AlterKeyspaceRequest { prefer, ..change }).await;
            }
            altered.map_err(refused)?;
            for bound in wanted.split_at.iter().filter(|bound| bounds.binary_search(bound).is_err())
            {
                admin.split_range(&wanted.name, bound).await?;
            }
            id
        }
    };
    if !wanted.homes.is_empty() {
        // A keyspace that existed lacks them. No row may be written elsewhere.
        let known: Vec<_> =
            admin.homes(&wanted.name).await?.into_iter().filter_map(|status| status.home).collect();
        for home in wanted.homes.iter().filter(|home| !known.contains(home)) {
            admin.set_home(&wanted.name, home.clone()).await.map_err(refused)?;
        }
        admin.wait_for_homes(&wanted.name, &wanted.homes, HOMES_WAIT).await?;
    }
    let state = State { keyspace_id, ..State::default() };
    job.set_state(&wanted.name, &state).await?;
    Ok(state)
}

/// Explains why the cluster rejects a keyspace's settings.
pub(super) fn refusal(wanted: &CreateKeyspaceRequest, error: latitude_client::Error) -> Failure {
    match error.reason {
        Reason::PlacementUnsatisfiable => Failure::UsageWithHint {
            message: format!("the keyspace {:?} cannot be created: {}", wanted.name, error.message),
            hint: "if this cluster has other regions or fewer nodes, add --place spread".into(),
        },
        _ => error.into(),
    }
}

/// Gives the keyspace its final settings.
pub(super) async fn finish(
    client: &Client,
    job: &Job,
    wanted: &CreateKeyspaceRequest,
) -> Result<(), Failure> {
    let altered = client.admin().alter_keyspace(alteration(wanted.clone())).await?;
    if altered.keyspace_id != job.state(&wanted.name).await?.keyspace_id {
        let message = format!("the keyspace {:?} was dropped during the restore", wanted.name);
        return Err(Failure::Usage(message));
    }
    Ok(())
}

fn alteration(settings: CreateKeyspaceRequest) -> AlterKeyspaceRequest {
    AlterKeyspaceRequest {
        name: settings.name,
        place: Some(Placement { regions: settings.place }),
        learners: Some(Placement { regions: settings.learners }),
        default_level: settings.default_level,
        value_len_max: settings.value_len_max,
        prefer: settings.prefer,
        follow_readers: settings.follow_readers,
        default_ttl_ms: Some(settings.default_ttl_ms),
        keep_deletes_ms: Some(settings.keep_deletes_ms),
        keep_changes_ms: Some(settings.keep_changes_ms),
        compress: settings.compress,
        max_size_bytes: Some(settings.max_size_bytes),
    }
}
