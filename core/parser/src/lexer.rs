//! Tokenization that matches PostgreSQL's lexer.
//!
//! sqlparser splits `a!=-1` into operators that it knows. PostgreSQL reads a run of operator
//! characters as one operator, except that a trailing `+` or `-` is split off unless the run
//! contains one of `` ~ ! @ # % ^ & | ? ` `` (PostgreSQL manual, section 4.1.3). Adjacent operator
//! tokens are therefore joined and split again by that rule:
//!
//! ```text
//! a>=-1     a  >=  -  1
//! a!=-1     a  !=-  1        an operator that does not exist
//! ```
//!
//! `a ISNULL`, which sqlparser does not support, is also rewritten to `a IS NULL`. A string that
//! continues on the next line becomes one token, and so does a number such as `0o17`.

use std::borrow::Cow;

use basalt_base::{SqlError, SqlResult};
use basalt_fiber::preemption::{Charging, charge};
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Location, Span, Token, TokenWithSpan, Tokenizer, Whitespace};

use super::{DIALECT, TOKEN_STEPS, error};
use crate::span::Source;
use crate::split::{Lexeme, lexeme};

const OPERATOR_CHARS: &[u8] = b"+-*/<>=~!@#%^&|?`";
/// The characters that allow a multicharacter operator to end in `+` or `-`.
const NONSTANDARD_OPERATOR_CHARS: [char; 10] = ['~', '!', '@', '#', '%', '^', '&', '|', '?', '`'];

/// Tokenizes a text, keeping whitespace and comments. Returns `42601` for an invalid or
/// unterminated token.
pub fn tokens(source: &Source<'_>) -> SqlResult<Vec<TokenWithSpan>> {
    let mut tokens =
        Vec::with_capacity(source.text().len().min(PREALLOCATED_BYTES_MAX) / BYTES_PER_TOKEN);
    let text = delimit_operators(source.text());
    Tokenizer::new(&DIALECT, &text)
        .tokenize_with_location_into_buf_with_mapper(&mut tokens, |token| {
            charge(10 * TOKEN_STEPS);
            token
        })
        .map_err(|e| error::from_tokenizer(source, &e))?;
    let mut tokens = join_literals(tokens, source);
    reject_misread_tokens(&tokens, source)?;
    tokens.iter_mut().charging(TOKEN_STEPS).for_each(|token| replace(&mut token.token));
    demote_foreign_keywords(&mut tokens);
    Ok(expand_isnull(normalize_operators(tokens, source)))
}

/// Joins the parts of each literal that sqlparser has split, and converts numbers to plain decimal
/// digits.
fn join_literals(tokens: Vec<TokenWithSpan>, source: &Source<'_>) -> Vec<TokenWithSpan> {
    let mut result: Vec<TokenWithSpan> = Vec::with_capacity(tokens.len());
    // The index of the last visible token, and whether only blanks with a line break follow it.
    let (mut last, mut is_on_new_line) = (None, false);
    for mut token in tokens.into_iter().charging(TOKEN_STEPS) {
        if let Token::Whitespace(blank) = &token.token {
            match blank {
                Whitespace::Newline | Whitespace::SingleLineComment { .. } => is_on_new_line = true,
                Whitespace::MultiLineComment(_) => last = None,
                _ => {}
            }
            result.push(token);
            continue;
        }
        let is_continued = std::mem::take(&mut is_on_new_line);
        if let Some(at) = last
            && append(&mut result[at], &token, is_continued, source)
        {
            result.truncate(at + 1);
            continue;
        }
        let has_digit_groups = matches!(&token.token, Token::Number(text, _) if text.contains('_'));
        if (has_digit_groups || matches!(token.token, Token::HexStringLiteral(_)))
            && let Some(digits) = decimal_digits(source.token_text(token.span))
        {
            token.token = Token::Number(digits, false);
        }
        last = Some(result.len());
        result.push(token);
    }
    result
}

/// Appends `next` to `literal` and returns true if it is a further part of that literal.
fn append(
    literal: &mut TokenWithSpan,
    next: &TokenWithSpan,
    is_on_new_line: bool,
    source: &Source<'_>,
) -> bool {
    use Token::{EscapedStringLiteral, SingleQuotedString};
    let span = Span { start: literal.span.start, end: next.span.end };
    let is_adjacent = literal.span.end == next.span.start;
    match (&mut literal.token, &next.token) {
        (SingleQuotedString(text), SingleQuotedString(rest)) if is_on_new_line => {
            text.push_str(rest);
        }
        (EscapedStringLiteral(text), SingleQuotedString(_)) if is_on_new_line => {
            let escaped = format!("E{}", source.token_text(next.span));
            match Tokenizer::new(&DIALECT, &escaped).tokenize().as_deref() {
                Ok([EscapedStringLiteral(rest)]) => text.push_str(rest),
                _ => return false,
            }
        }
        (Token::Number(digits, false), Token::Word(_)) if is_adjacent => {
            let Some(whole) = decimal_digits(source.token_text(span)) else { return false };
            *digits = whole;
        }
        _ => return false,
    }
    literal.span = span;
    true
}

