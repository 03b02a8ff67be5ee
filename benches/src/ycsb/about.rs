//! The metadata that a reader needs to repeat a run or to compare it with another.

use serde_json::{Value as Json, json};

use super::latitude::RecordType;
use super::records::{FIELD_BYTES, FIELDS};

/// When and how a run was started.
#[derive(Clone, Debug)]
pub struct Invocation {
    /// The start time, in RFC 3339.
    pub date: String,
    /// The command line, without passwords.
    pub command: String,
}

/// The description of a run.
#[derive(Clone, Debug)]
pub(crate) struct About {
    pub(crate) invocation: Invocation,
    /// The version that a node of the first Latitude cluster reports; `None` if only etcd was measured.
    pub(crate) version: Option<String>,
    pub(crate) records: u64,
    pub(crate) record_type: RecordType,
}

impl About {
    /// Names and values, for text and HTML.
    pub(crate) fn fields(&self) -> [(&'static str, String); 5] {
        let updates = match self.record_type {
            RecordType::Register => {
                format!(
                    "write all {FIELDS} fields (for YCSB's default of one field, use --record map)"
                )
            }
            RecordType::Map => "write one field".to_string(),
        };
        [
            ("date", self.invocation.date.clone()),
            (
                "version",
                self.version
                    .as_ref()
                    .map_or_else(|| "-".into(), |version| format!("Latitude {version}")),
            ),
            ("command", self.invocation.command.clone()),
            (
                "records",
                format!("{}, each with {FIELDS} fields of {FIELD_BYTES} bytes", self.records),
            ),
            ("updates", updates),
        ]
    }

    pub(crate) fn json(&self) -> Json {
        json!({
            "date": self.invocation.date,
            "version": self.version,
            "command": self.invocation.command,
            "records": self.records,
            "updates_write_all_fields": self.record_type == RecordType::Register,
        })
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(crate) fn about() -> About {
        let invocation = Invocation {
            date: "2024-02-29T12:34:56.789Z".to_string(),
            command: "latitude bench ycsb --report '<b>'".to_string(),
        };
        About {
            invocation,
            version: Some("1.2.3".to_string()),
            records: 500,
            record_type: RecordType::Register,
        }
    }
}
