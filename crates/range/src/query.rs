//! Filters and aggregates over the values of a page.
//!
//! A *field* is empty for the whole value, or a JSON pointer. In a map, the pointer's first part names a field of
//! the map. A *comparison* is a field, an operator and a constant, such as `/total>100`.

mod decimal;
mod mistakes;
mod pointer;

use std::borrow::Cow;
use std::cmp::Ordering;

use latitude_crdt::Value;
use latitude_types::{Aggregate, Error, Number, Reason};

use self::decimal::Decimal;

const COMPARISONS_MAX: usize = 8;
/// The longest comparison or field, in bytes.
const TEXT_LEN_MAX: usize = 4096;
const TOP_MAX: usize = 1000;

/// Each operator with the orderings that satisfy it. Longer ones come first.
const OPERATORS: [(&str, &[Ordering]); 6] = [
    ("!=", &[Ordering::Less, Ordering::Greater]),
    ("<=", &[Ordering::Less, Ordering::Equal]),
    (">=", &[Ordering::Greater, Ordering::Equal]),
    ("=", &[Ordering::Equal]),
    ("<", &[Ordering::Less]),
    (">", &[Ordering::Greater]),
];

/// Comparisons that must all hold, and the fields to aggregate.
#[derive(Clone, Debug)]
pub struct Query {
    filter: Vec<Comparison>,
    reduction: Option<Reduction>,
}

/// The fields to aggregate. Rows are always counted.
#[derive(Clone, Debug, Default)]
pub struct Reduction {
    /// The field to add up.
    pub sum: Option<String>,
    /// The field whose minimum is wanted.
    pub min: Option<String>,
    /// The field whose maximum is wanted.
    pub max: Option<String>,
    /// The field to rank keys by, and how many keys to keep.
    pub top: Option<(String, usize)>,
}

#[derive(Clone, Debug)]
struct Comparison {
    /// As the client wrote it, for warnings.
    text: String,
    /// The likely mistake in the constant.
    mistake: Option<&'static str>,
    field: String,
    accepts: &'static [Ordering],
    constant: Scalar<'static>,
}

#[derive(Clone, Debug)]
enum Scalar<'a> {
    Null,
    Flag(bool),
    Number(Decimal),
    Text(Cow<'a, [u8]>),
}

impl Query {
    /// Parses the comparisons, and checks the limits.
    pub fn new(filter: &[String], reduction: Option<Reduction>) -> Result<Self, Error> {
        if filter.len() > COMPARISONS_MAX {
            return Err(invalid(format!("a filter has at most {COMPARISONS_MAX} comparisons")));
        }
        if let Some(Reduction { sum, min, max, top }) = &reduction {
            if top.as_ref().is_some_and(|(_, keys)| *keys > TOP_MAX) {
                return Err(invalid(format!("an aggregate ranks at most {TOP_MAX} keys")));
            }
            let fields = [sum, min, max].into_iter().flatten();
            fields.chain(top.as_ref().map(|(by, _)| by)).try_for_each(|it| check_field(it))?;
        }
        let filter = filter.iter().map(|text| Comparison::parse(text)).collect::<Result<_, _>>()?;
        Ok(Self { filter, reduction })
    }

    /// Whether the result is an aggregate, and not rows.
    pub fn aggregates(&self) -> bool {
        self.reduction.is_some()
    }

    /// Adds a row to the aggregate, and returns whether it was counted. Call [`Query::finish`] after the last.
    ///
    /// Fails if a number to aggregate, or the sum, exceeds 128 bits or the range of floats.
    pub fn visit(
        &self,
        key: &[u8],
        value: &Value,
        aggregate: &mut Aggregate,
    ) -> Result<bool, Error> {
        let (mut matches, mut mismatch) = (true, None);
        for comparison in &self.filter {
            let Some(found) = Scalar::at(value, &comparison.field) else {
                aggregate.skipped += 1;
                return Ok(false);
            };
            matches &= comparison.holds(&found);
            if let (Some(stored), Some(wanted)) =
                (found.type_name(), comparison.constant.type_name())
                && stored != wanted
            {
                mismatch = Some((&comparison.text, stored, wanted));
            }
        }
        if let Some((text, stored, wanted)) = mismatch {
            // One example for each page is enough.
            if aggregate.incomparable == 0 {
                aggregate.warnings.push(format!(
                    "the comparison {text:?} needs {wanted}, but some rows have {stored} there: values of different \
                     types are unequal, and have no order"
                ));
            }
            aggregate.incomparable += 1;
        }
        if !matches {
            return Ok(false);
        }
        let Some(one) = self.reduce(key, value)? else {
            aggregate.skipped += 1;
            return Ok(false);
        };
        aggregate.try_merge(one).map(|()| true).map_err(|error| {
            let message = format!("at the key \"{}\", {}", key.escape_ascii(), error.message);
            Error { message, ..error }
        })
    }

