//! The order of different flags on the command line, which clap's derived parser does not keep.

use std::collections::BTreeMap;

use clap::{ArgMatches, Args, Command, Error, FromArgMatches, Id};

/// The positions of each flag's values. Flatten it as the first field, because the other fields take their values
/// out of the matches.
#[derive(Debug)]
pub(super) struct Positions(BTreeMap<String, Vec<usize>>);

impl Positions {
    /// The positions of the values of a field, in ascending order.
    pub(super) fn of(&self, field: &str) -> &[usize] {
        self.0.get(field).map_or(&[], Vec::as_slice)
    }
}

impl FromArgMatches for Positions {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        let positions = |id: &Id| {
            Some((id.to_string(), matches.indices_of(id.as_str())?.collect::<Vec<usize>>()))
        };
        Ok(Self(matches.ids().filter_map(positions).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Args for Positions {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}
