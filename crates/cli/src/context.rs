//! State that commands share: clients, the session, and the words of the command line. The shell keeps it between lines.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::io::{IsTerminal, Write};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use latitude_client::{Client, Error, Keyspace, Level, Reason, Session, Stages};
use tokio::sync::oneshot;

use crate::address::{Address, PlaceName};
use crate::failure::Failure;
use crate::flags::tls::TlsArgs;
use crate::flags::{ConnectArgs, KeyspaceArgs, seeds};

/// The state that commands share.
#[derive(Debug, Default)]
pub(crate) struct Context {
    /// The clients in use: the shell's own, and one for each other set of connection flags.
    clients: RefCell<Vec<(Target, Client)>>,
    /// The shell's session, and the `--to` addresses that it applies to.
    session: RefCell<Option<(Vec<Address>, Session)>>,
    /// Whether commands run without a session.
    without_session: Cell<bool>,
    /// The words of the current command, as typed.
    typed: RefCell<Vec<String>>,
    /// The unknown regions that have been reported.
    warned: RefCell<BTreeSet<PlaceName>>,
    mode: Cell<Mode>,
    /// Wakes the command that waits in [`Self::interrupted`].
    interrupt: RefCell<Option<oneshot::Sender<()>>>,
    /// The stages of the requests whose full receipt is not printed yet.
    pub(crate) stages: Stages,
}

/// The source of the commands. In a shell they come from stdin, so a command cannot read data from it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Mode {
    /// The arguments of the process.
    #[default]
    CommandLine,
    /// A shell that runs a script.
    Script,
    /// A shell on a terminal.
    Prompt,
}

/// The connection settings that identify a client.
#[derive(Debug, PartialEq, Eq)]
struct Target {
    to: Vec<Address>,
    region: Option<PlaceName>,
    timeout: Duration,
    tls: TlsArgs,
}

impl Context {
    /// The context for the command line of this process.
    pub(crate) fn of_command_line() -> Self {
        let context = Self::default();
        let arguments = std::env::args_os().skip(1);
        let arguments = arguments.map(|argument| argument.to_string_lossy().into_owned());
        context.set_typed(std::iter::once("latitude".to_string()).chain(arguments).collect());
        context
    }

    /// The context for a shell, which reads its commands from stdin.
    pub(crate) fn of_shell() -> Self {
        Self { mode: Cell::new(Mode::Script), ..Self::default() }
    }

    /// Whether the command runs in a shell.
    pub(crate) fn is_shell(&self) -> bool {
        self.mode() != Mode::CommandLine
    }

    pub(crate) fn mode(&self) -> Mode {
        self.mode.get()
    }

    /// Records that the shell reads its commands from a terminal.
    pub(crate) fn set_at_prompt(&self) {
        self.mode.set(Mode::Prompt);
    }

    /// Waits for Ctrl-C in an interactive shell, and elsewhere forever. Meanwhile the shell does not cancel the command,
    /// so the command can report its progress.
    pub(crate) async fn interrupted(&self) {
        let (sender, receiver) = oneshot::channel();
        *self.interrupt.borrow_mut() = Some(sender);
        if receiver.await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Forwards Ctrl-C to the command. Returns `false` if the command does not wait in [`Self::interrupted`].
    pub(crate) fn forward_interrupt(&self) -> bool {
        self.interrupt.take().is_some_and(|sender| sender.send(()).is_ok())
    }

    /// Records the words of the current command.
    pub(crate) fn set_typed(&self, words: Vec<String>) {
        *self.typed.borrow_mut() = words;
    }

    /// The words of the current command, for suggesting a corrected one.
    pub(crate) fn typed(&self) -> Vec<String> {
        self.typed.borrow().clone()
    }

    /// Returns a client for these flags, and reuses an earlier one if possible.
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

    /// Returns one warning for each `--region` that has no node. A client learns the regions from its first
    /// data request, so this needs no extra request.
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

    /// Resolves when a request backs off before a retry, with the error that caused the retry.
    pub(crate) async fn hindered(&self) -> Error {
        let clients: Vec<Client> =
            self.clients.borrow().iter().map(|(_, client)| client.clone()).collect();
        let mut hindered: FuturesUnordered<_> = clients.iter().map(Client::hindered).collect();
        match hindered.next().await {
            Some(why) => why,
            None => std::future::pending().await,
        }
    }

    /// Uses `session` for all later commands to these addresses. Commands to other addresses do not use it:
    /// they may reach another cluster, whose replies would invalidate the session.
    pub(crate) fn begin_session(&self, to: Vec<Address>, session: Session) {
        *self.session.borrow_mut() = Some((to, session));
        self.without_session.set(false);
    }

    /// Runs all later commands without a session.
    pub(crate) fn end_session(&self) {
        *self.session.borrow_mut() = None;
        self.without_session.set(true);
    }

    /// The current session.
    pub(crate) fn session(&self) -> Option<Session> {
        self.session.borrow().as_ref().map(|(_, session)| session.clone())
    }

    /// Returns a keyspace handle with the requested level and the current session.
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
            // Commands to other addresses share the default session of their client.
            _ => keyspace,
        })
    }

    /// Must be called before a command reads data from stdin. On a terminal, prints how to end the input.
    ///
    /// # Errors
    /// In a shell, where the command would consume the following lines.
    pub(crate) fn take_stdin(&self) -> Result<(), Failure> {
        if self.is_shell() {
            let message = "- (stdin) is not available in the shell, which reads its commands from stdin: name a file".to_string();
            return Err(Failure::Usage(message));
        }
        let (mut stderr, is_typed) = (std::io::stderr(), std::io::stdin().is_terminal());
        if is_typed {
            // A failure to write to stderr cannot be reported.
            let _ = writeln!(
                stderr,
                "reading from stdin: press Ctrl-D at the start of a line to finish"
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
