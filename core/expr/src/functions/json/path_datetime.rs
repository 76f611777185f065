//! The date and time items that the `jsonpath` method `.datetime()` makes from strings (PostgreSQL
//! manual, "SQL/JSON Path Operators and Methods"). They compare by value, and are returned as
//! ISO 8601 strings.

use std::cmp::Ordering;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::datetime::{self, DAY_MICROS, SECOND_MICROS, arithmetic};
use basalt_types::{Datum, SqlType, text_format};

use crate::context::EvalContext;
use crate::functions::formatting::date_pattern::{self, DateToken, Field};
use crate::functions::formatting::{checked_template, date_read};

/// A date, time or timestamp.
#[derive(Clone, Copy)]
pub(super) struct DateTime {
    pub ty: SqlType,
    /// The local time in microseconds, since midnight for a time, and otherwise since 2000-01-01.
    local: i64,
    /// The offset in seconds east of UTC, if the type has a time zone.
    offset: Option<i64>,
}

impl DateTime {
    /// Parses `text` with `template`, whose fields determine the type, or else as ISO 8601.
    ///
    /// # Errors
    /// `22007` or `22008` if `text` does not match the template, or `22031` without a template.
    pub fn parse(text: &str, template: Option<&str>, context: &EvalContext) -> SqlResult<DateTime> {
        if let Some(template) = template {
            return DateTime::read(
                text,
                &date_pattern::parse(checked_template(template, context)?),
            );
        }
        for template in iso_templates(text) {
            context.budget.charge(text.len() as u64)?;
            let template = date_pattern::parse(checked_template(&template, context)?);
            if let Ok(value) = DateTime::read(text, &template) {
                return Ok(value);
            }
        }
        let message = format!("datetime format is not recognized: \"{text}\"");
        Err(SqlError::new(SqlState::InvalidSqlJsonDatetimeArgument, message)
            .with_hint("Use a datetime template argument to specify the input data format."))
    }

    /// Returns the value of a variable after `PASSING`, given its JSON string. As in PostgreSQL, a
    /// `timestamptz` is in UTC.
    ///
    /// # Errors
    /// `0A000` for a value without an ISO 8601 form, such as `infinity`.
    pub fn passed(text: &str, context: &EvalContext) -> SqlResult<DateTime> {
        let value = DateTime::parse(text, None, context).map_err(|error| match error.state {
            SqlState::InvalidSqlJsonDatetimeArgument => {
                SqlError::unsupported(format_args!("passing \"{text}\" to a JSON path"))
            }
            _ => error,
        })?;
        let (SqlType::TimestampTz, Some(east)) = (value.ty, value.offset) else { return Ok(value) };
        Ok(DateTime { local: value.local - east * SECOND_MICROS, offset: Some(0), ..value })
    }

    /// Returns the output of the value's SQL type, with the session's time zone and date style.
    pub fn output(self, context: &EvalContext) -> SqlResult<String> {
        let value = text_format::parse_in(self.ty, -1, &self.text(), &context.text())?;
        Ok(text_format::to_string_in(self.ty, &value, context.session.current_style()))
    }

    fn read(text: &str, template: &[DateToken]) -> SqlResult<DateTime> {
        let parsed = date_read::read_exactly(text, template)?;
        let ty = result_type(template)?;
        let unit = 10_i64.pow(6 - parsed.precision.unwrap_or(6).cast_unsigned());
        let time = (parsed.time + unit / 2) / unit * unit;
        let days = if is_time(ty) { 0 } else { parsed.days };
        let local = days.checked_mul(DAY_MICROS).and_then(|midnight| midnight.checked_add(time));
        let local = local.filter(|local| datetime::timestamp_is_valid(*local));
        let local = local.ok_or_else(|| datetime::out_of_range("timestamp"))?;
        Ok(DateTime { ty, local, offset: parsed.offset })
    }

