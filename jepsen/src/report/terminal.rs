//! The figures as a table of plain text.

use std::fmt;

use super::figures::{Figures, Recovery};
use super::text::{level, rate, seconds};

impl fmt::Display for Recovery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::After(time) => {
                write!(
                    f,
                    "every level succeeded at every node again {} after its end",
                    seconds(*time)
                )
            }
            Self::Never(missing) => {
                let missing = missing.iter().map(|(of, node)| format!("{} at {node}", level(*of)));
                let missing: Vec<_> = missing.collect();
                write!(f, "never succeeded again after the fault: {}", missing.join(", "))
            }
            Self::Unknown => f.write_str("recovery time unknown"),
        }
    }
}

/// A table for each fault.
impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for measured in &self.faults {
            let fault = &measured.fault;
            let end = fault.end.map_or_else(|| "the end".to_owned(), seconds);
            let (start, overlaps) = (seconds(fault.start), measured.overlaps());
            writeln!(f, "{}, {start} to {end}{overlaps}: {}", fault.label(), measured.recovery)?;
            writeln!(
                f,
                "  {:<11}{:>9}{:>9}{:>9}{:>13}  effect",
                "ok/s", "before", "during", "after", "longest gap"
            )?;
            for of in &measured.levels {
                let [before, during, after] =
                    [of.before, of.during, of.after].map(|of| rate(of.per_second()));
                let (name, gap) = (level(of.level), seconds(of.gap));
                writeln!(
                    f,
                    "  {name:<11}{before:>9}{during:>9}{after:>9}{gap:>13}  {}",
                    of.effect
                )?;
            }
        }
        Ok(())
    }
}
