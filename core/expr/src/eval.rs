//! Expression evaluation: a tree walk that evaluates operands first, from left to right.
//!
//! AND, OR, CASE, COALESCE and IN short-circuit, so an earlier condition can guard a later operand
//! against errors. Potentially expensive operations charge a step budget (see
//! [`super::step_budget`]).

use std::cmp::Ordering;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_fiber::preemption;
use basalt_types::{Array, Datum, Record, SqlType, compare, typmod as modifier};

use super::context::{ColumnSource, EvalContext};
use super::function::{Body, Function};
use super::functions::collated_case::CaseRules;
use super::operator::{LikeForm, OperatorAction};
use super::tree::{CompareOp, Expr, Truth};
use super::{cast, functions, like};
use crate::held_values::is_large;
use crate::step_budget::{self, TRACKED_BYTES_MIN};

impl Expr {
    /// Evaluates the expression for one row. Errors are deterministic: the same row, parameters and
    /// context produce the same error.
    pub fn eval(&self, row: &dyn ColumnSource, context: &EvalContext) -> SqlResult<Datum> {
        match self {
            Expr::Constant { value, .. } => Ok(value.clone()),
            Expr::Column { index, .. } => {
                let value = row.datum(*index);
                value.as_ref().map_or(Ok(()), |value| context.budget.charge_copy(value))?;
                value
            }
            Expr::Param { index, .. } => param(*index, context),
            Expr::Call { function, args } => call(function, args, row, context),
            Expr::Compare { op, left, right } => {
                let order = order_operands(*op, left, right, row, context)?;
                Ok(order.map_or(Datum::Null, |order| Datum::Bool(op.holds(order))))
            }
            Expr::Cast { input, ty, typmod, .. } if cast::is_integer_to_bits(input.ty(), *ty) => {
                cast::integer_to_bits(&input.eval(row, context)?, *typmod)
            }
            Expr::Cast { input, typmod: cast::COMPARISON_TYPMOD, .. } => {
                convert_for_comparison(input, row, context)
            }
            Expr::Cast { input, ty, typmod, explicit } => {
                let value = convert(input.eval(row, context)?, input.ty(), *ty, context)?;
                if *typmod < 0 {
                    Ok(value)
                } else {
                    let value = modifier::apply(*ty, *typmod, value, *explicit)?;
                    context.budget.charge_copy(&value).map(|()| value)
                }
            }
            Expr::And(operands) => eval_and_or(operands, false, row, context),
            Expr::Or(operands) => eval_and_or(operands, true, row, context),
            Expr::Not(input) => match input.eval(row, context)? {
                Datum::Bool(v) => Ok(Datum::Bool(!v)),
                _ => Ok(Datum::Null),
            },
            Expr::IsNull { input, negated } => {
                Ok(Datum::Bool(input.eval(row, context)?.is_null() != *negated))
            }
            Expr::IsTruth { input, truth, negated } => {
                let holds = match (input.eval(row, context)?, truth) {
                    (Datum::Bool(v), Truth::True) => v,
                    (Datum::Bool(v), Truth::False) => !v,
                    (value, truth) => value.is_null() && *truth == Truth::Unknown,
                };
                Ok(Datum::Bool(holds != *negated))
            }
            Expr::IsDistinct { left, right, negated } => {
                let (a, b) = (left.eval(row, context)?, right.eval(row, context)?);
                let distinct = match (a.is_null(), b.is_null()) {
                    (false, false) => !are_equal(left, right, &a, &b, context)?,
                    (a_null, b_null) => a_null != b_null,
                };
                Ok(Datum::Bool(distinct != *negated))
            }
            Expr::Case { .. } => self.eval_case(row, context),
            Expr::EveryElement { array, condition } => {
                every_element(array, condition, row, context)
            }
            Expr::CaseOperand { .. } => match context.case_operand {
                Some(value) => Ok(value.clone()),
                None => Err(SqlError::internal("CASE operand referenced outside its CASE")),
            },
            Expr::Coalesce { args, .. } => {
                for arg in args {
                    let value = arg.eval(row, context)?;
                    if !value.is_null() {
                        return Ok(value);
                    }
                }
                Ok(Datum::Null)
            }
            Expr::NullIf { left, right } => {
                let (a, b) = (left.eval(row, context)?, right.eval(row, context)?);
                let same = !a.is_null() && !b.is_null() && are_equal(left, right, &a, &b, context)?;
                Ok(if same { Datum::Null } else { a })
            }
            Expr::Greatest { args, ty } => {
                eval_greatest_least(args, *ty, Ordering::Greater, row, context)
            }
            Expr::Least { args, ty } => {
                eval_greatest_least(args, *ty, Ordering::Less, row, context)
            }
            Expr::InList { input, list, negated } => in_list(input, list, *negated, row, context),
            Expr::Like { .. } => self.eval_like(row, context),
            Expr::AnyArray { left, op, array, all } => {
                let value = left.eval(row, context)?;
                let elements = array.eval(row, context)?;
                let ty = compare::common_type(left.ty(), array.ty().element().unwrap_or(left.ty()));
                let ty =
                    if let OperatorAction::Compare(op) = op { compared_type(*op, ty) } else { ty };
                if let Datum::Array(elements) = &elements {
                    let sorted = &context.regex_cache.contents().sorted_arrays;
                    if *op
                        == OperatorAction::Compare(if *all { CompareOp::Ne } else { CompareOp::Eq })
                        && let Some(result) =
                            sorted.search(ty, &value, elements, *all, context.budget)?
                    {
                        return Ok(result);
                    }
                    context.budget.charge_list(elements.len())?;
                }
                any_array(&elements, *all, |element| match op {
                    _ if value.is_null() || element.is_null() => Ok(Datum::Null),
                    OperatorAction::Compare(op) => {
                        Ok(Datum::Bool(op.holds(compare_values(ty, &value, element, context)?)))
                    }
                    OperatorAction::Like { negated, case_insensitive } => {
                        let form =
                            LikeForm { negated: *negated, case_insensitive: *case_insensitive };
                        let pattern = Pattern { value: element, escape: Some('\\'), form };
                        pattern.matches(ty, &value, context)
                    }
                    OperatorAction::Call(function) => {
                        apply(function, &[value.clone(), element.clone()], context)
                    }
                })
            }
            Expr::Array { elements, .. } => eval_array(elements, row, context),
            Expr::Subscript { array, subscript, .. } => {
                let (array, at) = (array.eval(row, context)?, subscript.eval(row, context)?);
                Ok(element(&array, &at))
            }
            Expr::Row { fields, ty } => {
                let _kept = ty.try_shape()?;
                let values = fields.iter().map(|field| field.eval(row, context));
                let record = Datum::Record(Record::new(*ty, values.collect::<SqlResult<_>>()?));
                step_budget::check_size(&record)?;
                Ok(record)
            }
            Expr::Field { input, id, .. } => match input.eval(row, context)? {
                Datum::Record(record) => Ok(record.field(*id)),
                _ => Ok(Datum::Null),
            },
            Expr::Collate { input, .. } => input.eval(row, context),
        }
    }

