//! Joins the parts in which a node sends a large frame.

use bytes::Bytes;
use latitude_rpc::MESSAGE_LEN_MAX;
use latitude_types::{Error, Reason, Result};
use prost::Message;

/// The parts of the current frame so far.
#[derive(Default)]
pub(crate) struct Parts(Vec<u8>);

impl Parts {
    /// Adds a part, and returns the frame after its last one.
    pub(crate) fn join<F: Message + Default>(
        &mut self,
        part: &[u8],
        is_last: bool,
    ) -> Result<Option<F>> {
        if self.0.len() + part.len() > MESSAGE_LEN_MAX {
            return Err(malformed("it is too long"));
        }
        self.0.extend_from_slice(part);
        if !is_last {
            return Ok(None);
        }
        let joined = Bytes::from(std::mem::take(&mut self.0));
        F::decode(joined).map(Some).map_err(|error| malformed(&error.to_string()))
    }
}

fn malformed(problem: &str) -> Error {
    Error::new(Reason::Unreachable, format!("a node sent an invalid frame in parts: {problem}"))
}

#[cfg(test)]
mod tests {
    use latitude_rpc::pb::v1::ReplyFrame;

    use super::*;

    #[test]
    fn endless_or_malformed_parts_are_rejected() {
        assert!(Parts::default().join::<ReplyFrame>(&[0xff], true).is_err());
        let mut parts = Parts(vec![0; MESSAGE_LEN_MAX]);
        assert!(parts.join::<ReplyFrame>(&[0], false).is_err());
    }
}
