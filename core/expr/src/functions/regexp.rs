//! Regular expression functions, including the implementations of `~` and `SIMILAR TO`.
//!
//! Each pattern is compiled once per statement and cached in `RegexCache`. SQL-level positions
//! count characters from 1.

use std::ops::ControlFlow;
use std::rc::Rc;

use basalt_base::SqlResult;
use basalt_fiber::preemption::{charge, retain};
use basalt_types::array::check_element_count;
use basalt_types::{Datum, SqlType};

use super::{check_length, count, integer, invalid_parameter, text};
use crate::context::EvalContext;
use crate::function::{Function, NativeBody, row};
use crate::like;
use crate::regex::{Flags, Matches, Regex, Span, similar_to_regex};

const TEXT: SqlType = SqlType::Text;
const NAME: SqlType = SqlType::Name;
const BPCHAR: SqlType = SqlType::Bpchar;
const BOOL: SqlType = SqlType::Bool;
const INT4: SqlType = SqlType::Int4;
const ARRAY: SqlType = SqlType::TextArray;

/// The OID of `substring(text, regular expression)`.
pub(crate) const REGEX_SUBSTRING: u32 = 2073;
/// The OID of `substring(text, pattern, escape)`.
pub(crate) const SIMILAR_SUBSTRING: u32 = 2074;
/// The OID of `similar_to_escape(pattern, escape)`.
pub(crate) const SIMILAR_TO_ESCAPE: u32 = 1986;

/// The difference between the OID of a function in [`ASCII_ROWS`] and that in [`ROWS`].
pub(crate) const ASCII_OID_OFFSET: u32 = 1 << 31;

/// Declares the functions twice: for Unicode, and for the locale `C`.
macro_rules! tables {
    ($(row($oid:expr, $name:expr, $args:expr, $result:expr, $body:expr),)*) => {
        pub(super) static ROWS: &[Function] = &[$(row($oid, $name, $args, $result, $body),)*];

        /// The versions for which only A to Z are letters. Type checking substitutes them, so they
        /// are not in the function table.
        pub(crate) static ASCII_ROWS: &[Function] = &[$(
            row($oid + ASCII_OID_OFFSET, $name, $args, $result, |args, context| {
                let body: NativeBody = $body;
                body(args, &EvalContext { regex_cache: context.regex_cache.ascii(), ..*context })
            }),
        )*];
    };
}

