//! Statistical aggregates (variance, standard deviation, correlation, regression) and ordered-set
//! aggregates (percentiles, mode).
//!
//! As in PostgreSQL, floating-point sums of squares use the Youngs-Cramer algorithm, which is
//! numerically stable.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::{Datum, Numeric, SqlType, compare};

use super::cast::float_overflow;

/// The result that a statistical aggregate computes, named after its SQL function.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Statistic {
    VarPop,
    VarSamp,
    StddevPop,
    StddevSamp,
    CovarPop,
    CovarSamp,
    Corr,
    RegrCount,
    RegrSxx,
    RegrSyy,
    RegrSxy,
    RegrAvgx,
    RegrAvgy,
    RegrR2,
    RegrSlope,
    RegrIntercept,
}

/// The running state of a statistical aggregate over pairs of floats: the count, the sums, and the
/// sums of squares and products of the deviations from the means.
#[derive(Clone, Debug, Default)]
pub struct Moments {
    count: f64,
    x: f64,
    y: f64,
    xx: f64,
    yy: f64,
    xy: f64,
}

impl Moments {
    /// Accumulates one pair, or one value if `y` is `None`. Fails with 22003 if a sum overflows.
    pub fn add(&mut self, x: f64, y: Option<f64>) -> SqlResult<()> {
        let (before, is_pair, y) = (self.clone(), y.is_some(), y.unwrap_or(0.0));
        self.count += 1.0;
        self.x += x;
        self.y += y;
        if before.count > 0.0 {
            let (dx, dy) = (x * self.count - self.x, y * self.count - self.y);
            // PostgreSQL rounds differently for pairs. An intercept magnifies the last digit of
            // these sums, so the operations must be the same.
            let divisor = self.count * before.count;
            let scaled =
                |product: f64| if is_pair { product * (1.0 / divisor) } else { product / divisor };
            self.xx += scaled(dx * dx);
            self.yy += scaled(dy * dy);
            self.xy += scaled(dx * dy);
        }
        // An infinite sum is an overflow only if its inputs were finite.
        let (x_is_finite, y_is_finite) = (
            !before.x.is_infinite() && !x.is_infinite(),
            !before.y.is_infinite() && !y.is_infinite(),
        );
        let overflows = (self.x.is_infinite() || self.xx.is_infinite()) && x_is_finite
            || (self.y.is_infinite() || self.yy.is_infinite()) && y_is_finite
            || self.xy.is_infinite() && x_is_finite && y_is_finite;
        if overflows {
            return Err(float_overflow());
        }
        if !x.is_finite() || self.xx.is_infinite() {
            (self.xx, self.xy) = (f64::NAN, f64::NAN);
        }
        if !y.is_finite() || self.yy.is_infinite() {
            (self.yy, self.xy) = (f64::NAN, f64::NAN);
        }
        Ok(())
    }

    /// Exports the partial state as six `float8` values for [`Moments::merge`].
    pub fn state(&self) -> Vec<Datum> {
        [self.count, self.x, self.y, self.xx, self.yy, self.xy].map(Datum::Float8).to_vec()
    }

    /// Merges an exported partial `state` of six `float8` values into the running sums. Returns
    /// `Some(())` on success, and `None`, changing nothing, if `state` is malformed.
    pub fn merge(&mut self, state: &[Datum]) -> Option<()> {
        let part = |at: usize| match state.get(at) {
            Some(Datum::Float8(value)) => Some(*value),
            _ => None,
        };
        let other = Moments {
            count: part(0)?,
            x: part(1)?,
            y: part(2)?,
            xx: part(3)?,
            yy: part(4)?,
            xy: part(5)?,
        };
        if self.count == 0.0 || other.count == 0.0 {
            if self.count == 0.0 {
                *self = other;
            }
            return Some(());
        }
        let count = self.count + other.count;
        let dx = self.x / self.count - other.x / other.count;
        let dy = self.y / self.count - other.y / other.count;
        let scale = self.count * other.count / count;
        self.xx += other.xx + scale * dx * dx;
        self.yy += other.yy + scale * dy * dy;
        self.xy += other.xy + scale * dx * dy;
        (self.count, self.x, self.y) = (count, self.x + other.x, self.y + other.y);
        Some(())
    }

