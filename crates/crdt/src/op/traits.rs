//! The table of operation traits.
//!
//! Validation, permissions, replies and size accounting all read this table. It has no default row and no default
//! field, so a new operation does not compile until it states every trait.

use bytes::Bytes;

use super::{Expected, LockOp, Op};
use crate::{NewValue, ValueType};

/// The properties of an operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Traits {
    /// The operation's name in error messages and logs.
    pub name: &'static str,
    /// The types that have the operation.
    pub value_types: &'static [ValueType],
    /// The types for which it must go through the Raft log.
    pub log_only: &'static [ValueType],
    /// The types for which it removes the writes that its session has observed. Those writes must be folded before
    /// the operation is applied from the log. Registers are never listed: their writes win by timestamp.
    pub removes_observed: &'static [ValueType],
    /// The content of its reply.
    pub returns: Returns,
    /// Whether it adds no data. A node accepts such a write even when its disk is full.
    pub frees_space: bool,
    /// The total length of its values, elements and fields, in bytes.
    pub data_len: usize,
}

/// The content of the reply to a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Returns {
    /// The version that was written.
    Version,
    /// Whether the key matched the condition, and the version that was written or found.
    Comparison,
    /// Whether the amount was added, and the counter's sum.
    Sum,
    /// Whether the lock was taken, renewed or released, and its fence.
    Fence,
    /// Whether the transaction was applied, or else the condition that did not hold.
    Verdict,
    /// Whether the key exists.
    Existence,
    /// The version that was written, and whether each element or field existed.
    Membership,
}

impl Traits {
    /// Whether the reply reveals something about the previous value.
    ///
    /// Such a write needs the right to read, and its session inherits the dependencies of that value.
    #[inline]
    pub fn reads_value(&self) -> bool {
        match self.returns {
            Returns::Version => false,
            Returns::Comparison
            | Returns::Sum
            | Returns::Fence
            | Returns::Verdict
            | Returns::Existence
            | Returns::Membership => true,
        }
    }
}