#[rustfmt::skip]
tables![
    row(1254, "textregexeq", &[TEXT, TEXT], BOOL, |a, c| is_match(a, false, c)),
    row(79, "nameregexeq", &[NAME, TEXT], BOOL, |a, c| is_match(a, false, c)),
    row(1658, "bpcharregexeq", &[BPCHAR, TEXT], BOOL, |a, c| is_match(a, false, c)),
    row(1256, "textregexne", &[TEXT, TEXT], BOOL, |a, c| is_match(a, false, c).map(negated)),
    row(1252, "nameregexne", &[NAME, TEXT], BOOL, |a, c| is_match(a, false, c).map(negated)),
    row(1659, "bpcharregexne", &[BPCHAR, TEXT], BOOL, |a, c| is_match(a, false, c).map(negated)),
    row(1238, "texticregexeq", &[TEXT, TEXT], BOOL, |a, c| is_match(a, true, c)),
    row(1240, "nameicregexeq", &[NAME, TEXT], BOOL, |a, c| is_match(a, true, c)),
    row(1656, "bpcharicregexeq", &[BPCHAR, TEXT], BOOL, |a, c| is_match(a, true, c)),
    row(1239, "texticregexne", &[TEXT, TEXT], BOOL, |a, c| is_match(a, true, c).map(negated)),
    row(1241, "nameicregexne", &[NAME, TEXT], BOOL, |a, c| is_match(a, true, c).map(negated)),
    row(1657, "bpcharicregexne", &[BPCHAR, TEXT], BOOL, |a, c| is_match(a, true, c).map(negated)),
    row(6263, "regexp_like", &[TEXT, TEXT], BOOL, |a, c| is_match(a, false, c)),
    row(6264, "regexp_like", &[TEXT, TEXT, TEXT], BOOL, regexp_like),
    row(3396, "regexp_match", &[TEXT, TEXT], ARRAY, regexp_match),
    row(3397, "regexp_match", &[TEXT, TEXT, TEXT], ARRAY, regexp_match),
    row(2767, "regexp_split_to_array", &[TEXT, TEXT], ARRAY, regexp_split),
    row(2768, "regexp_split_to_array", &[TEXT, TEXT, TEXT], ARRAY, regexp_split),
    // Set-returning functions, which return their rows as an array.
    row(2763, "regexp_matches", &[TEXT, TEXT], ARRAY, regexp_matches),
    row(2764, "regexp_matches", &[TEXT, TEXT, TEXT], ARRAY, regexp_matches),
    row(2765, "regexp_split_to_table", &[TEXT, TEXT], ARRAY, regexp_split),
    row(2766, "regexp_split_to_table", &[TEXT, TEXT, TEXT], ARRAY, regexp_split),
    row(2284, "regexp_replace", &[TEXT, TEXT, TEXT], TEXT, |a, c| replace(a, 1, 1, Flags::default(), c)),
    row(2285, "regexp_replace", &[TEXT, TEXT, TEXT, TEXT], TEXT, regexp_replace_flags),
    row(6253, "regexp_replace", &[TEXT, TEXT, TEXT, INT4], TEXT, regexp_replace_from),
    row(6252, "regexp_replace", &[TEXT, TEXT, TEXT, INT4, INT4], TEXT, regexp_replace_from),
    row(6251, "regexp_replace", &[TEXT, TEXT, TEXT, INT4, INT4, TEXT], TEXT, regexp_replace_from),
    row(6254, "regexp_count", &[TEXT, TEXT], INT4, regexp_count),
    row(6255, "regexp_count", &[TEXT, TEXT, INT4], INT4, regexp_count),
    row(6256, "regexp_count", &[TEXT, TEXT, INT4, TEXT], INT4, regexp_count),
    row(6257, "regexp_instr", &[TEXT, TEXT], INT4, regexp_instr),
    row(6258, "regexp_instr", &[TEXT, TEXT, INT4], INT4, regexp_instr),
    row(6259, "regexp_instr", &[TEXT, TEXT, INT4, INT4], INT4, regexp_instr),
    row(6260, "regexp_instr", &[TEXT, TEXT, INT4, INT4, INT4], INT4, regexp_instr),
    row(6261, "regexp_instr", &[TEXT, TEXT, INT4, INT4, INT4, TEXT], INT4, regexp_instr),
    row(6262, "regexp_instr", &[TEXT, TEXT, INT4, INT4, INT4, TEXT, INT4], INT4, regexp_instr),
    row(6265, "regexp_substr", &[TEXT, TEXT], TEXT, regexp_substr),
    row(6266, "regexp_substr", &[TEXT, TEXT, INT4], TEXT, regexp_substr),
    row(6267, "regexp_substr", &[TEXT, TEXT, INT4, INT4], TEXT, regexp_substr),
    row(6268, "regexp_substr", &[TEXT, TEXT, INT4, INT4, TEXT], TEXT, regexp_substr),
    row(6269, "regexp_substr", &[TEXT, TEXT, INT4, INT4, TEXT, INT4], TEXT, regexp_substr),
    row(REGEX_SUBSTRING, "substring", &[TEXT, TEXT], TEXT, |a, c| substring(text(a, 0)?, text(a, 1)?, c)),
    row(SIMILAR_SUBSTRING, "substring", &[TEXT, TEXT, TEXT], TEXT, |a, c| {
        substring(text(a, 0)?, &similar_to_regex(text(a, 1)?, text(a, 2)?)?, c)
    }),
    row(1637, "like_escape", &[TEXT, TEXT], TEXT, |a, _| like::with_default_escape(text(a, 0)?, text(a, 1)?).map(Datum::text)),
    row(1987, "similar_to_escape", &[TEXT], TEXT, |a, _| similar_to_regex(text(a, 0)?, "\\").map(Datum::text)),
    row(SIMILAR_TO_ESCAPE, "similar_to_escape", &[TEXT, TEXT], TEXT, |a, _| similar_to_regex(text(a, 0)?, text(a, 1)?).map(Datum::text)),
];

/// Returns the version of `function` for the locale `C`, or `None` if it has none.
pub(crate) fn ascii_version(function: &Function) -> Option<&'static Function> {
    ROWS.iter().position(|listed| listed == function).map(|at| &ASCII_ROWS[at])
}

fn negated(value: Datum) -> Datum {
    match value {
        Datum::Bool(value) => Datum::Bool(!value),
        other => other,
    }
}

fn is_match(args: &[Datum], case_insensitive: bool, context: &EvalContext) -> SqlResult<Datum> {
    let flags = Flags { case_insensitive, ..Flags::default() };
    let regex = context.regex_cache.get(text(args, 1)?, flags)?;
    regex.is_match(text(args, 0)?, context.budget).map(Datum::Bool)
}