/// Returns the number `text` without underscores and in decimal notation. Returns `None` if it is
/// invalid, or is a number in another base with more than 128 bits.
fn decimal_digits(text: &str) -> Option<String> {
    let radix = match text.get(..2)? {
        "0x" | "0X" => 16,
        "0o" | "0O" => 8,
        "0b" | "0B" => 2,
        _ => {
            let is_digit = |c: char| c.is_ascii_digit();
            let separates = |(at, _): (usize, &str)| {
                text[..at].ends_with(is_digit) && text[at + 1..].starts_with(is_digit)
            };
            let digits = text.replace('_', "");
            let is_valid = text.match_indices('_').all(separates) && digits.parse::<f64>().is_ok();
            return is_valid.then_some(digits);
        }
    };
    if text.ends_with('_') || text.contains("__") {
        return None;
    }
    u128::from_str_radix(&text[2..].replace('_', ""), radix).ok().map(|value| value.to_string())
}

/// Turns the type and function names that are keywords only in other dialects into identifiers, so
/// that they can name user-defined objects.
fn demote_foreign_keywords(tokens: &mut [TokenWithSpan]) {
    use sqlparser::keywords::Keyword as K;
    let mut next = K::NoKeyword;
    for token in
        tokens.iter_mut().rev().filter(|token| !matches!(token.token, Token::Whitespace(_)))
    {
        let keyword = crate::keyword_of(&token.token);
        #[rustfmt::skip]
        let is_foreign = keyword == K::DOUBLE && next != K::PRECISION || matches!(
            keyword,
            K::BIGDECIMAL | K::BIGNUMERIC | K::BLOB | K::BYTES | K::CEIL | K::CLOB | K::DATE32
                | K::DATETIME | K::DATETIME64 | K::ENUM8 | K::ENUM16 | K::FIXEDSTRING | K::FLOAT32
                | K::FLOAT64 | K::FLOOR | K::HUGEINT | K::INT16 | K::INT32 | K::INT64 | K::INT128
                | K::INT256 | K::LONGBLOB | K::LONGTEXT | K::MEDIUMBLOB | K::MEDIUMINT
                | K::MEDIUMTEXT | K::NVARCHAR | K::SIGNED | K::STRING | K::SUBSTR | K::TIMESTAMP_NTZ
                | K::TINYBLOB | K::TINYINT | K::TINYTEXT | K::UBIGINT | K::UHUGEINT | K::UINT8
                | K::UINT16 | K::UINT32 | K::UINT64 | K::UINT128 | K::UINT256 | K::UNSIGNED
                | K::USMALLINT | K::UTINYINT | K::VARBINARY
        );
        if let (true, Token::Word(word)) = (is_foreign, &mut token.token) {
            word.keyword = K::NoKeyword;
        }
        next = keyword;
    }
}

/// Rejects text that sqlparser accepts but tokenizes differently from PostgreSQL.
fn reject_misread_tokens(tokens: &[TokenWithSpan], source: &Source<'_>) -> SqlResult<()> {
    for (at, token) in tokens.iter().enumerate().charging(TOKEN_STEPS) {
        match &token.token {
            // In PostgreSQL, `$1$` starts with a parameter.
            Token::DollarQuotedString(string)
                if string
                    .tag
                    .as_ref()
                    .is_some_and(|tag| tag.starts_with(|c: char| c.is_ascii_digit())) =>
            {
                return Err(error::unexpected(source, token));
            }
            // sqlparser reads `10k` as a number with an alias, and `10L` as a long number.
            Token::Number(digits, is_long) => {
                let is_invalid = *is_long || digits.contains('_');
                let is_name = |next: &&TokenWithSpan| matches!(&next.token, Token::Word(word) if word.quote_style.is_none());
                if let Some(last) =
                    tokens.get(at + 1).filter(is_name).or(is_invalid.then_some(token))
                {
                    let text = source.token_text(token.span.union(&last.span));
                    let message =
                        format!("trailing junk after numeric literal at or near \"{text}\"");
                    return Err(SqlError { message, ..error::unexpected(source, token) });
                }
            }
            // sqlparser accepts ODBC escapes such as `{d '2020-01-01'}`.
            Token::LBrace => return Err(error::unexpected(source, token)),
            // sqlparser reads an invalid number such as `0x` as a bit string.
            Token::HexStringLiteral(_) if source.token_text(token.span).starts_with('0') => {
                return Err(error::unexpected(source, token));
            }
            // In PostgreSQL, a backslash does not escape the closing quote of `X'…'`.
            Token::HexStringLiteral(_) if source.token_text(token.span).contains('\\') => {
                return Err(error::unexpected(source, token));
            }
            // PostgreSQL continues an escape string on the next line, where sqlparser sees an
            // alias.
            Token::SingleQuotedString(text) if text.contains('\\') => {
                let mut before = tokens[..at].iter().rev().map(|other| &other.token);
                let previous = before.find(|other| !matches!(other, Token::Whitespace(_)));
                if matches!(previous, Some(Token::EscapedStringLiteral(_))) {
                    return Err(error::unexpected(source, token));
                }
            }
            Token::Word(word) if word.quote_style == Some('"') => {
                if let [.., prefix, operator] = &tokens[..at]
                    && operator.token == Token::Ampersand
                    && is_word(prefix, "u")
                {
                    return Err(SqlError::unsupported("an identifier with Unicode escapes"));
                }
            }
            _ => {}
        }
    }
    Ok(())
}

