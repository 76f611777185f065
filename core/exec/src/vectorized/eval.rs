//! Vectorized expression evaluation.
//!
//! An expression node whose operands have a typed [`Values`] representation is evaluated for all
//! rows in one loop. Any other node is evaluated row by row, as is a node that hits an exceptional
//! case such as overflow.

use std::borrow::Cow;
use std::rc::Rc;

use basalt_base::{SqlError, SqlResult};
use basalt_expr::context::NoRow;
use basalt_expr::function::Function;
use basalt_expr::like::LikePattern;
use basalt_expr::operator::{LikeForm, OperatorAction};
use basalt_expr::step_budget::{COMPARISON_STEPS, SHORT_LIST_MAX};
use basalt_expr::tree::CaseArm;
use basalt_expr::{CompareOp, EvalContext, Expr};
use basalt_types::collation::Collation;
use basalt_types::datetime::DAY_MICROS;
use basalt_types::schema::ColumnIndex;
use basalt_types::{Datum, SqlType, compare};

use super::batch::Batch;
use super::vector::{DIGITS_LIMIT, Values, Vector, filter_values, is_integer, is_text, text_at};
use crate::operator::BATCH_BYTES;

/// Returns the rows of a batch that satisfy `condition`. Each operand of an AND is evaluated only
/// on the rows that passed the preceding ones.
///
/// # Errors
/// Fails if the condition fails for any row.
pub fn select<'a>(
    condition: &Expr,
    mut batch: Batch<'a>,
    context: &EvalContext<'_>,
) -> SqlResult<Batch<'a>> {
    if let Expr::And(operands) = condition {
        charge_operands(operands, &batch, context)?;
        for operand in operands {
            batch = select(operand, batch, context)?;
        }
        return Ok(batch);
    }
    let holds = condition_holds(condition, &batch, context)?;
    Ok(batch.filter(&holds))
}

/// Charges the evaluation of a long AND or OR for all rows of `batch` to the step budget.
fn charge_operands(
    operands: &[Expr],
    batch: &Batch<'_>,
    context: &EvalContext<'_>,
) -> SqlResult<()> {
    if operands.len() > SHORT_LIST_MAX {
        let steps = if operands.iter().all(cannot_fail) { 1 } else { COMPARISON_STEPS };
        context.budget.charge((operands.len() * batch.len()) as u64 * steps)?;
    }
    Ok(())
}

/// Returns the batch whose columns are the values of `exprs` for the rows of `batch`.
///
/// # Errors
/// Fails if an expression fails for any row, or if the values are too large for one batch.
pub fn project<'a>(
    exprs: &[Expr],
    batch: &Batch<'a>,
    context: &EvalContext<'_>,
) -> SqlResult<Batch<'a>> {
    let position = |expr: &Expr| ColumnIndex::try_from(expr.column_position()?).ok();
    if let Some(positions) = exprs.iter().map(position).collect::<Option<Vec<_>>>() {
        return Ok(batch.clone().with_columns(positions));
    }
    let columns = exprs.iter().map(|expr| eval(expr, batch, context));
    Ok(Batch::computed(batch.len(), columns.collect::<SqlResult<_>>()?))
}

/// Returns whether `condition` is true for each row. NULL counts as false.
///
/// # Errors
/// Fails if the condition fails for any row.
pub fn condition_holds(
    condition: &Expr,
    batch: &Batch<'_>,
    context: &EvalContext<'_>,
) -> SqlResult<Vec<bool>> {
    let found = eval(condition, batch, context)?;
    let mut holds = match found.values() {
        Values::Bools(values) => values.clone(),
        _ => vec![false; batch.len()],
    };
    holds.iter_mut().zip(found.nulls()).for_each(|(holds, null)| *holds &= !null);
    Ok(holds)
}