/// Parses flag letters. Returns the flags and whether `g` was given. Fails with 22023 for an
/// unknown letter.
fn parse_flags(letters: &str) -> SqlResult<(Flags, bool)> {
    let (mut flags, mut is_global) = (Flags::default(), false);
    for (at, letter) in letters.char_indices() {
        if letter == 'g' {
            is_global = true;
        } else if !flags.set(letter)? {
            let rest = &letters[at..at + letter.len_utf8()];
            return Err(invalid_parameter(format!(
                "invalid regular expression option: \"{rest}\""
            )));
        }
    }
    Ok((flags, is_global))
}

/// Parses the regular expression flags in the argument at index `at`, or returns the default flags
/// if it is omitted. Fails with 22023, naming `function`, if the flags include `g` (global).
fn optional_flags_arg(args: &[Datum], at: usize, function: &str) -> SqlResult<Flags> {
    if args.len() <= at {
        return Ok(Flags::default());
    }
    match parse_flags(text(args, at)?)? {
        (flags, false) => Ok(flags),
        (_, true) => {
            let message = format!("{function}() does not support the \"global\" option");
            let error = invalid_parameter(message);
            Err(match function {
                "regexp_match" => error.with_hint("Use the regexp_matches function instead."),
                _ => error,
            })
        }
    }
}

/// Returns the optional integer argument at index `at`, or `default` if it is omitted. Fails with
/// 22023, naming the parameter `name`, if the value is less than `min`.
fn optional_integer_arg(
    args: &[Datum],
    at: usize,
    name: &str,
    min: i64,
    default: i64,
) -> SqlResult<usize> {
    let value = if args.len() > at { integer(args, at)? } else { default };
    match usize::try_from(value) {
        Ok(number) if value >= min => Ok(number),
        _ => Err(invalid_parameter(format!("invalid value for parameter \"{name}\": {value}"))),
    }
}

/// Returns the byte offset of character `position`, counting from 1. The position just past the
/// last character is valid, and any later one returns `None`.
fn byte_offset(s: &str, position: usize) -> Option<usize> {
    let ends = std::iter::once(s.len());
    s.char_indices().map(|(at, _)| at).chain(ends).nth(position - 1)
}

/// Calls `visit` with the search state and the span of each successive match of `regex` in `s`,
/// starting at byte offset `from`. Stops early if `visit` returns `Break`.
fn each_match<'r>(
    regex: &'r Regex,
    s: &'r str,
    from: usize,
    context: &EvalContext,
    mut visit: impl FnMut(&Matches<'r>, Span) -> SqlResult<ControlFlow<()>>,
) -> SqlResult<()> {
    let matches = regex.matches(s)?;
    let mut from = from;
    while let Some(found) = matches.next(from, context.budget)? {
        charge(150);
        from = found.end;
        let is_empty = found.is_empty();
        if visit(&matches, found)?.is_break() {
            break;
        }
        if is_empty {
            // Skip one character, because the same empty match would otherwise be found again.
            match s[from..].chars().next() {
                Some(c) => from += c.len_utf8(),
                None => break,
            }
        }
    }
    Ok(())
}

