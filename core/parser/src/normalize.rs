//! The normalized text of a statement, which identifies it in statistics and logs.
//!
//! Statements that differ only in their constants, comments, spacing or the case of their keywords
//! have the same [`query_id`]. The normalized text has parameters in place of the constants, as in
//! PostgreSQL's `pg_stat_statements`:
//!
//! ```text
//!   select *  from t where k in (1, -2, 3) and s = 'a' /* trace 7 */ order by 1
//!   select * from t where k in ($1 /*, ... */) and s = $2 order by 1
//! ```
//!
//! No string literal or comment survives, in any kind of statement, and none affects the ID. That
//! removes passwords and connection strings without a list of the places where they can occur.
//!
//! Lists of constants, repeated rows of `VALUES`, and the names of savepoints, cursors and
//! deallocated statements are collapsed too, because drivers generate endless variants of them.

use std::fmt::Write;

use basalt_fiber::preemption::charge;
use basalt_types::text_format::truncate_utf8;
use xxhash_rust::xxh3::xxh3_64;

use crate::split::{Lexeme, lexeme};

/// The maximum length of a normalized text in bytes.
const NORMALIZED_BYTES_MAX: usize = 4_096;

/// The types whose parenthesized numbers are modifiers and not constants.
#[rustfmt::skip]
const MODIFIED_TYPES: &[&str] = &[
    "bit", "bpchar", "char", "character", "dec", "decimal", "float", "interval", "numeric",
    "second", "time", "timestamp", "timestamptz", "timetz", "varbit", "varchar", "varying",
];
/// The keywords after which a minus is the sign of a number.
#[rustfmt::skip]
const SIGN_PREFIXES: &[&str] = &[
    "and", "between", "default", "else", "limit", "not", "offset", "or", "return", "select", "then",
    "to", "when", "where",
];
/// The keywords that end an `ORDER BY` or `GROUP BY` list.
#[rustfmt::skip]
const LIST_TERMINATORS: &[&str] = &[
    "except", "fetch", "having", "intersect", "limit", "offset", "on", "returning", "union", "window",
];
/// The tokens that can follow a column position in such a list, besides [`LIST_TERMINATORS`].
const POSITION_SUFFIXES: &[&str] =
    &[")", ",", ";", "asc", "desc", "for", "nulls", "option", "order", "using", "with"];
/// The first words of the statements in which `NULL`, `TRUE` and `FALSE` are constants.
const QUERY_COMMANDS: &[&str] =
    &["(", "call", "delete", "explain", "insert", "merge", "select", "update", "values", "with"];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// A keyword or an unquoted identifier.
    Word,
    /// A literal or a parameter.
    Constant,
    Other,
}

#[derive(Clone, Copy)]
struct Token<'a> {
    kind: Kind,
    /// The text to show. It is empty for a literal.
    text: &'a str,
    follows_space: bool,
    /// Whether the token ends a list element whose repetitions were removed.
    is_repeated: bool,
}

impl Token<'_> {
    fn is(&self, text: &str) -> bool {
        self.text.eq_ignore_ascii_case(text)
    }

    fn is_any(&self, texts: &[&str]) -> bool {
        texts.iter().any(|text| self.is(text))
    }

    fn matches(&self, other: &Token<'_>) -> bool {
        self.kind == other.kind
            && match self.kind {
                Kind::Word => self.is(other.text),
                Kind::Constant => true,
                Kind::Other => self.text == other.text,
            }
    }

    fn make_literal(&mut self) {
        (self.kind, self.text) = (Kind::Constant, "");
    }
}

/// Returns the ID of the statement `text`. It is never 0, and is the same on every instance.
pub fn query_id(text: &str) -> i64 {
    let mut canonical = Vec::with_capacity(text.len().min(NORMALIZED_BYTES_MAX));
    for token in tokens(text) {
        match token.kind {
            Kind::Word => canonical.extend(token.text.bytes().map(|b| b.to_ascii_lowercase())),
            Kind::Constant => {}
            Kind::Other => canonical.extend_from_slice(token.text.as_bytes()),
        }
        canonical.push(0);
    }
    xxh3_64(&canonical).max(1).cast_signed()
}

