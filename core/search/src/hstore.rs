//! `hstore`: a set of text keys, each with a text value or NULL.
//!
//! A value is stored in PostgreSQL's binary format, with its keys sorted by length and then
//! bytewise: the number of pairs, and then each key and value after its length. All integers have 4
//! bytes, and the length of NULL is -1.

use basalt_fiber::preemption::{Charging, charge};

use crate::error::{Error, Result};
use crate::literal::Scanner;
use crate::wire::WireReader;

/// A key and its value.
pub type Pair<'a> = (&'a str, Option<&'a str>);

/// Returns the stored form of `pairs`. Of several pairs with the same key, the first is kept.
pub fn build(mut pairs: Vec<Pair<'_>>) -> Vec<u8> {
    pairs.sort_by_key(|(key, _)| {
        charge(5);
        (key.len(), *key)
    });
    pairs.dedup_by_key(|(key, _)| *key);
    let mut out = (pairs.len() as u32).to_be_bytes().to_vec();
    for text in pairs.into_iter().charging(20).flat_map(|(key, value)| [Some(key), value]) {
        out.extend(text.map_or(u32::MAX, |text| text.len() as u32).to_be_bytes());
        out.extend_from_slice(text.unwrap_or_default().as_bytes());
    }
    out
}

/// Returns the pairs of a value in the binary format, in their order there.
///
/// # Errors
/// `08P01`, `22004` or `22P03` for malformed input.
pub fn pairs(bytes: &[u8]) -> Result<Vec<Pair<'_>>> {
    let (mut reader, mut pairs) = (WireReader(bytes), Vec::new());
    for _ in (0..reader.u32()?).charging(20).retaining(size_of::<Pair>()) {
        let key = read_text(&mut reader)?.ok_or_else(null_key)?;
        pairs.push((key, read_text(&mut reader)?));
    }
    reader.finish().map(|()| pairs)
}

fn read_text<'a>(reader: &mut WireReader<'a>) -> Result<Option<&'a str>> {
    let len = usize::try_from(reader.u32()?.cast_signed()).ok();
    len.map(|len| reader.text(len)).transpose()
}

/// Returns the error for a key that is NULL.
pub fn null_key() -> Error {
    Error::new("22004", "null value not allowed for hstore key")
}

/// Returns the pair with `key` among the `pairs` of a stored value.
pub fn find<'a>(pairs: &[Pair<'a>], key: &str) -> Option<Pair<'a>> {
    charge(60);
    let at = pairs.binary_search_by(|(known, _)| (known.len(), *known).cmp(&(key.len(), key)));
    at.ok().map(|at| pairs[at])
}

/// Returns bytes that sort as PostgreSQL sorts the value: by the concatenation of its keys and
/// values, then by the number of pairs, and then by the length of each string. NULL comes right
/// after the empty string.
pub fn sort_key(pairs: &[Pair<'_>]) -> Vec<u8> {
    let (mut out, mut lengths) = (Vec::new(), Vec::new());
    for text in pairs.iter().flat_map(|&(key, value)| [Some(key), value]) {
        let bytes = text.unwrap_or_default().as_bytes();
        out.extend_from_slice(bytes);
        lengths.extend_from_slice(&(bytes.len() as u32).to_be_bytes());
        lengths.push(u8::from(text.is_none()));
    }
    // Text contains no zero byte, so a prefix sorts first.
    out.push(0);
    out.extend((pairs.len() as u32).to_be_bytes());
    out.append(&mut lengths);
    out
}

/// Returns the text form, such as `"a"=>"1", "b"=>NULL`.
pub fn to_text(pairs: &[Pair<'_>]) -> String {
    let quote = |text: &str| format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""));
    let pair = |(key, value): &Pair<'_>| {
        format!("{}=>{}", quote(key), value.map_or_else(|| "NULL".to_owned(), quote))
    };
    pairs.iter().charging(200).retaining(48).map(pair).collect::<Vec<_>>().join(", ")
}

/// Converts the text form to the stored form.
///
/// # Errors
/// `42601` for invalid syntax.
pub fn parse(text: &str) -> Result<Vec<u8>> {
    let (mut scanner, mut pairs) = (Scanner::new("hstore", text), Vec::new());
    loop {
        scanner.take_while(is_blank);
        if scanner.peek().is_none() {
            break;
        }
        let key = item(&mut scanner, '=')?;
        expect(&mut scanner, '=')?;
        expect(&mut scanner, '>')?;
        scanner.take_while(is_blank);
        let is_quoted = scanner.peek() == Some('"');
        let value = item(&mut scanner, ',')?;
        pairs.push((key, (is_quoted || !value.eq_ignore_ascii_case("null")).then_some(value)));
        if scanner.peek().is_some() {
            expect(&mut scanner, ',')?;
        }
    }
    Ok(build(pairs.iter().map(|(key, value)| (key.as_str(), value.as_deref())).collect()))
}

fn is_blank(c: char) -> bool {
    c.is_ascii_whitespace()
}

fn unexpected(scanner: &Scanner<'_>) -> Error {
    let position = scanner.text.len() - scanner.rest.len();
    Error::syntax(match scanner.peek() {
        Some(c) => format!("syntax error in hstore, near \"{c}\" at position {position}"),
        None => "syntax error in hstore: unexpected end of string".to_owned(),
    })
}

fn expect(scanner: &mut Scanner<'_>, c: char) -> Result<()> {
    if scanner.accept(c) { Ok(()) } else { Err(unexpected(scanner)) }
}

/// Reads a key or value and the white space after it. Unless it is quoted, it ends at `delimiter`.
fn item(scanner: &mut Scanner<'_>, delimiter: char) -> Result<String> {
    if scanner.peek().is_none_or(|c| c == '=' && delimiter == '=') {
        return Err(unexpected(scanner));
    }
    let (is_quoted, mut text) = (scanner.accept('"'), String::new());
    while let Some(c) = scanner.peek() {
        let is_end =
            if is_quoted { c == '"' } else { is_blank(c) || c == delimiter && !text.is_empty() };
        if is_end {
            break;
        }
        scanner.accept('\\');
        text.push(scanner.advance().ok_or_else(|| unexpected(scanner))?);
    }
    if is_quoted {
        expect(scanner, '"')?;
    }
    scanner.take_while(is_blank);
    Ok(text)
}
