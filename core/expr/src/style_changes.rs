//! The format settings that a statement selects while it runs, by calling `set_config`.
//!
//! Evaluation borrows the settings for as long as the statement runs, so they cannot be replaced.
//! They are instead kept in a list that only grows, with the position of the current ones.

use std::cell::{Cell, OnceCell};

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::FormatSettings;

/// The maximum number of distinct settings per statement. It exceeds the number of time zones.
const STYLES_MAX: usize = 2_000;

/// The format settings that have replaced those with which a statement began.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StyleChanges {
    first: OnceCell<Box<StyleNode>>,
    /// The position of the current settings, or `None` if the initial ones apply.
    current: Cell<Option<usize>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct StyleNode {
    style: FormatSettings,
    next: OnceCell<Box<StyleNode>>,
}

impl StyleChanges {
    /// Returns the settings that were selected last, or `initial` if there are none.
    #[inline]
    pub fn current<'a>(&'a self, initial: &'a FormatSettings) -> &'a FormatSettings {
        let Some(position) = self.current.get() else { return initial };
        let mut nodes = std::iter::successors(self.first.get(), |node| node.next.get());
        nodes.nth(position).map_or(initial, |node| &node.style)
    }

    /// Makes `style` the current settings.
    ///
    /// # Errors
    /// `54000` if the statement has selected too many different ones.
    pub fn select(&self, style: &FormatSettings) -> SqlResult<()> {
        let mut link = &self.first;
        for position in 0..STYLES_MAX {
            let new = || Box::new(StyleNode { style: style.clone(), next: OnceCell::new() });
            let node = link.get_or_init(new);
            if node.style == *style {
                self.current.set(Some(position));
                return Ok(());
            }
            link = &node.next;
        }
        let message = format!("a statement cannot use more than {STYLES_MAX} format settings");
        Err(SqlError::new(SqlState::ProgramLimitExceeded, message))
    }

    /// Returns to the initial settings.
    pub fn reset(&self) {
        self.current.set(None);
    }
}