    /// Returns the value of `statistic`, or NULL if it is undefined. At least one row must have
    /// been added. Fails with 22003 if a sum has overflowed in [`Moments::merge`].
    pub fn finish(&self, statistic: Statistic) -> SqlResult<Datum> {
        let Moments { count, x, y, xx, yy, xy } = *self;
        // An infinite input would have made the sum of squares NaN.
        let overflows = |sum: f64, squares: f64| {
            squares.is_infinite() || sum.is_infinite() && !squares.is_nan()
        };
        if overflows(x, xx) || overflows(y, yy) {
            return Err(float_overflow());
        }
        let when = |holds: bool, value: f64| holds.then_some(value);
        let value = match statistic {
            Statistic::VarPop => Some(xx / count),
            Statistic::VarSamp => when(count > 1.0, xx / (count - 1.0)),
            Statistic::StddevPop => Some((xx / count).sqrt()),
            Statistic::StddevSamp => when(count > 1.0, (xx / (count - 1.0)).sqrt()),
            Statistic::CovarPop => Some(xy / count),
            Statistic::CovarSamp => when(count > 1.0, xy / (count - 1.0)),
            Statistic::Corr => when(xx != 0.0 && yy != 0.0, xy / (xx * yy).sqrt()),
            Statistic::RegrCount => return Ok(Datum::Int8(count as i64)),
            Statistic::RegrSxx => Some(xx),
            Statistic::RegrSyy => Some(yy),
            Statistic::RegrSxy => Some(xy),
            Statistic::RegrAvgx => Some(x / count),
            Statistic::RegrAvgy => Some(y / count),
            Statistic::RegrR2 if xx != 0.0 && yy == 0.0 => Some(1.0),
            Statistic::RegrR2 => when(xx != 0.0, xy * xy / (xx * yy)),
            Statistic::RegrSlope => when(xx != 0.0, xy / xx),
            Statistic::RegrIntercept => when(xx != 0.0, (y - x * xy / xx) / count),
        };
        Ok(value.map_or(Datum::Null, Datum::Float8))
    }
}

/// Computes the variance or standard deviation that `statistic` selects for `count` numeric values,
/// from their `sum` and their sum of `squares`. A sample statistic of fewer than two values is
/// NULL.
pub fn numeric_variance(
    statistic: Statistic,
    count: i64,
    sum: &Numeric,
    squares: &Numeric,
) -> SqlResult<Datum> {
    let is_sample = matches!(statistic, Statistic::VarSamp | Statistic::StddevSamp);
    if is_sample && count < 2 {
        return Ok(Datum::Null);
    }
    if !sum.is_finite() {
        return Ok(Datum::Numeric(Numeric::NaN));
    }
    let rows = Numeric::from(count);
    let numerator = rows.multiply(squares)?.subtract(&sum.multiply(sum)?)?;
    if numerator <= Numeric::from(0) {
        return Ok(Datum::Numeric(Numeric::from(0)));
    }
    let degrees_of_freedom = if is_sample { Numeric::from(count - 1) } else { rows.clone() };
    let variance = numerator.divide(&rows.multiply(&degrees_of_freedom)?)?;
    Ok(Datum::Numeric(match statistic {
        Statistic::StddevPop | Statistic::StddevSamp => variance.sqrt_preserving_scale()?,
        _ => variance,
    }))
}

/// Returns the percentile fraction, or `None` for NULL. Fails with 22003 unless it is between 0 and
/// 1.
fn checked_fraction(fraction: &Datum) -> SqlResult<Option<f64>> {
    match fraction {
        Datum::Float8(proportion) if (0.0..=1.0).contains(proportion) => Ok(Some(*proportion)),
        Datum::Float8(proportion) => Err(SqlError::new(
            SqlState::NumericValueOutOfRange,
            format!("percentile value {proportion} is not between 0 and 1"),
        )),
        _ => Ok(None),
    }
}

/// Implements `percentile_cont`: returns the value at `fraction` of the non-empty `sorted` values,
/// interpolating between neighbors.
pub fn continuous_percentile(fraction: &Datum, sorted: &[Datum]) -> SqlResult<Datum> {
    let Some(proportion) = checked_fraction(fraction)? else { return Ok(Datum::Null) };
    let position = proportion * (sorted.len() - 1) as f64;
    let (below, above) = (&sorted[position.floor() as usize], &sorted[position.ceil() as usize]);
    let part = position - position.floor();
    Ok(match (below, above) {
        _ if part == 0.0 => below.clone(),
        (Datum::Float8(a), Datum::Float8(b)) => Datum::Float8(a + part * (b - a)),
        (Datum::Interval(a), Datum::Interval(b)) => {
            Datum::Interval(a.plus(b.minus(*a)?.multiply(part)?)?)
        }
        (other, _) => return Err(SqlError::internal(format!("cannot interpolate {other:?}"))),
    })
}

/// Implements `percentile_disc`: returns the first of the non-empty `sorted` values whose position
/// equals or exceeds `fraction`.
pub fn discrete_percentile(fraction: &Datum, sorted: &[Datum]) -> SqlResult<Datum> {
    let Some(proportion) = checked_fraction(fraction)? else { return Ok(Datum::Null) };
    let position = (proportion * sorted.len() as f64).ceil() as usize;
    Ok(sorted[position.saturating_sub(1)].clone())
}

/// Returns the most frequent of the `sorted` values. The first one wins a tie.
pub fn mode(ty: SqlType, sorted: &[Datum]) -> Datum {
    let runs = sorted.chunk_by(|a, b| compare::equal(ty, a, b));
    let longest =
        runs.fold(&[][..], |best: &[Datum], run| if run.len() > best.len() { run } else { best });
    longest.first().cloned().unwrap_or(Datum::Null)
}