    /// Appends the result of [`Expr::eval`] to `values`.
    #[inline]
    pub fn eval_into(
        &self,
        row: &dyn ColumnSource,
        context: &EvalContext,
        values: &mut Vec<Datum>,
    ) -> SqlResult<()> {
        match self.existing_value(row, context) {
            Some(value) => values.extend_from_slice(std::slice::from_ref(value)),
            None => values.push(self.eval(row, context)?),
        }
        Ok(())
    }

    /// Returns the value of a constant, parameter or column that can be borrowed, which costs a
    /// fraction of evaluating it.
    #[inline(always)]
    fn existing_value<'a>(
        &'a self,
        row: &'a dyn ColumnSource,
        context: &'a EvalContext,
    ) -> Option<&'a Datum> {
        match self {
            Expr::Constant { value, .. } => Some(value),
            Expr::Column { index, .. } => row.decoded().get(*index),
            // A subquery that has failed, or that runs on demand, leaves its parameter NULL.
            Expr::Param { index, .. } if context.param_failures.is_empty() => {
                context.params.get(*index).filter(|value| !value.is_null())
            }
            _ => None,
        }
    }

    /// Evaluates a filter condition, treating NULL as false.
    ///
    /// A conjunction stops at the first operand that is false or NULL, which makes guards such as
    /// `kind = 'number' AND value::int > 5` safe.
    pub fn eval_condition(&self, row: &dyn ColumnSource, context: &EvalContext) -> SqlResult<bool> {
        let operands = match self {
            Expr::And(operands) => operands,
            Expr::Compare { op, left, right } => {
                let order = order_operands(*op, left, right, row, context)?;
                return Ok(order.is_some_and(|order| op.holds(order)));
            }
            _ => return Ok(matches!(self.eval(row, context)?, Datum::Bool(true))),
        };
        context.budget.charge_list(operands.len())?;
        for operand in operands {
            if !operand.eval_condition(row, context)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn eval_case(&self, row: &dyn ColumnSource, context: &EvalContext) -> SqlResult<Datum> {
        let Expr::Case { operand, arms, otherwise, .. } = self else {
            return Err(SqlError::internal("not a CASE"));
        };
        let value = operand.as_ref().map(|operand| operand.eval(row, context)).transpose()?;
        let when_context =
            EvalContext { case_operand: value.as_ref().or(context.case_operand), ..*context };
        for arm in arms {
            if arm.when.eval_condition(row, &when_context)? {
                return arm.then.eval(row, context);
            }
        }
        otherwise.as_ref().map_or(Ok(Datum::Null), |e| e.eval(row, context))
    }

    fn eval_like(&self, row: &dyn ColumnSource, context: &EvalContext) -> SqlResult<Datum> {
        let Expr::Like { input, pattern, escape, negated, case_insensitive } = self else {
            return Err(SqlError::internal("not a LIKE"));
        };
        let escape = match escape {
            Some(escape) => match escape.eval(row, context)? {
                Datum::Text(escape) => like::escape_character(&escape)?,
                _ => return Ok(Datum::Null),
            },
            None => Some('\\'),
        };
        let (text, pattern) = (input.eval(row, context)?, pattern.eval(row, context)?);
        let form = LikeForm { negated: *negated, case_insensitive: *case_insensitive };
        Pattern { value: &pattern, escape, form }.matches(input.ty(), &text, context)
    }
}

/// The right side of a LIKE.
struct Pattern<'a> {
    value: &'a Datum,
    escape: Option<char>,
    form: LikeForm,
}

