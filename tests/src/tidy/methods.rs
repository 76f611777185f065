//! Counts the methods of a type, which may be spread over many `impl` blocks.

use proc_macro2::{Delimiter, TokenStream, TokenTree};

/// Returns the number of functions in the top-level `impl` blocks of `text` for the type `name`.
/// Trait implementations count too, so that an extension trait cannot hide methods.
///
/// # Errors
/// Fails if `text` cannot be tokenized as Rust.
pub fn count(text: &str, name: &str) -> Result<usize, String> {
    let tokens: TokenStream = text.parse().map_err(|error| format!("{error}"))?;
    let tokens: Vec<TokenTree> = tokens.into_iter().collect();
    let mut count = 0;
    for window in tokens.windows(3) {
        if let [TokenTree::Ident(keyword), TokenTree::Ident(target), TokenTree::Group(body)] =
            window
            && (keyword == "impl" || keyword == "for")
            && target == name
            && body.delimiter() == Delimiter::Brace
        {
            let is_fn = |token: &TokenTree| matches!(token, TokenTree::Ident(word) if word == "fn");
            count += body.stream().into_iter().filter(is_fn).count();
        }
    }
    Ok(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn methods_are_counted_in_all_blocks_of_the_type() {
        let text = "impl State { pub fn a(&self) { fn nested() {} } fn b(f: fn()) {} }\n\
                    impl RpcState { fn c(&self) {} }\n\
                    impl Extension for State { fn d(&self) {} }\n\
                    fn e(state: &State) {}";
        assert_eq!(count(text, "State"), Ok(3));
    }
}
