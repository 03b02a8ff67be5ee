//! The `pin` of a scan, and the commands that nodes send each other for it. All of them are forwarded scans.
//!
//! ```text
//!   step │ id │ nodes
//! ```

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use latitude_consistency::Moment;
use latitude_directory::KeyspaceRecord;
use latitude_rpc::FromWire;
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::command::Operation as Wire;
use latitude_types::{Error, KeySpan, NodeId, RangeId, Reason};
use prost::Message as _;
use tokio::time::{Instant, sleep, timeout_at};

use super::{page_of, reply_with};
use crate::kv::{Kv, router};

/// Even a node that seems unreachable gets this long to reply.
const REPLY_WAIT_MIN: Duration = Duration::from_millis(100);
/// The longest encoding of a pin. It allows for 4,000 nodes.
const LEN_MAX: usize = 16 << 10;

/// The work that a command with a pin requests. Clients send only the first.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Step {
    /// Read a page on any node that has the pin.
    Page = 1,
    /// Start the histories of the local replicas, and report the time that each needs.
    Prepare,
    /// Pin the command's moment in the local replicas.
    Take,
    /// Read a page on this node.
    PageHere,
    Renew,
    Release,
}

impl Step {
    const ALL: [Self; 6] =
        [Self::Page, Self::Prepare, Self::Take, Self::PageHere, Self::Renew, Self::Release];
}

/// Names the pins of one long read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Pin {
    /// Random, so that it also differs from the ids before a restart.
    pub(super) id: u64,
    /// The nodes that may have a pin.
    pub(super) nodes: BTreeSet<NodeId>,
}

impl Pin {
    pub(super) fn encode(&self, step: Step) -> Bytes {
        let mut bytes = vec![step as u8];
        bytes.extend(self.id.to_be_bytes());
        bytes.extend(self.nodes.iter().flat_map(|node| node.0.to_be_bytes()));
        bytes.into()
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<(Step, Self), Error> {
        let parts = || {
            let (code, rest) = bytes.split_first().filter(|_| bytes.len() <= LEN_MAX)?;
            let step = Step::ALL.into_iter().find(|step| *step as u8 == *code)?;
            let (id, rest) = rest.split_first_chunk::<8>()?;
            let (nodes, rest) = rest.as_chunks::<4>();
            let nodes = nodes.iter().map(|node| NodeId(u32::from_be_bytes(*node))).collect();
            rest.is_empty().then(|| (step, Self { id: u64::from_be_bytes(*id), nodes }))
        };
        parts().ok_or_else(|| {
            let message = "the pin cannot be read: send the pin of an earlier reply unchanged, or an empty one";
            Error::new(Reason::ArgumentInvalid, message)
        })
    }

    /// The same command, as a step of this pin.
    pub(super) fn command(&self, step: Step, like: &v1::Command) -> v1::Command {
        with_scan(like, |scan| scan.pin = Some(self.encode(step)))
    }

    /// Renews or releases the pin on all its nodes, without waiting for their replies.
    pub(super) fn announce(&self, step: Step, kv: &Kv, keyspace: &KeyspaceRecord) {
        let scan = v1::Scan { pin: Some(self.encode(step)), ..v1::Scan::default() };
        let command = v1::Command { operation: Some(Wire::Scan(scan)), ..v1::Command::default() };
        let deadline = Instant::now() + kv.host.config.limits.default_timeout;
        for node in self.nodes.iter().filter(|node| kv.cluster.is_live(**node)) {
            let sent = call(kv, *node, command.clone(), keyspace, deadline);
            kv.host.tasks.spawn("pin", async move { drop(sent.await) });
        }
    }
}

/// The result of [`Step::Prepare`] or [`Step::Take`], on one node or on several.
#[derive(Default)]
pub(super) struct Report {
    /// The ranges that have completed the step, each with a time.
    pub(super) marks: Vec<v1::SpanMark>,
    /// The reason why another range has not.
    pub(super) error: Option<Error>,
    /// The moment for the next attempt, if a range was outside the cut. It names the missing leaders.
    pub(super) next: Option<Moment>,
}

impl Report {
    /// The reply is a page, whose warnings are the reason and the message of the error.
    pub(super) fn into_reply(self) -> v1::Reply {
        let texts = |error: Error| vec![error.reason.name().to_owned(), error.message];
        let warnings = self.error.map(texts).unwrap_or_default();
        let page = v1::ScanResult { marks: self.marks, warnings, ..v1::ScanResult::default() };
        let next = self.next.and_then(|moment| moment.encode().ok());
        let moment = next.map(|next| v1::MomentReply { moment: next.into(), ..Default::default() });
        v1::Reply { moment, ..reply_with(page) }
    }

    /// Adds the reply of a node.
    pub(super) fn add(&mut self, reply: Result<v1::Reply, Error>) {
        let next = reply.as_ref().ok().and_then(|reply| reply.moment.as_ref());
        if let Some(next) = next.and_then(|next| Moment::decode(&next.moment).ok()) {
            self.add_next(next);
        }
        match reply.as_ref().map(page_of) {
            Ok(Some(page)) => {
                self.marks.extend(page.marks.iter().cloned());
                self.marks.sort_by(|a, b| a.start.cmp(&b.start));
                if let [reason, message] = &page.warnings[..] {
                    let reason = Reason::from_name(reason).unwrap_or(Reason::ReplicaBehind);
                    self.error = Some(Error::new(reason, message.clone()));
                }
            }
            Ok(None) => {}
            Err(error) => self.error = Some(error.clone()),
        }
    }

