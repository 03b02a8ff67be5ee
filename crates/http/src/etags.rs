//! The lists of ETags in `If-Match` and `If-None-Match`.

use latitude_types::WriteTime;

#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Etags {
    /// `*`
    Any,
    Versions(Vec<WriteTime>),
}

impl Etags {
    /// Omits a tag that is no version, because it matches nothing. A proxy that compresses a value makes its tag weak,
    /// but the tag still names one version.
    pub(crate) fn parse(header: &str) -> Self {
        let tags = header.split(',').map(str::trim);
        if tags.clone().any(|tag| tag == "*") {
            return Self::Any;
        }
        let texts = tags.map(|tag| tag.trim_start_matches("W/").trim_matches('"'));
        Self::Versions(texts.filter_map(WriteTime::parse).collect())
    }

    /// Whether an existing key matches. Only a register has an ETag.
    pub(crate) fn matches(&self, etag: Option<WriteTime>) -> bool {
        match self {
            Self::Any => true,
            Self::Versions(versions) => etag.is_some_and(|etag| versions.contains(&etag)),
        }
    }
}
