//! The rule about the instance's `State` that paths and Rust's visibility do not cover.
//!
//! Any module may add methods to `State` or to one of its parts, and a call of such a method names
//! no module. It must nevertheless not reach a higher layer. A part is recognized by the name of
//! its field in `State`, as in `state.cold.update_throttle()`.

use std::collections::{BTreeMap, BTreeSet};

use proc_macro2::{Delimiter, TokenStream, TokenTree};

use super::{is_test_code, layered_path, methods, module_of};

/// The names that precede a method of `State` itself, as in `instance.borrow().method()`.
const STATE_RECEIVERS: [&str; 3] = ["state", "borrow", "borrow_mut"];

/// The use of a field or method: `receiver.member` or `receiver().member`.
struct Access {
    receiver: String,
    member: String,
    is_call: bool,
}

/// A source file and the fields and methods that it uses.
struct File<'a> {
    name: &'a str,
    text: &'a str,
    accesses: Vec<Access>,
}

impl File<'_> {
    /// Returns the members of the type `ty` that this file calls. A value of that
    /// type is one of `receivers`, or `self` if the file implements the type.
    fn members(&self, ty: &str, receivers: &[&str]) -> BTreeSet<&str> {
        let has_impl = self.text.contains(&format!("impl {ty} {{"));
        let is_of_type = |name: &str| receivers.contains(&name) || has_impl && name == "self";
        let uses = self.accesses.iter().filter(|access| access.is_call);
        uses.filter(|access| is_of_type(&access.receiver)).map(|access| &*access.member).collect()
    }
}

/// Returns a message for each violation in `sources`, which maps each path in the instance crate to
/// its text. `layers` has the top-level modules, lowest first.
pub fn violations(sources: &BTreeMap<String, String>, layers: &[&str]) -> Vec<String> {
    let mut files = Vec::new();
    for (name, text) in sources.iter().filter(|(name, _)| !is_test_code(name)) {
        let mut accesses = Vec::new();
        collect_accesses(text.parse().unwrap(), &mut accesses);
        files.push(File { name, text, accesses });
    }
    let mut found = upward_calls(&files, layers, "State", &STATE_RECEIVERS);
    for (part, ty) in fields(&sources["context/state/mod.rs"], "State", "pub") {
        found.extend(upward_calls(&files, layers, ty, &[part]));
    }
    found
}

/// Finds the calls of methods of `ty` that are defined in a higher layer than their caller.
fn upward_calls(files: &[File], layers: &[&str], ty: &str, receivers: &[&str]) -> Vec<String> {
    let layer = |file: &File| {
        let top = layered_path(module_of(file.name), true).into_iter().next()?;
        layers.iter().position(|layer| *layer == top)
    };
    let mut definers = BTreeMap::new();
    for file in files.iter().filter(|file| file.text.contains(&format!("impl {ty} {{"))) {
        definers
            .extend(methods::names(file.text, ty).unwrap().into_iter().map(|name| (name, file)));
    }
    let mut found = Vec::new();
    for file in files {
        for method in file.members(ty, receivers) {
            if let Some(definer) = definers.get(method).filter(|other| layer(other) > layer(file)) {
                found.push(format!("{} calls {ty}::{method} of {}", file.name, definer.name));
            }
        }
    }
    found
}

/// Returns the name and type of each field with `visibility` of the struct `ty` in `text`.
fn fields<'a>(text: &'a str, ty: &str, visibility: &str) -> Vec<(&'a str, &'a str)> {
    let Some((_, body)) = text.split_once(&format!("struct {ty} {{\n")) else { return Vec::new() };
    let lines = body.lines().take_while(|line| *line != "}");
    let prefix = format!("    {visibility} ");
    let field = |line: &'a str| line.strip_prefix(&prefix)?.trim_end_matches(',').split_once(": ");
    lines.filter_map(field).collect()
}

fn is_arguments(token: Option<&TokenTree>) -> bool {
    matches!(token, Some(TokenTree::Group(group)) if group.delimiter() == Delimiter::Parenthesis)
}

fn collect_accesses(tokens: TokenStream, accesses: &mut Vec<Access>) {
    let tokens: Vec<TokenTree> = tokens.into_iter().collect();
    for (at, token) in tokens.iter().enumerate() {
        match token {
            TokenTree::Group(group) => collect_accesses(group.stream(), accesses),
            TokenTree::Ident(receiver) => {
                let rest = &tokens[at + 1 + usize::from(is_arguments(tokens.get(at + 1)))..];
                if let [TokenTree::Punct(dot), TokenTree::Ident(member), after @ ..] = rest
                    && dot.as_char() == '.'
                {
                    let (receiver, member) = (receiver.to_string(), member.to_string());
                    accesses.push(Access {
                        receiver,
                        member,
                        is_call: is_arguments(after.first()),
                    });
                }
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the violations in a small crate whose file `name` has `text`.
    fn found(name: &str, text: &str) -> Vec<String> {
        let files = [
            ("context/state/mod.rs", "pub struct State {\n    pub cold: Cold,\n}"),
            ("query/mod.rs", "impl State { fn plan(&self) {} }\nimpl Cold { fn scan(&self) {} }"),
            (name, text),
        ];
        let files = files.iter().map(|(name, text)| (name.to_string(), text.to_string()));
        violations(&files.collect(), &["state", "cold", "txn", "query", "ddl"])
    }

    #[test]
    fn call_of_a_higher_method_is_found() {
        for text in ["fn f() { g(it.borrow().plan()) }", "impl State { fn f() { self.plan() } }"] {
            assert_eq!(found("txn.rs", text), ["txn.rs calls State::plan of query/mod.rs"]);
            assert_eq!(found("ddl.rs", text), [""; 0]);
        }
        let text = "fn f() { state.cold.scan(); other.plan() }";
        assert_eq!(found("txn.rs", text), ["txn.rs calls Cold::scan of query/mod.rs"]);
    }
}
