//! Golden scripts, which pair SQL statements with their expected output.
//!
//! A statement is a `> statement` line, optionally continued by `. more` lines. Its expected output
//! follows, up to the next `>` line or blank line. All other lines are comments.

use std::fmt::Write as _;

/// The differences between the expected and the actual output that a script tolerates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparison {
    /// None.
    Exact,
    /// The order of the lines, unless the statement has an ORDER BY.
    Rows,
    /// As for `Rows`, and any plan that EXPLAIN prints, which depends on data placement.
    Results,
}

impl Comparison {
    fn is_same(self, statement: &str, expected: &str, got: &str) -> bool {
        let sorted = |text: &str| {
            let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
            lines.sort_unstable();
            lines
        };
        let words = statement.to_ascii_lowercase().split_whitespace().collect::<Vec<_>>().join(" ");
        let has_order = self == Comparison::Exact || words.contains("order by");
        let is_plan =
            |output: &str| statement.starts_with("explain ") && !output.starts_with("ERROR");
        expected == got
            || (!has_order && sorted(expected) == sorted(got))
            || (self == Comparison::Results && is_plan(expected) && is_plan(got))
    }
}

/// The result of running a script.
#[derive(Debug, Default)]
pub struct Transcript {
    /// The script, with the actual output in place of each expected output that differs.
    pub text: String,
    /// A description of each statement whose output differs, starting with its line number.
    pub mismatches: Vec<String>,
}

/// Calls `run` on each statement of `script`, and compares its result with the expected output.
pub fn run(
    script: &str,
    comparison: Comparison,
    run: &mut dyn FnMut(&str) -> String,
) -> Transcript {
    let mut transcript = Transcript::default();
    let mut append = |line: &str| {
        writeln!(transcript.text, "{line}").expect("writing to a String cannot fail");
    };
    let mut lines = script.lines().zip(1..).peekable();
    while let Some((line, number)) = lines.next() {
        append(line);
        let Some(first) = line.strip_prefix("> ") else {
            if line.trim_start().starts_with('>') {
                transcript.mismatches.push(format!("{number}: a statement must start with \"> \""));
            }
            continue;
        };
        let mut statement = first.to_owned();
        while let Some((more, _)) = lines.next_if(|(next, _)| next.starts_with(". ")) {
            append(more);
            statement.push('\n');
            statement.push_str(&more[2..]);
        }
        let mut expected = Vec::new();
        while let Some((line, _)) =
            lines.next_if(|(next, _)| !next.is_empty() && !next.starts_with("> "))
        {
            expected.push(line);
        }
        let expected = expected.join("\n");
        let output = run(&statement);
        let output = output.trim_end();
        let is_same = comparison.is_same(&statement, &expected, output);
        if !is_same {
            let mismatch =
                format!("{number}: {statement}\n- expected\n{expected}\n- got\n{output}");
            transcript.mismatches.push(mismatch);
        }
        let shown = if is_same { &expected } else { output };
        if !shown.is_empty() {
            append(shown);
        }
    }
    transcript
}

/// Runs `script` with [`Comparison::Exact`], and panics if any output differs. `name` is the file
/// name for the failure message.
pub fn check(name: &str, script: &str, mut execute: impl FnMut(&str) -> String) {
    run(script, Comparison::Exact, &mut execute).assert_matches(name);
}

/// Like [`check`], but with [`Comparison::Rows`].
pub fn check_rows(name: &str, script: &str, mut execute: impl FnMut(&str) -> String) {
    run(script, Comparison::Rows, &mut execute).assert_matches(name);
}

impl Transcript {
    /// Panics with all mismatches, if there are any. `name` is the file name of the script.
    pub fn assert_matches(&self, name: &str) {
        let report: String =
            self.mismatches.iter().map(|text| format!("\n{name}:{text}\n")).collect();
        assert!(report.is_empty(), "{report}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn passes(script: &str, output: &str) -> bool {
        run(script, Comparison::Results, &mut |_| output.to_owned()).mismatches.is_empty()
    }

    #[test]
    fn tolerated_differences_hide_no_error_and_no_wrong_order() {
        assert!(passes("> explain select\nResult", "Values"));
        assert!(!passes("> explain select\nResult", "ERROR 42601"));
        assert!(passes("> select\n1\n2", "2\n1"));
        assert!(!passes("> select order\n. by 1\n1\n2", "2\n1"));
        assert!(!passes(">select\n1", "1"));
    }
}
