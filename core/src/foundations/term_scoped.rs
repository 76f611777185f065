//! A container for state that is valid for one leader term of a Raft group.

use basalt_base::Term;

/// A value that exists only while this instance leads a Raft group, tagged with the leader term.
///
/// Every access names a term. A task passes the term in which it started, so it gets `None` once
/// that term has ended, even if this instance has been elected again.
#[derive(Debug)]
pub struct TermScoped<T>(Option<(Term, T)>);

impl<T> Default for TermScoped<T> {
    fn default() -> TermScoped<T> {
        TermScoped(None)
    }
}

impl<T> TermScoped<T> {
    /// Records the term in which this instance leads, or `None` if it does not. On a change,
    /// drops the old term's value and calls `create` for the new term's.
    pub fn set_term(&mut self, term: Option<Term>, create: impl FnOnce(Term) -> T) {
        if self.term() != term {
            assert!(term.is_none() || term > self.term(), "leader term decreased to {term:?}");
            self.0 = None;
            self.0 = term.map(|term| (term, create(term)));
        }
    }

    /// Returns the term of the value, or `None` if there is no value.
    pub fn term(&self) -> Option<Term> {
        self.0.as_ref().map(|(term, _)| *term)
    }

    /// Returns the value if it belongs to `term`.
    pub fn get(&self, term: Term) -> Option<&T> {
        self.0.as_ref().filter(|(own, _)| *own == term).map(|(_, value)| value)
    }

    /// Returns the value if it belongs to `term`.
    pub fn get_mut(&mut self, term: Term) -> Option<&mut T> {
        self.0.as_mut().filter(|(own, _)| *own == term).map(|(_, value)| value)
    }
}