    /// Completes the aggregate of a page.
    pub fn finish(&self, aggregate: &mut Aggregate) {
        let top = self.reduction.as_ref().and_then(|reduction| reduction.top.as_ref());
        aggregate.keep_top(top.map_or(0, |(_, keys)| *keys));
        for Comparison { text, mistake, .. } in &self.filter {
            aggregate.warnings.extend(mistake.map(|mistake| {
                format!(
                    "the constant of {text:?} is compared as text: {mistake}. If you mean text, put it in double quotes"
                )
            }));
        }
    }

    /// The aggregate of one row. `None` if it lacks a number.
    fn reduce(&self, key: &[u8], value: &Value) -> Result<Option<Aggregate>, Error> {
        let mut one = Aggregate::default();
        one.count = 1;
        let Some(Reduction { sum, min, max, top }) = &self.reduction else { return Ok(Some(one)) };
        let fields = [sum.as_ref(), min.as_ref(), max.as_ref(), top.as_ref().map(|(by, _)| by)];
        let mut numbers = [None; 4];
        for (index, field) in fields.into_iter().enumerate() {
            let Some(field) = field else { continue };
            // Each look-up is a pass over the value, and the fields are often the same.
            numbers[index] = match fields[..index].iter().position(|other| *other == Some(field)) {
                Some(earlier) => numbers[earlier],
                None => number_at(key, value, field)?,
            };
            if numbers[index].is_none() {
                return Ok(None);
            }
        }
        let [sum, min, max, rank] = numbers;
        (one.sum, one.min, one.max) = (sum.unwrap_or_default(), min, max);
        one.top.extend(rank.map(|rank| (key.to_vec(), rank)));
        Ok(Some(one))
    }
}

/// The number to aggregate from a field, if it has one.
fn number_at(key: &[u8], value: &Value, field: &str) -> Result<Option<Number>, Error> {
    let Some(Scalar::Number(decimal)) = Scalar::at(value, field) else { return Ok(None) };
    let number = decimal.number.ok_or_else(|| {
        invalid(format!(
            "the field {field:?} of the key \"{}\" does not fit into a signed 128-bit integer, so it cannot be \
             aggregated exactly: exclude the row with a filter",
            key.escape_ascii()
        ))
    })?;
    if !number.as_f64().is_finite() {
        let message = format!(
            "the field {field:?} of the key \"{}\" is beyond the range of 64-bit floats, so it cannot be \
             aggregated: exclude the row with a filter",
            key.escape_ascii()
        );
        return Err(Error::new(Reason::Overflow, message));
    }
    Ok(Some(number))
}

impl Comparison {
    /// The first operator ends the field, and `=>` or `<>` is a mistake. Such a constant can be a JSON string.
    fn parse(text: &str) -> Result<Self, Error> {
        if text.len() > TEXT_LEN_MAX {
            return Err(invalid(format!("a comparison has at most {TEXT_LEN_MAX} bytes")));
        }
        let (field, rest) = text.split_at(text.find(['=', '!', '<', '>']).unwrap_or(text.len()));
        let operator = OPERATORS.iter().find_map(|(name, accepts)| {
            Some((
                *accepts,
                rest.strip_prefix(name).filter(|rest| !rest.starts_with(['=', '<', '>']))?,
            ))
        });
        let (accepts, constant) = operator.ok_or_else(|| {
            invalid(format!(
                "the comparison {text:?} has no valid operator: write a field, one of = != < <= > >=, and a \
                 constant, such as '/total>100'. A shell needs the quotes"
            ))
        })?;
        let field = field.trim();
        check_field(field)?;
        let written = constant.trim();
        let constant = Scalar::parse(written.as_bytes()).into_owned();
        if matches!(&constant, Scalar::Number(number) if number.has_clamped_exponent()) {
            return Err(invalid(format!("the exponent in the comparison {text:?} is too large")));
        }
        let is_bare_text =
            matches!(&constant, Scalar::Text(parsed) if parsed.len() == written.len());
        let mistake = mistakes::in_text(written).filter(|_| is_bare_text);
        Ok(Self { text: text.to_owned(), mistake, field: field.to_owned(), accepts, constant })
    }

