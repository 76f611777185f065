//! The operators and functions of extensions in a definition that the catalog stores.
//!
//! A dump has an empty search path, under which PostgreSQL finds no operator of an extension, and
//! silently compares `citext` values as `text`. A stored tree therefore has a
//! [reference](basalt_types::stored_name) for each such operator. Syntax that has no place for one
//! is expanded first:
//!
//! ```text
//!   written   email IN ('a', 'b')
//!   stored    email OPERATOR("$11000".=) ANY (ARRAY['a'::"$11000".citext, 'b'::"$11000".citext])
//! ```
//!
//! `IS DISTINCT FROM`, `NULLIF`, a simple `CASE` and `JOIN USING` stay as they are, and the first
//! fields of two rows decide their operator. PostgreSQL's dumps have the same limits.

use basalt_ast::{Arguments, Expr, LikeKind, Operator, QualifiedName};
use basalt_catalog::canonical_form::{binary, predicate_expansion};
use basalt_expr::overload;
use basalt_types::SqlType;
use basalt_types::extension::{Extension, ExtensionSet};

use super::extension::provided_variant;
use super::implicit_casts::{CastWriter, make_casts_explicit, reads_column};

impl CastWriter {
    /// Like [`CastWriter::expr`], but also makes the operator or function of `expr` a reference if
    /// an extension provides it.
    pub fn expr_with_references(&mut self, expr: &mut Expr) {
        if let Some(expansion) = self.expansion(expr) {
            // The traversal visits the new operators next.
            *expr = Expr::Nested(Box::new(expansion));
            return;
        }
        // The types of the operands cannot be looked up after they have been converted.
        let extension = self.extension_of(expr);
        if let Expr::Function(call) = expr {
            self.qualify_function(&mut call.name, &call.args);
        }
        self.expr(expr);
        let Some(extension) = extension else { return };
        if matches!(expr, Expr::Like { .. })
            && let Some(expansion) = predicate_expansion(expr)
        {
            *expr = expansion;
        }
        if let Expr::BinaryOp { op, .. } | Expr::Quantified { op, .. } = expr {
            op.schema = Some(qualifier(extension));
        }
    }

    /// Makes `name` a reference if it means an extension's variant of a built-in function for the
    /// `arguments`. The rewriter replaces the reference if a user-defined function took the call.
    pub fn qualify_function(&self, name: &mut QualifiedName, arguments: &Arguments) {
        if name.oid().is_some() || self.installed == ExtensionSet::default() {
            return;
        }
        let types: Option<Vec<SqlType>> =
            arguments.exprs.iter().map(|argument| self.type_of(argument)).collect();
        if let Some(oid) =
            types.and_then(|types| provided_variant(&name.name, &types, self.installed))
        {
            name.schema = Some(format!("${oid}"));
        }
    }

    /// Returns the extension that provides the operator `name` for `left` and an operand of the
    /// type `right`. Returns `None` if the operator is built in, or a type is not known.
    fn provider(&self, left: &Expr, name: &str, right: Option<SqlType>) -> Option<Extension> {
        let left = self.type_of(left)?;
        // This operator is polymorphic, and is not in the table of operators.
        if name == "#=" && matches!(left, SqlType::Composite(_)) {
            return Some(Extension::Hstore);
        }
        let operator = overload::resolve_operator(name, Some(left), right?, self.installed).ok()?;
        operator.action.extension(operator.left?)
    }

    /// Returns the extension that provides the operator of `expr`, if any.
    fn extension_of(&self, expr: &Expr) -> Option<Extension> {
        match expr {
            Expr::BinaryOp { left, op, right } => {
                let (left, right) = match (left.without_parens(), right.without_parens()) {
                    (Expr::Row(..), Expr::Row(..)) => {
                        (first_field(left), self.type_of(first_field(right)))
                    }
                    (Expr::Row(..), Expr::Subquery(query)) => {
                        (first_field(left), self.first_column_type(query))
                    }
                    (left, right) => (left, self.type_of(right)),
                };
                self.provider(left, &op.name, right)
            }
            Expr::Quantified { left, op, right, .. } => match &**right {
                Expr::Subquery(query) => {
                    self.provider(first_field(left), &op.name, self.first_column_type(query))
                }
                array => {
                    let element = self.type_of(array).map(|ty| ty.element().unwrap_or(ty));
                    self.provider(left, &op.name, element)
                }
            },
            Expr::Like { kind: LikeKind::SimilarTo, expr, .. } => {
                self.provider(expr, "~", Some(SqlType::Text))
            }
            Expr::Like { expr, pattern, .. } => self.provider(expr, "~~", self.type_of(pattern)),
            _ => None,
        }
    }