/// Evaluates an expression for each row of a batch.
///
/// # Errors
/// Fails if the expression fails for any row, or if its values are too large for one batch.
pub fn eval(expr: &Expr, batch: &Batch<'_>, context: &EvalContext<'_>) -> SqlResult<Rc<Vector>> {
    if let Some(values) = eval_vectorized(expr, batch, context)? {
        return Ok(values);
    }
    if expr.is_row_independent() && !expr.is_volatile() && !expr.calls_user_code() {
        // A value such as `now() - $1` is the same for all rows.
        let value = expr.eval(&NoRow, context)?;
        if value.memory_bytes() * batch.len() <= BATCH_BYTES {
            return Ok(Rc::new(Vector::repeated(expr.ty(), &value, batch.len())));
        }
    }
    let (mut values, mut bytes) = (Vec::with_capacity(batch.len()), 0);
    for row in batch.rows() {
        let value = expr.eval(&row, context)?;
        bytes += value.memory_bytes();
        if bytes > BATCH_BYTES && !cannot_fail(expr) {
            return Err(SqlError::internal("values are too large for one batch"));
        }
        values.push(value);
    }
    Ok(Rc::new(Vector::from_datums(expr.ty(), values)))
}

/// Evaluates an expression with a vectorized kernel. Returns `None` if it must be evaluated row by
/// row.
fn eval_vectorized(
    expr: &Expr,
    batch: &Batch<'_>,
    context: &EvalContext<'_>,
) -> SqlResult<Option<Rc<Vector>>> {
    if batch.is_empty() {
        return Ok(Some(Rc::new(Vector::from_datums(expr.ty(), Vec::new()))));
    }
    let whole = match expr {
        Expr::Column { index, ty, .. } => return batch.column(*index, *ty).map(Some),
        Expr::Constant { .. } | Expr::Param { .. } => {
            Some(Vector::repeated(expr.ty(), &expr.eval(&NoRow, context)?, batch.len()))
        }
        Expr::Cast { input, ty, typmod: -1, .. } if is_widening(input.ty(), *ty) => {
            widen(&*eval(input, batch, context)?, *ty)
        }
        Expr::Collate { input, ty, .. } if is_text(input.ty()) && is_text(*ty) => {
            Some(eval(input, batch, context)?.with_type(*ty))
        }
        Expr::Call { function, args } => match (arithmetic(function), args.as_slice()) {
            (Some(operation), [left, right]) => {
                let (left, right) = (eval(left, batch, context)?, eval(right, batch, context)?);
                eval_arithmetic(operation, function.result, &left, &right)
            }
            _ => None,
        },
        Expr::Compare { op, left, right } => {
            let (left, right) = (eval(left, batch, context)?, eval(right, batch, context)?);
            eval_comparison(*op, &left, &right)
        }
        Expr::IsNull { input, negated } => {
            let input = eval(input, batch, context)?;
            let is_null = (0..batch.len()).map(|row| input.is_null(row) != *negated);
            Some(Vector::new(SqlType::Bool, Values::Bools(is_null.collect()), Vec::new()))
        }
        Expr::Not(input) => {
            let input = eval(input, batch, context)?;
            let Values::Bools(values) = input.values() else { return Ok(None) };
            let values = values.iter().map(|value| !value).collect();
            Some(Vector::new(SqlType::Bool, Values::Bools(values), input.nulls().to_vec()))
        }
        Expr::And(operands) | Expr::Or(operands) => {
            charge_operands(operands, batch, context)?;
            eval_and_or(operands, matches!(expr, Expr::Or(_)), batch, context)?
        }
        Expr::InList { .. } | Expr::AnyArray { .. } => eval_short_list(expr, batch, context)?,
        Expr::Like { input, pattern, escape: None, negated, case_insensitive } => {
            let form = LikeForm { negated: *negated, case_insensitive: *case_insensitive };
            match fixed_value(pattern, context) {
                // Turkish has its own rules for the case of ASCII, and so has the type `citext`.
                _ if form.case_insensitive && (!is_text(input.ty()) || is_turkic(input.ty())) => {
                    None
                }
                Some(Datum::Text(pattern)) => {
                    eval_like(&*eval(input, batch, context)?, &pattern, form, context)?
                }
                _ => None,
            }
        }
        Expr::Case { operand: None, arms, otherwise, ty } => {
            Some(eval_case(arms, otherwise.as_deref(), *ty, batch, context)?)
        }
        Expr::Coalesce { args, ty } => return eval_coalesce(args, *ty, batch, context).map(Some),
        _ => None,
    };
    Ok(whole.map(Rc::new))
}