/// Returns the normalized form of the statement `text`, cut off after 4,096 bytes.
/// Literals are numbered after the statement's own parameters.
pub fn normalize(text: &str) -> String {
    let tokens = tokens(text);
    let parameters = tokens.iter().filter(|token| token.kind == Kind::Constant);
    let numbers = parameters.filter_map(|token| token.text.get(1..)?.parse::<u32>().ok());
    let mut number = u64::from(numbers.max().unwrap_or(0));
    let mut normalized = String::new();
    for token in &tokens {
        if normalized.len() > NORMALIZED_BYTES_MAX {
            break;
        }
        if token.follows_space && !normalized.is_empty() {
            normalized.push(' ');
        }
        if token.text.is_empty() {
            number += 1;
            write!(normalized, "${number}").expect("writing to a string cannot fail");
        }
        normalized.push_str(token.text);
        if token.is_repeated {
            normalized.push_str(" /*, ... */");
        }
    }
    truncate_utf8(&normalized, NORMALIZED_BYTES_MAX).to_owned()
}

fn tokens(text: &str) -> Vec<Token<'_>> {
    let mut normalizer = Normalizer::default();
    let (mut offset, mut follows_space) = (0, false);
    while let Some((kind, end)) = lexeme(text, offset) {
        let source = &text[std::mem::replace(&mut offset, end)..end];
        charge(4 * crate::TOKEN_STEPS);
        let is_blank = matches!(kind, Lexeme::Blank);
        if !is_blank {
            let token =
                Token { kind: Kind::Other, text: source, follows_space, is_repeated: false };
            normalizer.push(token);
        }
        follows_space = is_blank;
    }
    normalizer.finish()
}

/// An open parenthesis or bracket.
struct Group {
    /// The index of its token.
    start: usize,
    /// The value of [`Normalizer::is_in_sort_list`] outside it.
    was_in_sort_list: bool,
}

#[derive(Default)]
struct Normalizer<'a> {
    tokens: Vec<Token<'a>>,
    groups: Vec<Group>,
    /// Whether this is the list of an `ORDER BY` or `GROUP BY`, where integers are positions.
    is_in_sort_list: bool,
    /// Whether the statement assigns settings, whose values need not be quoted.
    assigns_settings: bool,
    /// The index of the first token of the last row of a `VALUES` list, and that after its last.
    last_row: (usize, usize),
}

impl<'a> Normalizer<'a> {
    /// Returns whether the token `distance` places before the next is one of `texts`.
    fn follows(&self, distance: usize, texts: &[&str]) -> bool {
        let at = self.tokens.len().checked_sub(distance);
        at.is_some_and(|at| self.tokens[at].is_any(texts))
    }

    fn command_is(&self, commands: &[&str]) -> bool {
        self.tokens.first().is_some_and(|first| first.is_any(commands))
    }

    /// Returns whether the next token continues a list of constants outside parentheses.
    fn continues_constants(&self) -> bool {
        let [.., element, comma] = self.tokens.as_slice() else { return false };
        self.groups.is_empty() && element.kind == Kind::Constant && comma.is(",")
    }

    fn push(&mut self, mut token: Token<'a>) {
        // A number that was kept as a position is a constant if an expression continues after it.
        if self.is_in_sort_list
            && let Some(last) = self.tokens.last_mut()
            && matches!(last.text.as_bytes(), [b'0'..=b'9', ..] | [b'.', _, ..])
            && !token.is_any(POSITION_SUFFIXES)
            && !token.is_any(LIST_TERMINATORS)
        {
            last.make_literal();
        }
        let is_setting =
            self.assigns_settings && (self.follows(1, &["=", "to"]) || self.continues_constants());
        match token.text.as_bytes() {
            [b'$', digits @ ..] if digits.iter().all(u8::is_ascii_digit) => {
                token.kind = Kind::Constant;
            }
            // A lexeme that starts a comment here is an unterminated one.
            [b'\'' | b'$', ..] | [b'e' | b'E' | b'x' | b'X', b'\'', ..] | [b'/', b'*', ..] => {
                self.make_string(&mut token);
            }
            [b'0'..=b'9', ..] | [b'.', _, ..] => self.make_number(&mut token),
            [b'"', ..] if is_setting => token.make_literal(),
            [b'a'..=b'z' | b'A'..=b'Z' | b'_' | 0x80.., ..] if is_setting => token.make_literal(),
            [b'a'..=b'z' | b'A'..=b'Z' | b'_' | 0x80.., ..] => self.make_word(&mut token),
            b"(" | b"[" => {
                let was_in_sort_list = std::mem::take(&mut self.is_in_sort_list);
                self.groups.push(Group { start: self.tokens.len(), was_in_sort_list });
            }
            b")" | b"]" => return self.close(token),
            _ => {}
        }
        self.tokens.push(token);
    }

