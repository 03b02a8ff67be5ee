//! Draws the requests of a round, and records their results. The caller sends them, each to one node and without retries.

use super::{Change, End, Round, Shape, Shown, Step};
use crate::Level;
use crate::rng::Rng;

/// The possible numbers of random turns after the first read. In a short round, few requests wait for a slow link.
const RANDOM_TURNS: [usize; 5] = [0, 0, 6, 12, 22];
/// A round ends with a remove, an add and three copies. No later write hides their effect from the final read.
const LAST_TURNS: usize = 5;
/// A copy repeats one of this many latest writes.
const RECENT_WRITES: usize = 4;

/// One request. A copy or a retry differs from the first attempt only in its node.
#[derive(Clone, Debug)]
pub struct Request {
    /// The node that receives it, from 1.
    pub node: u32,
    /// The requested level.
    pub level: Level,
    /// `None` for a read.
    pub change: Option<Change>,
    /// The session's token.
    pub token: Vec<u8>,
    /// The client of a write's id.
    pub client: [u8; 16],
    /// The birth of a write's id.
    pub birth: u64,
    /// The index of a write's step. It is unique for the client, and is also the value of a put.
    pub step: usize,
    session: usize,
    role: Role,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Role {
    First,
    /// A first attempt whose reply the session does not get.
    Lost,
    Retry,
    Copy,
}

/// The requests to send next.
#[derive(Clone, Debug)]
pub struct Turn {
    /// Pass its result to [`Player::complete`].
    pub request: Request,
    /// A copy to send at the same time. Ignore its result.
    pub overlapping: Option<Request>,
}

/// The parts of a successful reply that a round needs.
#[derive(Clone, Debug, Default)]
pub struct Reply {
    /// The session's new token.
    pub token: Vec<u8>,
    /// The node's clock.
    pub clock: u64,
    /// Whether the receipt has `superseded`.
    pub superseded: bool,
    /// The result of a read.
    pub shown: Shown,
}

/// The outcome of a failed request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Failure {
    /// It had no effect.
    NotApplied,
    /// It may have taken effect.
    Unknown,
}

/// A session with a client of its own. Its clock advances only with its replies, so its births are as old as allowed.
struct Session {
    client: [u8; 16],
    token: Vec<u8>,
    clock: u64,
}

/// The two sessions of one round.
pub struct Player {
    round: Round,
    random: Rng,
    nodes: u32,
    has_strict_adds: bool,
    sessions: [Session; 2],
    /// The writes that have not failed.
    writes: Vec<Request>,
    retry: Option<Request>,
    turns_left: usize,
}

impl Player {
    /// Starts a round on an unused key. The seed also decides the client ids, so each round needs another one.
    pub fn new(key: String, shape: Shape, nodes: u32, seed: u64) -> Self {
        let mut random = Rng(seed);
        let mut session = || Session {
            client: std::array::from_fn(|_| random.next() as u8),
            token: Vec::new(),
            clock: 0,
        };
        let sessions = [session(), session()];
        let turns_left = 1 + RANDOM_TURNS[random.below(RANDOM_TURNS.len())] + LAST_TURNS;
        Self {
            round: Round { key, shape, steps: Vec::new() },
            sessions,
            random,
            nodes,
            has_strict_adds: false,
            writes: Vec::new(),
            retry: None,
            turns_left,
        }
    }

    /// Sends a few adds through the log.
    #[must_use]
    pub fn with_strict_adds(self) -> Self {
        Self { has_strict_adds: true, ..self }
    }

    /// The round so far.
    pub fn round(&self) -> &Round {
        &self.round
    }

    /// Draws the next requests. Returns `None` at the end of the round.
    pub fn next_turn(&mut self) -> Option<Turn> {
        if let Some(request) = self.retry.take() {
            return Some(Turn { request, overlapping: None });
        }
        self.turns_left = self.turns_left.checked_sub(1)?;
        let request = match self.turns_left {
            0 | 1 => self.draw_copy(),
            2 => self.copy_behind_latest(),
            3 => self.add_elsewhere(),
            4 => {
                let (change, node) = (self.draw_removal(), self.draw_node());
                Some(self.request(0, Some(change), node))
            }
            _ if self.random.percent(35) => self.draw_copy(),
            _ => None,
        };
        if let Some(request) = request {
            return Some(Turn { request, overlapping: None });
        }
        let overlapping = if self.random.percent(20) { self.draw_copy() } else { None };
        // One session does most of the work, so that most adds follow the earlier removes.
        let session = usize::from(!self.round.steps.is_empty() && self.random.percent(25));
        let (change, node) =
            (self.random.percent(70).then(|| self.draw_change()), self.draw_node());
        Some(Turn { request: self.request(session, change, node), overlapping })
    }

