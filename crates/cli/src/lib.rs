//! The client commands of `latitude`. This crate is a client of a cluster: it links no storage engine and
//! no node. `latitude-server` builds the binary, and adds `start`.
//!
//! ```text
//!   words ─▶ grammar ─▶ commands/NAME ─▶ latitude-client
//!                            └─▶ output (stdout), failure (stderr), exit (the exit code)
//! ```
//!
//! | module | content |
//! | --- | --- |
//! | `commands` | one file or folder for each command: its arguments, action and output |
//! | `grammar` | the top of the command line, tips for typos, environment variables |
//! | `flags` | flags that several commands share: connection, TLS, URL, keyspace, session, receipt |
//! | `context`, `waiting`, `signals` | clients and the session of a running command; the notice for a slow one; Ctrl-C |
//! | `supervisor`, `program` | run a user's command, forward signals to it, and stop it in time |
//! | `patience` | waits for a silent node that a command cannot do without |
//! | `output`, `message` | text and JSON writers, tables, values, receipts; escaping for messages |
//! | `shown` | the output that the web console shares |
//! | `input`, `password`, `question`, `session_file`, `rows` | readers for stdin and files; the formats of `import` and `export` |
//! | `address`, `units`, `text` | parsers for addresses, sizes, durations, keys and versions |

pub mod address;
mod commands;
mod context;
mod edits;
mod exit;
mod failure;
mod flags;
#[cfg(test)]
mod fuzz;
mod grammar;
pub mod input;
mod message;
mod output;
mod password;
mod patience;
mod program;
mod question;
mod rows;
mod session_file;
pub mod shown;
mod signals;
mod supervisor;
mod text;
pub mod units;
mod waiting;

pub use commands::{Command, run};
pub use exit::Exit;
pub use failure::Failure;
pub use grammar::{Cli, parse};
pub use output::{Format, Output};
