//! Lists the methods of a type, which may be spread over many `impl` blocks.

use proc_macro2::{Delimiter, TokenStream, TokenTree};

/// Returns the names of the functions in the top-level `impl` blocks of `text` for the type `name`.
/// Trait implementations count too, so that an extension trait cannot hide methods.
///
/// # Errors
/// Fails if `text` cannot be tokenized as Rust.
pub fn names(text: &str, name: &str) -> Result<Vec<String>, String> {
    let tokens: TokenStream = text.parse().map_err(|error| format!("{error}"))?;
    let tokens: Vec<TokenTree> = tokens.into_iter().collect();
    let mut names = Vec::new();
    for window in tokens.windows(3) {
        if let [TokenTree::Ident(keyword), TokenTree::Ident(target), TokenTree::Group(body)] =
            window
            && (keyword == "impl" || keyword == "for")
            && target == name
            && body.delimiter() == Delimiter::Brace
        {
            let items: Vec<TokenTree> = body.stream().into_iter().collect();
            for pair in items.windows(2) {
                if let [TokenTree::Ident(keyword), TokenTree::Ident(function)] = pair
                    && keyword == "fn"
                {
                    names.push(function.to_string());
                }
            }
        }
    }
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn methods_are_found_in_all_blocks_of_the_type() {
        let text = "impl State { pub fn a(&self) { fn nested() {} } fn b(f: fn()) {} }\n\
                    impl RpcState { fn c(&self) {} }\n\
                    impl Extension for State { fn d(&self) {} }\n\
                    fn e(state: &State) {}";
        assert_eq!(names(text, "State").unwrap(), ["a", "b", "d"]);
    }
}
