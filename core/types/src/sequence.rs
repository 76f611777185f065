//! Sequence definitions and value generation, with PostgreSQL's options, defaults and error
//! messages.

use basalt_base::ids::TableId;
use basalt_base::{SqlError, SqlResult, SqlState, wire_struct};

use super::SqlType;
use super::schema::ColumnIndex;

/// The definition of a sequence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SequenceDef {
    /// The data type: `int2`, `int4` or `int8`.
    pub ty: SqlType,
    /// The `START WITH` value, also used by `RESTART` without a value.
    pub start: i64,
    /// The `INCREMENT BY` value. Never 0.
    pub increment: i64,
    pub min: i64,
    pub max: i64,
    /// The `CACHE` value. It is only reported in `pg_sequence`, because values are allocated
    /// through the log in blocks of an internal size.
    pub cache: i64,
    pub cycle: bool,
    /// The value that the first `nextval` returns: `start`, or the value of the latest
    /// `RESTART WITH`.
    pub first: i64,
    /// The owning column, if any. The sequence is dropped with that column.
    pub owner: Option<SequenceOwner>,
}

/// The column that owns a sequence, either implicitly or through `OWNED BY`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SequenceOwner {
    pub table: TableId,
    pub column: ColumnIndex,
    /// Whether the sequence implements an identity column, in which case it cannot exist
    /// independently of the column.
    pub identity: bool,
}

/// The current state of a sequence: the `last_value` and `is_called` columns of its relation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SequenceValue {
    pub last: i64,
    /// If false, the next `nextval` returns `last` itself.
    pub is_called: bool,
}

/// The options of `CREATE SEQUENCE` or `ALTER SEQUENCE`. `None` means that the option was not
/// specified.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SequenceOptions {
    pub ty: Option<SqlType>,
    pub increment: Option<i64>,
    /// The `MINVALUE` option. `Some(None)` is `NO MINVALUE`.
    pub min: Option<Option<i64>>,
    pub max: Option<Option<i64>>,
    pub start: Option<i64>,
    /// The `RESTART` option. `Some(None)` is `RESTART` without a value.
    pub restart: Option<Option<i64>>,
    pub cache: Option<i64>,
    pub cycle: Option<bool>,
}

impl SequenceDef {
    /// Returns the state of the sequence before its first `nextval`.
    pub fn begin(&self) -> SequenceValue {
        SequenceValue { last: self.first, is_called: false }
    }

    /// Returns the next value after the state `at`, wrapping around if the sequence cycles. Errors:
    /// 2200H, naming the sequence `name`, if it is exhausted.
    pub fn next(&self, name: &str, at: SequenceValue) -> SqlResult<i64> {
        if !at.is_called {
            return Ok(at.last);
        }
        let next = at.last.checked_add(self.increment);
        if let Some(next) = next.filter(|next| (self.min..=self.max).contains(next)) {
            return Ok(next);
        }
        let (end, bound, again) = match self.increment > 0 {
            true => ("maximum", self.max, self.min),
            false => ("minimum", self.min, self.max),
        };
        if self.cycle {
            return Ok(again);
        }
        let message = format!("nextval: reached {end} value of sequence \"{name}\" ({bound})");
        Err(SqlError::new(SqlState::SequenceGeneratorLimitExceeded, message))
    }

    /// Advances from `from` by up to `requested` values without passing the sequence's bound or
    /// cycling. Returns the number of values and the last one.
    pub fn ahead(&self, from: i64, wanted: u64) -> (u64, i64) {
        let (from, increment) = (i128::from(from), i128::from(self.increment));
        let bound = i128::from(if self.increment > 0 { self.max } else { self.min });
        let left = ((bound - from) / increment).clamp(0, i128::from(wanted));
        let last = from + left * increment;
        (left as u64, i64::try_from(last).expect("within the bounds of the sequence"))
    }

    /// Checks that `value` is within bounds for `setval`. Errors: 22003.
    pub fn check_value(&self, name: &str, value: i64) -> SqlResult<()> {
        if (self.min..=self.max).contains(&value) {
            return Ok(());
        }
        let (min, max) = (self.min, self.max);
        let message = format!(
            "setval: value {value} is out of bounds for sequence \"{name}\" ({min}..{max})"
        );
        Err(SqlError::new(SqlState::NumericValueOutOfRange, message))
    }
}

