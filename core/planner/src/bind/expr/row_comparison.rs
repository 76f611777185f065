//! Comparisons of a row constructor with another one, or with the rows of a subquery (PostgreSQL
//! manual, "Row and Array Comparisons"). Each becomes a condition on the individual fields.

use basalt_ast::{self as ast, Operator};
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::{CaseArm, CompareOp, Expr};
use basalt_types::SqlType;

use crate::bind::{Binder, ExprBinder};

impl Binder<'_> {
    /// Binds `left op right` for two row constructors, given as their lists of fields. `op` is a
    /// comparison, as in `(a, b) = (c, d)`, or `OVERLAPS`.
    pub(super) fn compare_rows(
        &mut self,
        left: &[ast::Expr],
        op: &Operator,
        right: &[ast::Expr],
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        check_same_width(left.len(), right.len())?;
        let (left, right) = (self.exprs(left, at)?, self.exprs(right, at)?);
        self.compare_fields(left, op, right)
    }

    /// Binds `(start, end) OVERLAPS (start, end)`.
    pub(super) fn overlaps(
        &mut self,
        left: &ast::Expr,
        right: &ast::Expr,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let Some([left, right]) = self.row_operands(left, right, at)? else {
            return Err(SqlError::unsupported("operator OVERLAPS"));
        };
        check_same_width(left.len(), right.len())?;
        let args = [self.exprs(&left, at)?, self.exprs(&right, at)?].concat();
        if left.len() != 2 {
            return Err(SqlError::unsupported("operator OVERLAPS of rows"));
        }
        self.exprs.call("overlaps", args)
    }

    /// Binds the comparison of a row with `fields` and the only row of `query`.
    pub(super) fn compare_row_with_subquery(
        &mut self,
        fields: Vec<Expr>,
        op: &Operator,
        query: &ast::Query,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let columns = self.row_subquery(query, at)?;
        check_subquery_width(columns.len(), fields.len())?;
        self.compare_fields(fields, op, columns)
    }

    /// Binds the comparison of a row with `fields` and any or `all` rows of `query`.
    pub(super) fn quantified_row(
        &mut self,
        fields: Vec<Expr>,
        op: &Operator,
        query: &ast::Query,
        all: bool,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let holds_for_any = self.any_row(fields, query, at, |binder, fields, columns| {
            check_subquery_width(columns.len(), fields.len())?;
            let holds = binder.compare_fields(fields, op, columns)?;
            if all { binder.exprs.not(holds) } else { Ok(holds) }
        })?;
        if all { self.exprs.not(holds_for_any) } else { Ok(holds_for_any) }
    }

    /// Returns the condition for `left op right`, which have equally many fields.
    ///
    /// The first unequal pair decides an ordering. `(a, b) < (c, d)` becomes
    /// `a <= c AND (a < c OR b < d)`, so that the leading column can bound an index scan.
    fn compare_fields(
        &mut self,
        left: Vec<Expr>,
        op: &Operator,
        right: Vec<Expr>,
    ) -> SqlResult<Expr> {
        let mut pairs = left.into_iter().zip(right);
        let (strict, or_equal) = match &*op.name {
            "=" | "<>" => {
                let equal = pairs.map(|(l, r)| self.binary_in_schema(op, "=", l, r));
                let all = Expr::and(equal.collect::<SqlResult<Vec<Expr>>>()?);
                return if op.name == "=" { Ok(all) } else { self.exprs.not(all) };
            }
            "<" | "<=" => ("<", "<="),
            ">" | ">=" => (">", ">="),
            _ => return Err(SqlError::unsupported(format_args!("operator {op} of rows"))),
        };
        let (l, r) = pairs
            .next_back()
            .ok_or_else(|| SqlError::unsupported("comparing rows without fields"))?;
        let mut result = self.binary_in_schema(op, &op.name, l, r)?;
        for (l, r) in pairs.rev() {
            let bound = self.binary_in_schema(op, or_equal, l.clone(), r.clone())?;
            result = match self.binary_in_schema(op, strict, l, r)? {
                // A stored expression is printed from this form, and has no side effects.
                Expr::Compare { op, left, right } if bound.is_volatile() && !self.is_printed => {
                    self.compare_once([*left, *right], op, result)?
                }
                differs => Expr::and([bound, Expr::or([differs, result])]),
            };
        }
        Ok(result)
    }

    /// Returns a condition that evaluates `operands` once. It is `if_equal` if they are equal, and
    /// otherwise their comparison by `op`.
    fn compare_once(
        &mut self,
        operands: [Expr; 2],
        op: CompareOp,
        if_equal: Expr,
    ) -> SqlResult<Expr> {
        let pair = self.exprs.record(operands.into())?;
        let fields = self.exprs.fields(&Expr::CaseOperand { ty: pair.ty() })?;
        let arm = |op, then| {
            let [left, right] = [0, 1].map(|at| Box::new(fields[at].1.clone()));
            CaseArm { when: Expr::Compare { op, left, right }, then }
        };
        let arms = vec![
            arm(CompareOp::Eq, if_equal),
            arm(op, Expr::bool(true)),
            arm(op.commuted(), Expr::bool(false)),
        ];
        Ok(Expr::Case { operand: Some(Box::new(pair)), arms, otherwise: None, ty: SqlType::Bool })
    }
}

/// Fails with 42601 unless two row constructors have equally many fields.
pub(super) fn check_same_width(left: usize, right: usize) -> SqlResult<()> {
    if left == right {
        return Ok(());
    }
    Err(SqlError::new(SqlState::SyntaxError, "unequal number of entries in row expressions"))
}

/// Fails with 42601 unless a subquery has as many `columns` as the compared row has `fields`.
pub(super) fn check_subquery_width(columns: usize, fields: usize) -> SqlResult<()> {
    if columns == fields {
        return Ok(());
    }
    let message =
        format!("subquery has too {} columns", if columns < fields { "few" } else { "many" });
    Err(SqlError::new(SqlState::SyntaxError, message))
}
