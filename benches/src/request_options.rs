//! The options that clients send with each request.

use std::fmt;

use latitude_client::{Keyspace, Level, ReceiptDetail, Session};

/// The consistency level, session use and receipt detail of requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RequestOptions {
    /// The consistency level.
    pub level: Level,
    /// Whether all operations of a client share a session. Otherwise each has its own.
    pub in_session: bool,
    /// The level of detail of receipts. Without receipts, the serving node is unknown.
    pub receipt: ReceiptDetail,
}

impl RequestOptions {
    /// Creates a client with these options.
    pub(crate) fn client(self, keyspace: &Keyspace) -> Keyspace {
        let keyspace = keyspace.clone().with_level(self.level).with_receipt(self.receipt);
        if self.in_session { keyspace.with_session(Session::new()) } else { keyspace }
    }

    /// The receipt detail as spelled on the command line.
    pub(crate) fn receipt_name(self) -> &'static str {
        match self.receipt {
            ReceiptDetail::None => "none",
            ReceiptDetail::Short => "short",
            ReceiptDetail::Full => "full",
        }
    }
}

/// Formats as `sequential in sessions`. The receipt detail appears only if it is not the default.
impl fmt::Display for RequestOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.level)?;
        if self.in_session {
            f.write_str(" in sessions")?;
        }
        match self.receipt {
            ReceiptDetail::Short => Ok(()),
            _ => write!(f, ", receipts {}", self.receipt_name()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_non_default_options_are_displayed() {
        let request_options =
            |level, in_session, receipt| RequestOptions { level, in_session, receipt }.to_string();
        assert_eq!(request_options(Level::Strict, false, ReceiptDetail::Short), "strict");
        assert_eq!(
            request_options(Level::Sequential, true, ReceiptDetail::Short),
            "sequential in sessions"
        );
        assert_eq!(
            request_options(Level::Strict, false, ReceiptDetail::None),
            "strict, receipts none"
        );
    }
}
