//! Tracking of the string literals whose meaning depends on the session.
//!
//! `'01/02/2020'` is a different date under each `DateStyle`, and `'t'` a different `regclass`
//! under each search path. SQL text that is stored in the catalog must contain such a literal in
//! its canonical form, but its type is known only after coercion.

use std::ops::Range;
use std::sync::Arc;

use basalt_types::{Datum, SqlType, text_format};

use super::ExprBuilder;
use crate::tree::Expr;

/// A string literal, with the canonical text of each value that it was parsed as.
#[derive(Clone, Debug)]
pub(super) struct TrackedLiteral {
    /// The literal's text. Its copies share the allocation, which tells them from equal literals.
    text: Arc<str>,
    range: Range<usize>,
    canonical: Vec<String>,
    /// The OID alias type, or array of one, that the literal was coerced to.
    object_type: Option<SqlType>,
}

impl ExprBuilder {
    /// Starts tracking the untyped `literal`, which occupies the byte `range` of the statement.
    pub fn track_literal(&mut self, literal: &Expr, range: Range<usize>) {
        if let Some(Datum::Text(text)) = literal.as_constant() {
            self.tracked.push(TrackedLiteral {
                text: text.clone(),
                range,
                canonical: Vec::new(),
                object_type: None,
            });
        }
    }

    /// Returns the byte range, text and type of each tracked literal that names catalog objects.
    pub fn object_literals(&self) -> Vec<(Range<usize>, Arc<str>, SqlType)> {
        let literal =
            |of: &TrackedLiteral| Some((of.range.clone(), of.text.clone(), of.object_type?));
        self.tracked.iter().filter_map(literal).collect()
    }

    /// Records that `literal`, if it is an untyped one, is input of the OID alias type `ty`.
    pub fn record_object_literal(&mut self, literal: &Expr, ty: SqlType) {
        if let Expr::Constant { value: Datum::Text(text), ty: SqlType::Unknown } = literal
            && let Some(found) = self.tracked.iter_mut().rfind(|of| Arc::ptr_eq(&of.text, text))
        {
            found.object_type = Some(ty);
        }
    }

    /// Stops tracking, and returns the byte range and canonical text of each tracked literal that
    /// became a date, time, interval, range or composite value.
    pub fn take_canonical_literals(&mut self) -> Vec<(Range<usize>, String)> {
        let tracked = std::mem::take(&mut self.tracked).into_iter();
        let unambiguous = tracked.filter_map(|TrackedLiteral { range, mut canonical, .. }| {
            let last = canonical.pop()?;
            canonical.iter().all(|other| *other == last).then_some((range, last))
        });
        unambiguous.collect()
    }

    /// Records that the literal `text` was parsed as `typed`.
    pub(super) fn record_literal_value(&mut self, text: &Arc<str>, typed: &Expr) {
        let Expr::Constant { value, ty } = typed else { return };
        if !may_depend_on_settings(*ty) {
            return;
        }
        self.has_styled_literal = true;
        if let Some(found) = self.tracked.iter_mut().rfind(|known| Arc::ptr_eq(&known.text, text)) {
            found.canonical.push(text_format::to_string(*ty, value));
        }
    }
}

fn may_depend_on_settings(ty: SqlType) -> bool {
    matches!(ty.element().unwrap_or(ty).info().category, 'D' | 'T' | 'R' | 'C')
}
