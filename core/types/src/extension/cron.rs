//! The schedules of `pg_cron`, and the names of its objects.
//!
//! A schedule is either an interval of 1 to 59 seconds, or the five fields of a crontab:
//!
//! ```text
//!   minute   hour   day of the month   month     day of the week
//!   0-59     0-23   1-31, or $         1-12      0-7, where 0 and 7 are Sunday
//!   */15     9-17   *                  jan-jun   mon,wed
//! ```
//!
//! An *occasion* is an instant that a schedule selects. It does not depend on when a job was created
//! or last ran, so every instance derives the same occasions.

use basalt_base::{SqlError, SqlResult, SqlState};

use crate::datetime::zone::TimeZone;
use crate::datetime::{
    DAY_MICROS, HOUR_MICROS, MINUTE_MICROS, SECOND_MICROS, civil_from_days, month_days,
};

/// The schema of the extension's tables and functions.
pub const SCHEMA: &str = "cron";
/// The tables and sequences whose contents belong in a dump.
pub const DUMPED_RELATIONS: [&str; 4] = ["job", "jobid_seq", "job_run_details", "runid_seq"];
/// The table with the scheduler's position for each job.
pub const PROGRESS_TABLE: &str = "job_progress";
pub const FUNCTIONS: [&str; 7] = [
    "alter_job",
    "check_job",
    "check_login",
    "reset_progress",
    "schedule",
    "schedule_in_database",
    "unschedule",
];
/// The cluster parameter, and the setting of a database, that stops jobs unless it is `on`.
pub const LAUNCH_SETTING: &str = "cron.launch_active_jobs";

const MONTHS: [&str; 12] =
    ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
const WEEKDAYS: [&str; 7] = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"];
/// The abbreviations of common schedules.
const ALIASES: [(&str, &str); 7] = [
    ("@annually", "0 0 1 1 *"),
    ("@daily", "0 0 * * *"),
    ("@hourly", "0 * * * *"),
    ("@midnight", "0 0 * * *"),
    ("@monthly", "0 0 1 * *"),
    ("@weekly", "0 0 * * 0"),
    ("@yearly", "0 0 1 1 *"),
];
/// The day of the week of 2000-01-01, which was a Saturday.
const EPOCH_WEEKDAY: i64 = 6;
/// The position in the set of the days of the month that stands for the last one.
const LAST_DAY: i64 = 0;
/// The most that daylight saving time sets a clock back, in microseconds.
const SETBACK_MAX_US: i64 = 3 * HOUR_MICROS;

/// A parsed schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Schedule {
    /// Every multiple of this number of seconds since 2000-01-01 UTC.
    Interval(i64),
    Calendar(Calendar),
}

/// The five fields of a crontab, each as a set of bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Calendar {
    minutes: u64,
    hours: u64,
    days: u64,
    months: u64,
    weekdays: u64,
    /// Whether a day must match both of its fields. As in cron, one is enough unless either starts
    /// with `*`.
    needs_both_days: bool,
    /// Whether neither the minute nor the hour starts with `*`. As in cron, such a time of day has
    /// exactly one occasion even if daylight saving time skips or repeats it.
    has_fixed_time: bool,
}

impl Schedule {
    /// Parses `text`.
    ///
    /// # Errors
    /// `22023` if it is not a schedule.
    pub fn parse(text: &str) -> SqlResult<Schedule> {
        let lowercase = text.trim().to_ascii_lowercase();
        let alias = ALIASES.iter().find(|(name, _)| *name == lowercase);
        let fields = alias.map_or(lowercase.as_str(), |(_, fields)| fields);
        let seconds = fields.strip_suffix("seconds").or_else(|| fields.strip_suffix("second"));
        let parsed = match seconds {
            Some(count) => number(count.trim_end())
                .filter(|count| (1..60).contains(count))
                .map(Schedule::Interval),
            None => Calendar::parse(fields).map(Schedule::Calendar),
        };
        parsed.ok_or_else(|| {
            SqlError::new(SqlState::InvalidParameterValue, format!("invalid schedule: {text}"))
                .with_hint("Give the five fields of a crontab, such as '30 3 * * 6', or an interval from '1 second' to '59 seconds'.")
        })
    }