impl Pattern<'_> {
    /// Matches `text`, which has the type `ty`. Returns NULL if it or the pattern is NULL.
    fn matches(&self, ty: SqlType, text: &Datum, context: &EvalContext) -> SqlResult<Datum> {
        let (Datum::Text(text), Datum::Text(pattern)) = (text, self.value) else {
            return Ok(Datum::Null);
        };
        let work = context.budget;
        work.charge((text.len() + pattern.len()) as u64)?;
        let matched = if self.form.case_insensitive {
            let lower = |text: &str| CaseRules::of(ty.collation()).lower(text);
            let (text, pattern) = work.track(|| Ok((lower(text), lower(pattern))))?;
            like::matches(&text, &pattern, self.escape, work)?
        } else {
            like::matches(text, pattern, self.escape, work)?
        };
        Ok(Datum::Bool(matched != self.form.negated))
    }
}

fn param(index: usize, context: &EvalContext) -> SqlResult<Datum> {
    if let Some(failure) = context.param_failures.iter().find(|failure| failure.param == index) {
        return Err(failure.error.clone());
    }
    match context.params.get(index) {
        Some(Datum::Null) => {
            context.catalog.map_or(Ok(Datum::Null), |functions| functions.subquery_value(index))
        }
        Some(value) => Ok(value.clone()),
        None => Err(SqlError::internal(format!("parameter {index} has no value"))),
    }
}

