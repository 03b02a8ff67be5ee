//! Encodes a list of results while the connection sends it. JSON can be six times as long as the values in it.

use bytes::Bytes;
use serde_json::Value as Json;

/// A chunk ends with the result that takes it beyond this length.
const CHUNK_LEN: usize = 1 << 20;

/// The remaining parts of a body.
pub type Chunks = Box<dyn Iterator<Item = Bytes> + Send>;

/// Returns the first chunk of `{"results": [...]}`, and the others if there are any.
pub(crate) fn list(
    mut results: impl ExactSizeIterator<Item = Json> + Send + 'static,
) -> (Bytes, Option<Chunks>) {
    let first = chunk(b"{\"results\":[".to_vec(), &mut results);
    if results.len() == 0 {
        return (first, None);
    }
    let next = move || (results.len() > 0).then(|| chunk(Vec::new(), &mut results));
    (first, Some(Box::new(std::iter::from_fn(next))))
}

fn chunk(mut text: Vec<u8>, results: &mut impl ExactSizeIterator<Item = Json>) -> Bytes {
    while text.len() < CHUNK_LEN
        && let Some(result) = results.next()
    {
        serde_json::to_writer(&mut text, &result).expect("a vector accepts any JSON");
        text.extend((results.len() > 0).then_some(b','));
    }
    if results.len() == 0 {
        text.extend(b"]}\n");
    }
    text.into_boxed_slice().into()
}