/// Returns `text` in a form in which sqlparser reads no operator past its end. Every token keeps
/// its line and column.
///
/// sqlparser can take the start of a comment for part of the preceding operator, and it drops the
/// character after `&>`. It would then parse text that the statement splitter and the audit log
/// regard as a comment or a string.
fn delimit_operators(text: &str) -> Cow<'_, str> {
    if !text.contains("--") && !text.contains("/*") && !text.contains("&>") {
        return Cow::Borrowed(text);
    }
    let mut result = String::with_capacity(text.len());
    let (mut offset, mut follows_operator) = (0, false);
    while let Some((kind, end)) = lexeme(text, offset) {
        charge(TOKEN_STEPS);
        let part = &text[offset..end];
        if follows_operator && matches!(kind, Lexeme::Blank) {
            result.extend(part.chars().map(|c| if c == '\n' { c } else { ' ' }));
        } else if follows_operator && part.starts_with("/*") {
            // The comment is unterminated, which sqlparser reports if no operator precedes it.
            result.pop();
            result.push(' ');
            result.push_str(part);
        } else if part == "&" && text[end..].starts_with('>') {
            // This gives two tokens, which `normalize_operators` joins using the original text.
            result.push('+');
        } else {
            result.push_str(part);
        }
        follows_operator = matches!(part.as_bytes(), [byte] if OPERATOR_CHARS.contains(byte));
        offset = end;
    }
    Cow::Owned(result)
}

/// The estimated number of bytes per token, used to size the token buffer. It is low because
/// whitespace counts as tokens.
const BYTES_PER_TOKEN: usize = 2;
const PREALLOCATED_BYTES_MAX: usize = 4 << 10;

/// Returns `tokens` with each run of adjacent operator tokens divided into operators by
/// PostgreSQL's lexical rules, which differ from sqlparser's. `source` is the tokenized text.
fn normalize_operators(tokens: Vec<TokenWithSpan>, source: &Source<'_>) -> Vec<TokenWithSpan> {
    let are_adjacent = |pair: &[TokenWithSpan]| {
        pair[0].span.end == pair[1].span.start
            && pair.iter().all(|token| is_operator_token(&token.token))
    };
    if !tokens.windows(2).charging(TOKEN_STEPS).any(are_adjacent) {
        return tokens;
    }
    let mut result: Vec<TokenWithSpan> = Vec::with_capacity(tokens.len());
    let mut tokens = tokens.into_iter().charging(TOKEN_STEPS).peekable();
    while let Some(token) = tokens.next() {
        let mut end = is_operator_token(&token.token).then_some(token.span.end);
        let from = result.len();
        result.push(token);
        while let Some(token) =
            tokens.next_if(|next| end == Some(next.span.start) && is_operator_token(&next.token))
        {
            end = Some(token.span.end);
            result.push(token);
        }
        resplit_operators(&mut result, from, source);
    }
    result
}

/// Replaces each `ISNULL` operator with `IS NULL`. Handling it in the dialect instead would require
/// cloning its operand.
fn expand_isnull(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let indexes = isnull_indexes(&tokens);
    if indexes.is_empty() {
        return tokens;
    }
    let mut indexes = indexes.into_iter().peekable();
    let mut result = Vec::with_capacity(tokens.len() + indexes.len());
    for (index, mut token) in tokens.into_iter().enumerate() {
        let span = token.span;
        let is_operator = indexes.next_if_eq(&index).is_some();
        if let (true, Token::Word(word)) = (is_operator, &mut token.token) {
            word.keyword = Keyword::IS;
        }
        result.push(token);
        if is_operator {
            result.push(TokenWithSpan { token: Token::make_keyword("NULL"), span });
        }
    }
    result
}

