//! Describes the data that a moment may lack. A manifest stores such sentences, so a release also shows the gaps of a
//! later one.

use latitude_client::NodeId;

pub(crate) fn unconfirmed(nodes: &[NodeId]) -> String {
    let nodes = nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    format!("the backup may lack recent causal and eventual writes that {nodes} accepted")
}

pub(crate) fn unknown_keyspace(name: &str) -> String {
    format!("--keyspace named {name:?}, but the cluster had no such keyspace")
}

pub(crate) fn unfinished_restore() -> String {
    "a restore into the saved cluster was unfinished, so its keyspaces may lack rows and settings"
        .into()
}

pub(crate) fn no_instant(cause: &str) -> String {
    format!("the backup may have the second of two close writes without the first: {cause}")
}

/// The gap of a transaction that a save has omitted. A moment after that save may have its writes.
pub(crate) fn omitted_transaction(id: &str) -> String {
    format!(
        "the transaction {id} was waiting for a keyspace that was not saved, so the backup may lack all its writes, \
         even if it has committed"
    )
}
