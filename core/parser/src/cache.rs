//! Texts that this thread has read lately.
//!
//! What the parser makes of a text depends on the text alone, so it does not matter who asked first, nor
//! whether the answer is still here. A statement that is planned anew because the schema changed, or on an
//! instance that has just started, is not read again.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_base::SqlResult;

use super::{Parsed, parse_only};

/// Longer texts hardly come again.
const TEXT_BYTES_MAX: usize = 2_048;
/// Most bytes of all texts together; a tree takes up to a hundred times as much.
const ALL_BYTES_MAX: usize = 32 << 10;

#[derive(Default)]
struct Known {
    texts: BTreeMap<Box<str>, Rc<Parsed>>,
    bytes: usize,
}

impl Known {
    /// The statement that was read. When there is no room left, all others go: the few that are used all the
    /// time are soon back.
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

/// As [`parse_only`], which reads the text unless it is known.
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