fn is_turkic(ty: SqlType) -> bool {
    ty.collation().is_some_and(Collation::is_turkic)
}

/// Returns the value of `expr` if it is a constant, or a parameter whose subquery has not failed.
fn fixed_value(expr: &Expr, context: &EvalContext<'_>) -> Option<Datum> {
    let is_fixed = matches!(expr, Expr::Constant { .. } | Expr::Param { .. });
    is_fixed.then(|| expr.eval(&NoRow, context).ok())?
}

/// The state of an AND or an OR for each row of a batch, with three-valued logic.
struct Connective {
    /// The value of an operand that decides the result: false for AND, and true for OR.
    decisive: bool,
    decided: Vec<bool>,
    /// Whether any operand was NULL.
    nulls: Vec<bool>,
}

impl Connective {
    fn new(decisive: bool, rows: usize) -> Connective {
        Connective { decisive, decided: vec![false; rows], nulls: vec![false; rows] }
    }

    /// Adds an `operand` that has a value for each of `rows`. Returns `None` if it is not a plain
    /// boolean vector.
    fn add(&mut self, operand: &Vector, rows: impl Iterator<Item = usize>) -> Option<()> {
        let Values::Bools(values) = operand.values() else { return None };
        for (at, (value, row)) in values.iter().zip(rows).enumerate() {
            let is_null = operand.is_null(at);
            self.nulls[row] |= is_null;
            self.decided[row] |= !is_null && *value == self.decisive;
        }
        Some(())
    }

    fn finish(mut self) -> Vector {
        self.nulls.iter_mut().zip(&self.decided).for_each(|(null, decided)| *null &= !decided);
        let values = self.decided.iter().map(|decided| *decided == self.decisive).collect();
        Vector::new(SqlType::Bool, Values::Bools(values), self.nulls)
    }
}

/// Evaluates the AND (`decisive` is false) or OR (`decisive` is true) of `operands`. An operand
/// that can fail is evaluated only for the rows that the earlier ones have left undecided.
fn eval_and_or(
    operands: &[Expr],
    decisive: bool,
    batch: &Batch<'_>,
    context: &EvalContext<'_>,
) -> SqlResult<Option<Vector>> {
    let mut result = Connective::new(decisive, batch.len());
    for operand in operands {
        let added = if cannot_fail(operand) || !result.decided.contains(&true) {
            result.add(&*eval(operand, batch, context)?, 0..batch.len())
        } else {
            let rows = (0..).zip(&result.decided).filter(|(_, decided)| !**decided);
            let rows: Vec<u32> = rows.map(|(row, _)| row).collect();
            let values = eval(operand, &batch.take(&rows), context)?;
            result.add(&values, rows.iter().map(|row| *row as usize))
        };
        if added.is_none() {
            return Ok(None);
        }
    }
    Ok(Some(result.finish()))
}

