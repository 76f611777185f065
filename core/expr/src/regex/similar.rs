//! Translation of the patterns of `SIMILAR TO` and `substring(x SIMILAR p ESCAPE e)` to regular
//! expressions.
//!
//! | SQL pattern | regular expression |
//! |---|---|
//! | `%`, `_` | `.*`, `.` |
//! | `(` | `(?:` |
//! | the escape character followed by `c` | `\c` |
//! | `a e" b e" c`, with the escape `e` | `^(?:a){1,1}?(b){1,1}(?:c)$`: `substring` returns `b`, and `a` is non-greedy |

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_fiber::preemption::charge;

/// Translates a `SIMILAR TO` pattern to an anchored regular expression. An empty `escape` disables
/// escaping.
///
/// Errors: 22025 if `escape` has more than one character; 2200C if the pattern has more than two
/// escaped double quotes, which delimit the part that `substring` returns.
pub fn similar_to_regex(pattern: &str, escape: &str) -> SqlResult<String> {
    let mut escape = escape.chars();
    let (escape, None) = (escape.next(), escape.next()) else {
        return Err(SqlError::new(SqlState::InvalidEscapeSequence, "invalid escape string")
            .with_hint("Escape string must be empty or one character."));
    };
    let mut regex = String::from("^(?:");
    let mut separators = ["){1,1}?(", "){1,1}(?:"].into_iter();
    let mut in_brackets = false;
    let mut chars = pattern.chars();
    while let Some(c) = chars.next() {
        charge(4);
        if Some(c) == escape {
            match chars.next() {
                Some('"') if !in_brackets => {
                    regex.push_str(separators.next().ok_or_else(too_many_separators)?)
                }
                Some(escaped) => regex.extend(['\\', escaped]),
                None => {}
            }
            continue;
        }
        match c {
            '\\' => regex.push_str("\\\\"),
            _ if in_brackets => {
                regex.push(c);
                in_brackets = c != ']';
            }
            '[' => {
                regex.push(c);
                in_brackets = true;
            }
            '%' => regex.push_str(".*"),
            '_' => regex.push('.'),
            '(' => regex.push_str("(?:"),
            '.' | '^' | '$' => regex.extend(['\\', c]),
            c => regex.push(c),
        }
    }
    regex.push_str(")$");
    Ok(regex)
}

fn too_many_separators() -> SqlError {
    let message =
        "SQL regular expression may not contain more than two escape-double-quote separators";
    SqlError::new(SqlState::InvalidUseOfEscapeCharacter, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks that patterns are translated as by PostgreSQL 15's `similar_to_escape`.
    #[test]
    fn patterns_become_regular_expressions() {
        for (pattern, escape, expected) in [
            (r#"a"b%_.(c)[^a%_]$^|*{\d"#, r"\", r#"^(?:a"b.*.\.(?:c)[^a%_]\$\^|*{\d)$"#),
            ("part1#\"part2#\"part3", "#", "^(?:part1){1,1}?(part2){1,1}(?:part3)$"),
            ("a#%b##", "#", r"^(?:a\%b\#)$"),
            ("[a#\"b]#\"x#\"", "#", r#"^(?:[a\"b]){1,1}?(x){1,1}(?:)$"#),
            (r"[a\d][]x][^]y]\x[\\]", r"\", r"^(?:[a\d][]x][^]y]\x[\\])$"),
            (r"a\b", "", r"^(?:a\\b)$"),
            (r"a\", r"\", "^(?:a)$"),
        ] {
            assert_eq!(similar_to_regex(pattern, escape).unwrap(), expected, "{pattern}");
        }
        assert_eq!(similar_to_regex("x", "##").unwrap_err().message, "invalid escape string");
        assert!(similar_to_regex("#\"#\"#\"", "#").unwrap_err().message.ends_with("separators"));
    }
}
