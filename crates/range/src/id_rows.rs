//! The id rows beside a key. They hold the ids of local writes that have taken effect in the base, or were
//! removed before they arrived.

use latitude_crdt::{IdStatus, Ids};
use latitude_probe::Mark;
use latitude_storage::{Column, View, key};
use latitude_types::{Key, KeyspaceId, OperationId};

use crate::codec;
use crate::result::ApplyError;
use crate::staged::Staged;

const VERSION: u8 = 1;

/// The id rows beside one key, with the changes of the entry that is being applied.
pub(crate) struct StagedIds<'s, 'v> {
    pub(crate) staged: &'s mut Staged<'v>,
    pub(crate) keyspace: KeyspaceId,
    pub(crate) key: &'s Key,
}

impl Ids for StagedIds<'_, '_> {
    type Error = ApplyError;

    fn status(&self, id: &OperationId) -> Result<Option<IdStatus>, ApplyError> {
        decode(self.staged.get(&key::base::id_key(self.keyspace, self.key, id))?.as_deref())
    }

    fn record(&mut self, id: &OperationId, status: IdStatus) -> Result<(), ApplyError> {
        if status == IdStatus::Spent {
            Mark::IdSpent.hit();
        }
        let row = key::base::id_key(self.keyspace, self.key, id);
        self.staged.put(row, codec::encode(VERSION, &status));
        self.staged.litter(self.key);
        Ok(())
    }
}

/// The id rows beside one key in a snapshot.
pub(crate) struct ReadIds<'a> {
    pub(crate) view: &'a dyn View,
    /// The snapshot with a [decided](crate::decision) write to the key.
    pub(crate) decided: Option<&'a Staged<'a>>,
    pub(crate) keyspace: KeyspaceId,
    pub(crate) key: &'a Key,
}

impl Ids for ReadIds<'_> {
    type Error = ApplyError;

    fn status(&self, id: &OperationId) -> Result<Option<IdStatus>, ApplyError> {
        let row = key::base::id_key(self.keyspace, self.key, id);
        let found = match self.decided {
            Some(staged) => staged.get(&row)?,
            None => self.view.get(Column::Base, &row)?,
        };
        decode(found.as_deref())
    }

    fn record(&mut self, _: &OperationId, _: IdStatus) -> Result<(), ApplyError> {
        Err(ApplyError::Unsupported("a change to a snapshot"))
    }
}

fn decode(row: Option<&[u8]>) -> Result<Option<IdStatus>, ApplyError> {
    Ok(row.map(|row| codec::decode("row of an id", VERSION, row)).transpose()?)
}