/// Evaluates `IN`, `ANY` or `ALL` with one comparison per value. Returns `None` unless the values
/// are fixed and few.
fn eval_short_list(
    expr: &Expr,
    batch: &Batch<'_>,
    context: &EvalContext<'_>,
) -> SqlResult<Option<Vector>> {
    let (input, op, all, values): (_, _, _, Option<Vec<(SqlType, Datum)>>) = match expr {
        Expr::InList { input, list, negated } if list.len() <= SHORT_LIST_MAX => {
            let values = list.iter().map(|value| Some((value.ty(), fixed_value(value, context)?)));
            let op = if *negated { CompareOp::Ne } else { CompareOp::Eq };
            (input, op, *negated, values.collect())
        }
        Expr::AnyArray { left, op: OperatorAction::Compare(op), array, all } => {
            let values = match (array.ty().element(), fixed_value(array, context)) {
                (Some(ty), Some(Datum::Array(values))) if values.len() <= SHORT_LIST_MAX => {
                    Some(values.iter().map(|value| (ty, value.clone())).collect())
                }
                _ => None,
            };
            (left, *op, *all, values)
        }
        _ => return Ok(None),
    };
    let Some(values) = values else { return Ok(None) };
    let (input, mut result) = (eval(input, batch, context)?, Connective::new(!all, batch.len()));
    let added = values.iter().try_for_each(|(ty, value)| {
        let holds = eval_comparison(op, &input, &Vector::repeated(*ty, value, batch.len()))?;
        result.add(&holds, 0..batch.len())
    });
    Ok(added.map(|()| result.finish()))
}

/// Matches each string of `input` with `pattern`, which is parsed once. Returns `None` if the
/// strings have no vectorized representation, or if the case of other than ASCII text is ignored.
fn eval_like(
    input: &Vector,
    pattern: &str,
    form: LikeForm,
    context: &EvalContext<'_>,
) -> SqlResult<Option<Vector>> {
    let Values::Texts { text, ends } = input.values() else { return Ok(None) };
    context.budget.charge((text.len() + ends.len() * pattern.len()) as u64)?;
    let (mut text, mut pattern) = (Cow::Borrowed(text.as_str()), Cow::Borrowed(pattern));
    if form.case_insensitive {
        // Only ASCII keeps its length, and thus the positions in `ends`.
        if !text.is_ascii() || !pattern.is_ascii() {
            return Ok(None);
        }
        text.to_mut().make_ascii_lowercase();
        pattern.to_mut().make_ascii_lowercase();
    }
    let pattern = LikePattern::new(&pattern, Some('\\'));
    let matches = |row: usize| {
        Ok(!input.is_null(row)
            && pattern.matches(text_at(&text, ends, row), context.budget)? != form.negated)
    };
    let values = (0..ends.len()).map(matches).collect::<SqlResult<_>>()?;
    Ok(Some(Vector::new(SqlType::Bool, Values::Bools(values), input.nulls().to_vec())))
}

/// Evaluates a CASE of type `ty` without an operand. Each condition and each result is evaluated
/// only for the rows that reach it.
fn eval_case(
    arms: &[CaseArm],
    otherwise: Option<&Expr>,
    ty: SqlType,
    batch: &Batch<'_>,
    context: &EvalContext<'_>,
) -> SqlResult<Vector> {
    let mut values = vec![Datum::Null; batch.len()];
    let mut assign = |rows: &[u32], result: &Expr| -> SqlResult<()> {
        let results = eval(result, &batch.take(rows), context)?;
        rows.iter().enumerate().for_each(|(at, row)| values[*row as usize] = results.datum(at));
        Ok(())
    };
    let mut remaining: Vec<u32> = (0..batch.len() as u32).collect();
    for arm in arms {
        context.budget.charge(remaining.len() as u64)?;
        let holds = condition_holds(&arm.when, &batch.take(&remaining), context)?;
        assign(&filter_values(&remaining, &holds), &arm.then)?;
        let mut holds = holds.into_iter();
        remaining.retain(|_| holds.next() != Some(true));
    }
    otherwise.map_or(Ok(()), |result| assign(&remaining, result))?;
    Ok(Vector::from_datums(ty, values))
}

