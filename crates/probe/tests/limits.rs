//! The numbers in `docs/reference/limits.md` equal the constants in the code.
//!
//! In the column `limit`, a comment follows each number, as in `4 KiB<!--types/src/key.rs:KEY_LEN_MAX-->`. It names a
//! file below `crates`, and a constant or a field's default. `NAME.1` is the second part of a tuple or a range.
//! The test reads the source, because most of these constants are private.
//!
//! The table of known limitations also has measured figures, so a number there needs no comment.

use crate::repository::read;

const PAGE: &str = "docs/reference/limits.md";

/// The heading that follows the known limitations.
const SIZES: &str = "\n## Keys and values\n";

/// The value of the only number in a text, such as `to 1,024 KiB`.
fn shown(text: &str) -> Option<u64> {
    let text = text.replace(',', "");
    let numbers: Vec<u64> = text.split(' ').filter_map(|word| word.parse().ok()).collect();
    let [number] = numbers[..] else { return None };
    Some(match text.rsplit(' ').next()? {
        "KiB" => number << 10,
        "MiB" => number << 20,
        _ => number,
    })
}

/// The value of a constant, or else of the first field with this name and a number.
fn defined(source: &str, name: &str) -> Option<u64> {
    let (name, part) = name.split_once('.').unwrap_or((name, "0"));
    let Some(expression) = constant(source, name) else {
        let field = format!(" {name}: ");
        return source.split(&field).find_map(|rest| evaluate(source, rest.split_once(',')?.0));
    };
    let expression = expression.trim_start_matches("Duration::from_secs").replace("..=", ",");
    let parts =
        expression.strip_prefix('(').map_or(&expression[..], |rest| rest.trim_end_matches(')'));
    evaluate(source, parts.split(',').nth(part.parse().ok()?)?)
}

fn constant<'a>(source: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = source.split_once(&format!("const {name}:"))?;
    Some(rest.split_once('=')?.1.split_once(";\n")?.0.trim())
}

/// Evaluates shifts and products of integers and of the lengths of constant strings.
fn evaluate(source: &str, expression: &str) -> Option<u64> {
    if let Some((value, bits)) = expression.split_once("<<") {
        return Some(evaluate(source, value)? << evaluate(source, bits)?);
    }
    let factor = |text: &str| match text.strip_suffix(".len()") {
        Some(name) => Some(constant(source, name)?.split('"').nth(1)?.len() as u64),
        None => text.replace('_', "").parse::<u64>().ok(),
    };
    expression.split('*').map(str::trim).map(factor).product()
}

/// Checks one number with its comment, or the text after the last comment of a cell.
fn check(piece: &str) -> Result<(), String> {
    let Some((text, place)) = piece.split_once("<!--") else {
        let has_number = piece.contains(|c: char| c.is_ascii_digit());
        return if has_number { Err(format!("`{piece}` names no constant")) } else { Ok(()) };
    };
    let (file, name) = place.split_once(':').ok_or_else(|| format!("{place} is not FILE:NAME"))?;
    match defined(&read(&format!("crates/{file}")), name) {
        Some(value) if Some(value) == shown(text) => Ok(()),
        Some(value) => Err(format!("{place} is {value}, not `{text}`")),
        None => Err(format!("{place} is missing, or is no simple number")),
    }
}

/// The cells of the column `limit`, split after each comment.
fn pieces(tables: &str) -> impl Iterator<Item = &str> {
    tables.lines().filter_map(|line| line.split('|').nth(2)).flat_map(|cell| cell.split("-->"))
}

#[test]
fn every_limit_equals_its_constant() {
    let page = read(PAGE);
    let (known, sizes) = page.split_once(SIZES).expect("the page has this heading");
    assert!(sizes.matches("-->").count() > 40, "{sizes}");
    let pieces = pieces(known).filter(|piece| piece.contains("<!--")).chain(pieces(sizes));
    let wrong: Vec<_> = pieces.filter_map(|piece| check(piece).err()).collect();
    assert!(wrong.is_empty(), "{PAGE}:\n{}", wrong.join("\n"));
}

#[test]
fn a_wrong_or_unchecked_number_is_found() {
    let key = |text: &str| check(&format!("{text}<!--types/src/key.rs:KEY_LEN_MAX"));
    assert_eq!((key("4 KiB"), key("4,096 bytes")), (Ok(()), Ok(())));
    for result in [key("4 MiB"), key("1 to 4,096"), check("4"), check("4<!--types/src/key.rs:NONE")]
    {
        assert!(result.is_err());
    }
}
