//! Functions and operators of the `point` type. Multiplication and division treat points as complex
//! numbers.

use basalt_base::SqlResult;
use basalt_types::numeric::division_by_zero;
use basalt_types::point::Point;
use basalt_types::{Datum, SqlType};

use super::{bytes, float, integer};
use crate::cast::{float_overflow, float_underflow};
use crate::function::{Function, row};
use crate::operator::TypeOperators;

const POINT: SqlType = SqlType::Point;
const FLOAT8: SqlType = SqlType::Float8;
const BOOL: SqlType = SqlType::Bool;

/// The internal function that implements `point[0]` and `point[1]`.
pub const COORDINATE: &str = "point_coordinate";

/// The tolerance with which coordinates are compared.
const EPSILON: f64 = 1e-6;

#[rustfmt::skip]
pub(crate) const OPERATORS: TypeOperators = &[
    ("+", 1441), ("-", 1442), ("*", 1443), ("/", 1444), ("<->", 991), ("~=", 135), ("<>", 988),
    ("<<", 132), (">>", 133), ("|>>", 131), (">^", 131), ("<<|", 134), ("<^", 134), ("?|", 989), ("?-", 990),
];

#[rustfmt::skip]
pub(crate) static ROWS: &[Function] = &[
    row(1440, "point", &[FLOAT8, FLOAT8], POINT, |a, _| Ok(Point { x: float(a, 0)?, y: float(a, 1)? }.to_datum())),
    row(15_161, COORDINATE, &[POINT, SqlType::Int4], FLOAT8, |a, _| Ok(match integer(a, 1)? {
        0 => Datum::Float8(point(a, 0)?.x),
        1 => Datum::Float8(point(a, 0)?.y),
        _ => Datum::Null,
    })),
    row(1441, "point_add", &[POINT, POINT], POINT, |a, _| compute(a, |p, q| Ok(Point { x: sum(p.x, q.x)?, y: sum(p.y, q.y)? }))),
    row(1442, "point_sub", &[POINT, POINT], POINT, |a, _| compute(a, |p, q| Ok(Point { x: sum(p.x, -q.x)?, y: sum(p.y, -q.y)? }))),
    row(1443, "point_mul", &[POINT, POINT], POINT, |a, _| compute(a, multiply)),
    row(1444, "point_div", &[POINT, POINT], POINT, |a, _| compute(a, divide)),
    row(991, "point_distance", &[POINT, POINT], FLOAT8, |a, _| Ok(Datum::Float8(distance(point(a, 0)?, point(a, 1)?)))),
    row(135, "point_eq", &[POINT, POINT], BOOL, |a, _| test(a, is_same)),
    row(988, "point_ne", &[POINT, POINT], BOOL, |a, _| test(a, |p, q| !is_same(p, q))),
    row(132, "point_left", &[POINT, POINT], BOOL, |a, _| test(a, |p, q| p.x + EPSILON < q.x)),
    row(133, "point_right", &[POINT, POINT], BOOL, |a, _| test(a, |p, q| p.x > q.x + EPSILON)),
    row(134, "point_below", &[POINT, POINT], BOOL, |a, _| test(a, |p, q| p.y + EPSILON < q.y)),
    row(131, "point_above", &[POINT, POINT], BOOL, |a, _| test(a, |p, q| p.y > q.y + EPSILON)),
    row(989, "point_vert", &[POINT, POINT], BOOL, |a, _| test(a, |p, q| is_close(p.x, q.x))),
    row(990, "point_horiz", &[POINT, POINT], BOOL, |a, _| test(a, |p, q| is_close(p.y, q.y))),
];

fn point(args: &[Datum], at: usize) -> SqlResult<Point> {
    Point::from_bytes(bytes(args, at)?)
}

fn test(args: &[Datum], holds: fn(Point, Point) -> bool) -> SqlResult<Datum> {
    Ok(Datum::Bool(holds(point(args, 0)?, point(args, 1)?)))
}

fn compute(args: &[Datum], op: fn(Point, Point) -> SqlResult<Point>) -> SqlResult<Datum> {
    Ok(op(point(args, 0)?, point(args, 1)?)?.to_datum())
}

fn multiply(p: Point, q: Point) -> SqlResult<Point> {
    let x = sum(product(p.x, q.x)?, -product(p.y, q.y)?)?;
    Ok(Point { x, y: sum(product(p.x, q.y)?, product(p.y, q.x)?)? })
}

fn divide(p: Point, q: Point) -> SqlResult<Point> {
    let norm = sum(product(q.x, q.x)?, product(q.y, q.y)?)?;
    let scaled = multiply(p, Point { x: q.x, y: -q.y })?;
    Ok(Point { x: quotient(scaled.x, norm)?, y: quotient(scaled.y, norm)? })
}

fn sum(a: f64, b: f64) -> SqlResult<f64> {
    checked(a + b, a.is_infinite() || b.is_infinite(), true)
}

fn product(a: f64, b: f64) -> SqlResult<f64> {
    checked(a * b, a.is_infinite() || b.is_infinite(), a == 0.0 || b == 0.0)
}

fn quotient(a: f64, b: f64) -> SqlResult<f64> {
    if b == 0.0 && !a.is_nan() {
        return Err(division_by_zero());
    }
    checked(a / b, a.is_infinite(), a == 0.0 || b.is_infinite())
}

/// Fails with 22003 if `result` is infinite or zero although its operands do not explain that.
fn checked(result: f64, may_be_infinite: bool, may_be_zero: bool) -> SqlResult<f64> {
    if result.is_infinite() && !may_be_infinite {
        return Err(float_overflow());
    }
    if result == 0.0 && !may_be_zero {
        return Err(float_underflow());
    }
    Ok(result)
}

/// Returns the distance. Dividing by the longer side avoids an overflow, and rounds as PostgreSQL
/// does.
fn distance(p: Point, q: Point) -> f64 {
    let (dx, dy) = ((p.x - q.x).abs(), (p.y - q.y).abs());
    if dx.is_infinite() || dy.is_infinite() {
        return f64::INFINITY;
    }
    let (long, short) = if dx < dy { (dy, dx) } else { (dx, dy) };
    if short == 0.0 { long } else { long * (1.0 + (short / long) * (short / long)).sqrt() }
}

fn is_close(a: f64, b: f64) -> bool {
    a == b || (a - b).abs() <= EPSILON
}

fn is_same(p: Point, q: Point) -> bool {
    let is_same = |a: f64, b: f64| is_close(a, b) || a.is_nan() && b.is_nan();
    is_same(p.x, q.x) && is_same(p.y, q.y)
}