    /// Records the result of a turn's request.
    pub fn complete(&mut self, request: Request, result: Result<Reply, Failure>) {
        let Request { session, level, node, step, role, .. } = request;
        match role {
            Role::Copy => return,
            Role::Lost => {
                self.retry = Some(Request { node: self.draw_node(), role: Role::Retry, ..request });
                return;
            }
            Role::First | Role::Retry => {}
        }
        if let Some(change) = request.change {
            let end = match (&result, role) {
                (Ok(_), Role::Retry) => End::Retried,
                (Ok(reply), _) if reply.superseded => End::Superseded,
                (Ok(_), _) => End::Ok,
                (Err(Failure::NotApplied), Role::First) => End::Failed,
                (Err(_), _) => End::Unknown,
            };
            self.round.steps[step] = Step::Write { session, level, node, change, end };
            self.writes.extend((end != End::Failed).then(|| request.clone()));
        }
        let Ok(Reply { token, clock, shown, .. }) = result else { return };
        if request.change.is_none() {
            self.round.steps.push(Step::Read { session, level, node, shown });
        }
        let session = &mut self.sessions[session];
        (session.token, session.clock) = (token, session.clock.max(clock));
    }

    /// Begins a read or a write. A session without a clock cannot write yet, and reads instead.
    fn request(&mut self, session: usize, change: Option<Change>, node: u32) -> Request {
        let has_clock = self.sessions[session].clock > 0;
        let change = change.filter(|_| has_clock);
        let level = match (change, self.random.below(10)) {
            (Some(Change::Add(_)), 0) if self.has_strict_adds => Level::Strict,
            (None, 0..8) if has_clock => Level::Causal,
            (Some(_), 0..4) => Level::Causal,
            _ => Level::Eventual,
        };
        let step = self.round.steps.len();
        let mut role = Role::First;
        if let Some(change) = change {
            self.round.steps.push(Step::Write { session, level, node, change, end: End::Unknown });
            self.sessions[session].clock += 1;
            if self.random.percent(15) {
                role = Role::Lost;
            }
        }
        let Session { client, ref token, clock: birth } = self.sessions[session];
        Request { node, level, change, token: token.clone(), client, birth, step, session, role }
    }

    /// Draws a change. A removed element usually comes back at once, before every node has the remove.
    fn draw_change(&mut self) -> Change {
        match (self.undo_latest(), self.random.below(10)) {
            (Some(add), 0..7) => add,
            (_, 0..3) => Change::Add(self.draw_element()),
            _ => self.draw_removal(),
        }
    }

    fn draw_removal(&mut self) -> Change {
        let element = self.draw_element();
        match self.random.below(4) {
            _ if self.round.shape == Shape::Flag => Change::Remove(element),
            0 => Change::Delete,
            1 => Change::Edit { add: 1 - element, remove: element },
            _ => Change::Remove(element),
        }
    }

    /// The add of an element that the latest write has removed.
    fn undo_latest(&mut self) -> Option<Change> {
        match self.writes.last()?.change? {
            Change::Remove(remove) | Change::Edit { remove, .. } => Some(Change::Add(remove)),
            Change::Delete => Some(Change::Add(self.draw_element())),
            Change::Add(_) => None,
        }
    }

    /// Undoes the latest remove at another node, which may not have it yet.
    fn add_elsewhere(&mut self) -> Option<Request> {
        let (add, removed_at) = (self.undo_latest()?, self.writes.last()?.node);
        let node = self.draw_node();
        let node = if node == removed_at { node % self.nodes + 1 } else { node };
        Some(self.request(0, Some(add), node))
    }

    /// Copies the write before the latest one to the node of the latest one.
    fn copy_behind_latest(&mut self) -> Option<Request> {
        let [earlier, latest] = self.writes.last_chunk::<2>()?.clone();
        Some(self.copy(earlier, latest.node))
    }

    /// Draws a copy of a recent write. It goes to the node of that write, of the latest write, or to any node.
    fn draw_copy(&mut self) -> Option<Request> {
        let latest = self.writes.last()?.node;
        let age = self.random.below(self.writes.len().min(RECENT_WRITES));
        let write = self.writes[self.writes.len() - 1 - age].clone();
        let node = [write.node, latest, self.draw_node(), self.draw_node()][self.random.below(4)];
        Some(self.copy(write, node))
    }

    fn copy(&mut self, write: Request, node: u32) -> Request {
        self.round.steps.push(Step::Copy { of: write.step, node });
        Request { node, role: Role::Copy, ..write }
    }

    fn draw_element(&mut self) -> u8 {
        u8::from(self.round.shape != Shape::Flag && self.random.percent(50))
    }

    fn draw_node(&mut self) -> u32 {
        1 + self.random.below(self.nodes as usize) as u32
    }
}
