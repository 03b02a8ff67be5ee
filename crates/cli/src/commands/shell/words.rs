//! Splits a line into words as a Unix shell does, but refuses it if that would drop a character which is probably data.

use crate::failure::Failure;

/// The characters that a backslash may escape outside quotes.
const ESCAPED: [char; 6] = [' ', '\t', '\'', '"', '\\', '#'];

/// The previous character, outside quotes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum After {
    Space,
    Text,
    /// An escape, or the `=` of a flag. A quote may open here.
    Joint,
    ClosingQuote,
}

pub(super) fn split(line: &str) -> Result<Vec<String>, Failure> {
    check(line).map_err(|(what, example)| {
        Failure::Usage(format!("{what}: to keep it, put the whole word in quotes, as in {example}"))
    })?;
    shlex::split(line).ok_or_else(|| {
        Failure::Usage("the line has an unclosed quote, or ends with a backslash".to_string())
    })
}

/// The error names the character that would be lost, and has an example of a quoted word.
fn check(line: &str) -> Result<(), (&'static str, &'static str)> {
    let quote = ("a quote inside a word would be dropped", r#"'{"a":1}' or "it's""#);
    let (mut rest, mut after, mut is_flag_name) = (line.chars().peekable(), After::Space, false);
    while let Some(next) = rest.next() {
        after = match (after, next) {
            (_, ' ' | '\t' | '\n') => After::Space,
            (After::Space, '#') => {
                let is_comment = line.trim_start().starts_with('#')
                    || rest.peek().is_none_or(|next| next.is_whitespace());
                let lost = ("a word that begins with # would be a comment", "'#ff8800'");
                return if is_comment { Ok(()) } else { Err(lost) };
            }
            (_, '\\') => match rest.next() {
                Some(escaped) if !ESCAPED.contains(&escaped) => {
                    return Err(("a backslash would be dropped", r"'D:\reports'"));
                }
                _ => After::Joint,
            },
            (After::Text, '\'' | '"') => return Err(quote),
            (_, '\'' | '"') => {
                while let Some(inside) = rest.next().filter(|inside| *inside != next) {
                    if (next, inside) == ('"', '\\') {
                        rest.next();
                    }
                }
                After::ClosingQuote
            }
            (After::ClosingQuote, _) => return Err(quote),
            (After::Space, _) => {
                is_flag_name = next == '-' && rest.peek() == Some(&'-');
                After::Text
            }
            (After::Text, '=') if std::mem::take(&mut is_flag_name) => After::Joint,
            _ => After::Text,
        };
        is_flag_name &= after == After::Text;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deliberate_quotes_escapes_and_comments_work() {
        for (line, words) in [
            (r#"'a b' "c d" e\ f "" # a "comment"#, &["a b", "c d", "e f", ""][..]),
            (
                r#"'{"a":1}' "it's" 'it'\''s' "\"" 'hq\ada'"#,
                &[r#"{"a":1}"#, "it's", "it's", "\"", r"hq\ada"],
            ),
            (
                r#"--value='a b' "D:\reports" a#b \#c #"#,
                &["--value=a b", r"D:\reports", "a#b", "#c"],
            ),
            (r"  #it's a\comment", &[]),
        ] {
            assert_eq!(split(line).unwrap(), words, "{line}");
        }
    }

    #[test]
    fn a_line_that_would_lose_a_character_is_refused_with_an_example() {
        for (line, example) in [
            (r"delete hq\ada", r"'D:\reports'"),
            (r"put k \\server\share", r"'D:\reports'"),
            (r#"put k {"theme":"dark"}"#, r#"'{"a":1}'"#),
            ("set add names o'neil d'arcy", r#""it's""#),
            (r#"count '' --where /n="5""#, r#"'{"a":1}'"#),
            (r#"count '' --where=/n="5""#, r#"'{"a":1}'"#),
            (r#"put k "Blue"paint"#, r#"'{"a":1}'"#),
            ("set add tags news #rust", "'#ff8800'"),
        ] {
            let Err(Failure::Usage(message)) = split(line) else { panic!("{line} is accepted") };
            assert!(message.contains(example), "{line}: {message}");
        }
    }
}
