//! Keeps the reads of one run of a function at one moment. `MomentReply` in `latitude.proto` has the protocol.

use std::sync::Arc;

use bytes::Bytes;
use latitude_rpc::pb::v1;
use latitude_types::{Error, Level, NodeId, Reason, Result};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::api::client::Inner;
use crate::api::run::{Call, Served};
use crate::model::answer::unexpected_reply;
use crate::model::session::Session;
use crate::model::written_keys::WrittenKeys;

/// The moment of one run. A function that only reads *requires* it. A transaction uses it only while all replies are
/// exact, and otherwise continues with ordinary reads, which its commit checks.
#[derive(Debug)]
pub(crate) struct Moment {
    pub(crate) level: Level,
    pub(crate) is_required: bool,
    /// Held by the read that lets a node choose the moment.
    choosing: tokio::sync::Mutex<()>,
    state: Mutex<State>,
    /// For a transaction: the keys that its session has written since the run began.
    written_keys: Option<Arc<Mutex<WrittenKeys>>>,
}

#[derive(Debug, Clone, Default)]
struct State {
    /// Empty until a node has chosen the moment.
    opaque: Bytes,
    /// The first node that has served a read. Another one may lack the rows of the moment.
    node: Option<NodeId>,
    /// Whether the run cannot continue at this moment. `opaque` then belongs to the next run.
    is_lost: bool,
}

impl Moment {
    pub(crate) fn required(level: Level) -> Self {
        let (choosing, state) = Default::default();
        Self { level, is_required: true, choosing, state, written_keys: None }
    }

    pub(crate) fn optional(session: &Session) -> Self {
        let written_keys = Some(session.begin_record());
        Self { is_required: false, written_keys, ..Self::required(Level::Strict) }
    }

    /// The moment for the next run, if a node has requested one.
    pub(crate) fn successor(&self) -> Option<Self> {
        let state = self.state.lock().clone();
        state.is_lost.then(|| Self {
            state: Mutex::new(State { is_lost: false, ..state }),
            ..Self::required(self.level)
        })
    }

    pub(crate) fn is_lost(&self) -> bool {
        self.state.lock().is_lost
    }

    /// Continues a transaction with ordinary reads.
    pub(crate) fn abandon(&self) {
        self.state.lock().is_lost |= !self.is_required;
    }

    /// Abandons a transaction's moment before a read that includes a write of its own session. That also holds for a
    /// key that the run has read already: only the check notices that its value is old.
    pub(crate) fn abandon_if(&self, is_written: impl FnOnce(&WrittenKeys) -> bool) {
        if self.written_keys.as_ref().is_some_and(|written| is_written(&written.lock())) {
            self.abandon();
        }
    }

    pub(crate) fn opaque(&self) -> Bytes {
        self.state.lock().opaque.clone()
    }

    pub(crate) fn node(&self) -> Option<NodeId> {
        self.state.lock().node
    }

    pub(crate) fn note_node(&self, node: NodeId) {
        self.state.lock().node.get_or_insert(node);
    }

    pub(super) async fn read(
        &self,
        client: &Inner,
        call: &Call<'_>,
        started: Instant,
        deadline: Instant,
    ) -> Result<Served> {
        let choosing = self.choosing.lock().await;
        let choosing = self.opaque().is_empty().then_some(choosing);
        if !self.is_lost() {
            let served = client.run_at_level(call, started, deadline, false).await?;
            if self.accept(&served.reply)? {
                return Ok(served);
            }
            self.abandon();
        }
        drop(choosing);
        if self.is_required {
            let message = "this run of the function is discarded, and another one follows: pass this error on";
            return Err(Error::new(Reason::ArgumentInvalid, message));
        }
        let keyspace = call.keyspace.clone().with_moment(None);
        let ordinary = Call { keyspace: &keyspace, target: call.target.clone(), ..*call };
        client.run(&ordinary, started, deadline).await
    }

    /// Takes the moment of a reply, and returns whether the function may see its result.
    fn accept(&self, reply: &v1::Reply) -> Result<bool> {
        let echo = reply.moment.as_ref().ok_or_else(|| unexpected_reply("read", false))?;
        let mut state = self.state.lock();
        if !state.is_lost {
            state.opaque = echo.moment.clone();
            state.is_lost = echo.run_again || !(self.is_required || echo.exact);
        }
        Ok(!(echo.run_again || (self.is_required && state.is_lost)))
    }
}
