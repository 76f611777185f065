//! The type `ltree`: a path of labels, such as `Top.Science.Astronomy`.
//!
//! A path is stored with the byte 1 in place of each dot. That byte is less than those of any
//! label, so stored paths sort label by label.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_fiber::preemption::{Charging, charge, retain};

use crate::{Datum, binary_format};

const SEPARATOR: &str = "\u{1}";
/// The most labels in a path, and the most levels in a pattern.
pub(super) const LEVELS_MAX: usize = 65_535;
const LABEL_CHARACTERS_MAX: usize = 1_000;

/// Returns whether a label may contain `c`. Hyphens are allowed, as they are since PostgreSQL 16.
pub(super) fn is_label_character(c: char) -> bool {
    c.is_alphanumeric() || c == '_' || c == '-'
}

/// Returns the error for the `text` of a value of the type `name` that is invalid at the byte `at`.
pub(super) fn syntax_error(name: &str, text: &str, at: usize) -> SqlError {
    if at >= text.len() {
        return SqlError::new(SqlState::SyntaxError, format!("{name} syntax error"))
            .with_detail("Unexpected end of input.");
    }
    let position = text.char_indices().take_while(|(start, _)| *start <= at).count();
    SqlError::new(SqlState::SyntaxError, format!("{name} syntax error at character {position}"))
}

/// Returns the label at the start of `text`, which may be empty. Fails with `42622` if it is too
/// long.
pub(super) fn leading_label(text: &str) -> SqlResult<&str> {
    let characters = text.chars().take_while(|c| is_label_character(*c)).charging(4);
    let (count, bytes) =
        characters.fold((0, 0), |(count, bytes), c| (count + 1, bytes + c.len_utf8()));
    if count > LABEL_CHARACTERS_MAX {
        return Err(SqlError::new(SqlState::NameTooLong, "label string is too long"));
    }
    Ok(&text[..bytes])
}

/// Fails with `54000` if a path or pattern cannot have `count` levels.
pub(super) fn check_levels(count: usize) -> SqlResult<()> {
    if count <= LEVELS_MAX {
        return Ok(());
    }
    let message =
        format!("number of ltree labels ({count}) exceeds the maximum allowed ({LEVELS_MAX})");
    Err(SqlError::new(SqlState::ProgramLimitExceeded, message))
}

/// Returns the labels in the text format of a path.
///
/// # Errors
/// `42601` for invalid syntax, `42622` for a long label and `54000` for too many.
pub fn parse(text: &str) -> SqlResult<Vec<&str>> {
    let (mut labels, mut at) = (Vec::new(), 0);
    while !text.is_empty() && at <= text.len() {
        let label = leading_label(&text[at..])?;
        at += label.len();
        if label.is_empty() || text.as_bytes().get(at).is_some_and(|next| *next != b'.') {
            return Err(syntax_error("ltree", text, at));
        }
        labels.push(label);
        check_levels(labels.len())?;
        at += 1;
    }
    Ok(labels)
}

/// Returns the labels of a stored path.
pub fn labels(stored: &[u8]) -> SqlResult<Vec<&str>> {
    charge(20 + stored.len());
    Ok(binary_format::decode_text(stored)?.split_terminator(SEPARATOR).collect())
}

/// Returns the stored form of a path.
pub(super) fn encode(labels: &[&str]) -> Vec<u8> {
    labels.join(SEPARATOR).into_bytes()
}

/// Returns the path that consists of `labels`. Fails with `54000` if there are too many.
pub fn to_datum(labels: &[&str]) -> SqlResult<Datum> {
    check_levels(labels.len())?;
    let stored = encode(labels);
    retain(stored.len());
    Ok(Datum::Bytea(stored.into()))
}

/// Returns whether the stored path `ancestor` is `path` or one of its ancestors.
pub fn is_ancestor(ancestor: &[u8], path: &[u8]) -> bool {
    charge(4 + ancestor.len() / 16);
    let is_boundary = |rest: &[u8]| rest.is_empty() || rest.starts_with(SEPARATOR.as_bytes());
    ancestor.is_empty() || path.strip_prefix(ancestor).is_some_and(is_boundary)
}
