//! Finds docstrings of functions and types that start in the middle of a sentence.

use proc_macro2::{Group, TokenStream, TokenTree};

/// First words that indicate a docstring without a subject.
const FRAGMENTS: [&str; 7] = ["Of", "Those", "That", "Likewise", "By", "With", "In"];
const ITEMS: [&str; 4] = ["fn", "struct", "enum", "trait"];
/// Keywords that can appear between a docstring and the keyword of its item.
const QUALIFIERS: [&str; 5] = ["pub", "const", "async", "unsafe", "default"];

/// Returns the line of each function, struct, enum or trait docstring that starts with a fragment.
///
/// # Errors
/// Fails if `text` cannot be tokenized as Rust.
pub fn fragments(text: &str) -> Result<Vec<usize>, String> {
    let mut found = Vec::new();
    scan(text.parse().map_err(|error| format!("{error}"))?, &mut found);
    Ok(found)
}

fn scan(tokens: TokenStream, found: &mut Vec<usize>) {
    // The line and first word of the latest docstring, kept until the kind of its item is known.
    let mut doc: Option<(usize, String)> = None;
    let mut last = String::new();
    for token in tokens {
        let text = match &token {
            TokenTree::Group(group) => {
                match last.as_str() {
                    "#" => doc = doc.or_else(|| first_word(group)),
                    "pub" => {}
                    _ => doc = None,
                }
                scan(group.stream(), found);
                String::new()
            }
            token => token.to_string(),
        };
        if ITEMS.contains(&text.as_str()) {
            let fragment = doc.take().filter(|(_, word)| FRAGMENTS.contains(&word.as_str()));
            found.extend(fragment.map(|(line, _)| line));
        } else if !text.is_empty() && text != "#" && !QUALIFIERS.contains(&text.as_str()) {
            doc = None;
        }
        last = text;
    }
}

/// Returns the line number and first word of a `#[doc = "…"]` attribute.
fn first_word(attribute: &Group) -> Option<(usize, String)> {
    let mut tokens = attribute.stream().into_iter();
    tokens.next().filter(|name| name.to_string() == "doc")?;
    let text = tokens.nth(1)?.to_string();
    let word = text.trim_start_matches('"').split_whitespace().next()?;
    let word = word.trim_end_matches(['"', ',', ':', '.']).to_owned();
    Some((attribute.span_open().start().line, word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_docstring_without_its_subject_is_found() {
        let text = "\
//! In this file.

/// Of a row.
/// The rest.
#[inline]
pub(crate) const fn f() {}

/// The key.
/// In order.
fn g() {}

/// With a note.
const N: u8 = 1;

struct S {
    /// By name.
    names: u8,
}

impl S {
    /// Likewise.
    async fn h(&self) {
        /// That of h.
        fn inner() {}
    }
}

/// In-place.
enum E {}

/// `Of` is a word.
trait T {}
";
        assert_eq!(fragments(text).unwrap(), [3, 21, 23]);
        assert!(fragments("fn f( {").is_err());
    }
}