    /// Returns whether an extension compares `left` with `right`, or some pair of their fields.
    fn is_compared_by_extension(&self, left: &Expr, right: &Expr) -> bool {
        match (left.without_parens(), right.without_parens()) {
            (Expr::Row(left, _), Expr::Row(right, _)) => left
                .iter()
                .zip(right)
                .any(|(a, b)| self.provider(a, "=", self.type_of(b)).is_some()),
            (left, right) => self.provider(left, "=", self.type_of(right)).is_some(),
        }
    }

    /// Returns the operators that `expr` implies, or `None` if none of them belongs to an
    /// extension. The result has taken the operands of `expr`.
    fn expansion(&mut self, expr: &mut Expr) -> Option<Expr> {
        match expr {
            Expr::Between { expr, low, high, negated } => {
                if !self.is_compared_by_extension(expr, low)
                    && !self.is_compared_by_extension(expr, high)
                {
                    return None;
                }
                let (above, below) = if *negated { ("<", ">") } else { (">=", "<=") };
                let low = binary(Expr::clone(expr), above, low.take());
                let bounds = vec![low, binary(expr.take(), below, high.take())];
                Some(if *negated { Expr::Or(bounds) } else { Expr::And(bounds) })
            }
            Expr::InList { expr, list, negated } => self.list_expansion(expr, list, *negated),
            Expr::InSubquery { expr, subquery, negated } => {
                self.provider(first_field(expr), "=", self.first_column_type(subquery))?;
                let (left, right) =
                    (Box::new(expr.take()), Box::new(Expr::Subquery(subquery.clone())));
                let any = Expr::Quantified { left, op: Operator::new("="), all: false, right };
                Some(if *negated { Expr::Not(Box::new(any)) } else { any })
            }
            Expr::BinaryOp { left, right, .. } => {
                let has_rows =
                    matches!(**left, Expr::Row(..)) && self.is_compared_by_extension(left, right);
                if has_rows { predicate_expansion(expr) } else { None }
            }
            _ => None,
        }
    }

    /// Like [`CastWriter::expansion`], for `input [NOT] IN (list)`. It must choose the same
    /// operators as [`basalt_expr::ExprBuilder::in_list`].
    fn list_expansion(
        &mut self,
        input: &mut Expr,
        list: &mut Vec<Expr>,
        negated: bool,
    ) -> Option<Expr> {
        if !list.iter().any(|item| self.is_compared_by_extension(input, item)) {
            return None;
        }
        let name = if negated { "<>" } else { "=" };
        if list.len() == 1 {
            return Some(binary(input.take(), name, list.remove(0)));
        }
        if !matches!(input.without_parens(), Expr::Row(..)) {
            let own = self.type_of(input)?;
            let types: Vec<SqlType> =
                list.iter().map(|item| self.type_of(item)).collect::<Option<_>>()?;
            let mut known = types.iter().copied().chain([own]).filter(|ty| *ty != SqlType::Unknown);
            let first = known.next()?;
            if known.all(|ty| ty == first) {
                let schema = Some(qualifier(first.operator_extension()?));
                self.convert(input, first);
                for item in list.iter_mut() {
                    self.convert(item, first);
                }
                make_casts_explicit(list);
                let (left, op) = (Box::new(input.take()), Operator { schema, name: name.into() });
                let right = Box::new(Expr::Array(std::mem::take(list)));
                return Some(Expr::Quantified { left, op, all: negated, right });
            }
            // Several constants of different types are all compared as `text`.
            let is_single = list.iter().filter(|item| !reads_column(item)).count() == 1;
            let has_own_operator = list.iter().zip(types.iter().copied()).any(|(item, ty)| {
                ty != own && ty != SqlType::Unknown && (is_single || reads_column(item))
            });
            if !has_own_operator {
                return None;
            }
        }
        let tests =
            Vec::from_iter(list.drain(..).map(|item| binary(Expr::clone(input), name, item)));
        Some(if negated { Expr::And(tests) } else { Expr::Or(tests) })
    }
}

/// Returns the text that stands for `extension` in place of the schema of an operator.
fn qualifier(extension: Extension) -> Box<str> {
    format!("${}", extension.first_oid()).into()
}

/// Returns the first field of `expr` if it is a row constructor, and otherwise `expr`.
fn first_field(expr: &Expr) -> &Expr {
    match expr.without_parens() {
        Expr::Row(fields, _) => fields.first().unwrap_or(expr),
        _ => expr,
    }
}
