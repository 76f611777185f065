//! The analysis of a query whose rows can be [locked as they are fetched](crate::deferred_locks).
//!
//! ```text
//!   Project, Limit      applied by the cursor to the rows that it has locked
//!   └── LockRows        replaced by one statement per fetch
//!       └── input       the candidates, which are read when the cursor is opened
//! ```

use std::sync::Arc;

use basalt_base::SqlResult;
use basalt_expr::Expr;
use basalt_plan::logical::{CteScan, LockedTable};
use basalt_plan::procedural::{PART_PARAM, Part};
use basalt_plan::{Physical, Plan, Prepared};
use basalt_types::{Datum, SqlType};

use crate::runner::Frontend;

/// A query whose outermost operators are projections and a limit above a locking clause.
pub(crate) struct LockingQuery<'p> {
    /// The select list over the columns of `input`, or `None` if it has just those columns.
    pub exprs: Option<Vec<Expr>>,
    limit: Option<Expr>,
    offset: Option<Expr>,
    pub input: &'p Physical,
    /// The locked tables, by their positions in `input`.
    pub tables: Vec<LockedTable>,
    /// The part of the procedural query that `input` belongs to, if any.
    part: Option<&'p CteScan>,
}

/// The values of `LIMIT` and `OFFSET`. No limit is `u64::MAX`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    pub limit: u64,
    pub offset: u64,
}

/// The statement that reads the candidates of a [`LockingQuery`] without locking them.
#[derive(Debug)]
pub(crate) struct CandidateQuery {
    pub statement: Prepared,
    /// The position of the part that reads the tables, if the statement does not.
    part: Option<usize>,
}

impl CandidateQuery {
    /// Returns the statement for the first `count` candidates, or for all if that is `u64::MAX`.
    pub fn first_rows(&self, count: u64) -> Prepared {
        let mut statement = self.statement.clone();
        if let Plan::Query(plan) = plan_of(&mut statement, self.part)
            && count < u64::MAX
        {
            *plan = plan.clone().first_rows(count);
        }
        statement
    }
}

/// Returns the plan of the given `part` of `statement`, or its own plan for `None`.
pub(crate) fn plan_of(statement: &mut Prepared, part: Option<usize>) -> &mut Plan {
    match part.zip(statement.procedural.as_mut()) {
        Some((at, procedural)) => {
            &mut Arc::make_mut(&mut Arc::make_mut(procedural).parts[at].statement).plan
        }
        None => &mut statement.plan,
    }
}

/// Returns the position, the definition and the plan of the part of `query` that `scan` reads, or
/// `None` if it reads a CTE, or the part does.
pub(crate) fn part_source<'p>(
    query: &'p Prepared,
    scan: &CteScan,
) -> Option<(usize, &'p Part, &'p Physical)> {
    let at = scan.param.checked_sub(PART_PARAM)?;
    let part = query.procedural.as_ref()?.parts.get(at).filter(|part| part.inputs.is_empty())?;
    Some((at, part, part.statement.plan.source()?))
}

/// Makes `expr`, which is taken from `part`, refer to the parameters of the procedural statement.
pub(crate) fn use_arguments(expr: &mut Expr, part: &Part) {
    expr.rewrite(&mut |node| {
        if let Expr::Param { index, .. } = node {
            *index = part.arguments[*index];
        }
    });
}

