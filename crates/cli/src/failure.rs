//! The errors of commands, printed as text or JSON with a reason, a message and a hint.

use std::io;

use latitude_backup::Damage;
use latitude_types::{Error, Kind, Outcome, Reason};
use serde_json::json;

use crate::exit::Exit;
use crate::message::hide_passwords;
use crate::output::{Format, Output};

/// The error of a command.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// A request failed, in the cluster or in the client library.
    #[error(transparent)]
    Request(#[from] Error),
    /// The command line is invalid.
    #[error("{0}")]
    Usage(String),
    /// The command line is invalid, and the correction is known.
    #[error("{message}")]
    UsageWithHint {
        /// The problem.
        message: String,
        /// The remedy.
        hint: String,
    },
    /// The configuration is invalid.
    #[error("{0}")]
    Config(String),
    /// The node of `latitude start` did not start, or stopped with an error.
    #[error("{}", with_causes(.error))]
    Node {
        /// The cause.
        error: anyhow::Error,
        /// The remedy, if one is known.
        hint: Option<&'static str>,
    },
    /// The directory or bucket of a backup failed.
    #[error("{0}")]
    BackupStorage(String),
    /// A file of a backup is missing, truncated or altered.
    #[error(transparent)]
    BackupDamaged(Damage),
    /// Writing the output failed.
    #[error("the output cannot be written: {0}")]
    Output(#[from] io::Error),
    /// Any other local failure.
    #[error("{}", with_causes(.0))]
    Other(#[from] anyhow::Error),
}

impl From<latitude_backup::Error> for Failure {
    fn from(error: latitude_backup::Error) -> Self {
        match error {
            latitude_backup::Error::Cluster(error) => Self::Request(error),
            latitude_backup::Error::Refused(message) => Self::Usage(message),
            latitude_backup::Error::Storage(message) => Self::BackupStorage(message),
            latitude_backup::Error::Damaged(damage) => Self::BackupDamaged(damage),
        }
    }
}

impl Failure {
    /// The exit code of the command.
    pub fn exit(&self) -> Exit {
        match self {
            Self::Request(error) => Exit::of(error),
            Self::Usage(_) | Self::UsageWithHint { .. } | Self::Config(_) => Exit::Refused,
            Self::BackupStorage(_) => Exit::Unavailable,
            Self::BackupDamaged(_) => Exit::Refused,
            // The reader closed the pipe, as in `latitude scan | head`.
            Self::Output(error) if error.kind() == io::ErrorKind::BrokenPipe => Exit::Success,
            Self::Output(_) | Self::Node { .. } | Self::Other(_) => Exit::Fault,
        }
    }

    /// Prints the failure to stderr, and returns the exit code.
    pub fn report(&self, output: &mut Output<'_>) -> Exit {
        let exit = self.exit();
        if exit != Exit::Success {
            let line = match output.format() {
                Format::Text => self.text(),
                Format::Json => self.json().to_string(),
            };
            // A failure to write to stderr cannot be reported.
            let _ = output.error_line(&line);
        }
        exit
    }

    fn text(&self) -> String {
        let mut text = match self {
            Self::Request(error) => {
                let mut text = format!("error: {}: {}", error.reason, error.message);
                let missing = error.missing_quorum.as_ref().map(ToString::to_string);
                if let Some(missing) = missing.filter(|missing| !text.contains(missing)) {
                    text += &format!(" ({missing})");
                }
                text
            }
            other => format!("error: {other}"),
        };
        if let Some(hint) = self.hint() {
            text += &format!("\nhint: {hint}");
        }
        text
    }

    fn json(&self) -> serde_json::Value {
        let mut error = match self {
            Self::Request(error) => {
                let mut object = json!({
                    "reason": error.reason.name(),
                    "outcome": match error.outcome {
                        Outcome::NotApplied => "not_applied",
                        Outcome::Unknown => "unknown",
                    },
                    "message": error.message,
                });
                if let Some(wait) = error.retry_after {
                    object["retry_after_ms"] = json!(wait.as_millis() as u64);
                }
                if let Some(leader) = &error.leader {
                    object["leader"] = json!({ "range": leader.range, "node": leader.node });
                }
                if error.is_keyspace_full {
                    object["keyspace_full"] = json!(true);
                }
                if let Some(missing) = &error.missing_quorum {
                    object["missing_quorum"] = json!({
                        "range": missing.range,
                        "needed": missing.needed,
                        "silent_nodes": missing.silent,
                    });
                }
                object
            }
            Self::Usage(message) | Self::UsageWithHint { message, .. } => {
                json!({ "reason": "USAGE", "message": message })
            }
            Self::BackupStorage(message) => {
                json!({ "reason": "BACKUP_STORAGE", "message": message })
            }
            Self::BackupDamaged(damage) => {
                json!({ "reason": "BACKUP_DAMAGED", "message": damage.to_string(), "file": damage.file })
            }
            Self::Config(message) => json!({ "reason": "CONFIG", "message": message }),
            Self::Output(_) | Self::Node { .. } | Self::Other(_) => {
                json!({ "reason": "LOCAL", "message": self.to_string() })
            }
        };
        error["exit_code"] = json!(self.exit().code());
        if let Some(hint) = self.hint() {
            error["hint"] = json!(hint);
        }
        for field in ["message", "hint"] {
            if let Some(serde_json::Value::String(text)) = error.get_mut(field) {
                *text = hide_passwords(text);
            }
        }
        json!({ "error": error })
    }

    /// The remedy, if the message does not already contain it.
    fn hint(&self) -> Option<String> {
        let error = match self {
            Self::Request(error) => error,
            Self::UsageWithHint { hint, .. } => return Some(hint.clone()),
            Self::BackupDamaged(_) => {
                let hint = "`latitude backup verify` names all damaged files; a moment before them, or in another \
                            chain, can still be restored with --at";
                return Some(hint.into());
            }
            Self::Node { hint, .. } => return hint.map(ToString::to_string),
            _ => return None,
        };
        if error.may_have_applied() {
            return Some(
                "the write may have been applied, or may still be: check the result before you retry"
                    .to_string(),
            );
        }
        let hint = match error.reason {
            _ if error.has_remedy || error.is_keyspace_full => return None,
            Reason::Unreachable => {
                "check that a node is running at that address; choose another with --to, or start one with `latitude \
                 start`"
            }
            Reason::NotInitialized => {
                "initialize the cluster: run `latitude init` once, against any node"
            }
            Reason::TypeMismatch => {
                "each keyspace has one type (see `latitude admin keyspace list`): choose another keyspace with \
                 --keyspace, or create one with `latitude admin keyspace create NAME --type TYPE`"
            }
            Reason::ValueTooLarge => {
                "split the value over several keys; `latitude admin keyspace set NAME --value-limit 8MiB` allows a \
                 single value of up to 8 MiB"
            }
            Reason::PositionInvalid | Reason::PositionForeign => {
                "start a new watch with --initial: omit --from, or remove the position file"
            }
            Reason::LevelUnimplemented => "use --level strict",
            Reason::PlacementUnsatisfiable => "list the nodes with `latitude admin nodes`",
            Reason::TokenInvalid | Reason::TokenForeign | Reason::TokenFromFuture => {
                "start a new session: use another --session file, or remove this one"
            }
            Reason::SessionReset => {
                "repeat the command if it may miss earlier writes: it then uses a new session"
            }
            Reason::NoQuorum => "check which nodes are reachable with `latitude admin nodes`",
            Reason::DeadlinePast | Reason::DeadlineExceeded => {
                "the request had no effect; check which nodes are reachable with `latitude admin nodes`, or raise \
                 --timeout"
            }
            Reason::DiskFull => {
                "make room on the node's disk (see `df` and `df -i`); reads still work"
            }
            Reason::Internal => "this is a bug in Latitude: please report it with the node's log",
            _ => match error.kind() {
                Kind::Redirect | Kind::Unavailable | Kind::Exhausted => match error.retry_after {
                    Some(wait) => {
                        return Some(format!(
                            "the request had no effect; retry in {} ms",
                            wait.as_millis()
                        ));
                    }
                    None => "the request had no effect; retry",
                },
                _ => return None,
            },
        };
        Some(hint.to_string())
    }
}

/// Formats an error with its causes, except those that its message already contains.
fn with_causes(error: &anyhow::Error) -> String {
    let mut text = error.to_string();
    for cause in error.chain().skip(1).map(ToString::to_string) {
        if !text.contains(&cause) {
            text += &format!(": {cause}");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use latitude_types::{LeaderHint, MissingQuorum, NodeId, RangeId};

    use super::*;

    fn report(failure: impl Into<Failure>, format: Format) -> (Exit, String) {
        let (mut out, mut err) = (Vec::new(), Vec::new());
        let exit = failure.into().report(&mut Output::new(format, &mut out, &mut err));
        assert!(out.is_empty(), "errors must not go to stdout");
        (exit, String::from_utf8(err).unwrap())
    }

    #[test]
    fn a_text_error_has_reason_message_and_hint() {
        let error = Error::new(Reason::TooManyRequests, "the node has 4096 requests in flight")
            .retry_after(Duration::from_millis(40));
        assert_eq!(
            report(error, Format::Text),
            (
                Exit::Unavailable,
                "error: TOO_MANY_REQUESTS: the node has 4096 requests in flight\nhint: the request had no effect; \
                 retry in 40 ms\n"
                    .to_string()
            )
        );
    }

    #[test]
    fn an_unknown_outcome_overrides_other_hints() {
        let (exit, text) =
            report(Error::unknown(Reason::Unreachable, "the connection broke"), Format::Text);
        assert_eq!(exit, Exit::OutcomeUnknown);
        assert!(text.contains("the write may have been applied"), "{text}");
    }

    #[test]
    fn a_json_error_is_one_line_with_every_detail() {
        let error = Error {
            leader: Some(LeaderHint { range: RangeId(7), node: NodeId(2) }),
            missing_quorum: Some(MissingQuorum {
                range: RangeId(7),
                needed: 2,
                silent: vec![NodeId(1), NodeId(3)],
            }),
            ..Error::new(Reason::NoQuorum, "two of three do not answer")
        };
        let (_, text) = report(error, Format::Json);
        assert_eq!(text.lines().count(), 1);
        let value: serde_json::Value = serde_json::from_str(&text).unwrap();
        assert_eq!(
            value["error"],
            json!({
                "reason": "NO_QUORUM",
                "outcome": "not_applied",
                "message": "two of three do not answer",
                "leader": { "range": 7, "node": 2 },
                "missing_quorum": { "range": 7, "needed": 2, "silent_nodes": [1, 3] },
                "exit_code": 3,
                "hint": "check which nodes are reachable with `latitude admin nodes`",
            })
        );
    }

    #[test]
    fn details_and_causes_are_not_repeated() {
        let missing = MissingQuorum { range: RangeId(7), needed: 2, silent: vec![NodeId(1)] };
        let message = format!("not answered: {missing}");
        let error =
            Error { missing_quorum: Some(missing), ..Error::new(Reason::NoQuorum, message) };
        let (_, text) = report(error, Format::Text);
        assert_eq!(text.matches("range r7 needs").count(), 1, "{text}");
        let full = io::Error::from(io::ErrorKind::StorageFull);
        let error = anyhow::anyhow!("inner").context(format!("it cannot be done: {full}"));
        let (_, text) = report(error, Format::Text);
        assert_eq!(text, format!("error: it cannot be done: {full}: inner\n"));
    }

    #[test]
    fn a_message_with_a_remedy_gets_no_hint() {
        let error = Error::new(Reason::Unreachable, "nothing listens at tls.certificate.example");
        assert!(report(error.clone(), Format::Text).1.contains("\nhint: "));
        assert!(!report(error.with_remedy(), Format::Text).1.contains("\nhint: "));
    }

    #[test]
    fn a_closed_pipe_is_not_a_failure() {
        let gone = io::Error::from(io::ErrorKind::BrokenPipe);
        assert_eq!(report(gone, Format::Text), (Exit::Success, String::new()));
        let full = io::Error::from(io::ErrorKind::StorageFull);
        assert_eq!(report(full, Format::Text).0, Exit::Fault);
    }

    #[test]
    fn a_wrong_command_line_exits_like_a_wrong_request() {
        let (exit, text) = report(Failure::Usage("the value is missing".into()), Format::Text);
        assert_eq!((exit, text.as_str()), (Exit::Refused, "error: the value is missing\n"));
    }
}
