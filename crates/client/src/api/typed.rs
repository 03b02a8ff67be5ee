//! The reads and writes of counters, sets, maps, flags and siblings.

use bytes::Bytes;
use latitude_types::{Result, WriteTime};

use crate::api::keyspace::{Keyspace, written};
use crate::model::answer::{Answer, Outcome, unexpected_reply};
use crate::model::operation::Operation;
use crate::model::typed::{AddOutcome, Added, Held, Siblings, TypedValue, wrong_type};

/// Any value type.
impl Keyspace {
    /// Reads a key in a keyspace of any type.
    ///
    /// ```no_run
    /// # async fn example(things: latitude_client::Keyspace) -> latitude_client::Result<()> {
    /// use latitude_client::TypedValue;
    ///
    /// match things.get_any("k").await?.value.value {
    ///     TypedValue::Counter(sum) => assert!(sum >= 0),
    ///     TypedValue::Set(elements) => assert!(elements.contains(&"milk".into())),
    ///     other => panic!("it is a {}", other.type_name()),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn get_any(&self, key: impl AsRef<[u8]>) -> Result<Answer<Held>> {
        self.operate(&Operation::get(key)).await?.try_map(|outcome| match outcome {
            Outcome::Got(None) => Ok(Held { value: TypedValue::Register(None), version: None }),
            Outcome::Got(Some(value)) => {
                let version = Some(value.version);
                Ok(Held { value: TypedValue::Register(Some(value.bytes)), version })
            }
            Outcome::GotTyped(held) => Ok(held),
            _ => Err(unexpected_reply("get", false)),
        })
    }

    /// Reads a key that must have the type `wanted`.
    async fn get_of<T>(
        &self,
        key: impl AsRef<[u8]>,
        wanted: &'static str,
        take: impl FnOnce(TypedValue) -> std::result::Result<T, TypedValue>,
    ) -> Result<Answer<T>> {
        self.get_any(key)
            .await?
            .try_map(|held| take(held.value).map_err(|other| wrong_type(wanted, &other)))
    }
}

/// Counters. Every add counts exactly once.
impl Keyspace {
    /// Reads a counter's sum; 0 if the key does not exist.
    pub async fn counter(&self, key: impl AsRef<[u8]>) -> Result<Answer<i64>> {
        self.get_of(key, "counter", |value| match value {
            TypedValue::Counter(sum) => Ok(sum),
            other => Err(other),
        })
        .await
    }

    /// Adds to a counter; `amount` may be negative.
    ///
    /// It also adds to a register that holds a decimal integer or is absent. That goes through the Raft log, and keeps the
    /// key's expiry unless the handle has a TTL.
    ///
    /// ```no_run
    /// # async fn example(client: latitude_client::Client) -> latitude_client::Result<()> {
    /// let likes = client.keyspace("likes");
    /// likes.add("photo", 1).await?;
    /// assert!(likes.counter("photo").await?.value >= 1);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn add(&self, key: impl AsRef<[u8]>, amount: i64) -> Result<Answer<Added>> {
        self.operate(&Operation::add(key, amount)).await?.try_map(|outcome| match outcome {
            Outcome::Added(AddOutcome::Applied(added)) => Ok(added),
            _ => Err(unexpected_reply("add", true)),
        })
    }

    /// Adds to a counter if the new sum is between `least` and `most`, inclusive. Otherwise the result is
    /// [`AddOutcome::OutOfBounds`], not an error.
    ///
    /// The bounds are checked when the add is applied from the Raft log. Concurrent causal or eventual adds
    /// can still push the sum out of bounds, unless the keyspace is log-only.
    ///
    /// ```no_run
    /// # async fn example(stock: latitude_client::Keyspace) -> latitude_client::Result<()> {
    /// // Take one bicycle, unless they are sold out.
    /// let taken = stock.add_within("bicycle", -1, Some(0), None).await?.value;
    /// assert!(taken.is_applied(), "sold out");
    /// # Ok(())
    /// # }
    /// ```
    pub async fn add_within(
        &self,
        key: impl AsRef<[u8]>,
        amount: i64,
        least: Option<i64>,
        most: Option<i64>,
    ) -> Result<Answer<AddOutcome>> {
        let operation = Operation::add_within(key, amount, least, most);
        self.operate(&operation).await?.try_map(|outcome| match outcome {
            Outcome::Added(outcome) => Ok(outcome),
            _ => Err(unexpected_reply("add_within", true)),
        })
    }

    /// Sets a counter to zero, through the Raft log. Concurrent causal or eventual adds count after the
    /// reset.
    ///
    /// ```no_run
    /// # async fn example(visits: latitude_client::Keyspace) -> latitude_client::Result<()> {
    /// let version = visits.reset("today").await?.value;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn reset(&self, key: impl AsRef<[u8]>) -> Result<Answer<WriteTime>> {
        self.operate(&Operation::reset(key)).await?.try_map(written)
    }
}

/// Sets. An add wins over a concurrent remove. To change several elements, use [`Keyspace::edit`].
impl Keyspace {
    /// Reads the elements of a set in byte order. The result is empty if the key does not exist.
    pub async fn members(&self, key: impl AsRef<[u8]>) -> Result<Answer<Vec<Bytes>>> {
        self.get_of(key, "set", |value| match value {
            TypedValue::Set(elements) => Ok(elements),
            other => Err(other),
        })
        .await
    }