/// Evaluates a COALESCE of type `ty`. Each argument is evaluated only for the rows in which the
/// earlier ones are NULL.
fn eval_coalesce(
    args: &[Expr],
    ty: SqlType,
    batch: &Batch<'_>,
    context: &EvalContext<'_>,
) -> SqlResult<Rc<Vector>> {
    let mut values = Vec::new();
    let mut remaining: Vec<u32> = (0..batch.len() as u32).collect();
    for arg in args {
        context.budget.charge(remaining.len() as u64)?;
        let found = match remaining.len() == batch.len() {
            true => eval(arg, batch, context)?,
            false => eval(arg, &batch.take(&remaining), context)?,
        };
        if found.len() == batch.len() && found.nulls().is_empty() && found.ty() == ty {
            return Ok(found);
        }
        values.resize(batch.len(), Datum::Null);
        remaining.iter().enumerate().for_each(|(at, row)| values[*row as usize] = found.datum(at));
        remaining = filter_values(&remaining[..found.nulls().len()], found.nulls());
    }
    Ok(Rc::new(Vector::from_datums(ty, values)))
}

/// Returns whether evaluating the expression can never raise an error. The test is conservative.
pub fn cannot_fail(expr: &Expr) -> bool {
    match expr {
        Expr::Column { .. } | Expr::Constant { .. } => true,
        Expr::Compare { .. }
        | Expr::Collate { .. }
        | Expr::IsNull { .. }
        | Expr::Not(_)
        | Expr::And(_)
        | Expr::Or(_) => expr.children().into_iter().all(cannot_fail),
        Expr::Cast { input, ty, typmod: -1, .. } => {
            is_widening(input.ty(), *ty) && cannot_fail(input)
        }
        _ => false,
    }
}

/// Returns whether a cast from `from` to `to` is lossless and needs no formatting or range check.
fn is_widening(from: SqlType, to: SqlType) -> bool {
    use SqlType::{Float8, Int2, Int4, Int8, Numeric, Text, Varchar};
    match (from.equality_type(), to.equality_type()) {
        (Int2, Int4 | Int8) | (Int4, Int8) => true,
        (Int2 | Int4, Float8) | (Int2 | Int4 | Int8, Numeric) => true,
        (Varchar, Text) => true,
        _ => from == to && !matches!(from, SqlType::Enum(_)),
    }
}