/// Evaluates `left` and `right` and compares their values for `op`. Returns `None` if either is
/// NULL.
fn order_operands(
    op: CompareOp,
    left: &Expr,
    right: &Expr,
    row: &dyn ColumnSource,
    context: &EvalContext,
) -> SqlResult<Option<Ordering>> {
    let a = match left.existing_value(row, context) {
        Some(value) => value,
        None => &left.eval(row, context)?,
    };
    let b = match right.existing_value(row, context) {
        Some(value) => value,
        None => &right.eval(row, context)?,
    };
    if a.is_null() || b.is_null() {
        return Ok(None);
    }
    let ty = compare::common_type(left.ty(), right.ty());
    compare_values(compared_type(op, ty), a, b, context).map(Some)
}

/// Returns the type whose order decides `op` for operands of the type `ty`. A test for equality
/// needs no ICU rules, which are many times slower than comparing bytes.
#[inline]
fn compared_type(op: CompareOp, ty: SqlType) -> SqlType {
    match ty {
        SqlType::Collated(_) if matches!(op, CompareOp::Eq | CompareOp::Ne) => ty.equality_type(),
        _ => ty,
    }
}

/// Returns whether the non-NULL values `a` of `left` and `b` of `right` are equal in their common
/// type.
#[inline]
fn are_equal(
    left: &Expr,
    right: &Expr,
    a: &Datum,
    b: &Datum,
    context: &EvalContext,
) -> SqlResult<bool> {
    let ty = compare::common_type(left.ty(), right.ty()).equality_type();
    compare_values(ty, a, b, context).map(Ordering::is_eq)
}

/// Compares two non-NULL values of the type `ty`, and charges for large ones.
#[inline]
fn compare_values(ty: SqlType, a: &Datum, b: &Datum, context: &EvalContext) -> SqlResult<Ordering> {
    if !is_large(a) && !is_large(b) {
        return Ok(compare::compare(ty, a, b));
    }
    context.budget.track(|| {
        preemption::charge(a.data_bytes().min(b.data_bytes()) / 2);
        Ok(compare::compare(ty, a, b))
    })
}

fn call(
    function: &Function,
    args: &[Expr],
    row: &dyn ColumnSource,
    context: &EvalContext,
) -> SqlResult<Datum> {
    if let Some(ty) = functions::array::searched_type(function, args) {
        return search_array(function, ty, args, row, context);
    }
    // Calls with up to two arguments avoid a heap allocation.
    match args {
        [] => apply(function, &[], context),
        [only] => apply(function, &[only.eval(row, context)?], context),
        [first, second] => {
            let values = [first.eval(row, context)?, second.eval(row, context)?];
            apply(function, &values, context)
        }
        more => {
            let mut values = Vec::with_capacity(more.len());
            for arg in more {
                values.push(arg.eval(row, context)?);
            }
            apply(function, &values, context)
        }
    }
}

/// Calls `function`, which compares the elements of an array, for elements of the collated type
/// `ty`.
#[cold]
fn search_array(
    function: &Function,
    ty: SqlType,
    args: &[Expr],
    row: &dyn ColumnSource,
    context: &EvalContext,
) -> SqlResult<Datum> {
    let values = args.iter().map(|arg| arg.eval(row, context)).collect::<SqlResult<Vec<_>>>()?;
    if function.strict && values.iter().any(Datum::is_null) {
        return Ok(Datum::Null);
    }
    let steps = values.iter().map(step_budget::value_steps).sum();
    context.budget.charge(steps)?;
    let search = || functions::array::search(function.oid, ty, &values);
    let value = context.budget.track_call(steps, search)?;
    step_budget::check_size(&value)?;
    context.budget.charge_result(&value).map(|()| value)
}

