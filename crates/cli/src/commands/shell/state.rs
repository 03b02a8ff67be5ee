//! The state that the shell keeps between lines.

use std::time::Duration;

use latitude_types::Level;

use super::ShellArgs;
use crate::address::{Address, PlaceName};
use crate::flags::receipt::ReceiptArg;
use crate::flags::tls::TlsArgs;
use crate::flags::url::UrlArg;
use crate::flags::{ConnectArgs, KeyspaceArgs, OutputArgs};
use crate::output::Format;

/// The state of a shell: the defaults for the flags of each line.
#[derive(Clone, Debug)]
pub(super) struct State {
    pub(super) keyspace: String,
    /// `None`: the keyspace's default.
    pub(super) level: Option<Level>,
    pub(super) receipt: ReceiptArg,
    pub(super) format: Format,
    /// Whether to print the duration of each command.
    pub(super) timing: bool,
    pub(super) to: Vec<Address>,
    pub(super) region: Option<PlaceName>,
    pub(super) timeout: Duration,
    pub(super) tls: TlsArgs,
}

impl State {
    pub(super) fn of(args: ShellArgs) -> Self {
        let ShellArgs { receipt, at, output, connect, .. } = args;
        let KeyspaceArgs { keyspace, level } = at;
        let OutputArgs { output: format } = output;
        let ConnectArgs { to, region, timeout, tls, .. } = connect;
        Self { keyspace, level, receipt, format, timing: false, to, region, timeout, tls }
    }

    /// The connection flags for the shell's own requests.
    pub(super) fn connect(&self) -> ConnectArgs {
        let Self { to, region, timeout, tls, .. } = self.clone();
        ConnectArgs { to, url: UrlArg::default(), region, timeout, tls }
    }

    pub(super) fn prompt(&self) -> String {
        let level = self.level.map_or("default level", Level::name);
        format!("{} [{level}] › ", self.keyspace)
    }
}
