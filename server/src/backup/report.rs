//! The progress of a job on stderr: a bar on a terminal, and otherwise an occasional line.

use std::time::{Duration, Instant};

use basalt_bench::progress::{self, ProgressBar};
use basalt_core::backup::archive::format_stamp;
use basalt_core::backup::environment::Progress;

use crate::print_stderr;

/// The shortest interval between two lines that only report progress.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// The state of a job's output. Dropping it removes the bar.
#[derive(Default)]
pub struct Report {
    bar: Option<ProgressBar>,
    last_line: Option<Instant>,
    /// The last event that was printed other than progress, which is not repeated.
    last_event: String,
    /// Whether the backup being written has been reported as restorable.
    is_restorable: bool,
}

impl Report {
    pub fn show(&mut self, progress: Progress<'_>) {
        match progress {
            Progress::Writing(id) => {
                self.is_restorable = false;
                self.print_event(format!("Writing backup {id}"));
            }
            Progress::Copied { done, total } => {
                self.advance("Copied", done, total, format!("{done} of about {total} rows"));
            }
            Progress::Archived(stamp) if !self.is_restorable => {
                (self.is_restorable, self.bar) = (true, None);
                self.print_event(format!("The backup is restorable as of {}", format_stamp(stamp)));
            }
            Progress::Archived(_) => {}
            Progress::Verifying(id) => self.print_event(format!("Verifying backup {id}")),
            Progress::Verified { done, total } => {
                self.advance("Verified", done, total, format!("{done} of {total} objects"));
            }
            Progress::Restored { done, total } => {
                self.advance("Restored", done, total, format!("{done} of {total} parts"));
            }
            Progress::Retrying(error) => {
                self.print_event(format!("Retrying after an error: {}", error.message))
            }
            Progress::Abandoned { backup, cause } => {
                self.print_event(format!(
                    "Backup {backup} cannot be continued, so a new one begins: {}",
                    cause.message
                ));
            }
        }
    }

    pub fn print_event(&mut self, line: String) {
        if line != self.last_event {
            let bar = self.bar.clone().unwrap_or_else(ProgressBar::hidden);
            bar.suspend(|| print_stderr(&format!("{line}\n")));
            self.last_event = line;
        }
    }

    fn advance(&mut self, label: &'static str, done: u64, total: u64, message: String) {
        // A new bar keeps one phase from being drawn with the numbers of the previous one.
        self.bar.take_if(|bar| bar.prefix() != label);
        let bar = self.bar.get_or_insert_with(|| progress::bar(label, total));
        let last_line = self.last_line.get_or_insert_with(Instant::now);
        if bar.is_hidden() && last_line.elapsed() >= REPORT_INTERVAL {
            print_stderr(&format!("{label} {message}\n"));
            *last_line = Instant::now();
        }
        bar.update(|state| {
            state.set_len(total);
            state.set_pos(done);
        });
        bar.set_message(message);
    }
}
