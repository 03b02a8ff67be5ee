//! Local writes that first read their key: a touch, and an edit with a report.
//!
//! Each is an ordinary read and then an ordinary local write in one session. So the write depends on the value that
//! was read, and this node has the causes of that value.

use bytes::Bytes;
use futures::future::BoxFuture;
use latitude_consistency::{Plan, Route, Token};
use latitude_range::{Edit, Op, Touched};
use latitude_rpc::pb::v1;
use latitude_rpc::{FromWire, ToWire};
use latitude_types::{Error, Key, Level, Reason, WriteTime};

use super::local::order::Check;
use crate::host::clock::with_deadline;
use crate::kv::request::{Operation, Request};
use crate::kv::router::serve_boxed;
use crate::kv::serve::{Answer, Serving};

impl Serving<'_> {
    pub(crate) fn reads_first(&self) -> bool {
        match self.request.operation.as_write() {
            Some((_, Op::Touch(_), _)) => true,
            Some((_, Op::Edit(edit), _)) => edit.report,
            _ => false,
        }
    }

    /// Boxed, so that the futures of other requests stay small.
    pub(crate) fn read_then_write(&self) -> BoxFuture<'_, Result<Answer, Error>> {
        match self.request.operation.as_write() {
            Some((key, Op::Touch(_), _)) => Box::pin(self.local_touch(key)),
            Some((key, Op::Edit(edit), _)) => Box::pin(self.reporting_edit(key, edit)),
            _ => Box::pin(std::future::ready(Err(unexpected()))),
        }
    }

    /// A touch carries the value, which no causal reader may see before its causes. So it is causal at both local
    /// levels. An eventual one runs in a new session, and does not wait for the dependencies of its own.
    async fn local_touch(&self, key: &Key) -> Result<Answer, Error> {
        let (cluster, level) = (&self.kv.cluster, self.request.plan.level);
        let mut session = Token::new(cluster.id().ok_or_else(|| cluster.not_joined())?);
        match &self.request.session {
            Some(own) if level == Level::Causal => session.clone_from(own),
            Some(own) => session.observe_clock(own.clock()),
            None => {}
        }
        let mut request = self.request.clone();
        request.plan.level = Level::Causal;
        (request.session, request.session_is_implicit) = (Some(session), false);

        let mut answer = self.causal_touch(key, &mut request).await?;
        if request.receipt != v1::ReceiptDetail::None {
            answer.receipt.level_given = level.to_wire();
            answer.receipt.covers_session &= level == Level::Causal;
        }
        match (self.session(), answer.session.as_mut()) {
            (Some(own), Some(session)) if level == Level::Eventual => session.join(&own)?,
            (Some(_), _) => {}
            (None, _) => answer.session = None,
        }
        Ok(answer)
    }

    async fn causal_touch(&self, key: &Key, request: &mut Request) -> Result<Answer, Error> {
        let unwritten = |read: Answer, exists| Answer {
            result: v1::reply::Result::Touch(v1::TouchResult { exists }),
            ..read
        };
        let mut read = self.read_for(key, request).await?;
        let v1::reply::Result::Get(got) = &read.result else { return Err(unexpected()) };
        let Some((value, version)) = got.value.clone().zip(got.version.clone()) else {
            return Ok(unwritten(read, false));
        };
        let version = WriteTime::from_wire(&version)?;
        if let Some(own) = request.id {
            Check::of(self.request).against(&own.id, version)?;
        }
        // A touch loses to a later put, like any write. Otherwise its retry would change the expiry of that put.
        if request.id.is_some_and(|own| WriteTime::of_local_write(&own.id) < version) {
            read.receipt.superseded = self.wants_full_receipt();
            return Ok(unwritten(read, true));
        }
        if let Operation::Write { op, .. } = &mut request.operation {
            *op = Op::Touch(Some(Box::new(Touched { version, value })));
        }
        let mut written = self.write_after_read(request, &[]).await?;
        written.receipt.version = read.receipt.version;
        Ok(written)
    }

    async fn reporting_edit(&self, key: &Key, edit: &Edit) -> Result<Answer, Error> {
        use v1::typed_value::Value;
        let mut names: Vec<Bytes> = edit.names().cloned().collect();
        names.sort_unstable();
        let mut request = self.request.clone();
        request.part = Some(names.into());
        let v1::reply::Result::GetPart(part) = self.read_for(key, &mut request).await?.result
        else {
            return Err(unexpected());
        };
        let found: Vec<Bytes> = match part.found.and_then(|found| found.value) {
            Some(Value::Set(set)) => set.elements,
            Some(Value::Map(map)) => map.fields.into_iter().map(|field| field.field).collect(),
            _ => return Err(unexpected()),
        };
        let existed: Vec<bool> =
            edit.names().map(|name| found.binary_search(name).is_ok()).collect();
        self.write_after_read(&request, &existed).await
    }

    /// Reads the key at the level of a write, and continues the write's session.
    async fn read_for(&self, key: &Key, write: &mut Request) -> Result<Answer, Error> {
        let level = write.plan.level;
        let route = if level == Level::Causal { Route::CausalRead } else { Route::EventualRead };
        let mut read = Box::new(write.clone());
        read.operation = Operation::Get { key: key.clone() };
        (read.plan, read.id, read.staleness_max) = (Plan { level, route }, None, None);
        let answer = serve_boxed(self.kv, self.handle, &read, self.started).await?;
        write.session.clone_from(&answer.session);
        Ok(answer)
    }

    async fn write_after_read(&self, request: &Request, existed: &[bool]) -> Result<Answer, Error> {
        if let Some(session) = &request.session {
            // The origin timestamp must be above the dependencies that the read has added (INV-2).
            with_deadline(self.give_up_at(), self.kv.host.clock.admit_session(session.clock()))
                .await?;
        }
        let serving = Serving { request, ..*self };
        Box::pin(serving.local_write(existed)).await
    }
}

fn unexpected() -> Error {
    Error::new(Reason::Internal, "the read before a write does not match its operation")
}