/// Returns the token indexes at which `ISNULL` is an operator. PostgreSQL treats it as an
/// identifier only as a function or type name, after `AS`, or after a period.
fn isnull_indexes(tokens: &[TokenWithSpan]) -> Vec<usize> {
    let mut indexes = Vec::new();
    let mut may_be_name = false;
    let mut open = None;
    for (index, token) in tokens.iter().enumerate().charging(TOKEN_STEPS) {
        if matches!(token.token, Token::Whitespace(_)) {
            continue;
        }
        indexes.extend(open.take().filter(|_| token.token != Token::LParen));
        let word = match &token.token {
            Token::Word(word) if word.quote_style.is_none() => Some(word),
            _ => None,
        };
        let is_isnull = word.is_some_and(|word| word.value.eq_ignore_ascii_case("ISNULL"));
        open = (is_isnull && !may_be_name).then_some(index);
        may_be_name = match &token.token {
            Token::Period | Token::DoubleColon => true,
            _ => word.is_some_and(|word| word.keyword == Keyword::AS),
        };
    }
    indexes.extend(open);
    indexes
}

/// Replaces `token` in place if sqlparser would mishandle it: `==` becomes an unknown operator
/// rather than `=`, and a string that contains a single quote becomes an escape string, which
/// sqlparser prints correctly.
fn replace(token: &mut Token) {
    match token {
        Token::DoubleEq => *token = unknown("=="),
        // When printing a plain string, sqlparser guesses which quotes are already doubled. It
        // prints `E'…'` strings correctly.
        Token::SingleQuotedString(text) | Token::NationalStringLiteral(text)
            if text.contains('\'') =>
        {
            *token = Token::EscapedStringLiteral(std::mem::take(text));
        }
        _ => {}
    }
}

/// Splits `tokens[from..]`, a run of adjacent operator tokens, as PostgreSQL would. A single token
/// is left unchanged.
fn resplit_operators(tokens: &mut Vec<TokenWithSpan>, from: usize, source: &Source<'_>) {
    let [first, .., last] = &tokens[from..] else { return };
    let mut start = first.span.start;
    let operators = operators(source.token_text(Span { start, end: last.span.end }));
    let lengths = tokens[from..].iter().map(|t| t.span.end.column - t.span.start.column);
    if lengths.eq(operators.iter().map(|operator| operator.len() as u64)) {
        return;
    }
    tokens.truncate(from);
    for operator in operators {
        let end = Location { line: start.line, column: start.column + operator.len() as u64 };
        tokens.push(TokenWithSpan { token: token_of(operator), span: Span { start, end } });
        start = end;
    }
}

/// Splits a run of operator characters into operators by PostgreSQL's rule for trailing `+` and
/// `-`.
fn operators(chars: &str) -> Vec<&str> {
    if chars.contains(NONSTANDARD_OPERATOR_CHARS) {
        return vec![chars];
    }
    let first = chars.trim_end_matches(['+', '-']).len().max(1).min(chars.len());
    let (first, rest) = chars.split_at(first);
    std::iter::once(first).chain(rest.split_inclusive(|_| true)).collect()
}

fn token_of(operator: &str) -> Token {
    let known = Tokenizer::new(&DIALECT, operator).tokenize().ok();
    match known.as_deref() {
        Some([token]) if *token != Token::DoubleEq => token.clone(),
        _ => unknown(operator),
    }
}

/// Returns a token for an operator that neither sqlparser nor PostgreSQL defines. This includes
/// `==`, which sqlparser would treat as `=`.
fn unknown(operator: &str) -> Token {
    Token::CustomBinaryOperator(operator.to_owned())
}

fn is_operator_token(token: &Token) -> bool {
    match token {
        Token::Word(_) | Token::Whitespace(_) | Token::Number(..) => false,
        Token::LParen | Token::RParen | Token::Comma | Token::Period | Token::SemiColon => false,
        Token::SingleQuotedString(_) | Token::EscapedStringLiteral(_) => false,
        Token::DollarQuotedString(_) | Token::Placeholder(_) | Token::EOF => false,
        Token::Eq | Token::Lt | Token::Gt | Token::Plus | Token::Minus | Token::Mul => true,
        other => other.to_string().bytes().all(|byte| OPERATOR_CHARS.contains(&byte)),
    }
}

/// Returns whether `token` is the unquoted keyword `expected`, ignoring case.
pub fn is_word(token: &TokenWithSpan, expected: &str) -> bool {
    charge(TOKEN_STEPS);
    matches!(&token.token, Token::Word(word)
        if word.quote_style.is_none() && word.value.eq_ignore_ascii_case(expected))
}