    pub(super) fn add_next(&mut self, moment: Moment) {
        match &mut self.next {
            Some(next) => next.join(&moment),
            None => self.next = Some(moment),
        }
    }

    /// The first key of a span that no [added](Self::add) mark covers.
    pub(super) fn first_gap<'a>(&'a self, span: &'a KeySpan) -> Option<&'a [u8]> {
        let mut reached = span.start();
        for mark in &self.marks {
            if &mark.start[..] > reached {
                break;
            }
            reached = reached.max(mark.end.as_deref()?);
        }
        span.end().is_none_or(|end| reached < end).then_some(reached)
    }
}

pub(super) fn scan_of(command: &v1::Command) -> Option<&v1::Scan> {
    match &command.operation {
        Some(Wire::Scan(scan)) => Some(scan),
        Some(Wire::Query(query)) => query.scan.as_ref(),
        _ => None,
    }
}

/// A copy of a command, with a change to its scan.
pub(super) fn with_scan(command: &v1::Command, change: impl FnOnce(&mut v1::Scan)) -> v1::Command {
    let mut command = command.clone();
    match &mut command.operation {
        Some(Wire::Scan(scan)) => change(scan),
        Some(Wire::Query(query)) => change(query.scan.get_or_insert_default()),
        _ => {}
    }
    command
}

/// Runs a step on a node, which may be this one. It fails once that node is unreachable.
pub(super) fn call(
    kv: &Kv,
    node: NodeId,
    mut command: v1::Command,
    keyspace: &KeyspaceRecord,
    deadline: Instant,
) -> BoxFuture<'static, Result<v1::Reply, Error>> {
    let (kv, keyspace) = (kv.clone(), keyspace.clone());
    Box::pin(async move {
        let now = Instant::now();
        command.timeout_ms = (deadline.saturating_duration_since(now).as_millis() as u32).max(1);
        (command.keyspace, command.keyspace_id) = (keyspace.name.clone(), keyspace.id.0);
        (command.no_forward, command.session_slot) = (true, 0);
        if kv.cluster.node() == Ok(node) {
            let request = router::parse(&kv.cluster, command.clone(), &keyspace, now)?;
            return super::read(&kv, &command, &request, &keyspace, now).await;
        }
        let unreachable = || Error::new(Reason::Unreachable, format!("{node} is unreachable"));
        let given_up = async {
            sleep(REPLY_WAIT_MIN).await;
            drop(timeout_at(deadline, kv.cluster.until_unreachable(node)).await);
        };
        let sent =
            kv.cluster.peers.forward(node, RangeId(0), command.encode_to_vec().into(), false);
        let reply = tokio::select! {
            biased;
            reply = sent => reply.map_err(|_| unreachable())?,
            () = given_up => return Err(unreachable()),
        };
        let reply = v1::Reply::decode(reply).map_err(|_| unreachable())?;
        match reply.result {
            Some(v1::reply::Result::Error(wire)) => Err(Error::from_wire(wire)?),
            _ => Ok(reply),
        }
    })
}

#[cfg(test)]
mod fuzz {
    use super::*;

    #[test]
    fn any_pin_is_decoded_or_rejected() {
        let pin = Pin { id: 7, nodes: [NodeId(1), NodeId(300)].into() };
        latitude_kit::fuzz::fuzz([pin.encode(Step::Page).to_vec()], |bytes| {
            let Ok((step, pin)) = Pin::decode(bytes) else { return false };
            assert_eq!(Pin::decode(&pin.encode(step)), Ok((step, pin)));
            true
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_gap_is_the_first_key_that_no_node_has() {
        let gap = |marks: &[(&'static str, Option<&'static str>)], end: Option<&str>| {
            let mut all = Report::default();
            for (start, end) in marks {
                let (start, end) = (Bytes::from(*start), end.map(Bytes::from));
                let marks = vec![v1::SpanMark { start, end, ..Default::default() }];
                all.add(Ok(Report { marks, ..Report::default() }.into_reply()));
            }
            let span = KeySpan::new(b"c", end.map(str::as_bytes)).unwrap();
            all.first_gap(&span).map(|key| String::from_utf8_lossy(key).into_owned())
        };
        assert_eq!(gap(&[], None).as_deref(), Some("c"));
        assert_eq!(gap(&[("m", None), ("", Some("g"))], None).as_deref(), Some("g"));
        assert_eq!(gap(&[("m", None), ("", Some("g"))], Some("g")), None);
        assert_eq!(gap(&[("m", None), ("d", Some("g")), ("", Some("m"))], None), None);
    }

    #[test]
    fn a_pin_survives_its_encoding_and_other_bytes_are_rejected() {
        let pin = Pin { id: 7, nodes: [NodeId(1), NodeId(300)].into() };
        for step in Step::ALL {
            assert_eq!(Pin::decode(&pin.encode(step)), Ok((step, pin.clone())));
        }
        let whole = pin.encode(Step::Page);
        for bytes in [&whole[..8], &whole[..whole.len() - 1], &[0; 9], &[1; LEN_MAX + 1]] {
            assert_eq!(Pin::decode(bytes).unwrap_err().reason, Reason::ArgumentInvalid);
        }
    }
}
