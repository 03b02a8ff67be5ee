//! Encodes and decodes the messages whose lists have a limit.
//!
//! An item may take two bytes on the wire and hundreds in memory. So a list is counted while it is decoded, which
//! prost's derived code cannot do.

/// Implements [`prost::Message`] from a list of fields, which are encoded in the listed order.
///
/// Each field has its tag, its presence, its module of [`prost::encoding`] and its name. Decoding skips a field
/// while its condition is false. An `always` field is encoded even if it is empty, and an `implicit` one is not.
macro_rules! bounded_message {
    ($name:ident as $message:ident {
        $($tag:literal: $presence:ident $codec:ident $field:ident $(if $has_room:expr)?,)+
    }) => {
        const _: () = {
            use prost::bytes::{Buf, BufMut};
            use prost::encoding::{self, DecodeContext, WireType};

            impl prost::Message for $name {
                fn encode_raw(&self, buf: &mut impl BufMut) {
                    $(for value in bounded_message!(@values $presence self.$field) {
                        encoding::$codec::encode($tag, value, buf);
                    })+
                }

                fn merge_field(
                    &mut self,
                    tag: u32,
                    wire_type: WireType,
                    buf: &mut impl Buf,
                    ctx: DecodeContext,
                ) -> Result<(), prost::DecodeError> {
                    let $message = self;
                    match tag {
                        $($tag $(if $has_room)? => {
                            let value = bounded_message!(@slot $presence $message.$field);
                            encoding::$codec::merge(wire_type, value, buf, ctx)
                        })+
                        _ => encoding::skip_field(wire_type, tag, buf, ctx),
                    }
                }

                fn encoded_len(&self) -> usize {
                    let mut length = 0;
                    $(for value in bounded_message!(@values $presence self.$field) {
                        length += encoding::$codec::encoded_len($tag, value);
                    })+
                    length
                }

                fn clear(&mut self) {
                    *self = Self::default();
                }
            }
        };
    };
    (@values always $field:expr) => { [&$field] };
    (@values implicit $field:expr) => { $crate::bounded::unless_default(&$field) };
    (@values $list_or_option:ident $field:expr) => { $field.as_slice() };
    (@slot repeated $field:expr) => { $field.push_mut(Default::default()) };
    (@slot optional $field:expr) => { $field.get_or_insert_default() };
    (@slot $single:ident $field:expr) => { &mut $field };
}
pub(crate) use bounded_message;

pub(crate) fn unless_default<T: Default + PartialEq>(value: &T) -> &[T] {
    if *value == T::default() { &[] } else { std::slice::from_ref(value) }
}