    /// Removes the last `count` tokens, which are a prefix of the literal `token`.
    fn absorb(&mut self, count: usize, token: &mut Token<'a>) {
        let first = self.tokens.len() - count;
        token.follows_space = self.tokens[first].follows_space;
        self.tokens.truncate(first);
    }

    fn make_string(&mut self, token: &mut Token<'a>) {
        token.make_literal();
        if !token.follows_space && self.follows(1, &["b", "n"]) {
            self.absorb(1, token);
        } else if !token.follows_space && self.follows(1, &["&"]) && self.follows(2, &["u"]) {
            self.absorb(2, token);
        }
    }

    fn make_number(&mut self, token: &mut Token<'a>) {
        let is_position = self.is_in_sort_list && self.follows(1, &["by", ","]);
        let type_name = self.groups.last().and_then(|group| group.start.checked_sub(1));
        let is_modifier = type_name.is_some_and(|at| self.tokens[at].is_any(MODIFIED_TYPES));
        if is_position || is_modifier {
            return;
        }
        token.make_literal();
        let [.., previous, minus] = self.tokens.as_slice() else { return };
        let expects_operand = match previous.kind {
            Kind::Word => previous.is_any(SIGN_PREFIXES),
            Kind::Constant => false,
            Kind::Other => !previous.is_any(&[")", "]"]) && !previous.text.starts_with('"'),
        };
        if minus.is("-") && expects_operand {
            self.absorb(1, token);
        }
    }

    fn make_word(&mut self, token: &mut Token<'a>) {
        token.kind = Kind::Word;
        if token.is_any(&["null", "true", "false"]) {
            if self.command_is(QUERY_COMMANDS) && !self.follows(1, &["is", "not", ".", "as"]) {
                token.make_literal();
            }
        } else if token.is("by") {
            self.is_in_sort_list = self.follows(1, &["order", "group"]);
        } else if token.is("set") {
            let alters_table = self.tokens.get(1).is_some_and(|second| second.is("table"));
            self.assigns_settings =
                self.tokens.is_empty() || self.command_is(&["alter"]) && !alters_table;
        } else if self.is_in_sort_list && token.is_any(LIST_TERMINATORS) {
            self.is_in_sort_list = false;
        }
    }

    /// Ends a group with `token`, and removes the repetitions that it completes.
    fn close(&mut self, token: Token<'a>) {
        let Some(Group { start, was_in_sort_list }) = self.groups.pop() else {
            return self.tokens.push(token);
        };
        self.is_in_sort_list = was_in_sort_list;
        let follows = |text| start > 0 && self.tokens[start - 1].is(text);
        let (is_list, is_first_row) = (follows("in") || follows("array"), follows("values"));
        let is_next_row = follows(",") && self.last_row.1 > 0 && self.last_row.1 + 1 == start;
        let elements = &self.tokens[start + 1..];
        if is_list
            && elements.len() > 1
            && elements.iter().all(|element| element.kind == Kind::Constant || element.is(","))
        {
            self.tokens.truncate(start + 2);
            self.tokens[start + 1].is_repeated = true;
        }
        self.tokens.push(token);
        if is_next_row && self.repeats_last_row(start) {
            self.tokens.truncate(start - 1);
            self.tokens[start - 2].is_repeated = true;
        } else if is_first_row || is_next_row {
            self.last_row = (start, self.tokens.len());
        }
    }

    /// Returns whether the tokens from index `start` on match those of the last row.
    fn repeats_last_row(&self, start: usize) -> bool {
        let (last, row) = (&self.tokens[self.last_row.0..self.last_row.1], &self.tokens[start..]);
        last.len() == row.len() && last.iter().zip(row).all(|(a, b)| a.matches(b))
    }

