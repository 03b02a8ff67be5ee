//! A restore's write of many elements, fields or siblings.
//!
//! It is exempt from the size limit of a key, because merged writes may have taken the saved value above that limit.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{Element, ValueType, Write};

/// A whole value, or its next parts. The order of its fields is part of the stored format.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Load {
    /// Names and values. A set's element has an empty value, and a sibling has an empty name.
    pub parts: Vec<(Bytes, Bytes)>,
    /// Whether the key's other parts stay.
    pub appends: bool,
}

impl Load {
    pub(crate) fn remove_replaced(&self, live: &mut Vec<Element>, value_type: ValueType) {
        if !self.appends {
            live.clear();
        } else if value_type != ValueType::Siblings {
            let names: BTreeSet<&Bytes> = self.parts.iter().map(|(name, _)| name).collect();
            live.retain(|element| !names.contains(&element.name));
        }
    }

    /// Each element gets the write's id with its index mixed into the random client id. The parts of an edit would
    /// not do, because a context of siblings cannot name them.
    pub(crate) fn elements(&self, write: &Write<'_>) -> impl Iterator<Item = Element> {
        let (write_id, logged) = (*write.id, write.logged);
        self.parts.iter().zip(0u128..).map(move |((name, value), index)| {
            let mut id = write_id;
            id.client.0 = (u128::from_be_bytes(id.client.0) ^ index).to_be_bytes();
            Element { id, logged, name: name.clone(), value: value.clone() }
        })
    }

    pub(crate) fn data_len(&self) -> usize {
        self.parts.iter().map(|(name, value)| name.len() + value.len()).sum()
    }
}
