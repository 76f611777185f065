//! Chains of binary operators, such as `a || b || c`.
//!
//! Each operator is resolved for the type of all that precedes it. A chain of `||` or `+` that
//! would be too deep to evaluate is cut into groups, each of which begins with the operator's
//! identity in that type. The groups then form a balanced tree:
//!
//! ```text
//!   'a' || 1 || … || 2 || 3 || …        ('a' || 1 || …) || ('' || 2 || 3 || …)
//! ```

use basalt_ast::{self as ast, Operator, balanced};
use basalt_base::limits::EXPR_DEPTH_MAX;
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::{CastContext, Expr};
use basalt_types::{Datum, SqlType};

use super::sql_function::check_depth;
use crate::bind::{Binder, ExprBinder};

/// The number of operands in one group of a long chain.
const GROUP_OPERANDS: usize = 32;

/// One operator of a chain, with its operands.
struct Link<'e> {
    /// All of the chain before the operator, or only the previous operand if `is_whole` is false.
    left: &'e ast::Expr,
    is_whole: bool,
    op: &'e Operator,
    right: &'e ast::Expr,
}

/// Returns the links of the chain `expr`, from left to right.
fn links_of(mut expr: &ast::Expr) -> Vec<Link<'_>> {
    let mut spine = Vec::new();
    while let ast::Expr::BinaryOp { left, op, right } = expr {
        spine.push((&**left, op, &**right));
        expr = left;
    }
    let mut links = Vec::with_capacity(spine.len());
    for (mut left, op, right) in spine.into_iter().rev() {
        // The parser continues a long chain in a right operand that has no parentheses.
        let (mut is_whole, mut pending) = (true, vec![right]);
        while let Some(right) = pending.pop() {
            match right {
                ast::Expr::BinaryOp { left, op: own, right } if own == op => {
                    pending.extend([&**right, &**left]);
                }
                right => {
                    links.push(Link { left, is_whole, op, right });
                    (left, is_whole) = (right, false);
                }
            }
        }
    }
    links
}

impl Binder<'_> {
    /// Binds the chain of binary operators `expr` without recursion.
    pub(super) fn binary_chain(
        &mut self,
        expr: &ast::Expr,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let links = links_of(expr);
        let (first, rest) = links.split_first().expect("a chain has an operator");
        let mut result = self.first_binary(first.left, first.op, first.right, at)?;
        if links.len() + self.depth <= EXPR_DEPTH_MAX {
            return self.apply_links(result, rest, at);
        }
        for run in rest.chunk_by(|a, b| a.op == b.op) {
            result = self.apply_in_groups(result, run, at)?;
        }
        check_depth(result)
    }

    fn apply_links(
        &mut self,
        mut value: Expr,
        links: &[Link<'_>],
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        for Link { left, is_whole, op, right } in links {
            if *is_whole {
                self.record_type(left, &value, at);
            }
            value = self.binary(value, left.span(), op, right, at)?;
        }
        Ok(value)
    }

    /// Applies `links`, which all have the same operator, to `value` in groups.
    fn apply_in_groups(
        &mut self,
        mut value: Expr,
        links: &[Link<'_>],
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        if links.len() <= GROUP_OPERANDS {
            return self.apply_links(value, links, at);
        }
        let (op, mut groups) = (links[0].op, Vec::new());
        for group in links.chunks(GROUP_OPERANDS) {
            let result = self.apply_links(value, group, at)?;
            value = self.identity(op, result.ty())?;
            groups.push(result);
        }
        balanced(groups, |left, right| self.exprs.binary(&op.name, left, right))
    }

    /// Returns the value of type `ty` that `op` adds nothing to. Fails with `54001` unless the
    /// operator is associative for that type.
    fn identity(&mut self, op: &Operator, ty: SqlType) -> SqlResult<Expr> {
        use SqlType::{Int2, Int4, Int8, Numeric, Text};
        let is_built_in = self.user_operators(op.schema.as_deref(), &op.name).is_empty();
        let identity = match (&*op.name, ty.uncollated()) {
            ("||", Text) if is_built_in => Expr::constant(Datum::text(""), Text),
            ("+", Int2 | Int4 | Int8 | Numeric) if is_built_in => {
                Expr::constant(Datum::Int4(0), Int4)
            }
            _ => {
                let (op, ty) = (&op.name, ty.sql_name());
                let detail = format!("Each operator {op} of type {ty} adds a level of nesting.");
                let message = "stack depth limit exceeded";
                let error = SqlError::new(SqlState::StatementTooComplex, message);
                return Err(error.with_detail(detail));
            }
        };
        self.exprs.coerce(identity, ty.uncollated(), -1, CastContext::Explicit)
    }
}
