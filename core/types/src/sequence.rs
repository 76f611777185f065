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
    /// The `CACHE` value. A session fetches this many values at once from another replica set.
    /// The log reserves values in blocks of an internal size.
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
    pub fn initial_value(&self) -> SequenceValue {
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
        let (end, bound, wrap_to) = match self.increment > 0 {
            true => ("maximum", self.max, self.min),
            false => ("minimum", self.min, self.max),
        };
        if self.cycle {
            return Ok(wrap_to);
        }
        let message = format!("nextval: reached {end} value of sequence \"{name}\" ({bound})");
        Err(SqlError::new(SqlState::SequenceGeneratorLimitExceeded, message))
    }

    /// Advances from `from` by up to `requested` values without passing the sequence's bound or
    /// cycling. Returns the number of values and the last one.
    pub fn advance_within_bounds(&self, from: i64, requested: u64) -> (u64, i64) {
        let (from, increment) = (i128::from(from), i128::from(self.increment));
        let bound = i128::from(if self.increment > 0 { self.max } else { self.min });
        let left = ((bound - from) / increment).clamp(0, i128::from(requested));
        let last = from + left * increment;
        (left as u64, i64::try_from(last).expect("within the bounds of the sequence"))
    }

    /// Checks that the `setval` argument `value` is between the sequence's minimum and maximum.
    /// Errors: 22003, naming the sequence `name`, if it is not.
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
    pub fn apply(&self, existing: Option<&SequenceDef>) -> SqlResult<SequenceDef> {
        let ty = self.ty.or(existing.map(|existing| existing.ty)).unwrap_or(SqlType::Int8);
        let Some((type_min, type_max)) = bounds(ty) else {
            return Err(invalid("sequence type must be smallint, integer, or bigint".into()));
        };
        let increment = self.increment.or(existing.map(|existing| existing.increment)).unwrap_or(1);
        if increment == 0 {
            return Err(invalid("INCREMENT must not be zero".into()));
        }
        // When the type changes, bounds that were the old type's limits become the new type's
        // limits.
        let old_type_bounds = existing.and_then(|existing| bounds(existing.ty));
        let retyped = self.ty.is_some() && existing.is_some_and(|existing| existing.ty != ty);
        let given = |option: Option<Option<i64>>, current: Option<i64>, type_bound: Option<i64>| {
            match option {
                Some(value) => value,
                None => current.filter(|current| !retyped || Some(*current) != type_bound),
            }
        };
        let max =
            given(self.max, existing.map(|existing| existing.max), old_type_bounds.map(|b| b.1))
                .unwrap_or(if increment > 0 { type_max } else { -1 });
        let min =
            given(self.min, existing.map(|existing| existing.min), old_type_bounds.map(|b| b.0))
                .unwrap_or(if increment > 0 { 1 } else { type_min });
        for (word, value) in [("MAXVALUE", max), ("MINVALUE", min)] {
            if !(type_min..=type_max).contains(&value) {
                let ty = ty.sql_name();
                let message =
                    format!("{word} ({value}) is out of range for sequence data type {ty}");
                return Err(invalid(message));
            }
        }
        if min >= max {
            return Err(invalid(format!("MINVALUE ({min}) must be less than MAXVALUE ({max})")));
        }
        let default_start = if increment > 0 { min } else { max };
        let start = self.start.or(existing.map(|existing| existing.start)).unwrap_or(default_start);
        let first = match self.restart {
            Some(value) => value.unwrap_or(start),
            None => existing.map_or(start, |existing| existing.first),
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
        let cache = self.cache.or(existing.map(|existing| existing.cache)).unwrap_or(1);
        if cache <= 0 {
            return Err(invalid(format!("CACHE ({cache}) must be greater than zero")));
        }
        let cycle = self.cycle.unwrap_or_else(|| existing.is_some_and(|existing| existing.cycle));
        let owner = existing.and_then(|existing| existing.owner);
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

    fn create(options: SequenceOptions) -> SequenceDef {
        options.apply(None).unwrap()
    }

    fn next_values(def: &SequenceDef, count: usize) -> Vec<i64> {
        let mut at = def.initial_value();
        let next = |_| {
            at = SequenceValue { last: def.next("s", at).unwrap(), is_called: true };
            at.last
        };
        (0..count).map(next).collect()
    }

    #[test]
    fn ascending_descending_and_cycling_sequences() {
        assert_eq!(next_values(&create(SequenceOptions::default()), 3), [1, 2, 3]);
        let down = SequenceOptions { increment: Some(-2), ..Default::default() };
        assert_eq!(next_values(&create(down), 3), [-1, -3, -5]);
        let cycling = SequenceOptions {
            max: Some(Some(5)),
            start: Some(4),
            cycle: Some(true),
            ..Default::default()
        };
        assert_eq!(next_values(&create(cycling.clone()), 4), [4, 5, 1, 2]);
        let line = create(SequenceOptions { cycle: None, ..cycling });
        let end = line.next("s", SequenceValue { last: 5, is_called: true }).unwrap_err();
        assert_eq!(end.message, "nextval: reached maximum value of sequence \"s\" (5)");
    }

    #[test]
    fn block_allocation_stops_at_the_bound() {
        let def = create(SequenceOptions {
            increment: Some(10),
            max: Some(Some(95)),
            ..Default::default()
        });
        assert_eq!(def.advance_within_bounds(1, 3), (3, 31));
        assert_eq!(def.advance_within_bounds(71, 32), (2, 91));
        assert_eq!(def.advance_within_bounds(91, 32), (0, 91));
        let all = create(SequenceOptions { increment: Some(i64::MIN), ..Default::default() });
        assert_eq!(all.advance_within_bounds(-1, 32), (0, -1));
    }

    #[test]
    fn invalid_options_match_postgres_errors() {
        let error_message = |options: SequenceOptions| options.apply(None).unwrap_err().message;
        let default = SequenceOptions::default;
        assert_eq!(
            error_message(SequenceOptions { start: Some(0), ..default() }),
            "START value (0) cannot be less than MINVALUE (1)"
        );
        assert_eq!(
            error_message(SequenceOptions { max: Some(Some(1)), ..default() }),
            "MINVALUE (1) must be less than MAXVALUE (1)"
        );
        assert_eq!(
            error_message(SequenceOptions {
                ty: Some(SqlType::Int2),
                max: Some(Some(40_000)),
                ..default()
            }),
            "MAXVALUE (40000) is out of range for sequence data type smallint"
        );
    }

    #[test]
    fn changing_the_type_updates_default_bounds() {
        let small = create(SequenceOptions { ty: Some(SqlType::Int2), ..Default::default() });
        let wider = SequenceOptions { ty: Some(SqlType::Int4), ..Default::default() };
        assert_eq!(wider.apply(Some(&small)).unwrap().max, i64::from(i32::MAX));
        let own = SequenceDef { max: 100, ..small };
        assert_eq!(wider.apply(Some(&own)).unwrap().max, 100);
        let restart = SequenceOptions { restart: Some(Some(7)), ..Default::default() };
        assert_eq!(restart.apply(Some(&own)).unwrap().initial_value().last, 7);
    }
}
