//! State that commands share: clients, the session, and the words of the command line. The shell keeps it between lines.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::io::{IsTerminal, Write};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use latitude_client::{Client, Error, Keyspace, Level, Reason, Session};

use crate::address::{Address, PlaceName};
use crate::failure::Failure;
use crate::flags::tls::TlsArgs;
use crate::flags::{ConnectArgs, KeyspaceArgs, seeds};

/// What commands share.
#[derive(Debug, Default)]
pub(crate) struct Context {
    /// The clients in use. Few: a shell's own, and one for each line that names other nodes.
    clients: RefCell<Vec<(Target, Client)>>,
    /// What earlier commands have seen and done, and on the cluster of which nodes.
    session: RefCell<Option<(Vec<Address>, Session)>>,
    /// Each command is a session of its own.
    without_session: Cell<bool>,
    /// The words of the command that runs, as they were typed.
    typed: RefCell<Vec<String>>,
    /// The unknown regions that were reported.
    warned: RefCell<BTreeSet<PlaceName>>,
    /// Whether stdin is something else than a command's data.
    stdin_taken: bool,
}

/// What makes two clients the same.
#[derive(Debug, PartialEq, Eq)]
struct Target {
    to: Vec<Address>,
    region: Option<PlaceName>,
    timeout: Duration,
    tls: TlsArgs,
}

impl Context {
    /// The context of the command that this process was started for.
    pub(crate) fn of_command_line() -> Self {
        let context = Self::default();
        let arguments = std::env::args_os().skip(1);
        let arguments = arguments.map(|argument| argument.to_string_lossy().into_owned());
        context.set_typed(std::iter::once("latitude".to_string()).chain(arguments).collect());
        context
    }

    /// The context of a shell, whose stdin is its lines.
    pub(crate) fn of_shell() -> Self {
        Self { stdin_taken: true, ..Self::default() }
    }

    /// Whether the command is a line of a shell.
    pub(crate) fn is_of_shell(&self) -> bool {
        self.stdin_taken
    }

    /// The command that runs now was typed like this.
    pub(crate) fn set_typed(&self, words: Vec<String>) {
        *self.typed.borrow_mut() = words;
    }

    /// The words of the command that runs, to show what to type instead.
    pub(crate) fn typed(&self) -> Vec<String> {
        self.typed.borrow().clone()
    }

    /// A client of these nodes: the one used before, if there is one.
    ///
    /// # Errors
    /// If its certificates cannot be used.
    pub(crate) fn client(&self, connect: &ConnectArgs) -> Result<Client, Failure> {
        let ConnectArgs { to, region, timeout, tls, .. } = connect;
        let (region, timeout) = (region.clone(), *timeout);
        let target = Target { to: to.clone(), region: region.clone(), timeout, tls: tls.clone() };
        let mut clients = self.clients.borrow_mut();
        if let Some((_, client)) = clients.iter().find(|(of, _)| *of == target) {
            return Ok(client.clone());
        }
        let builder = tls.client()?.seeds(seeds(to)).timeout(timeout);
        let client = match region {
            Some(region) => builder.region(region.as_str()).build(),
            None => builder.build(),
        };
        clients.push((target, client.clone()));
        Ok(client)
    }

    /// Warnings about each `--region` in which no node runs, once for each. A client learns the regions from its first
    /// data request, so this costs no request.
    pub(crate) fn region_warnings(&self) -> Vec<String> {
        let warning = |(target, client): &(Target, Client)| {
            let (region, known) = (target.region.as_ref()?, client.known_regions());
            let is_unknown = !known.is_empty() && !known.iter().any(|name| name == region.as_str());
            (is_unknown && self.warned.borrow_mut().insert(region.clone())).then(|| {
                format!(
                    "warning: no node is in region {region}: check --region or LATITUDE_REGION (the cluster has {})",
                    known.join(", ")
                )
            })
        };
        self.clients.borrow().iter().filter_map(warning).collect()
    }

    /// Waits until a request has to wait before it is tried again, and says why.
    pub(crate) async fn hindered(&self) -> Error {
        let clients: Vec<Client> =
            self.clients.borrow().iter().map(|(_, client)| client.clone()).collect();
        let mut hindered: FuturesUnordered<_> = clients.iter().map(Client::hindered).collect();
        match hindered.next().await {
            Some(why) => why,
            None => std::future::pending().await,
        }
    }

    /// From now on commands that ask these nodes are part of the session. Those that ask others are not:
    /// they may be of another cluster, whose answers would break it.
    pub(crate) fn begin_session(&self, to: Vec<Address>, session: Session) {
        *self.session.borrow_mut() = Some((to, session));
        self.without_session.set(false);
    }

    /// From now on each command is a session of its own.
    pub(crate) fn end_session(&self) {
        *self.session.borrow_mut() = None;
        self.without_session.set(true);
    }

    /// The session commands are part of.
    pub(crate) fn session(&self) -> Option<Session> {
        self.session.borrow().as_ref().map(|(_, session)| session.clone())
    }

    /// A keyspace, at the level asked for, in the session.
    ///
    /// # Errors
    /// If the client's certificates cannot be used.
    pub(crate) fn keyspace(
        &self,
        at: &KeyspaceArgs,
        connect: &ConnectArgs,
    ) -> Result<Keyspace, Failure> {
        let mut keyspace = self.client(connect)?.keyspace(&at.keyspace);
        if let Some(level) = at.level {
            keyspace = keyspace.with_level(level);
        }
        Ok(match &*self.session.borrow() {
            Some((to, session)) if *to == connect.to => keyspace.with_session(session.clone()),
            None if self.without_session.get() => keyspace.without_session(),
            // Those that ask the same other nodes are one session, their client's.
            _ => keyspace,
        })
    }

    /// Says that the command is about to read stdin; on a terminal also to the person there.
    ///
    /// # Errors
    /// In a shell: what a command took from its stdin would be missing among its lines.
    pub(crate) fn take_stdin(&self) -> Result<(), Failure> {
        if self.stdin_taken {
            let message = "- is stdin, which in a shell is its commands: name a file".to_string();
            return Err(Failure::Usage(message));
        }
        let (mut stderr, is_typed) = (std::io::stderr(), std::io::stdin().is_terminal());
        if is_typed {
            // Nothing is left to be told that stderr is gone.
            let _ = writeln!(
                stderr,
                "reading what you type: Ctrl-D at the beginning of a line ends it"
            );
        }
        Ok(())
    }
}

/// Fails if the cluster reports that the keyspace does not exist. Any other failure is left to the next request.
///
/// This reads a key, because the list of keyspaces can be stale.
pub(crate) async fn require_keyspace(keyspace: &Keyspace) -> Result<(), Failure> {
    const TIMEOUT: Duration = Duration::from_secs(5);
    // An eventual read needs no quorum.
    let probe = keyspace.clone().without_session().with_level(Level::Eventual);
    match tokio::time::timeout(TIMEOUT, probe.get_any([0u8])).await {
        Ok(Err(error)) if error.reason == Reason::KeyspaceUnknown => Err(error.into()),
        _ => Ok(()),
    }
}
