//! A thread-local cache of parsed statements, keyed by text.
//!
//! Parsing depends only on the text, so the cache never needs invalidation and does not affect
//! determinism. It avoids reparsing a statement that is replanned after a schema change or on a
//! newly started instance.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_base::SqlResult;

use super::{Parsed, parse_only};

/// The longest text to cache, in bytes. Longer statements rarely repeat.
const TEXT_BYTES_MAX: usize = 2_048;
/// The maximum total size of the cached texts, in bytes. An AST can be a hundred times larger than
/// its text.
const ALL_BYTES_MAX: usize = 32 << 10;

#[derive(Default)]
struct Known {
    texts: BTreeMap<Box<str>, Rc<Parsed>>,
    bytes: usize,
}

impl Known {
    /// Caches `parsed` unless its text is too long, and returns it. A full cache is cleared
    /// completely, because the few frequently used statements are soon cached again.
    fn keep(&mut self, text: &str, parsed: Parsed) -> Rc<Parsed> {
        let parsed = Rc::new(parsed);
        if text.len() <= TEXT_BYTES_MAX {
            if self.bytes + text.len() > ALL_BYTES_MAX {
                *self = Known::default();
            }
            self.bytes += text.len();
            self.texts.insert(text.into(), parsed.clone());
        }
        parsed
    }
}

thread_local! {
    static KNOWN: RefCell<Known> = RefCell::default();
}

/// Like [`parse_only`], but returns the cached result if the text was parsed recently.
pub fn parse_once(text: &str) -> SqlResult<Option<Rc<Parsed>>> {
    if let Some(parsed) = KNOWN.with_borrow(|known| known.texts.get(text).cloned()) {
        return Ok(Some(parsed));
    }
    let parsed = parse_only(text)?;
    Ok(parsed.map(|parsed| KNOWN.with_borrow_mut(|known| known.keep(text, parsed))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_read_once_while_there_is_room() {
        let read = |text: &str| parse_once(text).unwrap().unwrap();
        let first = read("SELECT 1");
        assert!(Rc::ptr_eq(&first, &read("SELECT 1")));
        assert!(!Rc::ptr_eq(&first, &read("SELECT 1 ")));
        assert!(parse_once("SELEC").is_err());
        assert!(parse_once(" ").unwrap().is_none());

        let long = format!("SELECT '{}'", "x".repeat(TEXT_BYTES_MAX));
        assert!(!Rc::ptr_eq(&read(&long), &read(&long)));
        let others = ALL_BYTES_MAX / 1_000 + 1;
        for k in 0..others {
            read(&format!("SELECT {k}, '{}'", "x".repeat(1_000)));
            assert!(KNOWN.with_borrow(|known| known.bytes <= ALL_BYTES_MAX));
        }
        assert!(!Rc::ptr_eq(&first, &read("SELECT 1")));
    }
}
