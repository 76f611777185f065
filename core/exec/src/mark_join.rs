//! What a subquery says about each row: `IN`, and correlated subqueries.

use std::collections::BTreeSet;
use std::task::{Poll, ready};

use basalt_base::{SqlError, SqlResult};
use basalt_expr::{EvalContext, Expr};
use basalt_plan::is_hashable;
use basalt_plan::logical::MarkKind;
use basalt_plan::physical::MarkJoin;
use basalt_types::{Datum, KeyOrder, SqlType, compare};

use super::ExecContext;
use super::apply::{leading_left_columns, with_arguments};
use super::key::hash_key;
use super::operator::{BATCH_BYTES, HeldError, Input, Opened, Operator, Row, open};
use crate::subquery::Inquiry;

/// Adds a column about each row of its input.
pub struct Marking<'p> {
    plan: &'p MarkJoin,
    input: Opened<'p>,
    /// What the subquery says about every row, if it depends on none; once a row has needed it.
    known: Option<Answer>,
    /// Rows of the input that are still without their column.
    rest: std::vec::IntoIter<Row>,
    /// Rows that have it, and the bytes of these columns.
    marked: Vec<Row>,
    marked_bytes: usize,
    /// The subquery under way: about the next row, or about all.
    asking: Option<Asking<'p>>,
    failed: HeldError,
    /// Whoever asks may want no more than the next row, and a subquery is run for each.
    one_by_one: bool,
}

/// The outcome of a subquery.
enum Answer {
    Value(Datum),
    Set(MatchSet),
}

/// A subquery under way.
struct Asking<'p> {
    subquery: Subquery<'p>,
    /// Parameters with the values of the outer row; `None` if it depends on no row.
    params: Option<Vec<Datum>>,
    /// Memory of the statement before.
    used: usize,
}

enum Subquery<'p> {
    Value(Inquiry<'p>),
    Set { rows: Input<'p>, set: MatchSet, matches: &'p [Expr] },
}

impl<'p> Subquery<'p> {
    fn new(plan: &'p MarkJoin) -> Subquery<'p> {
        match &plan.kind {
            MarkKind::Scalar => Subquery::Value(Inquiry::scalar(&plan.subquery)),
            MarkKind::Exists => Subquery::Value(Inquiry::exists(&plan.subquery)),
            MarkKind::In { keys, matches } => Subquery::Set {
                rows: Input::new(open(&plan.subquery)),
                set: MatchSet::new(keys, matches),
                matches,
            },
        }
    }

    fn answer(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Answer>> {
        Poll::Ready(Ok(match self {
            Subquery::Value(inquiry) => Answer::Value(ready!(inquiry.value(context))?),
            Subquery::Set { rows, set, matches } => {
                let add = |row| set.add(matches, &row, context);
                ready!(rows.drain(context, add))?;
                Answer::Set(std::mem::take(set))
            }
        }))
    }
}

impl<'p> Marking<'p> {
    /// `is_limited`: not all of its rows may be wanted.
    pub fn new(plan: &'p MarkJoin, input: Opened<'p>, is_limited: bool) -> Marking<'p> {
        Marking {
            plan,
            input,
            known: None,
            rest: Vec::new().into_iter(),
            marked: Vec::new(),
            marked_bytes: 0,
            asking: None,
            failed: HeldError::default(),
            one_by_one: is_limited && !plan.arguments.is_empty(),
        }
    }

    /// The column of a row, the next one.
    fn value(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Datum>> {
        if !self.is_wanted(context) {
            return Poll::Ready(Ok(Datum::Null));
        }
        if !self.plan.arguments.is_empty() {
            let answer = ready!(self.ask(context))?;
            return Poll::Ready(self.mark(&answer, context));
        }
        let known = match self.known.take() {
            Some(known) => known,
            None => ready!(self.ask(context))?,
        };
        let value = self.mark(&known, context);
        self.known = Some(known);
        Poll::Ready(value)
    }

    fn next_row(&self) -> SqlResult<&Row> {
        self.rest.as_slice().first().ok_or_else(|| SqlError::internal("a subquery about no row"))
    }

    /// The subquery's outcome with the columns of the next row as parameters.
    fn ask(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Answer>> {
        if self.asking.is_none() {
            let arguments = &self.plan.arguments;
            let params = match arguments.is_empty() {
                true => None,
                false => Some(with_arguments(arguments, self.next_row()?, context)?),
            };
            let (subquery, used) = (Subquery::new(self.plan), context.memory.used());
            self.asking = Some(Asking { subquery, params, used });
        }
        let Some(asking) = &mut self.asking else {
            return Poll::Ready(Err(SqlError::internal("a subquery that was not begun")));
        };
        let params = asking.params.as_deref().unwrap_or(context.eval.params);
        let eval = EvalContext { params, ..context.eval };
        let answer = ready!(asking.subquery.answer(&ExecContext { eval, ..*context }));
        if asking.params.is_some() {
            context.memory.keep_at_most(asking.used);
        }
        self.asking = None;
        Poll::Ready(answer)
    }

    /// Whether the subquery's value is used for the next row, by the plan's guard. Where the guard fails it is not: the
    /// expression above evaluates the same condition first, and reports the error.
    fn is_wanted(&self, context: &ExecContext<'_>) -> bool {
        let guard = self.plan.guard.as_ref().filter(|_| self.asking.is_none());
        let (Some(guard), Ok(row)) = (guard, self.next_row()) else { return true };
        !matches!(guard.eval(row, &context.eval), Ok(Datum::Bool(false)) | Err(_))
    }

    fn mark(&self, answer: &Answer, context: &ExecContext<'_>) -> SqlResult<Datum> {
        match (answer, &self.plan.kind) {
            (Answer::Value(value), _) => Ok(value.clone()),
            (Answer::Set(set), MarkKind::In { keys, .. }) => {
                set.find(keys, self.next_row()?, context)
            }
            _ => Err(SqlError::internal("a set without keys")),
        }
    }
}

impl Operator for Marking<'_> {
    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        self.failed.raise()?;
        if self.rest.len() == 0 {
            match ready!(self.input.next(context))? {
                Some(batch) => self.rest = batch.into_iter(),
                None => return Poll::Ready(Ok(None)),
            }
        } else if context.slice.is_spent() {
            return Poll::Pending;
        }
        while self.rest.len() > 0 && self.marked_bytes < BATCH_BYTES {
            let value = match ready!(self.value(context)) {
                Ok(value) => value,
                Err(error) => {
                    self.failed.hold(error, self.marked.len())?;
                    break;
                }
            };
            self.marked_bytes += value.memory_bytes();
            self.marked.extend(self.rest.next().map(|mut row| {
                row.push(value);
                row
            }));
            if context.slice.charge() || self.one_by_one {
                break;
            }
        }
        self.marked_bytes = 0;
        Poll::Ready(Ok(Some(std::mem::take(&mut self.marked))))
    }

    fn push_top_n(&mut self, columns: &[(usize, KeyOrder)], wanted: usize) -> usize {
        if self.plan.is_volatile {
            return 0;
        }
        self.input.push_top_n(leading_left_columns(columns, self.plan.column), wanted)
    }

    fn narrow_range(&mut self, values: &[Datum], excludes_equal: bool) {
        self.input.narrow_range(values, excludes_equal);
    }
}

/// The rows that keys are looked for in.
#[derive(Default)]
struct MatchSet {
    types: Vec<SqlType>,
    /// Whether equal values have equal bytes.
    hashable: bool,
    /// Bytes of the rows without NULL, if hashable.
    keys: BTreeSet<Vec<u8>>,
    rows: Vec<Row>,
    /// The rows that hold a NULL.
    with_null: Vec<usize>,
}

impl MatchSet {
    fn new(keys: &[Expr], matches: &[Expr]) -> MatchSet {
        let types = keys.iter().zip(matches).map(|(key, found)| (key.ty(), found.ty()));
        MatchSet {
            types: types.clone().map(|(key, found)| compare::common_type(key, found)).collect(),
            hashable: types.clone().all(|(key, found)| is_hashable(key, found)),
            keys: BTreeSet::new(),
            rows: Vec::new(),
            with_null: Vec::new(),
        }
    }