    /// Returns the ISO 8601 form, with the offset that the input had.
    pub fn text(self) -> String {
        let (ty, value) = match self.ty {
            SqlType::Date => (self.ty, Datum::Date((self.local / DAY_MICROS) as i32)),
            ty if is_time(ty) => (SqlType::Time, Datum::Time(self.local)),
            _ => (SqlType::Timestamp, Datum::Timestamp(self.local)),
        };
        let text = text_format::to_string(ty, &value);
        let (text, era) = text.split_at(text.find(" BC").unwrap_or(text.len()));
        let offset = self.offset.map_or_else(String::new, |east| {
            let sign = if east < 0 { '-' } else { '+' };
            format!("{sign}{:02}:{:02}", east.abs() / 3600, east.abs() / 60 % 60)
        });
        format!("{}{offset}{era}", text.replace(' ', "T"))
    }

    /// Compares two values. Returns `None` if only one of them has a date.
    ///
    /// # Errors
    /// `0A000` if only one has a time zone, and there is no `session` to supply the other.
    pub fn compare(
        self,
        other: DateTime,
        session: Option<&EvalContext>,
    ) -> SqlResult<Option<Ordering>> {
        if is_time(self.ty) != is_time(other.ty) {
            return Ok(None);
        }
        Ok(Some(self.sort_key(other, session)?.cmp(&other.sort_key(self, session)?)))
    }

    /// Returns the instant by which this value compares with `other`, and a tiebreaker: times are
    /// equal only if their offsets are.
    fn sort_key(self, other: DateTime, session: Option<&EvalContext>) -> SqlResult<(i64, i64)> {
        let east = match (self.offset, other.offset, session) {
            (Some(east), ..) => east,
            (None, None, _) => 0,
            (None, Some(_), Some(context)) if is_time(self.ty) => {
                context.zone().offset_at(context.text().now()).seconds.into()
            }
            (None, Some(_), Some(context)) => {
                return Ok((arithmetic::from_local(self.local, context.zone())?, 0));
            }
            (None, Some(_), None) => {
                let (from, to) = (self.ty.name(), other.ty.name());
                let message =
                    format!("cannot convert value from {from} to {to} without time zone usage");
                return Err(SqlError::new(SqlState::FeatureNotSupported, message)
                    .with_hint("Use *_tz() function for time zone support."));
            }
        };
        let instant = self.local.saturating_sub(east * SECOND_MICROS);
        Ok((instant, if is_time(self.ty) { -east } else { 0 }))
    }
}

/// Returns the templates of the ISO 8601 forms that `text` may have.
fn iso_templates(text: &str) -> Vec<String> {
    let date = match text.split_once(':') {
        None => return vec!["yyyy-mm-dd".to_owned()],
        Some((start, _)) if start.contains('T') => "yyyy-mm-dd\"T\"",
        Some((start, _)) if start.contains('-') => "yyyy-mm-dd ",
        Some(_) => "",
    };
    let fraction = if text.contains('.') { ".US" } else { "" };
    ["", "TZH:TZM", "TZH"].map(|zone| format!("{date}HH24:MI:SS{fraction}{zone}")).into()
}

fn is_time(ty: SqlType) -> bool {
    matches!(ty, SqlType::Time | SqlType::TimeTz)
}

/// Returns the type that has the fields of `template`, or `22007` if there is none.
fn result_type(template: &[DateToken]) -> SqlResult<SqlType> {
    use Field::{Fraction, Hour12, Hour24, Meridiem, Minute, Second, SecondOfDay};
    let (mut has_date, mut has_time, mut has_zone) = (false, false, false);
    for part in template {
        let DateToken::Field(part) = part else { continue };
        match part.keyword.field {
            Field::Exact => {}
            Field::ZoneHour | Field::ZoneMinute => has_zone = true,
            Meridiem | Hour12 | Hour24 | Minute | Second | SecondOfDay | Fraction(_) => {
                has_time = true;
            }
            _ => has_date = true,
        }
    }
    let invalid = |message| Err(SqlError::new(SqlState::InvalidDatetimeFormat, message));
    match (has_date, has_time, has_zone) {
        (true, true, true) => Ok(SqlType::TimestampTz),
        (true, true, false) => Ok(SqlType::Timestamp),
        (true, false, false) => Ok(SqlType::Date),
        (false, true, true) => Ok(SqlType::TimeTz),
        (false, true, false) => Ok(SqlType::Time),
        (true, false, true) => invalid("datetime format is zoned but not timed"),
        (false, false, _) => invalid("datetime format is not dated and not timed"),
    }
}
