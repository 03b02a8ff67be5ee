//! Divides the tests between `cargo xtask test` and its flags `--slow` and `--long`, by the rules in `tests/tiers.txt`.
//! Every test is in exactly one tier.

use std::fs;

use anyhow::{Context, Result, bail, ensure};

use super::Program;
use crate::cargo;

const PATH: &str = "tests/tiers.txt";

/// One of the three parts of the tests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Tier {
    Quick,
    Slow,
    /// Runs in `cargo xtask verify`, and not in CI.
    Long,
}

/// Puts the tests whose `package::program::test` has this prefix into a tier.
struct Rule {
    prefix: String,
    tier: Tier,
}

/// Removes the tests of the other tiers.
pub(super) fn retain(programs: &mut [Program], tier: Tier) -> Result<()> {
    let text = fs::read_to_string(cargo::root().join(PATH)).context(PATH)?;
    apply(&parse(&text)?, programs, tier)
}

fn parse(text: &str) -> Result<Vec<Rule>> {
    let (mut program, mut rules) = ("", Vec::new());
    for line in
        text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'))
    {
        if let Some(name) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            program = name;
            continue;
        }
        let (tier, start) = match line.strip_suffix('*').and_then(|rule| rule.split_once(' ')) {
            Some(("quick", start)) => (Tier::Quick, start),
            Some(("slow", start)) => (Tier::Slow, start),
            Some(("long", start)) => (Tier::Long, start),
            _ => {
                bail!("{PATH}: expected `quick NAME*`, `slow NAME*` or `long NAME*`, got `{line}`")
            }
        };
        rules.push(Rule { prefix: format!("{program}::{start}"), tier });
    }
    Ok(rules)
}

fn apply(rules: &[Rule], programs: &mut [Program], tier: Tier) -> Result<()> {
    let mut unused: Vec<_> = rules.iter().map(|rule| rule.prefix.as_str()).collect();
    for program in programs {
        let name = program.name();
        program.tests.retain(|test| {
            let path = format!("{name}::{test}");
            unused.retain(|prefix| !path.starts_with(prefix));
            let rule = rules.iter().rfind(|rule| path.starts_with(&rule.prefix));
            rule.map_or(Tier::Quick, |rule| rule.tier) == tier
        });
    }
    // Otherwise a rename would silently remove a feature from the quick tier. Only Linux has all tests.
    ensure!(
        unused.is_empty() || !cfg!(target_os = "linux"),
        "{PATH}: no test starts with {}; correct or remove the rule",
        unused.join(" or ")
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selected(rules: &str, tier: Tier) -> Result<Vec<String>> {
        let mut programs = ["unit", "cluster"].map(|target| Program {
            package: "p".into(),
            target: target.into(),
            dir: "".into(),
            executable: "".into(),
            tests: ["a::one", "a::two", "b::one"].map(String::from).into(),
        });
        apply(&parse(rules)?, &mut programs, tier)?;
        Ok(programs.map(|program| program.tests.join(" ")).into())
    }

    #[test]
    fn the_last_matching_rule_decides_and_every_test_has_one_tier() {
        let rules = "# a comment\n[p::cluster]\nslow *\n\nquick a::*\nslow a::t*\nlong b*\n";
        assert_eq!(selected(rules, Tier::Quick).unwrap(), ["a::one a::two b::one", "a::one"]);
        assert_eq!(selected(rules, Tier::Slow).unwrap(), ["", "a::two"]);
        assert_eq!(selected(rules, Tier::Long).unwrap(), ["", "b::one"]);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_rule_that_is_malformed_or_matches_no_test_is_an_error() {
        for (rule, expected) in [("quick c::*", "p::unit::c::"), ("fast a*", "`fast a*`")] {
            let error = selected(&format!("[p::unit]\n{rule}"), Tier::Quick).unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}
