//! Hides the range bounds that lie outside a user's keys. A split can choose any stored key as a bound.

use latitude_directory::{Directory, Intent, RangeRecord};
use latitude_types::{KeySpan, KeyspaceId};

use super::Principal;

/// The spans in which the principal may see bounds, in order and disjoint. `None`: it may see all.
pub(crate) fn visible_spans(
    principal: &Principal,
    keyspace: &str,
    directory: &Directory,
) -> Option<Vec<KeySpan>> {
    let users = directory.users();
    let name = principal.user().filter(|name| !users.allows(name, Intent::Monitor))?;
    let roles = users.roles_of(name).filter(|role| role.allows(Intent::Locate { keyspace }));
    let mut prefixes: Vec<&[u8]> = roles.map(|role| &role.prefix[..]).collect();
    prefixes.sort_unstable();
    prefixes.dedup_by(|later, earlier| later.starts_with(earlier));
    let sees_all = prefixes.first().is_some_and(|prefix| prefix.is_empty());
    (!sees_all).then(|| prefixes.into_iter().map(KeySpan::prefix).collect())
}

/// The ranges of a keyspace, cut to the visible spans. A range may have several parts.
///
/// The result covers all keys: each gap is listed as a part of a neighbouring range. So a client has a route for a
/// forbidden key, and gets `PERMISSION_DENIED` for it. The result does not depend on the request, because a client could
/// otherwise find a hidden bound by bisection.
pub(crate) fn cut_ranges<'a>(
    directory: &'a Directory,
    keyspace: KeyspaceId,
    visible: &'a [KeySpan],
) -> Vec<(&'a RangeRecord, KeySpan)> {
    let mut parts: Vec<(&RangeRecord, KeySpan)> = Vec::new();
    for span in visible {
        for range in directory.ranges_in(keyspace, span) {
            let Some(part) = range.span.intersection(span) else { continue };
            let covered_to = parts.last().and_then(|(_, last)| last.end()).unwrap_or_default();
            let gap = KeySpan::new(covered_to, Some(part.start()));
            parts.extend(gap.into_iter().chain([part]).map(|part| (&**range, part)));
        }
    }
    let rest =
        parts.last().and_then(|(range, last)| Some((*range, KeySpan::new(last.end()?, None)?)));
    parts.extend(rest);
    parts
}
