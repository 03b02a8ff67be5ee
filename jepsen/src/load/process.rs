//! One process of the load: runs operations one at a time, and records them.

use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use anyhow::{Result, ensure};
use latitude_checker::history::{Extras, MicroOp, Value};
use latitude_client::{Duplicate, Level, Proof, Session};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep, sleep_until};

use super::transport::{Completion, Seen, Transport, read};
use super::workload::Behaviour;
use super::{Phase, Shared};

/// The average number of operations after which a process releases its session.
const OPERATIONS_PER_SESSION: u32 = 40;

/// The pause after an error over plain gRPC. A node that cannot serve fails at once, so the process would
/// spin.
const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(20);

/// The configuration of a process.
pub(super) struct Role {
    pub transport: Transport,
    /// The region or node to record in the history.
    pub location: String,
    pub behaviour: Behaviour,
    /// A fixed level. If `None`, `behaviour` chooses the level.
    pub level: Option<Level>,
    pub only_reads: bool,
    /// The minimum interval between the starts of two operations.
    pub pause: Duration,
}

/// A session and its process in the history.
pub(super) struct Caller {
    process: u64,
    session: Session,
    /// The process whose session the next operation continues.
    token_from: Option<u64>,
}

/// The options of an operation.
#[derive(Clone, Copy)]
pub(super) struct OperationOptions<'a> {
    pub transport: &'a Transport,
    pub location: &'a str,
    pub level: Level,
    pub is_final: bool,
}

impl Shared {
    pub(super) fn nanos(&self) -> u64 {
        self.started.elapsed().as_nanos() as u64
    }

    pub(super) fn new_caller(&self) -> Caller {
        let (process, session) = (self.recorder.process(), Session::new());
        Caller { process, session, token_from: None }
    }

    /// Runs one operation after another, chosen by the seed.
    pub(super) async fn process(self: Arc<Self>, role: Role, seed: u64) -> Result<()> {
        let Role { transport, location, behaviour, only_reads, pause, .. } = &role;
        let mut random = SmallRng::seed_from_u64(seed);
        let mut caller = self.new_caller();
        // Remember the last value of each key, so that some conditional writes succeed.
        let mut known = vec![(String::new(), Seen::default()); self.keys.len()];
        while !self.stop.load(Ordering::SeqCst) {
            let began = Instant::now();
            let at = random.random_range(0..self.keys.len());
            let (key, seen) = &mut known[at];
            if *key != self.keys.at(at) {
                (*key, *seen) = (self.keys.at(at), Seen::default());
            }
            let level = role.level.unwrap_or_else(|| self.workload.level(*behaviour, &mut random));
            let is_paused = is_local(level) && !self.target.allows_local_writes();
            let micro_op = match *only_reads || is_paused {
                true => read(key, Value::Absent),
                false => {
                    let number = self.value_next.fetch_add(1, Ordering::SeqCst);
                    self.workload.next(key, number, &seen.value, level, &mut random)
                }
            };
            let level = match (behaviour, &micro_op) {
                (Behaviour::LocalEventualReads, MicroOp::Read { .. }) => Level::Eventual,
                _ => level,
            };
            let options = OperationOptions { transport, location, level, is_final: false };
            let is_delete = matches!(micro_op, MicroOp::Delete { .. });
            let is_answered = self.run(options, &mut caller, micro_op, seen).await?;
            if self.workload.fills(&seen.value, is_delete && is_answered, &mut random) {
                self.keys.replace(at, key);
            }
            if !is_answered && matches!(transport, Transport::Node(..)) {
                sleep(PAUSE_AFTER_ERROR).await;
            }
            let is_stuck = *behaviour == Behaviour::Local && !is_answered;
            let is_long = !only_reads && random.random_ratio(1, OPERATIONS_PER_SESSION);
            if is_stuck || is_long {
                self.change_session(&mut caller, *behaviour)?;
            }
            if !pause.is_zero() {
                sleep_until(began + *pause).await;
            }
        }
        Ok(())
    }