    fn finish(mut self) -> Vec<Token<'a>> {
        while self.follows(1, &[";"]) {
            self.tokens.pop();
        }
        let ends_with_name =
            self.command_is(&["close", "deallocate", "fetch", "move", "release", "savepoint"])
                || self.command_is(&["rollback"]) && self.tokens.iter().any(|token| token.is("to"));
        let is_declare = self.command_is(&["declare"]);
        let name = match self.tokens.as_mut_slice() {
            [_, name, ..] if is_declare => Some(name),
            [_, .., name] if ends_with_name && !name.is("all") => Some(name),
            _ => None,
        };
        name.into_iter().for_each(Token::make_literal);
        self.tokens
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn constants_become_parameters() {
        for (text, expected) in [
            ("SELECT 1,  'a' , 1.5e3, .5 -- note\n;", "SELECT $1, $2 , $3, $4"),
            ("select $2, 7, $1", "select $2, $3, $1"),
            ("select -1, a-1, (a)-1, a=-1, 2 - -1", "select $1, a-$2, (a)-$3, a=$4, $5 - $6"),
            ("select true, null where a is not null", "select $1, $2 where a is not null"),
            (r"select E'\'', B'1', X'f', U&'a', $q$ ' $q$", "select $1, $2, $3, $4, $5"),
            ("select t1.\"it's 1\" from t1", "select t1.\"it's 1\" from t1"),
            ("select 1::numeric(9, 2), f(9, 2)", "select $1::numeric(9, 2), f($2, $3)"),
            ("select 5 order by f(1, 2), 1 limit 3", "select $1 order by f($2, $3), 1 limit $4"),
            ("select a in (1, 2, 3), a in (1, b)", "select a in ($1 /*, ... */), a in ($2, b)"),
            ("select array[1, 2]", "select array[$1 /*, ... */]"),
            ("values (1, f(2)), (3, f(4)), (5, 6)", "values ($1, f($2)) /*, ... */, ($3, $4)"),
            ("select (1), (2)", "select ($1), ($2)"),
            ("create table t (a char(5) null)", "create table t (a char(5) null)"),
            ("ALTER USER u PASSWORD 'a''b'", "ALTER USER u PASSWORD $1"),
            ("alter role u set app.key to word", "alter role u set app.key to $1"),
            ("set app.key = \"word\"", "set app.key = $1"),
            ("set app.key = a, b, \"c\"", "set app.key = $1, $2, $3"),
            ("alter index i set (a = 1, b = 2)", "alter index i set (a = $1, b = $2)"),
            ("do $$ begin perform 'a'; end $$", "do $1"),
            ("rollback to savepoint s_17", "rollback to savepoint $1"),
            ("declare c7 cursor for select 1", "declare $1 cursor for select $2"),
            ("deallocate all", "deallocate all"),
        ] {
            assert_eq!(normalize(text), expected);
        }
    }

    #[test]
    fn id_depends_only_on_the_shape() {
        let shapes = [
            &["select a from t where k = 1", "SELECT a\nFROM T /* x */ WHERE k=-2;"][..],
            &["select \"A\" from t where k = 1", "select \"A\" from t where k = $1"],
            &["select \"a\" from t where k = 1"],
            &["select a from t where k in (1)", "select a from t where k in ($1, null, 'a')"],
            &["insert into t values (1, 2)", "insert into t values ($1, $2), (3, 4), (5, null)"],
            &["insert into t values (1, 2, 3)"],
            &["select a, b from t order by 1"],
            &["select a, b from t order by 2"],
        ];
        let mut ids = std::collections::BTreeSet::new();
        for texts in shapes {
            assert!(ids.insert(query_id(texts[0])), "{texts:?}");
            assert!(texts.iter().all(|text| query_id(text) == query_id(texts[0])), "{texts:?}");
        }
    }

    #[test]
    fn long_text_is_cut_at_a_character_but_identified_as_a_whole() {
        let text = |end| format!("select {} {end}", "ä".repeat(NORMALIZED_BYTES_MAX));
        assert_eq!(normalize(&text("a")).len(), NORMALIZED_BYTES_MAX - 1);
        assert_ne!(query_id(&text("a")), query_id(&text("b")));
    }

    proptest! {
        #[test]
        fn no_string_or_comment_survives(
            parts in prop::collection::vec(
                prop::sample::select(&[
                    " 'hush'", r" E'\'hush'", " $$hush$$", " $a$'hush$a$", " /* hush */", " --hush\n",
                    " U&'hush'", " b'hush'", "(", ")", "[", "]", ",", ",", " -", " 1", " $1", " in",
                    " values", " array", " char", " order by", " set", "=", ";", " close", " ä",
                ][..]),
                0..24,
            ),
        ) {
            let text = parts.concat();
            prop_assert!(!normalize(&text).contains("hush"), "{text}");
            prop_assert_eq!(query_id(&text), query_id(&text.replace("hush", "other")));
        }
    }
}
