//! Runs the fuzz targets for longer than the tests do.

use anyhow::{Context, Result, bail};

use crate::cargo::{cargo, run};
use crate::setup::{Build, setup};

/// The command-line arguments: `[--time 60s] [NAME]`.
#[derive(Debug, PartialEq, Eq)]
struct Arguments<'a> {
    /// The run time of each target.
    seconds: u64,
    /// The start of the names of the selected targets; empty for all.
    name: &'a str,
}

impl<'a> Arguments<'a> {
    fn parse(args: &'a [String]) -> Result<Self> {
        let mut parsed = Self { seconds: 60, name: "" };
        let mut args = args.iter();
        while let Some(arg) = args.next() {
            match arg.as_str() {
                "--time" => parsed.seconds = seconds(args.next().map_or("", String::as_str))?,
                flag if flag.starts_with('-') => bail!("takes --time and a name, got `{flag}`"),
                name => parsed.name = name,
            }
        }
        Ok(parsed)
    }
}

fn seconds(time: &str) -> Result<u64> {
    let (number, unit) = match time.strip_suffix('m') {
        Some(minutes) => (minutes, 60),
        None => (time.strip_suffix('s').unwrap_or(time), 1),
    };
    let number: u64 = number.parse().with_context(|| format!("--time {time:?}: try 60s or 5m"))?;
    Ok(number.saturating_mul(unit))
}

/// Runs the selected targets one after another. They are unit tests, and share the build of `cargo xtask
/// test`.
pub(crate) fn fuzz(args: &[String]) -> Result<()> {
    let Arguments { seconds, name } = Arguments::parse(args)?;
    setup(Build::Quick)?;
    let mut test = cargo(&["test", "--workspace", "--lib", "--no-fail-fast", "--"]);
    test.args(["--test-threads", "1", "--nocapture", &format!("fuzz::{name}")]);
    run(test.env("FUZZ_SECONDS", seconds.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_select_a_time_and_a_target() {
        let parsed = |line: &str| {
            let words: Vec<_> = line.split_whitespace().map(str::to_owned).collect();
            Arguments::parse(&words).map(|args| (args.seconds, args.name.to_owned())).ok()
        };
        assert_eq!(parsed(""), Some((60, String::new())));
        assert_eq!(parsed("--time 5m tokens"), Some((300, "tokens".into())));
        assert_eq!(parsed("tokens --time 7s"), Some((7, "tokens".into())));
        for wrong in ["--time", "--time soon", "--times 3"] {
            assert_eq!(parsed(wrong), None, "{wrong}");
        }
    }
}
