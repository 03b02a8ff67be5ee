//! The progress bar of a long-running command. It is shown only if stderr is a terminal.

use indicatif::{ProgressBar, ProgressStyle};

use crate::output::Format;

/// A progress bar, which is cleared when it is dropped.
#[derive(Debug)]
pub(crate) struct Progress(ProgressBar);

impl Progress {
    /// Creates a bar if the total size is known, and otherwise a spinner. JSON output has neither.
    pub(crate) fn new(total_bytes: Option<u64>, format: Format) -> Self {
        let bar = match (format, total_bytes) {
            (Format::Json, _) => ProgressBar::hidden(),
            (Format::Text, Some(bytes)) => ProgressBar::new(bytes).with_style(style(
                "{bar:30} {binary_bytes} of {binary_total_bytes}, {msg}, {binary_bytes_per_sec}, {eta} left",
            )),
            (Format::Text, None) => ProgressBar::new_spinner().with_style(style(
                "{spinner} {binary_bytes}, {msg}, {binary_bytes_per_sec}",
            )),
        };
        Self(bar)
    }

    /// Removes the bar while other output is printed.
    pub(crate) fn hide_during<T>(&self, print: impl FnOnce() -> T) -> T {
        self.0.suspend(print)
    }

    /// Updates the progress.
    pub(crate) fn set(&self, rows: u64, bytes: u64) {
        // Skip the formatting if the bar is hidden.
        if !self.0.is_hidden() {
            self.0.set_position(bytes);
            self.0.set_message(format!("{rows} rows"));
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}

fn style(template: &str) -> ProgressStyle {
    ProgressStyle::with_template(template).expect("the templates in this file are valid")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_template_is_valid() {
        for total in [None, Some(1)] {
            let progress = Progress::new(total, Format::Text);
            progress.set(1, 1);
        }
    }
}
