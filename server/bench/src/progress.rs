//! Progress bars on stderr. They are hidden unless it is a terminal.

pub use indicatif::ProgressBar;
use indicatif::{ProgressFinish, ProgressStyle};

/// Creates a bar with `length` steps, which disappears when it is dropped.
pub fn bar(label: &'static str, length: u64) -> ProgressBar {
    let style =
        ProgressStyle::with_template("{prefix:>10} [{bar:30}] {percent:>3}% {elapsed:>4} {msg}");
    let style = style.expect("the template is valid").progress_chars("=> ");
    ProgressBar::new(length)
        .with_style(style)
        .with_prefix(label)
        .with_finish(ProgressFinish::AndClear)
}