    /// Adds an element of 1 to 4096 bytes to a set. Succeeds even if the set already contains it.
    ///
    /// ```no_run
    /// # async fn example(carts: latitude_client::Keyspace) -> latitude_client::Result<()> {
    /// carts.set_add("alice", "milk").await?;
    /// carts.set_remove("alice", "bread").await?;
    /// assert_eq!(carts.members("alice").await?.value, ["milk"]);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn set_add(
        &self,
        key: impl AsRef<[u8]>,
        element: impl AsRef<[u8]>,
    ) -> Result<Answer<WriteTime>> {
        self.operate(&Operation::set_add(key, element)).await?.try_map(written)
    }

    /// Removes an element from a set. Succeeds even if the set does not contain it.
    pub async fn set_remove(
        &self,
        key: impl AsRef<[u8]>,
        element: impl AsRef<[u8]>,
    ) -> Result<Answer<WriteTime>> {
        self.operate(&Operation::set_remove(key, element)).await?.try_map(written)
    }
}

/// Maps. Each field is a separate register. To change several fields, use [`Keyspace::edit`].
impl Keyspace {
    /// Reads the fields of a map with their values, in byte order of the fields. The result is empty if the
    /// key does not exist.
    pub async fn fields(&self, key: impl AsRef<[u8]>) -> Result<Answer<Vec<(Bytes, Bytes)>>> {
        self.get_of(key, "map", |value| match value {
            TypedValue::Map(fields) => Ok(fields),
            other => Err(other),
        })
        .await
    }

    /// Writes a field of a map unconditionally. The field's name has 1 to 4096 bytes.
    ///
    /// ```no_run
    /// # async fn example(profiles: latitude_client::Keyspace) -> latitude_client::Result<()> {
    /// profiles.map_put("alice", "city", "Lima").await?;
    /// profiles.map_remove("alice", "phone").await?;
    /// for (field, value) in profiles.fields("alice").await?.value {
    ///     assert!(!field.is_empty(), "{value:?}");
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn map_put(
        &self,
        key: impl AsRef<[u8]>,
        field: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
    ) -> Result<Answer<WriteTime>> {
        self.operate(&Operation::map_put(key, field, value)).await?.try_map(written)
    }

    /// Removes a field from a map. Succeeds even if the field does not exist.
    pub async fn map_remove(
        &self,
        key: impl AsRef<[u8]>,
        field: impl AsRef<[u8]>,
    ) -> Result<Answer<WriteTime>> {
        self.operate(&Operation::map_remove(key, field)).await?.try_map(written)
    }
}

/// Flags. An enable wins over a concurrent disable.
impl Keyspace {
    /// Reads whether a flag is on.
    pub async fn flag(&self, key: impl AsRef<[u8]>) -> Result<Answer<bool>> {
        self.get_of(key, "flag", |value| match value {
            TypedValue::Flag(on) => Ok(on),
            other => Err(other),
        })
        .await
    }

    /// Turns a flag on.
    ///
    /// ```no_run
    /// # async fn example(flags: latitude_client::Keyspace) -> latitude_client::Result<()> {
    /// flags.enable("dark-mode").await?;
    /// assert!(flags.flag("dark-mode").await?.value);
    /// flags.disable("dark-mode").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn enable(&self, key: impl AsRef<[u8]>) -> Result<Answer<WriteTime>> {
        self.operate(&Operation::enable(key)).await?.try_map(written)
    }

    /// Turns a flag off. If there is a concurrent enable, the flag stays on.
    pub async fn disable(&self, key: impl AsRef<[u8]>) -> Result<Answer<WriteTime>> {
        self.operate(&Operation::disable(key)).await?.try_map(written)
    }
}

/// Siblings. A write replaces the values that its writer has read, and all concurrent values are kept.
/// [`Keyspace::put`] has no context, so it adds a value and replaces none.
impl Keyspace {
    /// Reads all values of a key, with the context for the next write. There are no values if the key does
    /// not exist.
    pub async fn siblings(&self, key: impl AsRef<[u8]>) -> Result<Answer<Siblings>> {
        self.get_of(key, "siblings", |value| match value {
            TypedValue::Siblings(siblings) => Ok(siblings),
            other => Err(other),
        })
        .await
    }

    /// Replaces the siblings identified by `context` with a new value.
    ///
    /// ```no_run
    /// # async fn example(notes: latitude_client::Keyspace) -> latitude_client::Result<()> {
    /// let read = notes.siblings("todo").await?.value;
    /// let merged: Vec<u8> = read.values.iter().flat_map(|one| one.value.to_vec()).collect();
    /// notes.put_sibling("todo", merged, read.context).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn put_sibling(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        context: Bytes,
    ) -> Result<Answer<WriteTime>> {
        self.operate(&Operation::put_sibling(key, value, context)).await?.try_map(written)
    }

    /// Deletes the siblings identified by `context`.
    pub async fn delete_siblings(
        &self,
        key: impl AsRef<[u8]>,
        context: Bytes,
    ) -> Result<Answer<WriteTime>> {
        self.operate(&Operation::delete_siblings(key, context)).await?.try_map(written)
    }
}
