//! The flag `--where` of scans and aggregates.

use clap::Args;
use latitude_client::{Aggregate, Scan};

use crate::failure::Failure;
use crate::output::Output;
use crate::output::human::count;

/// The comparisons that rows must satisfy.
#[derive(Args, Debug)]
pub(crate) struct FilterFlags {
    /// Keep only rows for which this holds, like /status=open or '/total>100'; up to 8 times. A comparison is a
    /// JSON pointer (or nothing, for the whole value), one of = != < <= > >=, and a constant
    #[arg(long = "where", value_name = "COMPARISON")]
    comparisons: Vec<String>,
}

impl FilterFlags {
    pub(crate) fn on(&self, scan: Scan) -> Scan {
        self.comparisons.iter().fold(scan, Scan::filter)
    }
}

/// Prints the rows that a filter could not judge, and its warnings. `needs_numbers`: the query aggregates a field.
pub(crate) fn note_report(
    report: &Aggregate,
    needs_numbers: bool,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    if report.skipped > 0 {
        let cause = match needs_numbers {
            true => {
                "without the field, or whose field is not a JSON number (0.5 is one, but .5 and \"0.5\" are text)"
            }
            false => "without the field",
        };
        output.note(&format!("skipped {} {cause}", count(report.skipped, "row")))?;
    }
    if report.incomparable > 0 {
        output.note(&format!("could not compare {}", count(report.incomparable, "row")))?;
    }
    for warning in &report.warnings {
        output.note(warning)?;
    }
    Ok(())
}
