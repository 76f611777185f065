//! Tracking of the string literals whose meaning depends on the session or on the catalog.
//!
//! `'01/02/2020'` is a different date under each `DateStyle`, `'t'` a different `regclass` under
//! each search path, and the label `'new'` can be renamed. A stored definition must contain the
//! value of such a literal, but its type is known only after coercion.

use std::ops::Range;
use std::sync::Arc;

use basalt_types::{Datum, SqlType, text_format};

use super::ExprBuilder;
use crate::tree::Expr;

/// A string literal, with the values that it was parsed as.
#[derive(Clone, Debug)]
pub struct TrackedLiteral {
    /// The literal's text. Its copies share the allocation, which tells them from equal literals.
    pub text: Arc<str>,
    /// The character positions of the literal in its statement.
    pub positions: Range<u32>,
    values: Vec<(SqlType, Datum)>,
    /// The OID alias type, or array of one, that the literal was coerced to.
    pub object_type: Option<SqlType>,
}

impl TrackedLiteral {
    /// Returns the date, time, interval, range, enum or composite value that the literal became,
    /// with its canonical text. Returns `None` if it became none, or several that differ.
    pub fn value(&self) -> Option<(SqlType, &Datum, String)> {
        let ((ty, value), others) = self.values.split_last()?;
        let text = text_format::to_string(*ty, value);
        let is_same = |(ty, value): &(SqlType, Datum)| text_format::to_string(*ty, value) == text;
        others.iter().all(is_same).then_some((*ty, value, text))
    }
}

impl ExprBuilder {
    /// Starts tracking the untyped `literal`, which is at `positions` in the statement.
    pub fn track_literal(&mut self, literal: &Expr, positions: Range<u32>) {
        if let Some(Datum::Text(text)) = literal.as_constant() {
            let (text, values) = (text.clone(), Vec::new());
            self.tracked.push(TrackedLiteral { text, positions, values, object_type: None });
        }
    }

    /// Returns the tracked literals. One that was bound several times has an entry for each.
    pub fn tracked_literals(&self) -> &[TrackedLiteral] {
        &self.tracked
    }

    /// Records that `literal`, if it is an untyped one, is input of the OID alias type `ty`.
    pub fn record_object_literal(&mut self, literal: &Expr, ty: SqlType) {
        if let Expr::Constant { value: Datum::Text(text), ty: SqlType::Unknown } = literal
            && let Some(found) = self.tracked.iter_mut().rfind(|of| Arc::ptr_eq(&of.text, text))
        {
            found.object_type = Some(ty);
        }
    }

    /// Records that the literal `text` was parsed as `typed`.
    pub(super) fn record_literal_value(&mut self, text: &Arc<str>, typed: &Expr) {
        let Expr::Constant { value, ty } = typed else { return };
        match ty.element().unwrap_or(*ty).info().category {
            'D' | 'T' | 'R' | 'C' => self.has_styled_literal = true,
            'E' => {}
            _ => return,
        }
        if let Some(found) = self.tracked.iter_mut().rfind(|known| Arc::ptr_eq(&known.text, text)) {
            found.values.push((*ty, value.clone()));
        }
    }
}