impl SequenceOptions {
    /// Applies the options to the `existing` definition, or to the defaults for a new sequence.
    ///
    /// # Errors
    /// `22023` if the options are invalid or inconsistent.
    pub fn apply(&self, known: Option<&SequenceDef>) -> SqlResult<SequenceDef> {
        let ty = self.ty.or(known.map(|known| known.ty)).unwrap_or(SqlType::Int8);
        let Some((type_min, type_max)) = bounds(ty) else {
            return Err(invalid("sequence type must be smallint, integer, or bigint".into()));
        };
        let increment = self.increment.or(known.map(|known| known.increment)).unwrap_or(1);
        if increment == 0 {
            return Err(invalid("INCREMENT must not be zero".into()));
        }
        // When the type changes, bounds that were the old type's limits become the new type's
        // limits.
        let known_bounds = known.and_then(|known| bounds(known.ty));
        let retyped = self.ty.is_some() && known.is_some_and(|known| known.ty != ty);
        let given =
            |option: Option<Option<i64>>, kept: Option<i64>, of_type: Option<i64>| match option {
                Some(value) => value,
                None => kept.filter(|kept| !retyped || Some(*kept) != of_type),
            };
        let max = given(self.max, known.map(|known| known.max), known_bounds.map(|b| b.1))
            .unwrap_or(if increment > 0 { type_max } else { -1 });
        let min = given(self.min, known.map(|known| known.min), known_bounds.map(|b| b.0))
            .unwrap_or(if increment > 0 { 1 } else { type_min });
        for (word, value) in [("MAXVALUE", max), ("MINVALUE", min)] {
            if !(type_min..=type_max).contains(&value) {
                let ty = ty.info().sql_name;
                let message =
                    format!("{word} ({value}) is out of range for sequence data type {ty}");
                return Err(invalid(message));
            }
        }
        if min >= max {
            return Err(invalid(format!("MINVALUE ({min}) must be less than MAXVALUE ({max})")));
        }
        let default_start = if increment > 0 { min } else { max };
        let start = self.start.or(known.map(|known| known.start)).unwrap_or(default_start);
        let first = match self.restart {
            Some(value) => value.unwrap_or(start),
            None => known.map_or(start, |known| known.first),
        };
        for (word, value) in [("START", start), ("RESTART", first)] {
            if value < min {
                let message =
                    format!("{word} value ({value}) cannot be less than MINVALUE ({min})");
                return Err(invalid(message));
            }
            if value > max {
                let message =
                    format!("{word} value ({value}) cannot be greater than MAXVALUE ({max})");
                return Err(invalid(message));
            }
        }
        let cache = self.cache.or(known.map(|known| known.cache)).unwrap_or(1);
        if cache <= 0 {
            return Err(invalid(format!("CACHE ({cache}) must be greater than zero")));
        }
        let cycle = self.cycle.unwrap_or_else(|| known.is_some_and(|known| known.cycle));
        let owner = known.and_then(|known| known.owner);
        Ok(SequenceDef { ty, start, increment, min, max, cache, cycle, first, owner })
    }
}

/// Returns the minimum and maximum of an integer type, or `None` for other types.
fn bounds(ty: SqlType) -> Option<(i64, i64)> {
    match ty {
        SqlType::Int2 => Some((i16::MIN.into(), i16::MAX.into())),
        SqlType::Int4 => Some((i32::MIN.into(), i32::MAX.into())),
        SqlType::Int8 => Some((i64::MIN, i64::MAX)),
        _ => None,
    }
}

fn invalid(message: String) -> SqlError {
    SqlError::new(SqlState::InvalidParameterValue, message)
}

wire_struct!(SequenceDef { ty, start, increment, min, max, cache, cycle, first, owner });
wire_struct!(SequenceOwner { table, column, identity });
wire_struct!(SequenceOptions { ty, increment, min, max, start, restart, cache, cycle });

#[cfg(test)]
mod tests {
    use super::*;

    fn made(options: SequenceOptions) -> SequenceDef {
        options.apply(None).unwrap()
    }

    fn given(def: &SequenceDef, count: usize) -> Vec<i64> {
        let mut at = def.begin();
        let next = |_| {
            at = SequenceValue { last: def.next("s", at).unwrap(), is_called: true };
            at.last
        };
        (0..count).map(next).collect()
    }

    #[test]
    fn it_counts_in_both_directions_and_in_circles() {
        assert_eq!(given(&made(SequenceOptions::default()), 3), [1, 2, 3]);
        let down = SequenceOptions { increment: Some(-2), ..Default::default() };
        assert_eq!(given(&made(down), 3), [-1, -3, -5]);
        let circle = SequenceOptions {
            max: Some(Some(5)),
            start: Some(4),
            cycle: Some(true),
            ..Default::default()
        };
        assert_eq!(given(&made(circle.clone()), 4), [4, 5, 1, 2]);
        let line = made(SequenceOptions { cycle: None, ..circle });
        let end = line.next("s", SequenceValue { last: 5, is_called: true }).unwrap_err();
        assert_eq!(end.message, "nextval: reached maximum value of sequence \"s\" (5)");
    }

    #[test]
    fn what_lies_ahead_ends_at_the_bounds() {
        let def = made(SequenceOptions {
            increment: Some(10),
            max: Some(Some(95)),
            ..Default::default()
        });
        assert_eq!(def.ahead(1, 3), (3, 31));
        assert_eq!(def.ahead(71, 32), (2, 91));
        assert_eq!(def.ahead(91, 32), (0, 91));
        let all = made(SequenceOptions { increment: Some(i64::MIN), ..Default::default() });
        assert_eq!(all.ahead(-1, 32), (0, -1));
    }

    #[test]
    fn options_that_do_not_fit_are_refused_as_postgresql_does() {
        let refused = |options: SequenceOptions| options.apply(None).unwrap_err().message;
        let default = SequenceOptions::default;
        assert_eq!(
            refused(SequenceOptions { start: Some(0), ..default() }),
            "START value (0) cannot be less than MINVALUE (1)"
        );
        assert_eq!(
            refused(SequenceOptions { max: Some(Some(1)), ..default() }),
            "MINVALUE (1) must be less than MAXVALUE (1)"
        );
        assert_eq!(
            refused(SequenceOptions {
                ty: Some(SqlType::Int2),
                max: Some(Some(40_000)),
                ..default()
            }),
            "MAXVALUE (40000) is out of range for sequence data type smallint"
        );
    }

    #[test]
    fn a_new_type_brings_its_bounds() {
        let small = made(SequenceOptions { ty: Some(SqlType::Int2), ..Default::default() });
        let wider = SequenceOptions { ty: Some(SqlType::Int4), ..Default::default() };
        assert_eq!(wider.apply(Some(&small)).unwrap().max, i64::from(i32::MAX));
        let own = SequenceDef { max: 100, ..small };
        assert_eq!(wider.apply(Some(&own)).unwrap().max, 100);
        let restart = SequenceOptions { restart: Some(Some(7)), ..Default::default() };
        assert_eq!(restart.apply(Some(&own)).unwrap().begin().last, 7);
    }
}