/// Applies `extract` to the `n`th match (counting from 1) from byte offset `from`. Returns `None`
/// if there are fewer matches.
fn nth_match<T>(
    regex: &Regex,
    s: &str,
    from: usize,
    n: usize,
    context: &EvalContext,
    extract: impl Fn(&Matches<'_>, Span) -> SqlResult<T>,
) -> SqlResult<Option<T>> {
    let (mut remaining, mut result) = (n, None);
    each_match(regex, s, from, context, |matches, found| {
        remaining -= 1;
        if remaining > 0 {
            return Ok(ControlFlow::Continue(()));
        }
        result = Some(extract(matches, found)?);
        Ok(ControlFlow::Break(()))
    })?;
    Ok(result)
}

fn span_text(s: &str, span: Option<Span>) -> Datum {
    span.map_or(Datum::Null, |span| Datum::text(&s[span]))
}

/// Returns a text array of the substrings of `s` that the groups of `regex` captured in the match
/// `found`, which the search `matches` produced. If the pattern has no capture groups, the array
/// holds the whole match.
fn captures_array(
    regex: &Regex,
    matches: &Matches<'_>,
    found: Span,
    s: &str,
    context: &EvalContext,
) -> SqlResult<Datum> {
    let groups = match regex.groups() {
        0 => vec![Some(found)],
        _ => matches.groups(&found, context.budget)?,
    };
    // Nested groups can each capture the whole text.
    check_length(groups.iter().flatten().map(|span| span.end - span.start).sum())?;
    Ok(Datum::Array(groups.into_iter().map(|span| span_text(s, span)).collect()))
}

fn regexp_like(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    let regex =
        context.regex_cache.get(text(args, 1)?, optional_flags_arg(args, 2, "regexp_like")?)?;
    regex.is_match(text(args, 0)?, context.budget).map(Datum::Bool)
}

fn regexp_match(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    let s = text(args, 0)?;
    let regex =
        context.regex_cache.get(text(args, 1)?, optional_flags_arg(args, 2, "regexp_match")?)?;
    let first = nth_match(&regex, s, 0, 1, context, |m, found| {
        captures_array(&regex, m, found, s, context)
    })?;
    Ok(first.unwrap_or(Datum::Null))
}

fn regexp_matches(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    let s = text(args, 0)?;
    let letters = if args.len() > 2 { text(args, 2)? } else { "" };
    let (flags, is_global) = parse_flags(letters)?;
    let regex = context.regex_cache.get(text(args, 1)?, flags)?;
    let mut rows = Vec::new();
    each_match(&regex, s, 0, context, |matches, found| {
        check_element_count(rows.len() + 1)?;
        let captures = captures_array(&regex, matches, found, s, context)?;
        retain(super::ELEMENT_BYTES + captures.memory_bytes());
        rows.push(captures);
        Ok(if is_global { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    Ok(Datum::Array(rows.into()))
}

fn regexp_split(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    let s = text(args, 0)?;
    let flags = optional_flags_arg(args, 2, "regexp_split_to_array")?;
    let regex = context.regex_cache.get(text(args, 1)?, flags)?;
    let (mut pieces, mut start, mut last_end) = (Vec::new(), 0, 0);
    each_match(&regex, s, 0, context, |_, found| {
        // An empty match at either end of the string, or right after another match, does not split.
        if found.start < s.len() && found.end > last_end {
            retain(super::ELEMENT_BYTES);
            pieces.push(Datum::text(&s[start..found.start]));
            start = found.end;
        }
        last_end = found.end;
        Ok(ControlFlow::Continue(()))
    })?;
    pieces.push(Datum::text(&s[start..]));
    check_element_count(pieces.len())?;
    Ok(Datum::Array(pieces.into()))
}

fn regexp_replace_flags(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    let letters = text(args, 3)?;
    let (flags, is_global) = parse_flags(letters).map_err(|error| {
        let is_number = letters.starts_with(|c: char| c.is_ascii_digit());
        let hint = "If you meant to use regexp_replace() with a start parameter, cast the fourth argument to integer explicitly.";
        if is_number { error.with_hint(hint) } else { error }
    })?;
    replace(args, 1, usize::from(!is_global), flags, context)
}

fn regexp_replace_from(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    let start = optional_integer_arg(args, 3, "start", 1, 1)?;
    let n = optional_integer_arg(args, 4, "n", 0, 1)?;
    let flags = if args.len() > 5 { parse_flags(text(args, 5)?)?.0 } else { Flags::default() };
    replace(args, start, n, flags, context)
}

/// Implements `regexp_replace`, where `args` holds the text, the pattern and the replacement.
/// Returns the text with the `n`th match replaced, or every match if `n` is 0, searching from the
/// 1-based character position `start`.
fn replace(
    args: &[Datum],
    start: usize,
    n: usize,
    flags: Flags,
    context: &EvalContext,
) -> SqlResult<Datum> {
    let (s, template) = (text(args, 0)?, text(args, 2)?);
    let regex = context.regex_cache.get(text(args, 1)?, flags)?;
    let Some(from) = byte_offset(s, start) else { return Ok(args[0].clone()) };
    let wants_groups = template.contains('\\') && regex.groups() > 0;
    let (mut result, mut copied, mut seen) = (String::new(), 0, 0);
    each_match(&regex, s, from, context, |matches, found| {
        seen += 1;
        if n > 0 && seen != n {
            return Ok(ControlFlow::Continue(()));
        }
        result.push_str(&s[copied..found.start]);
        copied = found.end;
        let groups =
            if wants_groups { matches.groups(&found, context.budget)? } else { Vec::new() };
        expand_replacement(template, s, found, &groups, &mut result)?;
        Ok(if n > 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    result.push_str(&s[copied..]);
    Ok(Datum::text(result))
}

/// Appends the replacement `template` to `result`, expanding `\1` to `\9` to the captures in
/// `groups`, `\&` to the whole match `found`, and `\\` to a backslash. All spans refer to the
/// searched text `s`. Fails with 54000 as soon as `result` exceeds the size limit.
fn expand_replacement(
    template: &str,
    s: &str,
    found: Span,
    groups: &[Option<Span>],
    result: &mut String,
) -> SqlResult<()> {
    let mut rest = template;
    while let Some((before, after)) = rest.split_once('\\') {
        charge(20);
        check_length(result.len())?;
        result.push_str(before);
        rest = after;
        let Some(sign) = after.chars().next() else {
            result.push('\\');
            break;
        };
        match sign {
            '1'..='9' => {
                let number = sign as usize - '1' as usize;
                if let Some(Some(span)) = groups.get(number) {
                    result.push_str(&s[span.clone()]);
                }
            }
            '&' => result.push_str(&s[found.clone()]),
            '\\' => result.push('\\'),
            _ => {
                result.push('\\');
                continue;
            }
        }
        rest = &after[1..];
    }
    result.push_str(rest);
    check_length(result.len())
}

fn regexp_count(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    let s = text(args, 0)?;
    let start = optional_integer_arg(args, 2, "start", 1, 1)?;
    let regex =
        context.regex_cache.get(text(args, 1)?, optional_flags_arg(args, 3, "regexp_count")?)?;
    let Some(from) = byte_offset(s, start) else { return Ok(Datum::Int4(0)) };
    let mut found = 0;
    each_match(&regex, s, from, context, |_, _| {
        found += 1;
        Ok(ControlFlow::Continue(()))
    })?;
    count(found)
}

/// Returns the byte range of the match or capture group that the arguments of `regexp_instr` or
/// `regexp_substr` select, or `None` if there is none. `flags_index` is the index of the flags
/// argument, which the group number follows. `function` is the name to use in errors.
fn nth_match_span(
    args: &[Datum],
    function: &str,
    flags_index: usize,
    context: &EvalContext,
) -> SqlResult<Option<Span>> {
    let s = text(args, 0)?;
    let start = optional_integer_arg(args, 2, "start", 1, 1)?;
    let n = optional_integer_arg(args, 3, "n", 1, 1)?;
    let flags = optional_flags_arg(args, flags_index, function)?;
    let group = optional_integer_arg(args, flags_index + 1, "subexpr", 0, 0)?;
    let regex: Rc<Regex> = context.regex_cache.get(text(args, 1)?, flags)?;
    let Some(from) = byte_offset(s, start).filter(|_| group <= regex.groups()) else {
        return Ok(None);
    };
    let found = nth_match(&regex, s, from, n, context, |matches, found| match group {
        0 => Ok(Some(found)),
        group => Ok(matches.groups(&found, context.budget)?.swap_remove(group - 1)),
    })?;
    Ok(found.flatten())
}

fn regexp_instr(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    let wants_end = match optional_integer_arg(args, 4, "endoption", 0, 0)? {
        0 => false,
        1 => true,
        other => {
            let message = format!("invalid value for parameter \"endoption\": {other}");
            return Err(invalid_parameter(message));
        }
    };
    let Some(found) = nth_match_span(args, "regexp_instr", 5, context)? else {
        return Ok(Datum::Int4(0));
    };
    let at = if wants_end { found.end } else { found.start };
    count(text(args, 0)?[..at].chars().count() + 1)
}

fn regexp_substr(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    Ok(span_text(text(args, 0)?, nth_match_span(args, "regexp_substr", 4, context)?))
}

/// Implements `substring(text, pattern)`: returns the first capture group of the first match, or
/// the whole match if the pattern has no groups.
fn substring(s: &str, pattern: &str, context: &EvalContext) -> SqlResult<Datum> {
    let regex = context.regex_cache.get(pattern, Flags::default())?;
    let found = nth_match(&regex, s, 0, 1, context, |matches, found| match regex.groups() {
        0 => Ok(Some(found)),
        _ => Ok(matches.groups(&found, context.budget)?.swap_remove(0)),
    })?;
    Ok(span_text(s, found.flatten()))
}

#[cfg(test)]
mod tests {
    use basalt_base::limits::VALUE_BYTES_MAX;

    use super::*;
    use crate::context::with_detached_context;
    use crate::step_budget::STEPS_MAX;

    #[test]
    fn copies_of_one_match_stop_at_the_size_limit() {
        let s = "a".repeat(1 << 20);
        let mut result = String::new();
        let _ = expand_replacement(&r"\&".repeat(40), &s, 0..s.len(), &[], &mut result);
        assert!(result.len() <= VALUE_BYTES_MAX + s.len());

        let pattern = format!("{}.*{}", "(".repeat(20), ")".repeat(20));
        let args = [Datum::text(s), Datum::text(pattern)];
        let captures = with_detached_context(STEPS_MAX, |context| regexp_match(&args, context));
        assert_eq!(captures.map(drop).unwrap_err().message, "requested length too large");
    }
}
