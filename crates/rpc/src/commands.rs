//! The commands of one message, with a limit on their number.
//!
//! A command may take two bytes on the wire and hundreds in memory, so the largest message full of them would
//! take gigabytes before a handler could count them. So they are counted while they are decoded.

use crate::bounded::bounded_message;
use crate::pb::v1::Command;

/// The maximum number of commands in one frame or batch.
pub const COMMANDS_MAX: usize = 1024;

/// The messages `CommandFrame` and `BatchRequest`.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Commands {
    /// The commands. Decoding stops after 1,025 of them, and the receiver then rejects the
    /// whole message.
    pub commands: Vec<Command>,
    /// Asks the node to report the progress of a stream. A batch ignores it.
    pub report_progress: bool,
}

impl From<Vec<Command>> for Commands {
    fn from(commands: Vec<Command>) -> Self {
        Self { commands, report_progress: false }
    }
}

bounded_message!(Commands as frame {
    1: repeated message commands if frame.commands.len() <= COMMANDS_MAX,
    2: implicit bool report_progress,
});

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    /// The same message with derived code.
    #[derive(Clone, PartialEq, Message)]
    struct Derived {
        #[prost(message, repeated, tag = "1")]
        commands: Vec<Command>,
        #[prost(bool, tag = "2")]
        report_progress: bool,
    }

    #[test]
    fn it_is_the_message_of_the_proto() {
        let command = |tag| Command { tag, keyspace: "k".into(), ..Command::default() };
        let commands: Vec<_> = (0..COMMANDS_MAX as u64).map(command).collect();
        let derived = Derived { commands: commands.clone(), report_progress: true }.encode_to_vec();
        let ours = Commands { commands, report_progress: true };
        assert_eq!(ours.encode_to_vec(), derived);
        assert_eq!(ours.encoded_len(), derived.len());
        assert_eq!(Commands::decode(&derived[..]), Ok(ours));
    }

    #[test]
    fn decoding_stops_one_command_above_the_limit() {
        let mut bytes = [0x0a, 0x00].repeat(1 << 20);
        // Adds a field that this version does not know.
        bytes.extend([0x78, 0x01]);
        let decoded = Commands::decode(&bytes[..]).expect("it is such a message");
        assert_eq!(decoded.commands.len(), COMMANDS_MAX + 1);
        assert!(Commands::decode(&bytes[..3]).is_err(), "it ends within a command");
    }
}