/// Casts `value`, charging the step budget. Fails if the input or result exceeds the maximum value
/// size.
fn convert(value: Datum, from: SqlType, to: SqlType, context: &EvalContext) -> SqlResult<Datum> {
    let steps = step_budget::value_steps(&value);
    context.budget.charge(steps)?;
    // An array can share one value among many elements, but its text form repeats that value.
    step_budget::check_size(&value)?;
    let converted = if steps < TRACKED_BYTES_MIN {
        cast::convert(value, from, to, &context.text())?
    } else {
        context.budget.track_call(steps, || cast::convert(value, from, to, &context.text()))?
    };
    step_budget::check_size(&converted)?;
    context.budget.charge_result(&converted)?;
    Ok(converted)
}

/// Evaluates a cast of `input` that has the [`cast::COMPARISON_TYPMOD`], charging the step budget.
#[inline(never)]
fn convert_for_comparison(
    input: &Expr,
    row: &dyn ColumnSource,
    context: &EvalContext,
) -> SqlResult<Datum> {
    let value = input.eval(row, context)?;
    let steps = step_budget::value_steps(&value);
    context.budget.charge(steps)?;
    let convert = || cast::convert_for_comparison(value, input.ty(), &context.text());
    if steps < TRACKED_BYTES_MIN { convert() } else { context.budget.track_call(steps, convert) }
}

/// Calls `function` with arguments of its declared types, charging the step budget. Returns NULL if
/// the function is strict and an argument is NULL. Fails if the result exceeds the maximum value
/// size.
pub fn apply(function: &Function, args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    if function.strict && args.iter().any(Datum::is_null) {
        return Ok(Datum::Null);
    }
    let steps = args.iter().map(step_budget::value_steps).sum();
    context.budget.charge(steps)?;
    let value = match (function.body, context.catalog) {
        (Body::Native(body), _) if steps < TRACKED_BYTES_MIN => body(args, context)?,
        (Body::Native(body), _) => context.budget.track_call(steps, || body(args, context))?,
        (Body::Catalog | Body::User(_), Some(catalog)) => catalog.call(function, args)?,
        (Body::User(_), None) => return Err(crate::user_function::not_procedural(function)),
        (Body::Catalog, None) => {
            let feature = format!("function {}() without catalog access", function.name);
            return Err(SqlError::unsupported(feature));
        }
    };
    // A batch of a backup can contain the whole catalog, and has a limit of its own.
    if let Err(error) = step_budget::check_size(&value)
        && !matches!((function.body, &*function.name), (Body::Catalog, "basalt_replicate"))
    {
        return Err(error);
    }
    context.budget.charge_result(&value)?;
    Ok(value)
}

/// Evaluates AND (`decisive` is false) or OR (`decisive` is true) in three-valued logic.
fn eval_and_or(
    operands: &[Expr],
    decisive: bool,
    row: &dyn ColumnSource,
    context: &EvalContext,
) -> SqlResult<Datum> {
    context.budget.charge_list(operands.len())?;
    let mut saw_null = false;
    for operand in operands {
        match operand.eval(row, context)? {
            Datum::Bool(v) if v == decisive => return Ok(Datum::Bool(decisive)),
            Datum::Bool(_) => {}
            _ => saw_null = true,
        }
    }
    Ok(if saw_null { Datum::Null } else { Datum::Bool(!decisive) })
}

fn eval_array(
    elements: &[Expr],
    row: &dyn ColumnSource,
    context: &EvalContext,
) -> SqlResult<Datum> {
    context.budget.charge_list(elements.len())?;
    let values = elements.iter().map(|element| element.eval(row, context));
    let values = values.collect::<SqlResult<Vec<Datum>>>()?;
    let is_nested = elements.first().is_some_and(|first| first.ty().element().is_some());
    let array = if is_nested { stack_subarrays(&values)? } else { Datum::Array(values.into()) };
    // The elements may share one value, which any encoding of the array would repeat.
    step_budget::check_size(&array)?;
    if is_nested {
        context.budget.charge_copy(&array)?;
    }
    Ok(array)
}

