//! Aggregates on the wire.

use latitude_types::{Aggregate, Error, Number, Reason};

use crate::pb::v1;
use crate::pb::v1::number::Kind;
use crate::{FromWire, ToWire};

impl ToWire<v1::Number> for Number {
    fn to_wire(&self) -> v1::Number {
        let kind = match self {
            Self::Integer(integer) => Kind::Integer(integer.to_string()),
            Self::Real(real) => Kind::Real(*real),
        };
        v1::Number { kind: Some(kind) }
    }
}

impl FromWire<v1::Number> for Number {
    fn from_wire(wire: v1::Number) -> Result<Self, Error> {
        let number = wire.kind.and_then(|kind| match kind {
            Kind::Integer(digits) => digits.parse().ok().map(Self::Integer),
            Kind::Real(real) => Some(Self::Real(real)),
        });
        number.ok_or_else(|| Error::new(Reason::Malformed, "an aggregate has an invalid number"))
    }
}

/// Omits the skipped rows, which are a field of the page.
impl ToWire<v1::Aggregate> for Aggregate {
    fn to_wire(&self) -> v1::Aggregate {
        let ranked = |(key, number): &(Vec<u8>, Number)| v1::Ranked {
            key: key.clone().into(),
            number: Some(number.to_wire()),
        };
        v1::Aggregate {
            count: self.count,
            sum: Some(self.sum.to_wire()),
            min: self.min.map(|min| min.to_wire()),
            max: self.max.map(|max| max.to_wire()),
            top: self.top.iter().map(ranked).collect(),
        }
    }
}

impl FromWire<v1::Aggregate> for Aggregate {
    fn from_wire(wire: v1::Aggregate) -> Result<Self, Error> {
        let mut aggregate = Self::default();
        aggregate.count = wire.count;
        aggregate.sum = Number::from_wire(wire.sum.unwrap_or_default())?;
        aggregate.min = wire.min.map(Number::from_wire).transpose()?;
        aggregate.max = wire.max.map(Number::from_wire).transpose()?;
        for v1::Ranked { key, number } in wire.top {
            aggregate.top.push((key.into(), Number::from_wire(number.unwrap_or_default())?));
        }
        Ok(aggregate)
    }
}
