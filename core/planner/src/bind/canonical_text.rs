//! The canonical text of the literals in prepared statements and defaults, which must keep their
//! values under other settings and column types.

use std::collections::BTreeMap;
use std::ops::Range;

use basalt_ast::{self as ast, Span, Value};
use basalt_base::SqlResult;
use basalt_expr::{CastContext, Expr};
use basalt_parser::parse_expression;
use basalt_types::stored_tree::StoredTree;
use basalt_types::{SqlType, stored_name, text_format};

use super::expr::object_literals::StoredAs;
use super::{Binder, ExprBinder, Scope};

impl Binder<'_> {
    /// Returns whether a literal has been bound whose value can depend on the format settings.
    pub fn has_styled_literal(&self) -> bool {
        self.exprs.has_styled_literal
    }

    /// Binds `statement`, and returns its text with its date and time literals in canonical form.
    pub fn with_canonical_literals(mut self, statement: &ast::Statement) -> SqlResult<String> {
        self.resolution = Some(Box::default());
        self.statement(statement)?;
        let mut literals = BTreeMap::new();
        for literal in self.exprs.tracked_literals() {
            let span = Span { start: literal.positions.start, end: literal.positions.end };
            if let Some((.., text)) = literal.value()
                && self.source.slice(span).ends_with(['\'', '$'])
            {
                let Range { start, end } = self.source.bytes(span);
                literals.insert(start, (end, Value::String(text)));
            }
        }
        let (mut text, mut from) = (String::new(), 0);
        for (start, (end, value)) in literals {
            // The space keeps a preceding word from becoming a prefix such as `E`.
            text += &format!("{} {value}", self.source.part(from..start));
            from = end;
        }
        Ok(text + self.source.part(from..self.source.text().len()))
    }

    /// Returns the tree to store for the default `expr`, whose bound and coerced form is `value`.
    pub(super) fn stored_default(
        &self,
        expr: &ast::Expr,
        value: &Expr,
        ty: SqlType,
    ) -> SqlResult<StoredTree> {
        if matches!(expr.without_parens(), ast::Expr::Value(Value::String(_), _))
            && let Some(text) = typed_literal(value)
        {
            let parsed = parse_expression(&text)?;
            return self.resolver().with_resolved_names(|of| of.resolve_default(parsed, ty));
        }
        let mut binder = self.resolver();
        let tree = binder.resolve_default(expr.clone(), ty)?;
        self.reject_temporary_calls(binder.access.relations.calls.iter().copied())?;
        binder.check_object_literals(StoredAs::Tree)?;
        Ok(tree)
    }

    /// Resolves `expr` as the default of a value of type `ty`.
    pub(super) fn resolve_default(
        &mut self,
        expr: ast::Expr,
        ty: SqlType,
    ) -> SqlResult<StoredTree> {
        self.resolve_expr(expr, &mut |binder, expr| {
            let value = binder.expr(expr, &mut ExprBinder::new(&Scope::default(), "DEFAULT"))?;
            binder.record_conversion(expr, ty);
            binder.coerce(value, ty, -1, CastContext::Assignment).map(drop)
        })
    }
}

/// Returns `expr` as a string with a cast, or `None` if it is not a constant.
fn typed_literal(expr: &Expr) -> Option<String> {
    match expr {
        Expr::Constant { value, ty } => {
            let string = Value::String(text_format::to_string(*ty, value));
            Some(format!("{string}::{}", stored_name::type_name(*ty, -1)))
        }
        // Skip a length or precision coercion, which is applied when the default is used.
        Expr::Cast { input, ty, .. } if input.ty() == *ty => typed_literal(input),
        _ => None,
    }
}
