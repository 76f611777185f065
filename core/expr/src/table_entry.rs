//! References to functions and aggregates.

use std::ops::Deref;
use std::sync::Arc;

/// A function or aggregate that an expression or plan calls.
pub enum Entry<T: 'static> {
    /// A row of the table of built-in functions or aggregates.
    Listed(&'static T),
    /// One that was made for a call, and is freed with it: a user-defined function, or an aggregate
    /// with the types of its arguments.
    Made(Arc<T>),
}

impl<T> Deref for Entry<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        match self {
            Entry::Listed(listed) => listed,
            Entry::Made(made) => made,
        }
    }
}

impl<T> From<&'static T> for Entry<T> {
    #[inline]
    fn from(listed: &'static T) -> Entry<T> {
        Entry::Listed(listed)
    }
}

impl<T> Clone for Entry<T> {
    #[inline]
    fn clone(&self) -> Entry<T> {
        match self {
            Entry::Listed(listed) => Entry::Listed(listed),
            Entry::Made(made) => Entry::Made(made.clone()),
        }
    }
}

impl<T: PartialEq> PartialEq for Entry<T> {
    fn eq(&self, other: &Entry<T>) -> bool {
        **self == **other
    }
}

impl<T: std::fmt::Debug> std::fmt::Debug for Entry<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        (**self).fmt(f)
    }
}