fn eval_greatest_least(
    args: &[Expr],
    ty: SqlType,
    wanted: Ordering,
    row: &dyn ColumnSource,
    context: &EvalContext,
) -> SqlResult<Datum> {
    let mut best = Datum::Null;
    for arg in args {
        let value = arg.eval(row, context)?;
        if value.is_null() {
            continue;
        }
        if best.is_null() || compare_values(ty, &value, &best, context)? == wanted {
            best = value;
        }
    }
    Ok(best)
}

fn in_list(
    input: &Expr,
    list: &[Expr],
    negated: bool,
    row: &dyn ColumnSource,
    context: &EvalContext,
) -> SqlResult<Datum> {
    let value = input.eval(row, context)?;
    if value.is_null() {
        return Ok(Datum::Null);
    }
    context.budget.charge_list(list.len())?;
    let mut saw_null = false;
    for candidate in list {
        let other = candidate.eval(row, context)?;
        if other.is_null() {
            saw_null = true;
        } else if are_equal(input, candidate, &value, &other, context)? {
            return Ok(Datum::Bool(!negated));
        }
    }
    Ok(if saw_null { Datum::Null } else { Datum::Bool(negated) })
}

/// Evaluates ANY, or ALL if `all` is set, by applying the three-valued predicate `holds` to the
/// elements of `array`. Returns NULL if the array is NULL, or if no element decides the result and
/// the predicate yielded NULL for one.
fn any_array(
    array: &Datum,
    all: bool,
    holds: impl Fn(&Datum) -> SqlResult<Datum>,
) -> SqlResult<Datum> {
    let Datum::Array(elements) = array else { return Ok(Datum::Null) };
    let mut saw_null = false;
    for element in elements.iter() {
        match holds(element)? {
            Datum::Bool(holds) if holds != all => return Ok(Datum::Bool(!all)),
            Datum::Bool(_) => {}
            _ => saw_null = true,
        }
    }
    Ok(if saw_null { Datum::Null } else { Datum::Bool(all) })
}

/// Returns the element at `at`, which is one subscript or an array with one subscript per
/// dimension. Returns NULL if a subscript is out of range.
fn element(array: &Datum, at: &Datum) -> Datum {
    let Datum::Array(array) = array else { return Datum::Null };
    let subscript = |value: &Datum| match value {
        Datum::Int4(subscript) => Some(*subscript),
        _ => None,
    };
    let found = match at {
        Datum::Array(subscripts) => {
            let subscripts: Option<Vec<i32>> = subscripts.iter().map(subscript).collect();
            subscripts.and_then(|subscripts| array.get_at(&subscripts))
        }
        at => subscript(at).and_then(|subscript| array.get_at(&[subscript])),
    };
    found.cloned().unwrap_or(Datum::Null)
}

/// Builds a multidimensional array from subarrays. The result is empty if all of them are NULL or
/// empty.
fn stack_subarrays(arrays: &[Datum]) -> SqlResult<Datum> {
    let parts = arrays.iter().filter_map(|value| match value {
        Datum::Array(part) if !part.is_empty() => Some(part),
        _ => None,
    });
    let all_or_none = [0, arrays.len()].contains(&parts.clone().count());
    match Array::stack(parts)? {
        Some(array) if all_or_none => Ok(Datum::Array(array)),
        _ => Err(SqlError::new(
            SqlState::ArraySubscriptError,
            "multidimensional arrays must have array expressions with matching dimensions",
        )),
    }
}

/// Evaluates [`Expr::EveryElement`].
#[cold]
fn every_element(
    array: &Expr,
    condition: &Expr,
    row: &dyn ColumnSource,
    context: &EvalContext,
) -> SqlResult<Datum> {
    let Datum::Array(elements) = array.eval(row, context)? else { return Ok(Datum::Bool(true)) };
    let steps = step_budget::COMPARISON_STEPS * condition.node_count() as u64;
    for element in elements.iter() {
        context.budget.charge(steps)?;
        let within = EvalContext { case_operand: Some(element), ..*context };
        if condition.eval(row, &within)? == Datum::Bool(false) {
            return Ok(Datum::Bool(false));
        }
    }
    Ok(Datum::Bool(true))
}