impl Op {
    /// Returns the operation's row of the table.
    #[inline]
    pub fn traits(&self) -> Traits {
        use ValueType::{Counter, Flag, Map, Register, Set, Siblings};
        match self {
            Self::Put { value } => Traits {
                name: "put",
                value_types: &[Register, Siblings],
                log_only: &[],
                removes_observed: &[],
                returns: Returns::Version,
                frees_space: false,
                data_len: value.len(),
            },
            Self::Delete => Traits {
                name: "delete",
                value_types: &[Register, Siblings, Counter, Set, Map],
                log_only: &[Counter],
                removes_observed: &[Siblings, Counter, Set, Map],
                returns: Returns::Version,
                frees_space: true,
                data_len: 0,
            },
            Self::CompareAndSet { expected, new_value } => Traits {
                name: "compare and set",
                value_types: &[Register],
                log_only: &[Register],
                removes_observed: &[],
                returns: Returns::Comparison,
                frees_space: new_value.is_none(),
                data_len: expected.data_len() + new_value.as_ref().map_or(0, Bytes::len),
            },
            Self::Add { .. } => Traits {
                name: "add",
                value_types: &[Counter],
                log_only: &[],
                removes_observed: &[],
                returns: Returns::Sum,
                frees_space: false,
                data_len: 0,
            },
            Self::AddWithin { .. } => Traits {
                name: "add within bounds",
                value_types: &[Counter],
                log_only: &[Counter],
                removes_observed: &[],
                returns: Returns::Sum,
                frees_space: false,
                data_len: 0,
            },
            Self::Reset => Traits {
                name: "reset",
                value_types: &[Counter],
                log_only: &[Counter],
                removes_observed: &[Counter],
                returns: Returns::Version,
                frees_space: false,
                data_len: 0,
            },
            Self::SetAdd { element } => Traits {
                name: "add element",
                value_types: &[Set],
                log_only: &[],
                removes_observed: &[],
                returns: Returns::Version,
                frees_space: false,
                data_len: element.len(),
            },
            Self::SetRemove { element } => Traits {
                name: "remove element",
                value_types: &[Set],
                log_only: &[],
                removes_observed: &[Set],
                returns: Returns::Version,
                frees_space: true,
                data_len: element.len(),
            },
            Self::MapPut { field, value } => Traits {
                name: "put field",
                value_types: &[Map],
                log_only: &[],
                removes_observed: &[],
                returns: Returns::Version,
                frees_space: false,
                data_len: field.len() + value.len(),
            },
            Self::MapRemove { field } => Traits {
                name: "remove field",
                value_types: &[Map],
                log_only: &[],
                removes_observed: &[Map],
                returns: Returns::Version,
                frees_space: true,
                data_len: field.len(),
            },
            Self::Enable => Traits {
                name: "enable",
                value_types: &[Flag],
                log_only: &[],
                removes_observed: &[],
                returns: Returns::Version,
                frees_space: false,
                data_len: 0,
            },
            Self::Disable => Traits {
                name: "disable",
                value_types: &[Flag],
                log_only: &[],
                removes_observed: &[Flag],
                returns: Returns::Version,
                frees_space: true,
                data_len: 0,
            },
            Self::Lock(lock) => {
                let (name, value) = match lock {
                    LockOp::Take { value } => ("lock", Some(value)),
                    LockOp::Renew { .. } => ("renew lock", None),
                    LockOp::Release { .. } => ("unlock", None),
                };
                Traits {
                    name,
                    value_types: &[Register],
                    log_only: &[Register],
                    removes_observed: &[],
                    returns: Returns::Fence,
                    frees_space: value.is_none(),
                    data_len: value.map_or(0, Bytes::len),
                }
            }
            Self::Touch(touched) => Traits {
                name: "touch",
                value_types: &[Register, Siblings, Counter, Set, Map, Flag],
                log_only: &[Siblings, Counter, Set, Map, Flag],
                removes_observed: &[],
                returns: Returns::Existence,
                frees_space: false,
                data_len: touched.as_ref().map_or(0, |touched| touched.value.len()),
            },
            Self::Edit(edit) => Traits {
                name: match edit.value_types() {
                    [Set] => "edit elements",
                    [Map] => "edit fields",
                    _ => "edit",
                },
                value_types: edit.value_types(),
                log_only: &[],
                removes_observed: if edit.remove.is_empty() { &[] } else { edit.value_types() },
                returns: if edit.report { Returns::Membership } else { Returns::Version },
                frees_space: edit.added().next().is_none(),
                data_len: edit.data_len(),
            },
            Self::Load(load) => Traits {
                name: "load",
                value_types: &[Siblings, Set, Map],
                log_only: &[Siblings, Set, Map],
                removes_observed: &[],
                returns: Returns::Version,
                frees_space: false,
                data_len: load.data_len(),
            },
            Self::Update(update) => {
                let (name, returns, data_len) = match &update.value {
                    NewValue::Given(value) => {
                        ("put keeping the expiry", Returns::Version, value.len())
                    }
                    NewValue::GivenIf(expected, value) => (
                        "compare and set keeping the expiry",
                        Returns::Comparison,
                        expected.data_len() + value.len(),
                    ),
                    NewValue::Sum { .. } => ("add", Returns::Sum, 0),
                };
                Traits {
                    name,
                    value_types: &[Register],
                    log_only: &[Register],
                    removes_observed: &[],
                    returns,
                    frees_space: false,
                    data_len,
                }
            }
            Self::Transact => Traits {
                name: "transaction",
                value_types: &[Register, Siblings, Counter, Set, Map, Flag],
                log_only: &[Register, Siblings, Counter, Set, Map, Flag],
                removes_observed: &[Siblings, Counter, Set, Map, Flag],
                returns: Returns::Verdict,
                frees_space: false,
                data_len: 0,
            },
        }
    }
}

