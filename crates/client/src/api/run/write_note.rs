//! Adds the keys of a write to the [records](crate::model::written_keys) of its session's running transactions.

use std::sync::Arc;

use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::command::Operation as Wire;

use super::Call;
use crate::model::written_keys::WrittenKeys;
use crate::net::routes::Route;

/// Records a write when it is dropped, whatever the outcome. An error or a cancellation may hide an applied write, and
/// a failed condition shows the caller a state that the moment may lack.
pub(super) struct WriteNote<'a> {
    pub(super) call: &'a Call<'a>,
    pub(super) route: Arc<Route>,
}

impl Drop for WriteNote<'_> {
    fn drop(&mut self) {
        let keyspace = self.call.keyspace;
        for record in keyspace.recording_session().open_records() {
            let operation = (self.call.operation)(&self.route);
            add_keys(&mut record.lock(), keyspace.full_name(), operation);
        }
    }
}

fn add_keys(record: &mut WrittenKeys, keyspace: &str, operation: Wire) {
    let in_own_keyspace = |write| v1::CommitWrite { write: Some(write), ..Default::default() };
    let writes = match operation {
        Wire::Commit(commit) => commit.writes,
        Wire::Transact(transact) => transact.writes.into_iter().map(in_own_keyspace).collect(),
        // It runs in the background, and changes no value.
        Wire::RenewLock(_) => return,
        Wire::DeletePrefix(deletion) => return record.add_prefix(keyspace, &deletion.prefix),
        single => {
            if let Some(key) = single.first_key() {
                record.add(keyspace, key);
            }
            return;
        }
    };
    let without_conditions = v1::Commit { writes, conditions: Vec::new() };
    for (name, key) in without_conditions.keys() {
        record.add(if name.is_empty() { keyspace } else { name }, key);
    }
}
