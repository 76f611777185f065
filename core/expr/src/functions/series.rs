//! `generate_series` for timestamps and `numeric`. The rows are returned as an array.

use basalt_base::SqlResult;
use basalt_types::array::check_element_count;
use basalt_types::datetime::arithmetic as sums;
use basalt_types::{Datum, Numeric, SqlType};

use super::{interval, invalid_parameter, numeric, timestamp};
use crate::context::EvalContext;
use crate::function::{Function, row};
use crate::step_budget::value_steps;

const TIMESTAMP: SqlType = SqlType::Timestamp;
const TIMESTAMPTZ: SqlType = SqlType::TimestampTz;
const INTERVAL: SqlType = SqlType::Interval;
const NUMERIC: SqlType = SqlType::Numeric;

pub(super) static ROWS: &[Function] = &[
    row(
        938,
        "generate_series",
        &[TIMESTAMP, TIMESTAMP, INTERVAL],
        SqlType::TimestampArray,
        |a, _| timestamp_series(a, &|last, step| sums::add(last, step)),
    ),
    row(
        939,
        "generate_series",
        &[TIMESTAMPTZ, TIMESTAMPTZ, INTERVAL],
        SqlType::TimestampTzArray,
        |a, c: &EvalContext| {
            timestamp_series(a, &|last, step| sums::add_in_zone(last, step, c.zone()))
        },
    )
    .stable(),
    row(3260, "generate_series", &[NUMERIC, NUMERIC], SqlType::NumericArray, numeric_series),
    row(
        3259,
        "generate_series",
        &[NUMERIC, NUMERIC, NUMERIC],
        SqlType::NumericArray,
        numeric_series,
    ),
];

fn zero_step_error<T>() -> SqlResult<T> {
    Err(invalid_parameter("step size cannot equal zero"))
}

fn timestamp_series(
    args: &[Datum],
    add: &dyn Fn(i64, basalt_types::datetime::Interval) -> SqlResult<i64>,
) -> SqlResult<Datum> {
    let (mut next, stop, step) = (timestamp(args, 0)?, timestamp(args, 1)?, interval(args, 2)?);
    let sign = step.span().signum();
    if sign == 0 {
        return zero_step_error();
    }
    let mut values = Vec::new();
    while if sign > 0 { next <= stop } else { next >= stop } {
        check_element_count(values.len() + 1)?;
        values.push(Datum::Timestamp(next));
        next = add(next, step)?;
    }
    Ok(Datum::Array(values.into()))
}

fn numeric_series(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    let (mut next, stop) = (numeric(args, 0)?.clone(), numeric(args, 1)?);
    let (one, zero) = (Numeric::from_i128(1), Numeric::from_i128(0));
    let step = if args.len() > 2 { numeric(args, 2)? } else { &one };
    let bounds = [("start value", &next), ("stop value", stop), ("step size", step)];
    if let Some((name, bound)) = bounds.into_iter().find(|(_, bound)| !bound.is_finite()) {
        let subject = if bound.to_string() == "NaN" { "NaN" } else { "infinity" };
        return Err(invalid_parameter(format!("{name} cannot be {subject}")));
    }
    if *step == zero {
        return zero_step_error();
    }
    let mut values = Vec::new();
    while if *step > zero { next <= *stop } else { next >= *stop } {
        check_element_count(values.len() + 1)?;
        let successor = next.add(step)?;
        let value = Datum::Numeric(std::mem::replace(&mut next, successor));
        context.budget.charge_retained(1 + value_steps(&value))?;
        values.push(value);
    }
    Ok(Datum::Array(values.into()))
}
