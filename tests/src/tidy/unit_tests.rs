//! Finds tests and test-only code, which are never compiled in a library with `test = false`.

use proc_macro2::{Delimiter, TokenStream, TokenTree};

/// Returns the lines of `text` where the word `test` occurs in an attribute or in `cfg!`, as in
/// `#[test]` or `#[cfg(all(test, unix))]`. Comments and strings do not count.
///
/// # Errors
/// Fails if `text` cannot be tokenized as Rust.
pub fn attribute_lines(text: &str) -> Result<Vec<usize>, String> {
    let mut found = Vec::new();
    scan(text.parse().map_err(|error| format!("{error}"))?, false, &mut found);
    Ok(found)
}

fn scan(tokens: TokenStream, is_in_attribute: bool, found: &mut Vec<usize>) {
    // The previous word or punctuation. A `!` is skipped, so that `#![…]` and `cfg!(…)` match too.
    let mut last = String::new();
    for token in tokens {
        match token {
            TokenTree::Group(group) => {
                let is_attribute =
                    last == "cfg" || (last == "#" && group.delimiter() == Delimiter::Bracket);
                scan(group.stream(), is_in_attribute || is_attribute, found);
                last.clear();
            }
            TokenTree::Ident(word) if is_in_attribute && word == "test" => {
                found.push(word.span().start().line);
            }
            TokenTree::Punct(punct) if punct.as_char() == '!' => {}
            other => last = other.to_string(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn test_code_is_found_in_every_form() {
        for text in [
            "#[test] fn f() {}",
            "#[cfg(test)] mod tests;",
            "#![cfg(all(unix, test))]",
            "proptest! { #[test] fn f(x in 0..1) {} }",
            "fn f() -> bool { cfg!(test) }",
        ] {
            assert_eq!(attribute_lines(text).unwrap(), [1], "{text}");
        }
        let text = "/// No `#[test]`.\n#[cfg(feature = \"testing\")] fn test() { g([test]) }";
        assert_eq!(attribute_lines(text).unwrap(), [0; 0]);
    }
}
