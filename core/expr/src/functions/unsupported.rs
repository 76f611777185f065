//! The names of PostgreSQL's functions that Basalt does not implement. Calling one reports an
//! unsupported feature (0A000), whereas any other unknown name is an undefined function (42883).

use basalt_types::extension::ExtensionSet;

use super::extensions::module;

static NAMES: &str = include_str!("unsupported.txt");

/// Returns whether `name` is a PostgreSQL function that Basalt does not implement.
pub fn is_unsupported(name: &str) -> bool {
    NAMES.split_ascii_whitespace().any(|listed| listed == name)
}

/// Returns whether `name` is a function of an `installed` extension that Basalt does not implement.
pub fn is_unsupported_in(installed: ExtensionSet, name: &str) -> bool {
    installed.iter().any(|extension| module(extension).unsupported.contains(&name))
}

#[cfg(test)]
mod tests {
    use super::NAMES;
    use crate::{aggregate, function, window};

    #[test]
    fn implemented_functions_are_not_listed() {
        for name in NAMES.split_ascii_whitespace() {
            let is_implemented = function::named(name).next().is_some()
                || aggregate::is_aggregate(name)
                || window::is_window_function(name);
            assert!(!is_implemented, "{name} is implemented but listed as unsupported");
        }
    }
}
