//! Chooses the initial range boundaries of a new keyspace.

use crate::Unsatisfiable;

/// The maximum number of ranges in a new keyspace: one per prefix of two letters or digits.
pub const SPLIT_RANGES_MAX: usize = SYMBOLS.len() * SYMBOLS.len();

/// The digits and letters, in byte order.
const SYMBOLS: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

/// Returns the `ranges − 1` boundaries between `ranges` ranges, in strictly ascending order. Each boundary is
/// two bytes long. A single range has none.
///
/// The boundaries divide the two-character alphanumeric prefixes `00` to `zz` into equal parts. This roughly
/// suits keys that start with a hash or a random id in hexadecimal, base 32 or base 62, and does not suit
/// other keys. The best boundaries are known only once there is data. Until then, this is better than one
/// range.
///
/// # Errors
///
/// Fails if `ranges` is zero or above [`SPLIT_RANGES_MAX`].
pub fn split_points(ranges: usize) -> Result<Vec<Vec<u8>>, Unsatisfiable> {
    if ranges == 0 || ranges > SPLIT_RANGES_MAX {
        return Err(Unsatisfiable {
            message: format!(
                "a new keyspace must have 1 to {SPLIT_RANGES_MAX} ranges, not {ranges}"
            ),
        });
    }
    let point = |i| {
        // i < ranges, so the prefix is valid. ranges ≤ prefixes, so each i gets a different prefix.
        let prefix = i * SPLIT_RANGES_MAX / ranges;
        vec![SYMBOLS[prefix / SYMBOLS.len()], SYMBOLS[prefix % SYMBOLS.len()]]
    };
    Ok((1..ranges).map(point).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_symbols_are_in_the_order_of_their_bytes() {
        assert!(SYMBOLS.is_sorted());
    }

    #[test]
    fn split_points_ascend_and_range_sizes_differ_by_at_most_one_prefix() {
        for ranges in (1..200).chain([1000, 3843, SPLIT_RANGES_MAX]) {
            let points = split_points(ranges).unwrap();
            assert_eq!(points.len(), ranges - 1);
            assert!(points.is_sorted_by(|a, b| a < b));
            let number = |point: &Vec<u8>| {
                point.iter().fold(0, |n, byte| {
                    n * SYMBOLS.len() + SYMBOLS.iter().position(|symbol| symbol == byte).unwrap()
                })
            };
            let mut edges = vec![0];
            edges.extend(points.iter().map(number));
            edges.push(SPLIT_RANGES_MAX);
            let sizes: Vec<_> = edges.windows(2).map(|pair| pair[1] - pair[0]).collect();
            let (least, most) = (sizes.iter().min().unwrap(), sizes.iter().max().unwrap());
            assert!(most - least <= 1 && *least > 0);
        }
    }
}
