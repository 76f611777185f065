//! The conditions that predicate reads can use.

use super::{Atom, SymbolTable};

/// A condition on the value of a key. An absent key matches no predicate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Predicate {
    All,
    Equals(Atom),
    /// Matches integers whose Euclidean remainder modulo `modulus` is `remainder`. Other values
    /// never match.
    Modulo {
        modulus: i64,
        remainder: i64,
    },
}

impl Predicate {
    /// Returns whether a key with `value` satisfies the predicate. Nil never does.
    ///
    /// # Panics
    /// Panics if the modulus is 0.
    pub fn matches(self, value: Atom) -> bool {
        match self {
            _ if value.is_nil() => false,
            Predicate::All => true,
            Predicate::Equals(wanted) => wanted == value,
            Predicate::Modulo { modulus, remainder } => {
                value.as_integer().is_some_and(|n| n.rem_euclid(modulus) == remainder)
            }
        }
    }

    pub(crate) fn describe(self, names: &SymbolTable) -> String {
        match self {
            Predicate::All => "all".to_string(),
            Predicate::Equals(wanted) => format!("where = {}", names.text(wanted)),
            Predicate::Modulo { modulus, remainder } => {
                format!("where mod {modulus} = {remainder}")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn absent_key_matches_no_predicate() {
        let odd = Predicate::Modulo { modulus: 2, remainder: 1 };
        let one = Predicate::Equals(Atom::from(1));
        let matches = |n: i64| [Predicate::All, one, odd].map(|p| p.matches(Atom::from(n)));
        assert_eq!(matches(1), [true, true, true]);
        assert_eq!(matches(3), [true, false, true]);
        assert_eq!(matches(-3), [true, false, true]);
        assert_eq!(matches(2), [true, false, false]);
        assert!([Predicate::All, one, odd].iter().all(|p| !p.matches(Atom::NIL)));
        assert!(!odd.matches(SymbolTable::default().intern(":x")));
    }
}
