//! The format settings that a statement selects while it runs, by calling `set_config` or through
//! the `SET` commands and clauses of its routines.
//!
//! Evaluation borrows the settings for as long as the statement runs, so they cannot be replaced.
//! They are instead kept in a list that only grows, with the position of the current ones.

use std::cell::{Cell, OnceCell};
use std::rc::Rc;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::FormatSettings;

/// The maximum number of distinct settings per statement. It exceeds the number of time zones.
const STYLES_MAX: usize = 2_000;

/// The format settings that have replaced those with which a statement began. A clone is
/// independent of its original, unlike the result of [`StyleChanges::share`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct StyleChanges(OnceCell<Rc<StyleList>>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct StyleList {
    first: OnceCell<Box<StyleNode>>,
    /// The position of the current settings, or `None` if the initial ones apply.
    current: Cell<Option<usize>>,
}

impl Clone for StyleChanges {
    #[inline]
    fn clone(&self) -> StyleChanges {
        match self.0.get().filter(|list| list.current.get().is_some()) {
            Some(list) => StyleChanges(Rc::new(StyleList::clone(list)).into()),
            None => StyleChanges::default(),
        }
    }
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
        let Some(list) = self.0.get() else { return initial };
        let Some(position) = list.current.get() else { return initial };
        let mut nodes = std::iter::successors(list.first.get(), |node| node.next.get());
        nodes.nth(position).map_or(initial, |node| &node.style)
    }

    /// Makes `style` the current settings.
    ///
    /// # Errors
    /// `54000` if the statement has selected too many different ones.
    pub fn select(&self, style: &FormatSettings) -> SqlResult<()> {
        let list = self.list();
        let mut link = &list.first;
        for position in 0..STYLES_MAX {
            let new = || Box::new(StyleNode { style: style.clone(), next: OnceCell::new() });
            let node = link.get_or_init(new);
            if node.style == *style {
                list.current.set(Some(position));
                return Ok(());
            }
            link = &node.next;
        }
        let message = format!("a statement cannot use more than {STYLES_MAX} format settings");
        Err(SqlError::new(SqlState::ProgramLimitExceeded, message))
    }

    /// Returns a handle through which the routines of the statement see and make the same changes.
    #[inline]
    pub fn share(&self) -> StyleChanges {
        StyleChanges(self.list().clone().into())
    }

    /// Returns to `earlier` settings, which were current before the statement or during it.
    pub fn restore(&self, earlier: &FormatSettings) {
        // A full list has all settings other than the initial ones.
        if self.select(earlier).is_err() {
            self.list().current.set(None);
        }
    }

    #[inline]
    fn list(&self) -> &Rc<StyleList> {
        self.0.get_or_init(Rc::default)
    }
}
