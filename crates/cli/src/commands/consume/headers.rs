//! The headers of a webhook's requests, and `Retry-After` in its responses.

use std::path::Path;
use std::time::{Duration, SystemTime};

use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, USER_AGENT};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc2822;

use crate::failure::Failure;
use crate::input;

const AGENT: &str = concat!("latitude/", env!("CARGO_PKG_VERSION"));
const FILE_LEN_MAX: usize = 64 << 10;
/// The headers that describe each single request.
const RESERVED: [&str; 4] =
    ["content-length", "transfer-encoding", "latitude-consumer", "latitude-signature"];

/// The headers of all requests: the values of `--header`, and defaults for those that it does not set.
pub(super) fn parse(flags: &[String]) -> Result<HeaderMap, Failure> {
    // A header may contain a secret, so errors do not repeat it.
    let invalid = |why: &str| Failure::Usage(format!("--header cannot be used: {why}"));
    let mut headers = HeaderMap::new();
    let mut add = |line: &str| {
        let (name, value) =
            header(line).ok_or_else(|| invalid("write it as 'Name: value', in one line"))?;
        if RESERVED.contains(&name.as_str()) {
            return Err(invalid(&format!("{name} is set automatically")));
        }
        headers.try_append(name, value).map(drop).map_err(|_| invalid("there are too many"))
    };
    for flag in flags {
        let Some(path) = flag.strip_prefix('@') else {
            add(flag)?;
            continue;
        };
        let text = input::text_file(Path::new(path), FILE_LEN_MAX)
            .map_err(|error| invalid(&format!("{path} cannot be read: {error}")))?;
        text.lines().filter(|line| !line.trim().is_empty()).try_for_each(&mut add)?;
    }
    headers.entry(USER_AGENT).or_insert(HeaderValue::from_static(AGENT));
    headers.entry(CONTENT_TYPE).or_insert(HeaderValue::from_static("application/x-ndjson"));
    Ok(headers)
}

fn header(line: &str) -> Option<(HeaderName, HeaderValue)> {
    let (name, value) = line.split_once(':')?;
    Some((name.parse().ok()?, value.trim().parse().ok()?))
}

/// The pause that a `Retry-After` header requests, as seconds or as a date.
pub(super) fn retry_after(value: &HeaderValue, now: SystemTime) -> Option<Duration> {
    let text = value.to_str().ok()?;
    match text.parse() {
        Ok(seconds) => Some(Duration::from_secs(seconds)),
        Err(_) => {
            SystemTime::from(OffsetDateTime::parse(text, &Rfc2822).ok()?).duration_since(now).ok()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_a_number_of_seconds_or_a_date() {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(10);
        for (text, seconds) in [
            ("120", Some(120)),
            ("Thu, 01 Jan 1970 00:01:00 GMT", Some(50)),
            ("Thu, 01 Jan 1970 00:00:01 GMT", None),
            ("-1", None),
        ] {
            let pause = retry_after(&HeaderValue::from_static(text), now);
            assert_eq!(pause, seconds.map(Duration::from_secs), "{text}");
        }
    }

    #[test]
    fn a_bad_header_is_refused_without_showing_its_value() {
        for flag in ["s3cret", "a b: s3cret", "a: s3cret\r\nb: c", "Content-Length: 1", "@/absent"]
        {
            let error = parse(&[flag.into()]).unwrap_err().to_string();
            assert!(error.contains("--header") && !error.contains("s3cret"), "{error}");
        }
        assert_eq!(parse(&["User-Agent: mine".into()]).unwrap()[USER_AGENT], "mine");
    }
}