    /// Releases the session, so that another process can resume it. A roaming process then resumes the oldest
    /// released session from its token.
    fn change_session(&self, caller: &mut Caller, behaviour: Behaviour) -> Result<()> {
        let mut released = self.released.lock().unwrap_or_else(PoisonError::into_inner);
        // A session without operations has no token to release.
        if caller.token_from.is_none()
            && let Some(token) = caller.session.token()
        {
            released.push((caller.process, token));
        }
        *caller = self.new_caller();
        if behaviour == Behaviour::Roaming && released.len() > self.workload.clients() / 2 {
            let (process, token) = released.remove(0);
            caller.session = token.parse()?;
            caller.token_from = Some(process);
        }
        Ok(())
    }

    /// Runs and records one operation. Returns `false` if it ended with an error. After an unknown outcome
    /// the caller continues as a new process, with the session state of the last reply.
    pub(super) async fn run(
        &self,
        options: OperationOptions<'_>,
        caller: &mut Caller,
        micro_op: MicroOp,
        seen: &mut Seen,
    ) -> Result<bool> {
        let extras = Extras {
            node: Some(options.location.to_owned()),
            level: Some(options.level.name().to_owned()),
            token_from: caller.token_from.take(),
            is_final: options.is_final,
            ..Extras::default()
        };
        self.resumed_sessions.fetch_add(u64::from(extras.token_from.is_some()), Ordering::SeqCst);
        let phase = self.phase.load(Ordering::SeqCst);
        let process = caller.process;
        self.recorder.invoke(process, self.nanos(), vec![micro_op.clone()], extras)?;
        let session = &mut caller.session;
        let ended = options
            .transport
            .execute(self.workload, options.level, session, &micro_op, seen)
            .await?;
        let now = self.nanos();
        match ended {
            Completion::Ok { done, version, context, receipt } => {
                *seen = Seen { value: after(&done, &seen.value), context };
                self.count_local_write(options, phase, &done);
                let proof = receipt.as_ref().and_then(|receipt| receipt.proof);
                if proof == Some(Proof::ClosedTime) {
                    self.by_closed_time.fetch_add(1, Ordering::SeqCst);
                }
                if receipt.as_ref().and_then(|receipt| receipt.duplicate) == Some(Duplicate::Yes) {
                    self.deduplicated.fetch_add(1, Ordering::SeqCst);
                }
                let receipt = receipt.map(|receipt| receipt.to_string().into());
                let extras = Extras { version, receipt, ..Extras::default() };
                self.recorder.ok(process, now, vec![done], extras)?;
                self.ok[phase].fetch_add(1, Ordering::SeqCst);
                self.target.on_success();
            }
            Completion::Mismatch { version } => {
                *seen = Seen::default();
                let extras = Extras { version, ..Extras::default() };
                match micro_op {
                    // In the history an append has no condition.
                    MicroOp::Append { .. } => {
                        self.recorder.fail(process, now, Extras::default())?
                    }
                    _ => self.recorder.mismatch(process, now, extras)?,
                };
            }
            Completion::Failed(error) => {
                let extras =
                    Extras { receipt: Some(error.to_string().into()), ..Extras::default() };
                let is_final = options.is_final;
                ensure!(!is_final, "a final read failed after the fault ended: {error}");
                if error.may_have_applied() {
                    caller.process = self.recorder.info(process, now, extras)?;
                    caller.token_from = Some(process);
                } else {
                    self.recorder.fail(process, now, extras)?;
                }
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn count_local_write(&self, options: OperationOptions<'_>, phase: usize, done: &MicroOp) {
        let is_write = !matches!(done, MicroOp::Read { .. });
        if is_local(options.level) && is_write && phase == Phase::During as usize {
            let taken = self.local_writes_during_fault.get(options.location);
            taken.inspect(|taken| _ = taken.fetch_add(1, Ordering::SeqCst));
        }
    }
}

fn is_local(level: Level) -> bool {
    matches!(level, Level::Causal | Level::Eventual)
}

/// The value of a key after an operation, as far as its client knows.
fn after(done: &MicroOp, seen: &Value) -> Value {
    match (done, seen) {
        (MicroOp::Read { value, .. }, _) => value.clone(),
        (
            MicroOp::Write { value, .. }
            | MicroOp::PutIfAbsent { value, .. }
            | MicroOp::CompareAndSet { to: value, .. },
            _,
        ) => Value::Integer(*value),
        (MicroOp::Append { value, .. }, Value::List(list)) => {
            Value::List(list.iter().copied().chain([*value]).collect())
        }
        (MicroOp::Append { value, .. }, _) => Value::List(vec![*value]),
        _ => Value::Absent,
    }
}
