//! The value types other than register: counters, sets, maps, flags and siblings.
//!
//! A keyspace has one value type, chosen at creation. The type decides how concurrent writes merge. An
//! operation for another type fails with [`Reason::TypeMismatch`].

use bytes::Bytes;
use latitude_rpc::FromWire;
use latitude_rpc::pb::v1;
use latitude_types::{Error, Reason, Result, WriteTime};

use crate::answer::{Answer, Outcome, unexpected_reply};
use crate::keyspace::{Keyspace, written};
use crate::operation::Operation;

/// The value and version of a key of any type. Returned by [`Keyspace::get_any`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Held {
    /// The value.
    pub value: TypedValue,
    /// The version, or `None` if the key does not exist. An empty set, an empty map, a key without siblings
    /// and a disabled flag count as not existing.
    pub version: Option<WriteTime>,
}

/// A value of any type.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TypedValue {
    /// The bytes of a register, or `None` if the key does not exist.
    Register(Option<Bytes>),
    /// The sum of a counter, or 0 if the key does not exist. Saturates at the limits of `i64`.
    Counter(i64),
    /// The elements of a set, in byte order.
    Set(Vec<Bytes>),
    /// The fields of a map with their values, in byte order of the fields.
    Map(Vec<(Bytes, Bytes)>),
    /// Whether a flag is on.
    Flag(bool),
    /// The concurrently written values of a key.
    Siblings(Siblings),
}

/// The concurrently written values of a key. All are kept until a client reads and replaces them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Siblings {
    /// The values.
    pub values: Vec<Sibling>,
    /// Identifies these values. Pass it to [`Keyspace::put_sibling`] or [`Keyspace::delete_siblings`] to
    /// replace them. It is opaque, valid only for this key, and empty if there are no values.
    pub context: Bytes,
}

/// One of the concurrently written values of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sibling {
    /// The value.
    pub value: Bytes,
    /// The version of this value.
    pub version: WriteTime,
}

/// The result of a successful counter add.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Added {
    /// The new version of the counter.
    pub version: WriteTime,
    /// The sum after the add. `None` for a causal or eventual add, which does not go through the Raft log.
    pub sum: Option<i64>,
}

/// The result of a counter add with bounds. Exceeding a bound is a result, not an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AddOutcome {
    /// The amount was added.
    Applied(Added),
    /// The new sum would have been out of bounds, so nothing was added.
    OutOfBounds {
        /// The current sum.
        found: i64,
    },
}

impl AddOutcome {
    /// Whether the amount was added.
    pub fn is_applied(&self) -> bool {
        matches!(self, Self::Applied(_))
    }
}

impl TypedValue {
    /// Returns the name of the value type, as used when creating a keyspace.
    pub fn type_name(&self) -> &'static str {
        match self {
            Self::Register(_) => "register",
            Self::Counter(_) => "counter",
            Self::Set(_) => "set",
            Self::Map(_) => "map",
            Self::Flag(_) => "flag",
            Self::Siblings(_) => "siblings",
        }
    }

    /// The approximate size in bytes.
    pub(crate) fn size(&self) -> usize {
        match self {
            Self::Register(value) => value.as_ref().map_or(0, Bytes::len),
            Self::Counter(_) => size_of::<i64>(),
            Self::Flag(_) => 1,
            Self::Set(elements) => elements.iter().map(Bytes::len).sum(),
            Self::Map(fields) => {
                fields.iter().map(|(field, value)| field.len() + value.len()).sum()
            }
            Self::Siblings(siblings) => siblings.values.iter().map(|one| one.value.len()).sum(),
        }
    }
}

/// Fails for a value type that this version does not know.
impl FromWire<v1::TypedValue> for TypedValue {
    fn from_wire(wire: v1::TypedValue) -> Result<Self> {
        use v1::typed_value::Value as Wire;
        let value = wire.value.ok_or_else(|| {
            Error::new(Reason::Malformed, "unknown value type: upgrade this client")
        })?;
        Ok(match value {
            Wire::Counter(sum) => Self::Counter(sum),
            Wire::Set(set) => Self::Set(set.elements),
            Wire::Map(map) => {
                Self::Map(map.fields.into_iter().map(|field| (field.field, field.value)).collect())
            }
            Wire::Flag(on) => Self::Flag(on),
            Wire::Siblings(siblings) => Self::Siblings(Siblings {
                values: siblings
                    .siblings
                    .into_iter()
                    .map(|sibling| {
                        let version = sibling.version.as_ref();
                        let version = version.ok_or_else(|| unexpected_reply("get", false))?;
                        let version = WriteTime::from_wire(version)?;
                        Ok(Sibling { value: sibling.value, version })
                    })
                    .collect::<Result<_>>()?,
                context: siblings.context,
            }),
        })
    }
}

impl FromWire<v1::GetResult> for Held {
    fn from_wire(wire: v1::GetResult) -> Result<Self> {
        let value = match wire.typed {
            Some(typed) => TypedValue::from_wire(typed)?,
            None => TypedValue::Register(wire.value),
        };
        let version = wire.version.as_ref().map(WriteTime::from_wire).transpose()?;
        Ok(Self { value, version })
    }
}

impl FromWire<v1::CounterAddResult> for AddOutcome {
    fn from_wire(wire: v1::CounterAddResult) -> Result<Self> {
        match (wire.applied, wire.version, wire.sum) {
            (true, Some(version), sum) => {
                Ok(Self::Applied(Added { version: WriteTime::from_wire(&version)?, sum }))
            }
            (false, _, Some(found)) => Ok(Self::OutOfBounds { found }),
            _ => Err(unexpected_reply("add", true)),
        }
    }
}

/// The error for a read that expects another value type than the keyspace has.
pub(crate) fn wrong_type(wanted: &str, value: &TypedValue) -> Error {
    let message = format!(
        "the keyspace's type is {}, not {wanted}: use the read for that type, or `get_any`",
        value.type_name()
    );
    Error::new(Reason::TypeMismatch, message)
}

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

/// Sets. An add wins over a concurrent remove. To change several elements, use [`Keyspace::batch`].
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

/// Maps. Each field is a separate register. To change several fields, use [`Keyspace::batch`].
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
