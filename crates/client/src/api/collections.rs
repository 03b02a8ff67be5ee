//! Writes and reads some elements or fields of a set or a map.

use bytes::Bytes;
use latitude_rpc::FromWire;
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::command::Operation as Wire;
use latitude_types::Result;

use crate::api::keyspace::Keyspace;
use crate::api::run::Call;
use crate::model::answer::{Answer, unexpected_reply};
use crate::model::edit::{Edit, Edited, Part};
use crate::model::entry::checked_key;
use crate::model::typed::{TypedValue, wrong_type};

/// Parts of sets and maps.
impl Keyspace {
    /// Changes several elements or fields in one write. Readers see all changes or none.
    ///
    /// ```no_run
    /// # async fn example(carts: latitude_client::Keyspace) -> latitude_client::Result<()> {
    /// let edit = latitude_client::Edit::new().set_add("milk").remove("tea").report();
    /// let is_milk_new = carts.edit("alice", edit).await?.value.existed.map(|existed| !existed[0]);
    /// # Ok(()) }
    /// ```
    pub async fn edit(&self, key: impl AsRef<[u8]>, edit: Edit) -> Result<Answer<Edited>> {
        let wire = edit.into_wire(checked_key(key)?);
        let operation = |_: &_| Wire::Edit(wire.clone());
        self.check_sets_expiry(false)?;
        let call = Call {
            write: true,
            ttl_ms: self.ttl_ms()?,
            ..Call::read("edit", self, &wire.key, &operation)
        };
        self.send(&call).await?.try_map(|result| {
            let edited = match result {
                Some(v1::reply::Result::Edit(result)) => Edited::from_wire(result, wire.changes()),
                _ => None,
            };
            edited.ok_or_else(|| unexpected_reply("edit", true))
        })
    }

    /// Reads up to 1024 elements or fields of a key, and its size. It does not use the near cache.
    pub async fn get_part(
        &self,
        key: impl AsRef<[u8]>,
        names: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Answer<Part>> {
        let names = names.into_iter().map(|name| Bytes::copy_from_slice(name.as_ref())).collect();
        let wire = v1::GetPart { key: checked_key(key)?, names };
        let operation = |_: &_| Wire::GetPart(wire.clone());
        let call = Call::read("get_part", self, &wire.key, &operation);
        self.send(&call).await?.try_map(|result| match result {
            Some(v1::reply::Result::GetPart(result)) => Part::from_wire(result),
            _ => Err(unexpected_reply("get_part", false)),
        })
    }

    /// Reads one field of a map.
    pub async fn map_get(
        &self,
        key: impl AsRef<[u8]>,
        field: impl AsRef<[u8]>,
    ) -> Result<Answer<Option<Bytes>>> {
        self.get_part(key, [field]).await?.try_map(|part| match part.found {
            TypedValue::Map(mut fields) => Ok(fields.pop().map(|(_, value)| value)),
            other => Err(wrong_type("map", &other)),
        })
    }

    /// Reads whether a set has an element.
    pub async fn set_contains(
        &self,
        key: impl AsRef<[u8]>,
        element: impl AsRef<[u8]>,
    ) -> Result<Answer<bool>> {
        self.get_part(key, [element]).await?.try_map(|part| match part.found {
            TypedValue::Set(elements) => Ok(!elements.is_empty()),
            other => Err(wrong_type("set", &other)),
        })
    }

    /// Reads the number of elements of a set, or of fields of a map. It is 0 if the key does not exist.
    pub async fn size(&self, key: impl AsRef<[u8]>) -> Result<Answer<u64>> {
        Ok(self.get_part(key, Vec::<Bytes>::new()).await?.map(|part| part.size))
    }
}
