//! Makes messages safe to print. They quote files, keys and arguments, which can contain passwords, terminal
//! control sequences, or megabytes of text.

use clap::error::{ContextKind, ContextValue, ErrorKind};

use crate::text::one_line;

const HIDDEN: &str = "***";

/// Hides passwords, and escapes control characters other than line feeds and tabs.
pub(crate) fn printable(message: &str) -> String {
    let mut shown = String::with_capacity(message.len());
    for character in hide_passwords(message).chars() {
        if character.is_control() && !matches!(character, '\n' | '\t') {
            shown += &one_line(character.encode_utf8(&mut [0; 4]).as_bytes());
        } else {
            shown.push(character);
        }
    }
    shown
}

/// Hides the password of each `scheme://user:password@host`. A password can contain any character, so it is taken to
/// end at the last `@` of its line.
pub(crate) fn hide_passwords(message: &str) -> String {
    let hide = |rest: &str| {
        let (login, _) = rest.split('\n').next()?.rsplit_once('@')?;
        let (user, _) = login.split_once(':')?;
        let is_user = !user.contains([' ', '/']);
        is_user.then(|| format!("{user}:{HIDDEN}{}", &rest[login.len()..]))
    };
    let mut parts = message.split("://");
    let first = parts.next().map(ToString::to_string);
    let rest = parts.map(|part| hide(part).unwrap_or_else(|| part.to_string()));
    first.into_iter().chain(rest).collect::<Vec<_>>().join("://")
}

/// Cuts the middle out of a text of more than `max` characters.
pub(crate) fn shorten(text: &str, max: usize) -> String {
    if text.chars().nth(max).is_none() {
        return text.to_string();
    }
    let head: String = text.chars().take(max / 2).collect();
    let tail = text.char_indices().nth_back(max / 2).map_or("", |(at, _)| &text[at..]);
    format!("{head}…{tail}")
}

/// The start of a key, cell or column name, escaped and on one line.
pub(crate) fn excerpt(bytes: &[u8]) -> String {
    const SHOWN: usize = 64;
    // A character has at most four bytes.
    let start = one_line(&bytes[..bytes.len().min(4 * (SHOWN + 1))]);
    match start.char_indices().nth(SHOWN) {
        Some((end, _)) => format!("{}…", &start[..end]),
        None => start,
    }
}

/// Quotes the words of a command for a Unix shell, without its passwords.
pub(crate) fn command_line(words: &[String]) -> String {
    const FLAG: &str = "--login-password";
    let shown = words.iter().enumerate().map(|(at, word)| {
        let word = match word.split_once('=') {
            Some((FLAG, _)) => format!("{FLAG}={HIDDEN}"),
            _ if at > 0 && words[at - 1] == FLAG => HIDDEN.to_string(),
            _ => hide_passwords(word),
        };
        shlex::try_quote(&word).map_or_else(|_| one_line(word.as_bytes()), Into::into)
    });
    shown.collect::<Vec<_>>().join(" ")
}

/// The text of a parser's error or help, without colours and passwords.
pub(crate) fn of_parser(error: &clap::Error) -> String {
    let mut text = error.render().to_string();
    // A list such as --to is split at commas, so a rejected URL can end in the middle of its password.
    if error.kind() == ErrorKind::ValueValidation
        && let Some(ContextValue::String(value)) = error.get(ContextKind::InvalidValue)
        && let Some((scheme, _)) = value.split_once("://")
    {
        let hidden = format!("{scheme}://…");
        text = text.replace(&format!("{value:?}"), &format!("{hidden:?}")).replace(value, &hidden);
    }
    hide_passwords(&text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_password_of_a_url_is_hidden() {
        for (message, shown) in [
            ("'latitude://ada:p@ s/:@h:1/k' is bad", "'latitude://ada:***@h:1/k' is bad"),
            ("a://b:1@c and d://e:2@f\ng@h", "a://b:***@c and d://e:***@f\ng@h"),
            ("latitude://ada@h:1/k", "latitude://ada@h:1/k"),
            ("http://h/a: not by a@b", "http://h/a: not by a@b"),
        ] {
            assert_eq!(hide_passwords(message), shown);
        }
    }

    #[test]
    fn a_command_is_shown_without_its_passwords() {
        let words =
            "get --url latitude://a:secret@h --login-password secret --login-password=secret";
        let line = command_line(&words.split(' ').map(String::from).collect::<Vec<_>>());
        assert!(line.contains("latitude://a:***@h") && !line.contains("secret"), "{line}");
    }

    #[test]
    fn quoted_text_is_escaped_and_short() {
        assert_eq!(printable("a\x1b[2J\r\n\tb\u{9b}"), "a\\x1b[2J\\r\n\tb\\xc2\\x9b");
        assert_eq!(excerpt(b"a\nb\xff"), "a\\nb\\xff");
        assert_eq!(excerpt("é".repeat(999).as_bytes()), format!("{}…", "é".repeat(64)));
        assert_eq!(shorten("äbcdefghï", 4), "äb…ghï");
        assert_eq!(shorten("abcd", 4), "abcd");
    }
}