impl Expected {
    #[inline]
    fn data_len(&self) -> usize {
        match self {
            Self::Value(value) => value.len(),
            Self::Absent | Self::Version(_) => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(len: usize) -> Bytes {
        vec![0; len].into()
    }

    /// One operation of each variant, in the order of the variants.
    fn all() -> [Op; 18] {
        [
            Op::Put { value: bytes(1) },
            Op::Delete,
            Op::CompareAndSet { expected: Expected::Value(bytes(2)), new_value: Some(bytes(3)) },
            Op::Add { amount: 1 },
            Op::AddWithin { amount: 1, least: Some(0), most: None },
            Op::Reset,
            Op::SetAdd { element: bytes(4) },
            Op::SetRemove { element: bytes(6) },
            Op::MapPut { field: bytes(7), value: bytes(8) },
            Op::MapRemove { field: bytes(9) },
            Op::Enable,
            Op::Disable,
            Op::Lock(LockOp::Take { value: bytes(10) }),
            Op::Transact,
            Op::Touch(None),
            Op::Edit(Box::new(crate::Edit {
                add: Vec::new(),
                put: vec![(bytes(1), bytes(2))],
                remove: vec![bytes(4)],
                report: true,
            })),
            Op::Load(Box::new(crate::Load { parts: vec![(bytes(3), bytes(5))], appends: false })),
            Op::Update(Box::new(crate::Update {
                value: NewValue::Given(bytes(11)),
                keeps_expiry: true,
            })),
        ]
    }

    fn names_where(holds: impl Fn(&Traits) -> bool) -> Vec<&'static str> {
        all().iter().map(Op::traits).filter(holds).map(|traits| traits.name).collect()
    }

    #[test]
    fn these_tests_cover_every_operation() {
        for (number, op) in (0..).zip(all()) {
            assert_eq!(postcard::to_vec(&op).unwrap()[0], number, "{op:?}");
        }
        let mut next_variant = [0; 64];
        next_variant[0] = all().len() as u8;
        assert!(postcard::from_bytes::<Op>(&next_variant).is_err(), "add the operation to `all`");
    }

    #[test]
    fn writes_that_reveal_the_value_need_the_right_to_read() {
        assert_eq!(
            names_where(Traits::reads_value),
            [
                "compare and set",
                "add",
                "add within bounds",
                "lock",
                "transaction",
                "touch",
                "edit fields"
            ]
        );
    }

    #[test]
    fn only_removals_are_accepted_on_a_full_disk() {
        assert_eq!(
            names_where(|traits| traits.frees_space),
            ["delete", "remove element", "remove field", "disable"]
        );
        let delete_if = Op::CompareAndSet { expected: Expected::Value(bytes(1)), new_value: None };
        assert!(delete_if.traits().frees_space);
        assert!(delete_if.traits().reads_value());
        let fence = latitude_types::Timestamp(1);
        assert!(Op::Lock(LockOp::Renew { fence }).traits().frees_space);
        assert!(Op::Lock(LockOp::Release { fence }).traits().frees_space);
    }

    #[test]
    fn removals_remove_observed_writes_in_every_type_but_registers() {
        let removals = [
            "delete",
            "reset",
            "remove element",
            "remove field",
            "disable",
            "transaction",
            "edit fields",
        ];
        for traits in all().iter().map(Op::traits) {
            let mut expected = traits.value_types.to_vec();
            expected.retain(|of| *of != ValueType::Register && removals.contains(&traits.name));
            assert_eq!(traits.removes_observed, expected, "{}", traits.name);
        }
    }

    #[test]
    fn the_data_length_counts_values_elements_and_fields() {
        assert_eq!(
            all().map(|op| op.traits().data_len),
            [1, 0, 5, 0, 0, 0, 4, 6, 15, 9, 0, 0, 10, 0, 0, 7, 8, 11]
        );
    }
}