impl<'p> LockingQuery<'p> {
    /// Returns the pieces of `plan`, which belongs to `query`, or `None` if it has another form.
    pub fn of(query: &'p Prepared, plan: &'p Physical) -> Option<LockingQuery<'p>> {
        match plan {
            Physical::LockRows { input, tables, .. } => {
                let locking = LockingQuery::above(input, tables.clone());
                let locking = locking.with_late_projection().unwrap_or(locking);
                // The candidates include rows that may never be needed, and can be read again.
                (!has_side_effects(query, &mut locking.input.clone())).then_some(locking)
            }
            Physical::Limit { input, limit: None, offset: None } => LockingQuery::of(query, input),
            Physical::Limit { input, limit, offset } => {
                let below = LockingQuery::of(query, input)?;
                let (limit, offset) = (limit.clone(), offset.clone());
                let is_first = below.limit.is_none() && below.offset.is_none();
                is_first.then_some(LockingQuery { limit, offset, ..below })
            }
            Physical::Project { input, exprs } => {
                let below = LockingQuery::of(query, input)?;
                let exprs = match &below.exprs {
                    Some(inner) => compose(exprs, inner)?,
                    None => exprs.clone(),
                };
                Some(LockingQuery { exprs: Some(exprs), ..below })
            }
            Physical::CteScan(scan) => {
                let (_, part, source) = part_source(query, scan)?;
                let mut below = LockingQuery::of(&part.statement, source)?;
                let LockingQuery { exprs, limit, offset, .. } = &mut below;
                for expr in exprs.iter_mut().flatten().chain(limit).chain(offset) {
                    use_arguments(expr, part);
                }
                Some(LockingQuery { part: Some(scan), ..below })
            }
            _ => None,
        }
    }

    fn above(input: &'p Physical, tables: Vec<LockedTable>) -> LockingQuery<'p> {
        LockingQuery { exprs: None, limit: None, offset: None, input, tables, part: None }
    }

    /// Moves a volatile select list from below the locks to above them, if there is one.
    fn with_late_projection(&self) -> Option<LockingQuery<'p>> {
        let Physical::Project { input, exprs } = self.input else { return None };
        let mut tables = self.tables.clone();
        for position in tables.iter_mut().flat_map(LockedTable::positions_mut) {
            let Expr::Column { index, .. } = exprs[*position] else { return None };
            *position = index;
        }
        let is_late = exprs.iter().any(|expr| expr.is_volatile() || expr.uses_session());
        is_late.then(|| LockingQuery {
            exprs: Some(exprs.clone()),
            ..LockingQuery::above(input, tables)
        })
    }

    /// Returns the variant of `query` that computes `exprs` for each row of `input`.
    pub fn candidates(&self, query: &Prepared, exprs: Vec<Expr>) -> CandidateQuery {
        let (mut statement, mut input) = (query.clone(), self.input.clone());
        let part = self.part.map(|scan| scan.param - PART_PARAM);
        if let Some(scan) = self.part {
            let tables = std::mem::replace(&mut input, Physical::CteScan(scan.clone()));
            *plan_of(&mut statement, part) = Plan::Query(tables);
        }
        statement.plan = Plan::Query(Physical::Project { input: Box::new(input), exprs });
        // The calls with side effects are now above the locks, unless a subquery has them.
        if statement.subqueries.is_empty() {
            let access = &mut statement.access;
            (
                access.effects.uses_sequences,
                access.effects.has_lasting_effects,
                access.effects.notifies,
            ) = Default::default();
        }
        CandidateQuery { statement, part }
    }

    /// Returns whether the query is certain to have at most `count` rows, whatever its parameters.
    pub fn has_at_most(&self, count: usize) -> bool {
        let is_within = |limit: i64| usize::try_from(limit).is_ok_and(|limit| limit <= count);
        is_key_lookup(self.input) && count > 0
            || matches!(self.limit, Some(Expr::Constant { value: Datum::Int8(limit), .. }) if is_within(limit))
    }

    /// Evaluates the bounds of `query`, to which this plan belongs. Returns `None` if one is
    /// negative, which the query itself then reports.
    pub async fn bounds(
        &self,
        frontend: &mut impl Frontend,
        query: &Prepared,
        params: &[Datum],
    ) -> SqlResult<Option<Bounds>> {
        let exprs = [&self.limit, &self.offset]
            .map(|bound| bound.clone().unwrap_or(Expr::null(SqlType::Int8)));
        let known = |expr: &Expr| match expr {
            Expr::Constant { value, .. } => Some(value.clone()),
            Expr::Param { index, .. } => params.get(*index).cloned(),
            _ => None,
        };
        let values: Vec<Datum> = match exprs.iter().map(known).collect() {
            Some(values) => values,
            None => {
                let plan = Plan::Query(Physical::Values { rows: vec![exprs.to_vec()] });
                let statement = Arc::new(Prepared { plan, ..query.clone() }.into_procedural(None));
                let mut rows: Vec<Vec<Datum>> = Vec::new();
                frontend.collect(&statement, params, &mut rows).await?;
                rows.concat()
            }
        };
        let count = |value: &Datum, default: u64| match value {
            Datum::Int8(count) => u64::try_from(*count).ok(),
            _ => Some(default),
        };
        let limit = count(&values[0], u64::MAX);
        let limit = limit.map(|limit| if is_key_lookup(self.input) { limit.min(1) } else { limit });
        Ok(limit.zip(count(&values[1], 0)).map(|(limit, offset)| Bounds { limit, offset }))
    }
}

/// Returns whether `plan` looks up one row by its primary key.
fn is_key_lookup(plan: &Physical) -> bool {
    match plan {
        Physical::Scan(scan) => scan.access.is_point(),
        plan => plan.streamed_input().is_some_and(is_key_lookup),
    }
}

/// Returns `outer` with the expressions `inner` in place of its columns, or `None` if that would
/// evaluate a volatile expression twice.
pub(crate) fn compose(outer: &[Expr], inner: &[Expr]) -> Option<Vec<Expr>> {
    let (mut exprs, mut uses) = (outer.to_vec(), vec![0; inner.len()]);
    for expr in &mut exprs {
        expr.rewrite(&mut |node| {
            if let Expr::Column { index, .. } = *node {
                uses[index] += 1;
                *node = inner[index].clone();
            }
        });
    }
    inner.iter().zip(uses).all(|(expr, uses)| uses < 2 || !expr.is_volatile()).then_some(exprs)
}

/// Returns whether `plan`, which belongs to `query`, calls a built-in function such as `nextval`.
fn has_side_effects(query: &Prepared, plan: &mut Physical) -> bool {
    if let (Physical::CteScan(scan), Some(procedural)) = (&*plan, &query.procedural) {
        let part = scan.param.checked_sub(PART_PARAM).and_then(|at| procedural.parts.get(at));
        let source = part.and_then(|part| Some((&part.statement, part.statement.plan.source()?)));
        return source.is_some_and(|(part, plan)| has_side_effects(part, &mut plan.clone()));
    }
    plan.exprs_mut().into_iter().any(|expr| expr.has_side_effects())
        || plan.inputs_mut().into_iter().any(|input| has_side_effects(query, input))
}
