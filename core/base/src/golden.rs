//! Golden scripts, which pair SQL statements with their expected output.
//!
//! A statement is a `> statement` line, optionally continued by `. more` lines. Its expected output
//! follows, up to the next `>` line or blank line. All other lines are comments. On a mismatch, the
//! test prints the whole script with the actual output.

use std::fmt::Write as _;

/// Runs a golden script, which pairs statements with their expected output. Calls `run` on each
/// statement and panics unless it returns exactly that output. `name` is the file name for the
/// failure message.
pub fn check(name: &str, script: &str, run: impl FnMut(&str) -> String) {
    compare(name, script, run, |_, expected, got| expected == got);
}

/// Calls `run` on each statement of a golden script and panics if the output differs from the
/// expected one. Row order is ignored unless the statement has an ORDER BY. `name` is the file name
/// for the failure message.
pub fn check_rows(name: &str, script: &str, run: impl FnMut(&str) -> String) {
    compare(name, script, run, is_same_result);
}

/// Calls `run` on each statement of a golden script and panics if the output differs from the
/// expected one. Ignores EXPLAIN output, which depends on data placement, and row order unless the
/// statement has an ORDER BY. `name` is the file name for the failure message.
pub fn check_results(name: &str, script: &str, run: impl FnMut(&str) -> String) {
    compare(name, script, run, |statement, expected, got| {
        statement.starts_with("explain ") || is_same_result(statement, expected, got)
    });
}

/// Returns whether two outputs are equal, ignoring row order unless the statement has an ORDER BY.
fn is_same_result(statement: &str, expected: &str, got: &str) -> bool {
    let sorted = |text: &str| {
        let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
        lines.sort_unstable();
        lines
    };
    let has_order = statement.to_ascii_lowercase().contains("order by");
    expected == got || (!has_order && sorted(expected) == sorted(got))
}

fn compare(
    name: &str,
    script: &str,
    mut run: impl FnMut(&str) -> String,
    is_same: impl Fn(&str, &str, &str) -> bool,
) {
    let mut actual = String::new();
    let mut lines = script.lines().peekable();
    while let Some(line) = lines.next() {
        writeln!(actual, "{line}").expect("writing to a String cannot fail");
        let Some(first) = line.strip_prefix("> ") else { continue };
        let mut statement = first.to_owned();
        while let Some(more) = lines.peek().and_then(|next| next.strip_prefix(". ")) {
            writeln!(actual, ". {more}").expect("writing to a String cannot fail");
            statement.push('\n');
            statement.push_str(more);
            lines.next();
        }
        let mut expected = Vec::new();
        while let Some(line) = lines.next_if(|next| !next.is_empty() && !next.starts_with("> ")) {
            expected.push(line);
        }
        let expected = expected.join("\n");
        let output = run(&statement);
        let output = output.trim_end();
        let shown = if is_same(&statement, &expected, output) { &expected } else { output };
        if !shown.is_empty() {
            writeln!(actual, "{shown}").expect("writing to a String cannot fail");
        }
    }
    if actual == script {
        return;
    }
    let mismatch = script.lines().zip(actual.lines()).position(|(expected, got)| expected != got);
    let line = mismatch.unwrap_or(0);
    panic!(
        "{name}:{}: expected\n  {}\ngot\n  {}\n--- all:\n{actual}--- end",
        line + 1,
        script.lines().nth(line).unwrap_or(""),
        actual.lines().nth(line).unwrap_or("")
    )
}
