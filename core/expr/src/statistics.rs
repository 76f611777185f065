//! Variance, standard deviation, correlation and regression, and what stands at a place in an order.
//!
//! Sums of squares of floats are kept by the method of Youngs and Cramer, as in PostgreSQL, which loses few digits.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::{Datum, Numeric, SqlType, compare};

use super::cast::float_overflow;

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

/// Sums over pairs of floats, and over the squares and products of their distances from the averages.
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
    /// Errors: 22003 for a sum that overflows.
    pub fn add(&mut self, x: f64, y: f64) -> SqlResult<()> {
        let before = self.clone();
        self.count += 1.0;
        self.x += x;
        self.y += y;
        if before.count > 0.0 {
            let (from_x, from_y) = (x * self.count - self.x, y * self.count - self.y);
            let scale = self.count * before.count;
            self.xx += from_x * from_x / scale;
            self.yy += from_y * from_y / scale;
            self.xy += from_x * from_y / scale;
        }
        // Where what was added is finite, so are the sums.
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

    /// The sums, to be added to those of other rows.
    pub fn state(&self) -> Vec<Datum> {
        [self.count, self.x, self.y, self.xx, self.yy, self.xy].map(Datum::Float8).to_vec()
    }

    /// Adds the sums of other rows; `None` for what are none.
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
        let from_x = self.x / self.count - other.x / other.count;
        let from_y = self.y / self.count - other.y / other.count;
        let scale = self.count * other.count / count;
        self.xx += other.xx + scale * from_x * from_x;
        self.yy += other.yy + scale * from_y * from_y;
        self.xy += other.xy + scale * from_x * from_y;
        (self.count, self.x, self.y) = (count, self.x + other.x, self.y + other.y);
        Some(())
    }

    /// The value over at least one row.
    pub fn finish(&self, statistic: Statistic) -> Datum {
        let Moments { count, x, y, xx, yy, xy } = *self;
        let when = |holds: bool, value: f64| holds.then_some(value);
        let value = match statistic {
            Statistic::VarPop => Some(xx / count),
            Statistic::VarSamp => when(count > 1.0, xx / (count - 1.0)),
            Statistic::StddevPop => Some((xx / count).sqrt()),
            Statistic::StddevSamp => when(count > 1.0, (xx / (count - 1.0)).sqrt()),
            Statistic::CovarPop => Some(xy / count),
            Statistic::CovarSamp => when(count > 1.0, xy / (count - 1.0)),
            Statistic::Corr => when(xx != 0.0 && yy != 0.0, xy / (xx * yy).sqrt()),
            Statistic::RegrCount => return Datum::Int8(count as i64),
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
        value.map_or(Datum::Null, Datum::Float8)
    }
}

/// A variance or standard deviation of numerics, from their sum and that of their squares.
pub fn numeric_spread(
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
    let distance = rows.multiply(squares)?.subtract(&sum.multiply(sum)?)?;
    if distance <= Numeric::from(0) {
        return Ok(Datum::Numeric(Numeric::from(0)));
    }
    let others = if is_sample { Numeric::from(count - 1) } else { rows.clone() };
    let variance = distance.divide(&rows.multiply(&others)?)?;
    Ok(Datum::Numeric(match statistic {
        Statistic::StddevPop | Statistic::StddevSamp => variance.sqrt_at_own_scale()?,
        _ => variance,
    }))
}

/// Errors: 22003 for a share that is none.
fn share(fraction: &Datum) -> SqlResult<Option<f64>> {
    match fraction {
        Datum::Float8(share) if (0.0..=1.0).contains(share) => Ok(Some(*share)),
        Datum::Float8(share) => Err(SqlError::new(
            SqlState::NumericValueOutOfRange,
            format!("percentile value {share} is not between 0 and 1"),
        )),
        _ => Ok(None),
    }
}

/// The value below which a share of sorted values is: between two of them, if it has to be.
pub fn continuous_percentile(fraction: &Datum, sorted: &[Datum]) -> SqlResult<Datum> {
    let Some(share) = share(fraction)? else { return Ok(Datum::Null) };
    let place = share * (sorted.len() - 1) as f64;
    let (below, above) = (&sorted[place.floor() as usize], &sorted[place.ceil() as usize]);
    let part = place - place.floor();
    Ok(match (below, above) {
        _ if part == 0.0 => below.clone(),
        (Datum::Float8(a), Datum::Float8(b)) => Datum::Float8(a + part * (b - a)),
        (Datum::Interval(a), Datum::Interval(b)) => {
            Datum::Interval(a.plus(b.minus(*a)?.multiply(part)?)?)
        }
        (other, _) => return Err(SqlError::internal(format!("a percentile of {other:?}"))),
    })
}

/// The first of sorted values at or behind which a share of them is.
pub fn discrete_percentile(fraction: &Datum, sorted: &[Datum]) -> SqlResult<Datum> {
    let Some(share) = share(fraction)? else { return Ok(Datum::Null) };
    let place = (share * sorted.len() as f64).ceil() as usize;
    Ok(sorted[place.saturating_sub(1)].clone())
}

/// The most frequent of sorted values; the first of several.
pub fn mode(ty: SqlType, sorted: &[Datum]) -> Datum {
    let runs = sorted.chunk_by(|a, b| compare::equal(ty, a, b));
    let longest =
        runs.fold(&[][..], |best: &[Datum], run| if run.len() > best.len() { run } else { best });
    longest.first().cloned().unwrap_or(Datum::Null)
}
