//! The call stack of routines, from which the `CONTEXT` of errors is built.

use std::cell::{Cell, RefCell};
use std::fmt::Write;
use std::rc::Rc;

use basalt_base::SqlError;
use basalt_types::text_format::truncate_utf8;

use crate::large_values::LargeValues;

/// The maximum length of a statement that a line of context quotes, in bytes.
const QUOTED_BYTES_MAX: usize = 8 << 10;

/// One running routine.
#[derive(Debug)]
pub struct Trace {
    pub(crate) routine: Rc<str>,
    pub(crate) location: Cell<Location>,
    /// The SQL that the routine is running, after the words that introduce it.
    pub(crate) sql: RefCell<Option<(&'static str, Rc<str>)>>,
    pub(crate) caller: Option<Rc<Trace>>,
    /// The account of the whole stack. Only the outermost routine has one, once it is needed.
    pub(crate) large_values: RefCell<Option<Box<LargeValues>>>,
}

/// The point that a routine has reached.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Location {
    /// A line of a PL/pgSQL body, and the kind of statement on it.
    Statement(u32, &'static str),
    /// A line of a PL/pgSQL body, or 0 for none, and a phrase that describes the activity.
    During(u32, &'static str),
    /// A statement of an SQL function, counted from 1.
    SqlStatement(u32),
}

impl Trace {
    pub(crate) fn outermost(&self) -> &Trace {
        let stack = std::iter::successors(Some(self), |trace| trace.caller.as_deref());
        stack.last().unwrap_or(self)
    }

    /// Returns one line per routine and SQL statement, innermost first.
    pub fn context(&self) -> String {
        let (mut text, mut next) = (String::new(), Some(self));
        while let Some(Trace { routine, location, sql, caller, .. }) = next {
            let location = location.get();
            if let Some((kind, sql)) = &*sql.borrow()
                && !matches!(location, Location::SqlStatement(_))
            {
                let _ = writeln!(text, "{kind} \"{}\"", truncate_utf8(sql, QUOTED_BYTES_MAX));
            }
            let _ = match location {
                Location::SqlStatement(number) => {
                    writeln!(text, "SQL function \"{routine}\" statement {number}")
                }
                Location::Statement(line, kind) => {
                    writeln!(text, "PL/pgSQL function {routine} line {line} at {kind}")
                }
                Location::During(0, "") => writeln!(text, "PL/pgSQL function {routine}"),
                Location::During(0, phrase) => {
                    writeln!(text, "PL/pgSQL function {routine} {phrase}")
                }
                Location::During(line, phrase) => {
                    writeln!(text, "PL/pgSQL function {routine} line {line} {phrase}")
                }
            };
            next = caller.as_deref();
        }
        text.pop();
        text
    }

    /// Adds the call stack to `error`, unless a routine further in has already done so.
    pub(crate) fn locate(&self, mut error: SqlError) -> SqlError {
        // The position refers to a statement that the client has not sent.
        error.fields.position = None;
        error.fields.context.get_or_insert_with(|| self.context());
        error
    }
}
