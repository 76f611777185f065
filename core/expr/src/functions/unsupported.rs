//! The names of PostgreSQL 15 functions that Basalt does not implement. Calling one reports an
//! unsupported feature (0A000), whereas any other unknown name is an undefined function (42883).

use basalt_types::extension::{Extension, ExtensionSet};

static NAMES: &str = include_str!("unsupported.txt");

/// Returns whether `name` is a PostgreSQL function that Basalt does not implement.
pub fn is_unsupported(name: &str) -> bool {
    NAMES.split_ascii_whitespace().any(|listed| listed == name)
}

/// Returns whether `name` is a function of an `installed` extension that Basalt does not implement.
pub fn is_unsupported_in(installed: ExtensionSet, name: &str) -> bool {
    const CIPHERS: [&str; 6] =
        ["armor", "dearmor", "decrypt", "decrypt_iv", "encrypt", "encrypt_iv"];
    installed.contains(Extension::Pgcrypto) && (CIPHERS.contains(&name) || name.starts_with("pgp_"))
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