fn widen(input: &Vector, ty: SqlType) -> Option<Vector> {
    let values = match (input.values(), ty) {
        (Values::Integers(values), SqlType::Float8) => {
            Values::Floats(values.iter().map(|v| *v as f64).collect())
        }
        (Values::Integers(values), SqlType::Numeric) => {
            Values::Decimals { digits: values.iter().map(|v| (*v).into()).collect(), scale: 0 }
        }
        _ => return Some(input.with_type(ty)),
    };
    Some(Vector::new(ty, values, input.nulls().to_vec()))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Arithmetic {
    Add,
    Subtract,
    Multiply,
}

/// Returns the arithmetic operation that `function` implements, or `None` if it has no vectorized
/// kernel.
fn arithmetic(function: &Function) -> Option<Arithmetic> {
    let [left, right] = &*function.args else { return None };
    let is_supported = is_integer(*left) && is_integer(*right)
        || left == right && matches!(left, SqlType::Float8 | SqlType::Numeric);
    match &*function.name {
        _ if !is_supported => None,
        "float8pl" | "numeric_add" => Some(Arithmetic::Add),
        "float8mi" | "numeric_sub" => Some(Arithmetic::Subtract),
        "float8mul" | "numeric_mul" => Some(Arithmetic::Multiply),
        name if name.starts_with("int") && name.ends_with("pl") => Some(Arithmetic::Add),
        name if name.starts_with("int") && name.ends_with("mi") => Some(Arithmetic::Subtract),
        name if name.starts_with("int") && name.ends_with("mul") => Some(Arithmetic::Multiply),
        _ => None,
    }
}

/// Applies an arithmetic operation to two vectors. Returns `None` if a result may be out of range
/// or the representations are unsupported.
fn eval_arithmetic(
    operation: Arithmetic,
    ty: SqlType,
    left: &Vector,
    right: &Vector,
) -> Option<Vector> {
    let values = match (left.values(), right.values()) {
        (Values::Integers(a), Values::Integers(b)) => {
            let values = match operation {
                Arithmetic::Add => checked(a, b, i64::overflowing_add),
                Arithmetic::Subtract => checked(a, b, i64::overflowing_sub),
                Arithmetic::Multiply => checked(a, b, i64::overflowing_mul),
            }?;
            let range = match ty {
                SqlType::Int2 => i16::MIN.into()..=i16::MAX.into(),
                SqlType::Int4 => i32::MIN.into()..=i32::MAX.into(),
                _ => i64::MIN..=i64::MAX,
            };
            if !all(&values, |value| range.contains(value)) {
                return None;
            }
            Values::Integers(values)
        }
        (Values::Floats(a), Values::Floats(b)) => {
            let pairs = a.iter().zip(b);
            let values: Vec<f64> = match operation {
                Arithmetic::Add => pairs.map(|(a, b)| a + b).collect(),
                Arithmetic::Subtract => pairs.map(|(a, b)| a - b).collect(),
                Arithmetic::Multiply => pairs.map(|(a, b)| a * b).collect(),
            };
            // Infinity, NaN or a zero product may mean overflow or underflow. The row-at-a-time
            // path decides.
            let is_plain = |value: &f64| {
                value.is_finite() && (*value != 0.0 || operation != Arithmetic::Multiply)
            };
            if !all(&values, is_plain) {
                return None;
            }
            Values::Floats(values)
        }
        (Values::Decimals { digits: a, scale }, Values::Decimals { digits: b, scale: other }) => {
            decimal(operation, a, *scale, b, *other)?
        }
        _ => return None,
    };
    Some(Vector::new(ty, values, either_null(left, right)))
}

/// Returns whether `holds` is true for all `values`. There is no early exit, which avoids a branch
/// per value for predicates that almost always hold.
fn all<T>(values: &[T], holds: impl Fn(&T) -> bool) -> bool {
    values.iter().fold(true, |all, value| all & holds(value))
}

/// Applies the operation `of`, which returns a result and an overflow flag, to each pair of
/// elements of `a` and `b`. Returns the results, or `None` if any of them overflows.
fn checked<T: Copy>(a: &[T], b: &[T], of: impl Fn(T, T) -> (T, bool)) -> Option<Vec<T>> {
    let mut any_overflows = false;
    let values = a.iter().zip(b).map(|(a, b)| {
        let (value, overflows) = of(*a, *b);
        any_overflows |= overflows;
        value
    });
    let values = values.collect();
    (!any_overflows).then_some(values)
}

/// Applies `operation` elementwise to two columns of unscaled decimal values: `a` with the scale
/// `scale`, and `b` with the scale `other`. A sum or difference has the larger scale, and a product
/// has the sum of the scales. Returns `None` on overflow.
fn decimal(
    operation: Arithmetic,
    a: &[i128],
    scale: u16,
    b: &[i128],
    other: u16,
) -> Option<Values> {
    /// The maximum scale of a vectorized product. Products with a larger scale are computed row by
    /// row.
    const SCALE_MAX: u16 = 1_000;
    if operation == Arithmetic::Multiply {
        let scale = scale.checked_add(other).filter(|scale| *scale <= SCALE_MAX)?;
        let digits = match all_fit_i64(a) && all_fit_i64(b) {
            // 64-bit operands need only one machine multiplication per row.
            true => {
                let product =
                    |(a, b): (&i128, &i128)| i128::from(*a as i64) * i128::from(*b as i64);
                a.iter().zip(b).map(product).collect()
            }
            false => checked(a, b, i128::overflowing_mul)?,
        };
        return all(&digits, fits_decimal).then_some(Values::Decimals { digits, scale });
    }
    let (left, right, scale) = scale_factors(scale, other)?;
    let (a, b) = (rescale(a, left)?, rescale(b, right)?);
    let digits = match operation {
        Arithmetic::Add => checked(&a, &b, i128::overflowing_add),
        _ => checked(&a, &b, i128::overflowing_sub),
    }?;
    all(&digits, fits_decimal).then_some(Values::Decimals { digits, scale })
}

/// Returns whether all values fit in 64 bits.
fn all_fit_i64(digits: &[i128]) -> bool {
    all(digits, |digits| *digits == i128::from(*digits as i64))
}

/// Multiplies unscaled decimal values by `factor`. Returns `None` on overflow.
fn rescale(digits: &[i128], factor: i128) -> Option<Cow<'_, [i128]>> {
    if factor == 1 {
        return Some(Cow::Borrowed(digits));
    }
    let scaled = match i64::try_from(factor) {
        Ok(factor) if all_fit_i64(digits) => {
            digits.iter().map(|digits| i128::from(*digits as i64) * i128::from(factor)).collect()
        }
        _ => digits.iter().map(|digits| digits.checked_mul(factor)).collect::<Option<_>>()?,
    };
    Some(Cow::Owned(scaled))
}