    fn holds(&self, found: &Scalar<'_>) -> bool {
        let ordering = match (found, &self.constant) {
            (Scalar::Null, Scalar::Null) => Ordering::Equal,
            (Scalar::Flag(a), Scalar::Flag(b)) => a.cmp(b),
            (Scalar::Number(a), Scalar::Number(b)) => a.compare(b),
            (Scalar::Text(a), Scalar::Text(b)) => a.cmp(b),
            // Values of different types are unequal, and have no order.
            _ => return self.accepts == [Ordering::Less, Ordering::Greater],
        };
        self.accepts.contains(&ordering)
    }
}

impl<'a> Scalar<'a> {
    /// Reads a JSON number, string, boolean or null. Anything else is text.
    fn parse(bytes: &'a [u8]) -> Self {
        let is_nested = matches!(bytes.trim_ascii_start().first(), Some(b'{' | b'['));
        let json = if is_nested { None } else { pointer::find(bytes, "") };
        json.and_then(Self::of_json).unwrap_or(Self::Text(bytes.into()))
    }

    /// Reads the text of one valid JSON value.
    fn of_json(json: &'a str) -> Option<Self> {
        Some(match json.as_bytes() {
            b"null" => Self::Null,
            b"true" => Self::Flag(true),
            b"false" => Self::Flag(false),
            [b'"', text @ .., b'"'] if !text.contains(&b'\\') => Self::Text(text.into()),
            [b'"', ..] => {
                Self::Text(serde_json::from_str::<String>(json).ok()?.into_bytes().into())
            }
            [b'[' | b'{', ..] => return None,
            _ => Self::Number(Decimal::parse(json)),
        })
    }

    /// Reads a field of a value.
    fn at(value: &'a Value, field: &str) -> Option<Self> {
        let (bytes, rest) = match (value, field) {
            (Value::Counter(Some(sum)), "") => {
                return Some(Self::Number(Decimal::parse(&sum.to_string())));
            }
            (Value::Flag(flag), "") => return Some(Self::Flag(*flag)),
            (Value::Register(Some(bytes)), _) => (bytes, field),
            (Value::Map(fields), _) => {
                let (name, rest) = pointer::split(field)?;
                let (_, bytes) = fields.iter().find(|(field, _)| field == name.as_bytes())?;
                (bytes, rest)
            }
            _ => return None,
        };
        match rest {
            "" => Some(Self::parse(bytes)),
            _ => Self::of_json(pointer::find(bytes, rest)?),
        }
    }

    /// `None` for null, which is usual among values of any type.
    fn type_name(&self) -> Option<&'static str> {
        match self {
            Self::Null => None,
            Self::Flag(_) => Some("a boolean"),
            Self::Number(_) => Some("a number"),
            Self::Text(_) => Some("text"),
        }
    }

    fn into_owned(self) -> Scalar<'static> {
        match self {
            Self::Null => Scalar::Null,
            Self::Flag(flag) => Scalar::Flag(flag),
            Self::Number(number) => Scalar::Number(number),
            Self::Text(text) => Scalar::Text(text.into_owned().into()),
        }
    }
}

fn check_field(field: &str) -> Result<(), Error> {
    if field.len() > TEXT_LEN_MAX {
        return Err(invalid(format!("a field has at most {TEXT_LEN_MAX} bytes")));
    }
    let is_escaped = field.split('~').skip(1).all(|rest| rest.starts_with(['0', '1']));
    if field.is_empty() || field.starts_with('/') && is_escaped {
        return Ok(());
    }
    Err(invalid(format!(
        "the field {field:?} is not a JSON pointer: begin it with /, and write ~ as ~0. Leave it empty for the \
         whole value"
    )))
}