    /// Returns the last occasion that is later than `after` and not later than `until`, if any. Times
    /// are in microseconds since 2000-01-01 UTC. The cost grows with the minutes between them.
    pub fn last_occasion(&self, after: i64, until: i64, zone: &TimeZone) -> Option<i64> {
        let floor = |step: i64| until - until.rem_euclid(step);
        match self {
            Schedule::Interval(seconds) => {
                Some(floor(seconds * SECOND_MICROS)).filter(|time| *time > after)
            }
            Schedule::Calendar(calendar) => {
                let minutes = std::iter::successors(Some(floor(MINUTE_MICROS)), |time| {
                    Some(time - MINUTE_MICROS)
                });
                minutes.take_while(|time| *time > after).find(|time| calendar.is_due(*time, zone))
            }
        }
    }
}

impl Calendar {
    fn parse(text: &str) -> Option<Calendar> {
        let fields: Vec<&str> = text.split_ascii_whitespace().collect();
        let [minutes, hours, days, months, weekdays] = fields[..] else { return None };
        let weekday_bits = parse_field(weekdays, 0, 7, &WEEKDAYS)?;
        let day_bits =
            |item| if item == "$" { Some(1 << LAST_DAY) } else { parse_field(item, 1, 31, &[]) };
        Some(Calendar {
            minutes: parse_field(minutes, 0, 59, &[])?,
            hours: parse_field(hours, 0, 23, &[])?,
            days: days.split(',').try_fold(0, |bits, item| Some(bits | day_bits(item)?))?,
            months: parse_field(months, 1, 12, &MONTHS)?,
            weekdays: weekday_bits | weekday_bits >> 7,
            needs_both_days: days.starts_with('*') || weekdays.starts_with('*'),
            has_fixed_time: !minutes.starts_with('*') && !hours.starts_with('*'),
        })
    }

    /// Returns whether the minute that begins at `time`, in UTC, is an occasion in `zone`.
    fn is_due(&self, time: i64, zone: &TimeZone) -> bool {
        let offset = |time: i64| i64::from(zone.seconds_at(time)) * SECOND_MICROS;
        let local = |time: i64| time + offset(time);
        let shown = local(time);
        if !self.has_fixed_time {
            return self.matches(shown);
        }
        let is_repeated = || {
            let setback = offset(time - SETBACK_MAX_US) - offset(time);
            setback > 0 && local(time - setback) == shown
        };
        // If the clock has just been set forward, this minute also stands for the skipped ones.
        let first = local(time - MINUTE_MICROS) + MINUTE_MICROS;
        (first..=shown).step_by(MINUTE_MICROS as usize).any(|minute| self.matches(minute))
            && !is_repeated()
    }

    /// Returns whether the minute of the local time `micros` is selected.
    fn matches(&self, micros: i64) -> bool {
        let has = |bits: u64, value: i64| bits >> value & 1 == 1;
        let (day, minute) =
            (micros.div_euclid(DAY_MICROS), micros.rem_euclid(DAY_MICROS) / MINUTE_MICROS);
        if !has(self.minutes, minute % 60) || !has(self.hours, minute / 60) {
            return false;
        }
        let date = civil_from_days(day);
        let is_last = date.day == month_days(date.year, date.month);
        let has_day = has(self.days, date.day) || is_last && has(self.days, LAST_DAY);
        let has_weekday = has(self.weekdays, (day + EPOCH_WEEKDAY).rem_euclid(7));
        has(self.months, date.month)
            && if self.needs_both_days { has_day && has_weekday } else { has_day || has_weekday }
    }
}

/// Parses a list of values and ranges from `first` to `last`. `names` are those of the first values.
fn parse_field(text: &str, first: i64, last: i64, names: &[&str]) -> Option<u64> {
    let value = |word: &str| {
        let named = (first..).zip(names).find(|(_, name)| **name == word).map(|(value, _)| value);
        named.or_else(|| number(word)).filter(|value| (first..=last).contains(value))
    };
    let mut bits = 0;
    for item in text.split(',') {
        let (range, step) =
            item.split_once('/').map_or((item, None), |(range, step)| (range, Some(step)));
        let (low, high) = match range.split_once('-') {
            _ if range == "*" => (first, last),
            Some((low, high)) => (value(low)?, value(high)?),
            None if step.is_none() => (value(range)?, value(range)?),
            None => return None,
        };
        // Sunday also ends a range, as in `fri-sun`.
        let high = if names == WEEKDAYS && high == 0 && low > 0 { last } else { high };
        let step = step.map_or(Some(1), number).filter(|step| *step > 0 && low <= high)?;
        bits = (low..=high).step_by(step as usize).fold(bits, |bits: u64, value| bits | 1 << value);
    }
    Some(bits)
}

fn number(text: &str) -> Option<i64> {
    text.parse::<u16>().ok().filter(|_| !text.starts_with('+')).map(i64::from)
}
