//! The last lines of the process's log, which it keeps for debug bundles. The log itself goes to
//! stderr, from where the process cannot read it back.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

/// The number of lines that are kept, and the length in bytes to which each is cut.
const LINES_MAX: usize = 2_000;
const LINE_BYTES_MAX: usize = 1_000;

static LINES: Mutex<VecDeque<String>> = Mutex::new(VecDeque::new());

/// Adds `line`, which must contain no secrets or user data, and discards the oldest one if
/// necessary.
pub fn record(line: &str) {
    let line = basalt_core::types::text_format::truncate_utf8(line, LINE_BYTES_MAX).to_owned();
    let mut lines = LINES.lock().unwrap_or_else(PoisonError::into_inner);
    if lines.len() == LINES_MAX {
        lines.pop_front();
    }
    lines.push_back(line);
}

/// Returns the kept lines, oldest first.
pub fn text() -> String {
    let lines = LINES.lock().unwrap_or_else(PoisonError::into_inner);
    lines.iter().flat_map(|line| [line.as_str(), "\n"]).collect()
}