fn invalid(message: String) -> Error {
    Error::new(Reason::ArgumentInvalid, message)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn register(text: &str) -> Value {
        Value::Register(Some(text.to_owned().into()))
    }

    /// Whether the value matches, or `None` if it is skipped.
    fn verdict(comparison: &str, value: &Value) -> Option<bool> {
        let (query, mut aggregate) =
            (Query::new(&[comparison.into()], None).unwrap(), Aggregate::default());
        let matches = query.visit(b"k", value, &mut aggregate).unwrap();
        (aggregate.skipped == 0).then_some(matches)
    }

    #[test]
    fn a_comparison_matches_fails_or_skips() {
        let order =
            register(r#"{"total": 120, "status": "a=b", "id": "7", "tags": ["x"], "a/b": null}"#);
        let map =
            Value::Map(vec![("age".into(), "41".into()), ("at".into(), r#"{"x": 1.5}"#.into())]);
        let cases = [
            ("/total>100", &order, Some(true)),
            ("/total <= 119.5", &order, Some(false)),
            ("/total=120.0", &order, Some(true)),
            ("/status=a=b", &order, Some(true)),
            ("/id=7", &order, Some(false)),
            ("/id!=7", &order, Some(true)),
            ("/id>=7", &order, Some(false)),
            ("/id=\"7\"", &order, Some(true)),
            ("/tags/0=x", &order, Some(true)),
            ("/a~1b=null", &order, Some(true)),
            ("/tags=x", &order, None),
            ("/none!=1", &order, None),
            ("/age>=41", &map, Some(true)),
            ("/at/x<2", &map, Some(true)),
            ("=1", &map, None),
            ("/total>1", &register("plain"), None),
            ("=plain", &register("plain"), Some(true)),
            (">9", &register("10"), Some(true)),
            ("=10", &register(" 10\n"), Some(true)),
            ("=10", &register("010"), Some(false)),
            ("=a", &register(r#""\u0061""#), Some(true)),
            ("<0", &Value::Counter(Some(-1)), Some(true)),
            (">9223372036854775807", &Value::Counter(Some(1 << 63)), Some(true)),
            ("=true", &Value::Flag(true), Some(true)),
            ("=a", &Value::Set(vec!["a".into()]), None),
            ("/0=1", &register(&"[".repeat(100_000)), None),
        ];
        for (comparison, value, expected) in cases {
            assert_eq!(verdict(comparison, value), expected, "{comparison}");
        }
    }

    #[test]
    fn a_filter_distinguishes_numbers_by_their_last_digit() {
        for start in ["8944500102198304820", "0.1000000000000000000", &"9".repeat(400)] {
            let (number, object) = (format!("{start}2"), format!(r#"{{"n": {start}2}}"#));
            let map = Value::Map(vec![
                ("n".into(), number.clone().into()),
                ("o".into(), object.clone().into()),
            ]);
            for (field, value) in
                [("", &register(&number)), ("/n", &register(&object)), ("/n", &map), ("/o/n", &map)]
            {
                for (operator, matching) in [(">", 1), ("=", 2), ("<", 3)] {
                    for last in 1..=3 {
                        let comparison = format!("{field}{operator}{start}{last}");
                        assert_eq!(
                            verdict(&comparison, value),
                            Some(last == matching),
                            "{comparison}"
                        );
                    }
                }
            }
        }
    }

    fn aggregate(values: &[&str]) -> Result<Aggregate, Error> {
        let whole = || Some(String::new());
        let reduction =
            Reduction { sum: whole(), min: whole(), max: whole(), top: Some((String::new(), 1)) };
        let (query, mut all) = (Query::new(&[], Some(reduction))?, Aggregate::default());
        for value in values {
            query.visit(b"k", &register(value), &mut all)?;
        }
        query.finish(&mut all);
        Ok(all)
    }

    #[test]
    fn an_aggregate_of_integers_is_exact_or_fails() {
        let all =
            aggregate(&["89445001021983048201", "89445001021983048202", "-0", "none"]).unwrap();
        assert_eq!((all.sum, all.skipped), (Number::Integer(178890002043966096403), 1));
        assert_eq!([all.max.unwrap(), all.top[0].1], [Number::Integer(89445001021983048202); 2]);
        let (least, most) = (i128::MIN.to_string(), i128::MAX.to_string());
        assert_eq!(aggregate(&[&least, &most]).unwrap().sum, Number::Integer(-1));
        for values in [[&*most, "1"], [&*least, "-1"], [&least[1..], "0"]] {
            assert_eq!(aggregate(&values).unwrap_err().reason, Reason::ArgumentInvalid);
        }
    }

    #[test]
    fn a_number_or_a_sum_beyond_the_range_of_floats_fails_and_names_the_key() {
        let endless = format!("1e{}", "9".repeat(50));
        let cases: [&[&str]; 5] = [
            &["1", "1e999"],
            &["-1e999"],
            &[&endless],
            &["1e308", "1e308", "-1e308", "-1e308"],
            &["-1e308", "-1e308"],
        ];
        for values in cases {
            let error = aggregate(values).unwrap_err();
            assert_eq!(error.reason, Reason::Overflow, "{values:?}");
            assert!(error.message.contains("key \"k\""), "{error}");
        }
        let finite = aggregate(&["1e308", "-1e308", "1e308", "1e-999"]).unwrap();
        assert_eq!((finite.sum, finite.count), (Number::Real(1e308), 4));
        assert_eq!(verdict("<1e308", &register(&endless)), Some(false));
        assert_eq!(verdict(">1e999", &register(&endless)), Some(true));
        assert!(Query::new(&[format!("<{endless}")], None).is_err());
    }

    #[test]
    fn a_malformed_query_is_rejected() {
        let long = format!("/a={}", "x".repeat(TEXT_LEN_MAX));
        let one = ["", "/total", "total>1", "/a!1", "/a==1", "/a=>1", "/a<>1", "/a~=1", &long]
            .map(|it| vec![it.into()]);
        for filter in one.into_iter().chain([vec!["=1".to_owned(); 9]]) {
            assert_eq!(Query::new(&filter, None).unwrap_err().reason, Reason::ArgumentInvalid);
        }
        for top in [("total".into(), 1), (String::new(), TOP_MAX + 1)] {
            assert!(
                Query::new(&[], Some(Reduction { top: Some(top), ..Reduction::default() }))
                    .is_err()
            );
        }
    }

    proptest! {
        #[test]
        fn an_aggregate_returns_a_float_with_its_stored_digits(real in prop::num::f64::NORMAL) {
            let stored = format!("{real:?}");
            prop_assert_eq!(aggregate(&[&stored]).unwrap().max.unwrap().to_string(), stored);
        }

        #[test]
        fn pages_add_up_to_the_whole(numbers in prop::collection::vec(prop::option::of(any::<i64>()), 0..40), size in 1usize..9) {
            let field = || Some("/n".to_owned());
            let reduction = Reduction { sum: field(), min: field(), max: field(), top: Some(("/n".into(), 3)) };
            let (query, mut whole) = (Query::new(&[], Some(reduction)).unwrap(), Aggregate::default());
            for page in numbers.chunks(size) {
                let mut part = Aggregate::default();
                for number in page {
                    query.visit(b"k", &register(&serde_json::json!({ "n": number }).to_string()), &mut part).unwrap();
                }
                query.finish(&mut part);
                whole.merge(part);
            }
            query.finish(&mut whole);
            let mut present: Vec<_> = numbers.iter().flatten().map(|number| i128::from(*number)).collect();
            present.sort_unstable();
            prop_assert_eq!((whole.count, whole.skipped), (present.len() as u64, (numbers.len() - present.len()) as u64));
            prop_assert_eq!(whole.sum, Number::Integer(present.iter().sum()));
            prop_assert_eq!(whole.min, present.first().copied().map(Number::Integer));
            prop_assert_eq!(whole.max, present.last().copied().map(Number::Integer));
            prop_assert!(whole.top.iter().map(|of| of.1).eq(present.into_iter().rev().take(3).map(Number::Integer)));
        }

        #[test]
        fn no_text_makes_the_parser_panic(comparison in "[/~01a=!<> \"é]{0,12}", value in "\\PC{0,12}") {
            match Query::new(&[comparison], None) {
                Ok(query) => _ = query.visit(b"k", &register(&value), &mut Aggregate::default()),
                Err(error) => prop_assert_eq!(error.reason, Reason::ArgumentInvalid),
            }
        }
    }
}