    fn add(&mut self, exprs: &[Expr], row: &Row, context: &ExecContext<'_>) -> SqlResult<()> {
        let (values, key) = keyed(exprs, row, context)?;
        context.memory.take_row(&values)?;
        match key {
            None => self.with_null.push(self.rows.len()),
            Some(key) if self.hashable => {
                context.memory.take_key(&key)?;
                self.keys.insert(key);
            }
            Some(_) => {}
        }
        self.rows.push(values);
        Ok(())
    }

    /// True if a row equals the keys, NULL if one would were its or the keys' NULLs the right
    /// values, else false.
    fn find(&self, keys: &[Expr], row: &Row, context: &ExecContext<'_>) -> SqlResult<Datum> {
        let (values, key) = keyed(keys, row, context)?;
        let maybe = match key {
            Some(key) if self.hashable => {
                if self.keys.contains(&key) {
                    return Ok(Datum::Bool(true));
                }
                self.with_null.iter().any(|at| self.may_equal(&values, &self.rows[*at]))
            }
            _ => {
                let mut candidates = self.rows.iter().filter(|row| self.may_equal(&values, row));
                let has_null = |row: &Row| row.iter().chain(&values).any(Datum::is_null);
                match candidates.clone().any(|row| !has_null(row)) {
                    true => return Ok(Datum::Bool(true)),
                    false => candidates.next().is_some(),
                }
            }
        };
        Ok(if maybe { Datum::Null } else { Datum::Bool(false) })
    }

    /// Whether no column says that the rows differ.
    fn may_equal(&self, a: &Row, b: &Row) -> bool {
        let mut columns = self.types.iter().zip(a.iter().zip(b));
        columns.all(|(ty, (a, b))| a.is_null() || b.is_null() || compare::equal(*ty, a, b))
    }
}

/// The values of expressions, and their bytes if none is NULL.
fn keyed(
    exprs: &[Expr],
    row: &Row,
    context: &ExecContext<'_>,
) -> SqlResult<(Row, Option<Vec<u8>>)> {
    let mut values = Vec::with_capacity(exprs.len());
    let mut key = Vec::new();
    let mut whole = true;
    for expr in exprs {
        let value = expr.eval(row, &context.eval)?;
        whole = whole && hash_key(expr.ty(), &value, &mut key)?;
        values.push(value);
    }
    Ok((values, whole.then_some(key)))
}
