//! Character classes, matching PostgreSQL's in a UTF-8 locale.

use std::sync::OnceLock;

use basalt_search::{lowercase_char, uppercase_char};
use regex_syntax::hir::{Class, ClassUnicode, ClassUnicodeRange, HirKind};

/// The named classes of bracket expressions (`[:alpha:]`), in the syntax of `regex-syntax`.
/// Non-ASCII digits count as letters, and no-break spaces do not count as white space.
const NAMED: &[(&str, &str)] = &[
    ("alpha", r"[[\p{Alphabetic}\p{Nd}]--[0-9]]"),
    ("digit", "[0-9]"),
    ("alnum", r"[\p{Alphabetic}\p{Nd}]"),
    ("upper", r"[\p{Uppercase}\p{Lt}]"),
    ("lower", r"\p{Lowercase}"),
    ("space", SPACE),
    ("blank", r"[\t ]"),
    ("punct", r"[[^\p{Cc}\p{Cn}\p{Z}\p{Alphabetic}\p{Nd}]\u{A0}\u{2007}\u{202F}]"),
    ("cntrl", r"\p{Cc}"),
    ("xdigit", "[0-9A-Fa-f]"),
    ("print", r"[^\p{Cc}\p{Cn}\p{Zl}\p{Zp}]"),
    ("graph", r"[[^\p{Cc}\p{Cn}\p{Z}]\u{A0}\u{2007}\u{202F}]"),
    ("word", r"[\p{Alphabetic}\p{Nd}_]"),
    ("ascii", r"[\x00-\x7F]"),
];
const SPACE: &str =
    r"[\t-\r \u{1680}\u{2000}-\u{2006}\u{2008}-\u{200A}\u{2028}\u{2029}\u{205F}\u{3000}]";

/// Returns the class called `name`, which is built on first use.
pub fn named(name: &str) -> Option<ClassUnicode> {
    static MADE: [OnceLock<ClassUnicode>; NAMED.len()] = [const { OnceLock::new() }; NAMED.len()];
    let at = NAMED.iter().position(|(known, _)| *known == name)?;
    Some(MADE[at].get_or_init(|| parse_class(NAMED[at].1)).clone())
}

fn parse_class(pattern: &str) -> ClassUnicode {
    let hir = regex_syntax::parse(pattern).expect("named classes must be valid");
    match hir.into_kind() {
        HirKind::Class(Class::Unicode(class)) => class,
        other => panic!("{pattern} is {other:?}"),
    }
}

/// Returns the class of the characters from `low` to `high`, inclusive.
pub fn char_range(low: char, high: char) -> ClassUnicode {
    ClassUnicode::new([ClassUnicodeRange::new(low, high)])
}

/// Makes `class` case-insensitive. A class of single characters uses the mappings of `lower` and
/// `upper`, and a class with ranges uses Unicode simple case folding.
fn fold_case(mut class: ClassUnicode) -> ClassUnicode {
    let singles: Vec<char> =
        class.ranges().iter().filter(|range| range.len() == 1).map(|range| range.start()).collect();
    if singles.len() == class.ranges().len() {
        for c in singles {
            for other in [lowercase_char(c), uppercase_char(c)] {
                class.push(ClassUnicodeRange::new(other, other));
            }
        }
        return class;
    }
    class.case_fold_simple();
    class
}

/// Returns the ASCII characters of `class`.
pub fn ascii_part(mut class: ClassUnicode) -> ClassUnicode {
    class.intersect(&char_range('\0', '\x7f'));
    class
}

/// The characters that match each other regardless of their case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CaseFolding {
    None,
    Ascii,
    Unicode,
}

impl CaseFolding {
    /// Adds the other cases of its characters to `class`.
    pub fn fold(self, mut class: ClassUnicode) -> ClassUnicode {
        match self {
            CaseFolding::None => class,
            CaseFolding::Ascii => {
                class.union(&ascii_part(fold_case(ascii_part(class.clone()))));
                class
            }
            CaseFolding::Unicode => fold_case(class),
        }
    }

    /// Returns whether `a` matches `b`.
    pub fn is_same(self, a: char, b: char) -> bool {
        match self {
            CaseFolding::None => a == b,
            CaseFolding::Ascii => a.eq_ignore_ascii_case(&b),
            CaseFolding::Unicode => lowercase_char(a) == lowercase_char(b),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_named_class_parses() {
        for (name, _) in NAMED {
            assert!(!named(name).unwrap().ranges().is_empty(), "{name}");
        }
        assert!(named("foo").is_none());
    }
}
