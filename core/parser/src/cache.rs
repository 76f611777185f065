//! A thread-local cache of parsed statements, keyed by text.
//!
//! Parsing depends only on the text, so the cache never needs invalidation and does not affect
//! determinism. It avoids reparsing a statement that is replanned after a schema change or on a
//! newly started instance.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_base::SqlResult;

use super::{ParsedStatement, parse_only};

/// The longest text to cache, in bytes. Longer statements rarely repeat.
const TEXT_BYTES_MAX: usize = 2_048;
/// The maximum total size of the cached texts, in bytes. An AST can be a hundred times larger than
/// its text.
const TOTAL_BYTES_MAX: usize = 32 << 10;

#[derive(Default)]
struct ParseCache {
    texts: BTreeMap<Box<str>, Rc<ParsedStatement>>,
    bytes: usize,
}

impl ParseCache {
    /// Caches `parsed` unless its text is too long, and returns it. A full cache is cleared
    /// completely, because the few frequently used statements are soon cached again.
    fn insert(&mut self, text: &str, parsed: ParsedStatement) -> Rc<ParsedStatement> {
        let parsed = Rc::new(parsed);
        if text.len() <= TEXT_BYTES_MAX {
            if self.bytes + text.len() > TOTAL_BYTES_MAX {
                *self = ParseCache::default();
            }
            self.bytes += text.len();
            self.texts.insert(text.into(), parsed.clone());
        }
        parsed
    }
}

thread_local! {
    static PARSE_CACHE: RefCell<ParseCache> = RefCell::default();
}

/// Parses a `text` of at most one statement, reusing the cached result if the same text was parsed
/// recently. Returns `None` if there is no statement, and fails with `42601` if there are several.
pub fn parse_cached(text: &str) -> SqlResult<Option<Rc<ParsedStatement>>> {
    if let Some(parsed) = PARSE_CACHE.with_borrow(|cache| cache.texts.get(text).cloned()) {
        return Ok(Some(parsed));
    }
    let parsed = parse_only(text)?;
    Ok(parsed.map(|parsed| PARSE_CACHE.with_borrow_mut(|cache| cache.insert(text, parsed))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_reuses_statements_until_full() {
        let read = |text: &str| parse_cached(text).unwrap().unwrap();
        let first = read("SELECT 1");
        assert!(Rc::ptr_eq(&first, &read("SELECT 1")));
        assert!(!Rc::ptr_eq(&first, &read("SELECT 1 ")));
        assert!(parse_cached("SELEC").is_err());
        assert!(parse_cached(" ").unwrap().is_none());

        let long = format!("SELECT '{}'", "x".repeat(TEXT_BYTES_MAX));
        assert!(!Rc::ptr_eq(&read(&long), &read(&long)));
        let others = TOTAL_BYTES_MAX / 1_000 + 1;
        for k in 0..others {
            read(&format!("SELECT {k}, '{}'", "x".repeat(1_000)));
            assert!(PARSE_CACHE.with_borrow(|cache| cache.bytes <= TOTAL_BYTES_MAX));
        }
        assert!(!Rc::ptr_eq(&first, &read("SELECT 1")));
    }
}
