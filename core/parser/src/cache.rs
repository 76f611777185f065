//! A thread-local cache of parsed statements, keyed by text.
//!
//! Parsing depends only on the text, so the cache never needs invalidation. It avoids reparsing a
//! statement that is replanned after a schema change or on a newly started instance.
//!
//! The cache outlives an instance, so its contents must not decide where a statement yields. A hit
//! and a miss therefore both [`charge`] the steps of parsing, in one piece, and neither leaves
//! [`garbage`] for a later turn.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_base::SqlResult;
use basalt_fiber::garbage;
use basalt_fiber::preemption::{Usage, charge, metered};

use super::{ParsedStatement, parse_only};

/// The longest text to cache, in bytes. Longer statements rarely repeat.
pub const CACHED_TEXT_BYTES_MAX: usize = 2_048;
/// The maximum total size of the cached texts, in bytes. An AST can be a hundred times larger than
/// its text.
const TOTAL_BYTES_MAX: usize = 32 << 10;
/// The maximum number of steps for parsing a cached text, which happens without preemption.
const STEPS_MAX: usize = 250_000;

#[derive(Default)]
struct ParseCache {
    /// The statement for each text, and the number of steps that parsing it took.
    texts: BTreeMap<Box<str>, (Rc<ParsedStatement>, usize)>,
    bytes: usize,
}

impl ParseCache {
    /// Caches `parsed`. A full cache is cleared completely, because the few frequently used
    /// statements are soon cached again.
    fn insert(&mut self, text: &str, parsed: Rc<ParsedStatement>, steps: usize) {
        if self.bytes + text.len() > TOTAL_BYTES_MAX {
            *self = ParseCache::default();
        }
        self.bytes += text.len();
        self.texts.insert(text.into(), (parsed, steps));
    }
}

thread_local! {
    static PARSE_CACHE: RefCell<ParseCache> = RefCell::default();
}

/// Parses a `text` of at most one statement, reusing the cached result if the same text was parsed
/// recently. Returns `None` if there is no statement, and fails with `42601` if there are several.
pub fn parse_cached(text: &str) -> SqlResult<Option<Rc<ParsedStatement>>> {
    let parse = || Ok(parse_only(text)?.map(Rc::new));
    if text.len() > CACHED_TEXT_BYTES_MAX {
        return parse();
    }
    if let Some((parsed, steps)) = PARSE_CACHE.with_borrow(|cache| cache.texts.get(text).cloned()) {
        charge(steps);
        return Ok(Some(parsed));
    }
    let steps = Cell::new(0);
    let count = |more: Usage| {
        steps.set(steps.get() + more.steps as usize);
        if steps.get() > STEPS_MAX { Err(()) } else { Ok(()) }
    };
    let attempt = garbage::immediately(|| metered(count, parse));
    if let Ok(Ok(Some(parsed))) = &attempt {
        PARSE_CACHE.with_borrow_mut(|cache| cache.insert(text, parsed.clone(), steps.get()));
    }
    charge(steps.get());
    // Backtracking can make even a short text too expensive to parse without preemption.
    attempt.unwrap_or_else(|()| parse())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hit_and_miss_charge_the_same_steps() {
        for columns in [1, 100, 1_000] {
            let text = format!("SELECT {}1", "1,".repeat(columns));
            let portions = || {
                let portions = RefCell::new(Vec::new());
                let meter = |steps| {
                    portions.borrow_mut().push(steps);
                    SqlResult::Ok(())
                };
                basalt_fiber::preemption::metered(meter, || parse_cached(&text)).unwrap().unwrap();
                portions.into_inner()
            };
            assert_eq!(portions(), portions(), "{columns} columns");
        }
    }

    #[test]
    fn cache_reuses_statements_until_full() {
        let read = |text: &str| parse_cached(text).unwrap().unwrap();
        let first = read("SELECT 1");
        assert!(Rc::ptr_eq(&first, &read("SELECT 1")));
        assert!(!Rc::ptr_eq(&first, &read("SELECT 1 ")));
        assert!(parse_cached("SELEC").is_err());
        assert!(parse_cached(" ").unwrap().is_none());

        let long = format!("SELECT '{}'", "x".repeat(CACHED_TEXT_BYTES_MAX));
        assert!(!Rc::ptr_eq(&read(&long), &read(&long)));
        let others = TOTAL_BYTES_MAX / 1_000 + 1;
        for k in 0..others {
            read(&format!("SELECT {k}, '{}'", "x".repeat(1_000)));
            assert!(PARSE_CACHE.with_borrow(|cache| cache.bytes <= TOTAL_BYTES_MAX));
        }
        assert!(!Rc::ptr_eq(&first, &read("SELECT 1")));
    }
}