/// Returns whether an unscaled value is small enough for [`Values::Decimals`].
fn fits_decimal(digits: &i128) -> bool {
    digits.unsigned_abs() < DIGITS_LIMIT
}

/// Returns the powers of ten that convert decimals of scale `a` and of scale `b` to the larger of
/// the two scales, followed by that scale. Returns `None` if a factor overflows.
fn scale_factors(a: u16, b: u16) -> Option<(i128, i128, u16)> {
    let scale = a.max(b);
    let factor = |own: u16| 10i128.checked_pow(u32::from(scale - own));
    Some((factor(a)?, factor(b)?, scale))
}

fn either_null(left: &Vector, right: &Vector) -> Vec<bool> {
    match (left.nulls(), right.nulls()) {
        ([], nulls) | (nulls, []) => nulls.to_vec(),
        (a, b) => a.iter().zip(b).map(|(a, b)| *a || *b).collect(),
    }
}

/// Compares two vectors elementwise. Returns `None` if their types have no vectorized comparison.
fn eval_comparison(op: CompareOp, left: &Vector, right: &Vector) -> Option<Vector> {
    match (left.ty(), right.ty()) {
        (SqlType::Date, SqlType::Timestamp) => {
            return eval_comparison(op, &midnights(left)?, right);
        }
        (SqlType::Timestamp, SqlType::Date) => {
            return eval_comparison(op, left, &midnights(right)?);
        }
        _ => {}
    }
    let is_comparable = left.ty() == right.ty()
        || is_integer(left.ty()) && is_integer(right.ty())
        || is_text(left.ty()) && is_text(right.ty());
    if !is_comparable {
        return None;
    }
    let values = match (left.values(), right.values()) {
        (Values::Integers(a), Values::Integers(b)) => compare_slices(op, a, b),
        (Values::Bools(a), Values::Bools(b)) => compare_slices(op, a, b),
        (Values::Floats(a), Values::Floats(b)) => {
            let pairs = a.iter().zip(b);
            pairs.map(|(a, b)| op.holds(compare::compare_f64(*a, *b))).collect()
        }
        (Values::Decimals { digits: a, scale }, Values::Decimals { digits: b, scale: other }) => {
            let (left, right, _) = scale_factors(*scale, *other)?;
            compare_slices(op, &rescale(a, left)?, &rescale(b, right)?)
        }
        (left_values, right_values) if is_text(left.ty()) && is_text(right.ty()) => {
            let ty = compare::common_type(left.ty(), right.ty());
            if ty.sort_collation().is_some() && !matches!(op, CompareOp::Eq | CompareOp::Ne) {
                return None;
            }
            let ty = ty.uncollated();
            match (left_values, right_values) {
                (Values::Texts { text, ends }, Values::Repeated(Datum::Text(constant)))
                    if matches!(op, CompareOp::Eq | CompareOp::Ne) =>
                {
                    equal_texts(text, ends, constant, ty, op == CompareOp::Eq)
                }
                _ => {
                    let (a, b) = (texts(left_values, ty)?, texts(right_values, ty)?);
                    a.zip(b).take(left.len()).map(|(a, b)| op.holds(a.cmp(b))).collect()
                }
            }
        }
        _ => return None,
    };
    Some(Vector::new(SqlType::Bool, Values::Bools(values), either_null(left, right)))
}

