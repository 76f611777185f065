//! Functions that PostgreSQL 15 has and Basalt does not, by name: a call of one asks for a missing feature (0A000), where
//! another unknown name is a mistake (42883).

static NAMES: &str = include_str!("unsupported.txt");

/// Whether PostgreSQL alone has functions of this name.
pub fn is_absent(name: &str) -> bool {
    NAMES.split_ascii_whitespace().any(|absent| absent == name)
}

#[cfg(test)]
mod tests {
    use super::NAMES;
    use crate::{aggregate, function, window};

    #[test]
    fn what_is_there_is_not_absent() {
        for name in NAMES.split_ascii_whitespace() {
            let is_there = function::named(name).next().is_some()
                || aggregate::is_aggregate(name)
                || window::is_window_function(name);
            assert!(!is_there, "{name} can be called");
        }
    }
}