/// Returns for each string of a [`Values::Texts`] whether its equality with `constant`, as type
/// `ty`, is `wanted`.
fn equal_texts(text: &str, ends: &[usize], constant: &str, ty: SqlType, wanted: bool) -> Vec<bool> {
    let is_padded = ty == SqlType::Bpchar;
    let constant = if is_padded { compare::trim_padding(constant) } else { constant }.as_bytes();
    let mut start = 0;
    let holds = |end: &usize| {
        let value = &text.as_bytes()[std::mem::replace(&mut start, *end)..*end];
        let is_equal = match is_padded {
            // Most strings differ at once, which needs no call of `memcmp`.
            _ if !constant.is_empty() && value.first() != constant.first() => false,
            true => value.strip_prefix(constant).is_some_and(|rest| all(rest, |at| *at == b' ')),
            false => value == constant,
        };
        is_equal == wanted
    };
    ends.iter().map(holds).collect()
}

/// Converts dates to timestamps. Returns `None` if a date is infinite or too large for that.
fn midnights(dates: &Vector) -> Option<Vector> {
    let Values::Integers(days) = dates.values() else { return None };
    let micros = checked(days, days, |days, _| days.overflowing_mul(DAY_MICROS))?;
    Some(Vector::new(SqlType::Timestamp, Values::Integers(micros), dates.nulls().to_vec()))
}

/// Compares two slices elementwise, with one loop per operator to avoid dispatching per row.
fn compare_slices<T: Ord>(op: CompareOp, a: &[T], b: &[T]) -> Vec<bool> {
    let pairs = a.iter().zip(b);
    match op {
        CompareOp::Eq => pairs.map(|(a, b)| a == b).collect(),
        CompareOp::Ne => pairs.map(|(a, b)| a != b).collect(),
        CompareOp::Lt => pairs.map(|(a, b)| a < b).collect(),
        CompareOp::Le => pairs.map(|(a, b)| a <= b).collect(),
        CompareOp::Gt => pairs.map(|(a, b)| a > b).collect(),
        CompareOp::Ge => pairs.map(|(a, b)| a >= b).collect(),
    }
}

/// Returns the bytes by which each string is compared as type `ty`, or `None` if the values are not
/// all strings or NULL.
fn texts(values: &Values, ty: SqlType) -> Option<Box<dyn Iterator<Item = &[u8]> + '_>> {
    let bytes = move |text| match ty {
        SqlType::Bpchar => compare::trim_padding(text).as_bytes(),
        _ => str::as_bytes(text),
    };
    match values {
        Values::Texts { text, ends } => {
            Some(Box::new((0..ends.len()).map(move |row| bytes(text_at(text, ends, row)))))
        }
        Values::Repeated(Datum::Text(text)) => Some(Box::new(std::iter::repeat(bytes(text)))),
        Values::Others(values)
            if values.iter().all(|value| matches!(value, Datum::Text(_) | Datum::Null)) =>
        {
            Some(Box::new(values.iter().map(move |value| match value {
                Datum::Text(text) => bytes(text),
                _ => &[],
            })))
        }
        _ => None,
    }
}
