//! Cluster-wide configuration parameters, set with `ALTER SYSTEM` and shown in `_pico_db_config`.
//!
//! [`PARAMETERS`] has one entry per parameter. Values are stored as text and validated when they
//! are set, so reading a value cannot fail.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::datetime::zone::TimeZone;

use crate::topology::FailureDomain;

/// The type of a parameter's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueKind {
    Bool,
    /// An integer within the given inclusive bounds.
    Number(u64, u64),
    /// A number of milliseconds, which may be written with a unit, or -1 for none.
    Milliseconds,
    /// One of the given words.
    Choice(&'static [&'static str]),
    /// The value of a failure domain's key in lowercase, or the empty string for none.
    DomainLabel,
    TimeZone,
}

/// The definition of a configuration parameter.
#[derive(Debug)]
pub struct Parameter {
    pub name: &'static str,
    pub kind: ValueKind,
    pub default: &'static str,
    pub description: &'static str,
}

/// The number of seconds for which an instance must be unreachable before it is marked Offline.
pub const AUTO_OFFLINE_TIMEOUT: &str = "governor_auto_offline_timeout";
/// The interval in seconds between leadership transfers that balance leaders across failure
/// domains. 0 disables leader balancing.
pub const BALANCE_LEADERS_PERIOD: &str = "governor_balance_leaders_period";
/// The accesses per second below which a replica set does not count as overloaded.
pub const BALANCE_LOAD_MIN: &str = "governor_balance_load_min";
/// The number of seconds over which the load of replica sets is compared. 0 disables load
/// balancing.
pub const BALANCE_LOAD_PERIOD: &str = "governor_balance_load_period";
/// The maximum number of buckets that one rebalancing step moves to another replica set.
pub const BUCKETS_AT_ONCE: &str = "governor_buckets_at_once";
/// The maximum lag, in log entries, at which a learner can be promoted to voter.
pub const CATCH_UP_LAG_MAX: &str = "governor_catch_up_lag_max";
/// The number of seconds for which a rebalancing step waits for the transactions that use its
/// buckets before it aborts them.
pub const HANDOVER_TIMEOUT: &str = "governor_handover_timeout";
/// The share of an instance's memory, in percent, that old row versions may take.
pub const HISTORY_MEMORY_PERCENT: &str = "history_memory_percent";
/// The number of seconds for which old row versions are kept for reads of the past. 0 keeps none.
pub const HISTORY_RETENTION: &str = "history_retention";
/// The failure domain in which the leaders of a tier's replica sets are gathered, if any.
pub const LEADER_DOMAIN: &str = "leader_domain";
/// The percentage of the time that an instance's sessions must spend on the reads of another
/// replica set before the instance mirrors it.
pub const MIRROR_LOAD_MIN: &str = "mirror_load_min";
/// Whether buckets are rebalanced automatically to replica sets that own less than their share.
pub const MOVE_BUCKETS: &str = "governor_move_buckets";
/// The megabytes per second at which an instance receives a snapshot or sends buckets. 0 is no
/// limit.
pub const COPY_RATE_LIMIT: &str = "copy_rate_limit";
/// Whether scheduled jobs start, or [why](crate::background_pause) they do not.
pub const LAUNCH_JOBS: &str = basalt_types::extension::cron::LAUNCH_SETTING;
/// The time zone of the schedules of jobs.
pub const JOB_TIME_ZONE: &str = "cron.timezone";
/// The placement of new tables that declare none: `sharded`, or in their database's `home`.
pub const DEFAULT_PLACEMENT: &str = "default_placement";
/// Whether a replica set with a witness accepts writes while it cannot store them twice.
pub const DEGRADED_WRITES: &str = "degraded_writes";
/// Whether, and [why](crate::background_pause), no expired rows are deleted.
pub const EXPIRY_PAUSED: &str = basalt_types::schema::Expiry::PAUSED;
/// The megabytes of changes that a replica set keeps for replication slots before it invalidates
/// the slowest.
pub const SLOT_KEEP_SIZE_MAX: &str = "max_slot_wal_keep_size";
/// Whether clients are prevented from writing, so that only subscriptions do.
pub const READ_ONLY: &str = "read_only";
/// The number of seconds between background verifications of a replica set. 0 disables them.
pub const SCRUB_INTERVAL: &str = "scrub_interval";
/// The duration from which a statement is logged, unless its session has its own value.
pub const LOG_MIN_DURATION: &str = "log_min_duration_statement";
/// The number of wrong passwords for one role from one address that start a lockout. 0 disables it.
pub const LOGIN_ATTEMPTS_MAX: &str = "auth_login_attempt_max";
/// The number of seconds over which failed logins are counted, and for which a lockout lasts.
pub const LOGIN_LOCKOUT_TIME: &str = "auth_login_lockout_time";
pub const PASSWORD_LENGTH_MIN: &str = "auth_password_length_min";
pub const PASSWORD_UPPERCASE: &str = "auth_password_enforce_uppercase";
pub const PASSWORD_LOWERCASE: &str = "auth_password_enforce_lowercase";
pub const PASSWORD_DIGITS: &str = "auth_password_enforce_digits";
pub const PASSWORD_SPECIALCHARS: &str = "auth_password_enforce_specialchars";

const fn parameter(
    name: &'static str,
    kind: ValueKind,
    default: &'static str,
    description: &'static str,
) -> Parameter {
    Parameter { name, kind, default, description }
}

/// A parameter of format 4, which a log of that format can set. Nothing reads it.
pub(crate) static HOME_LEADER_SESSIONS: Parameter =
    parameter("home_leader_sessions", ValueKind::Number(0, 1_000_000), "8", "");

/// All parameters, sorted by name.
pub static PARAMETERS: &[Parameter] = &[
    parameter(
        LOGIN_ATTEMPTS_MAX,
        ValueKind::Number(0, 1_000_000),
        "10",
        "Number of wrong passwords for one role after which a client's address is locked out of it; 0 disables lockouts.",
    ),
    parameter(
        LOGIN_LOCKOUT_TIME,
        ValueKind::Number(1, 86_400),
        "60",
        "Seconds over which failed logins are counted, and for which a lockout lasts.",
    ),
    parameter(
        PASSWORD_DIGITS,
        ValueKind::Bool,
        "false",
        "Requires new passwords to contain a digit.",
    ),
    parameter(
        PASSWORD_LOWERCASE,
        ValueKind::Bool,
        "false",
        "Requires new passwords to contain a lowercase letter.",
    ),
    parameter(
        PASSWORD_SPECIALCHARS,
        ValueKind::Bool,
        "false",
        "Requires new passwords to contain one of &, |, ?, !, $, @.",
    ),
    parameter(
        PASSWORD_UPPERCASE,
        ValueKind::Bool,
        "false",
        "Requires new passwords to contain an uppercase letter.",
    ),
    parameter(
        PASSWORD_LENGTH_MIN,
        ValueKind::Number(0, 1_000),
        "8",
        "Minimum length of a new password, in characters.",
    ),
    parameter(
        COPY_RATE_LIMIT,
        ValueKind::Number(0, 1_000_000),
        "0",
        "Megabytes per second at which an instance receives a snapshot or sends buckets; 0 disables the limit.",
    ),
    parameter(
        LAUNCH_JOBS,
        ValueKind::Choice(&["on", "off", "restore", "clone", "clock"]),
        "on",
        "Stops scheduled jobs from starting unless it is on. A restore, a clone and a jump of the clock set it to name the cause.",
    ),
    parameter(JOB_TIME_ZONE, ValueKind::TimeZone, "UTC", "Time zone of the schedules of jobs."),
    parameter(
        DEFAULT_PLACEMENT,
        ValueKind::Choice(&["sharded", "home"]),
        "home",
        "Places new tables that declare no distribution on all replica sets, or together in the home of their database.",
    ),
    parameter(
        DEGRADED_WRITES,
        ValueKind::Bool,
        "",
        "Allows a replica set to commit writes with the vote of its arbiter while its other replica is unavailable. An arbiter joins only once it has a value; without one, it acts as off.",
    ),
    parameter(
        EXPIRY_PAUSED,
        ValueKind::Choice(&["off", "on", "restore", "clone", "clock"]),
        "off",
        "Stops the deletion of expired rows unless it is off. A restore, a clone and a jump of the clock set it to name the cause.",
    ),
    parameter(
        AUTO_OFFLINE_TIMEOUT,
        ValueKind::Number(1, 86_400),
        "5",
        "Seconds after which an unreachable instance is marked Offline.",
    ),
    parameter(
        BALANCE_LEADERS_PERIOD,
        ValueKind::Number(0, 86_400),
        "30",
        "Seconds between leadership transfers that balance leaders across failure domains; 0 disables them.",
    ),
    parameter(
        BALANCE_LOAD_MIN,
        ValueKind::Number(1, 1_000_000_000),
        "2000",
        "Accesses per second below which a replica set is not relieved of any load.",
    ),
    parameter(
        BALANCE_LOAD_PERIOD,
        ValueKind::Number(0, 3_600),
        "30",
        "Seconds for which a replica set must be overloaded before busy buckets and homes move; 0 disables load balancing.",
    ),
    parameter(
        BUCKETS_AT_ONCE,
        ValueKind::Number(1, 3_000),
        "250",
        "Maximum number of buckets moved in one rebalancing step.",
    ),
    parameter(
        CATCH_UP_LAG_MAX,
        ValueKind::Number(0, 1_000_000),
        "100",
        "Maximum lag, in log entries, at which a learner is promoted to voter.",
    ),
    parameter(
        HANDOVER_TIMEOUT,
        ValueKind::Number(0, 604_800),
        "600",
        "Seconds for which a rebalancing step waits for the transactions that use its buckets before they fail with 40001.",
    ),
    parameter(
        MOVE_BUCKETS,
        ValueKind::Bool,
        "true",
        "Enables automatic rebalancing of buckets across replica sets.",
    ),
    parameter(
        HISTORY_MEMORY_PERCENT,
        ValueKind::Number(1, 50),
        "5",
        "Percentage of an instance's memory that old row versions may take while nothing else needs it.",
    ),
    parameter(
        HISTORY_RETENTION,
        ValueKind::Number(0, 2_592_000),
        "3600",
        "Seconds for which old row versions are kept for AS OF SYSTEM TIME; 0 keeps none.",
    ),
    parameter(
        LEADER_DOMAIN,
        ValueKind::DomainLabel,
        "",
        "Failure domain, such as dc1, in which the leaders of replica sets are gathered; empty balances them across all domains.",
    ),
    parameter(
        LOG_MIN_DURATION,
        ValueKind::Milliseconds,
        "-1",
        "Duration from which a statement is logged as slow; -1 disables the log.",
    ),
    parameter(
        SLOT_KEEP_SIZE_MAX,
        ValueKind::Number(0, 1 << 30),
        "10240",
        "Megabytes of changes, before compression, that a replica set keeps for replication slots before it invalidates the slowest.",
    ),
    parameter(
        MIRROR_LOAD_MIN,
        ValueKind::Number(0, 1_000_000_000),
        "25",
        "Time that the sessions of an idle core spend on reads of a home, in percent of the elapsed time, from which the core mirrors that home; 0 mirrors after any read, even from another process.",
    ),
    parameter(
        READ_ONLY,
        ValueKind::Bool,
        "false",
        "Rejects the writes and schema changes of clients. Subscriptions still apply changes.",
    ),
    parameter(
        SCRUB_INTERVAL,
        ValueKind::Number(0, 31_536_000),
        "604800",
        "Seconds between background verifications of each replica set; 0 disables them.",
    ),
];

/// Returns the `25006` error for `command` while [`READ_ONLY`] is set.
pub fn read_only_error(command: &str) -> SqlError {
    let message = format!("cannot execute {command} in a read-only cluster");
    SqlError::new(SqlState::ReadOnlySqlTransaction, message)
        .with_hint("Use ALTER SYSTEM SET read_only = off to allow writes.")
}

/// Returns the parameter `name`, or fails with 42704 if it is unknown.
pub fn find(name: &str) -> SqlResult<&'static Parameter> {
    PARAMETERS.iter().find(|p| p.name == name).ok_or_else(|| {
        let message = format!("unrecognized configuration parameter \"{name}\"");
        let error = SqlError::new(SqlState::UndefinedObject, message);
        if basalt_catalog::roles::SUPERUSER_SETTINGS.contains(&name) {
            return error.with_hint("Use ALTER ROLE ALL SET to give all new sessions a value.");
        }
        error
    })
}

impl Parameter {
    /// Returns whether `ALTER SYSTEM … FOR TIER` can give a tier its own value.
    pub fn is_per_tier(&self) -> bool {
        [
            BALANCE_LOAD_MIN,
            BALANCE_LOAD_PERIOD,
            BUCKETS_AT_ONCE,
            COPY_RATE_LIMIT,
            DEGRADED_WRITES,
            HANDOVER_TIMEOUT,
            LEADER_DOMAIN,
            MOVE_BUCKETS,
        ]
        .contains(&self.name)
    }

    /// Validates `value` and returns its canonical form for storage. Fails with 22023 if it is
    /// invalid.
    pub fn check(&self, value: &str) -> SqlResult<String> {
        let text = value.trim().to_ascii_lowercase();
        let checked = match self.kind {
            ValueKind::Bool => match text.as_str() {
                "true" | "on" | "yes" | "1" => Some("true".to_owned()),
                "false" | "off" | "no" | "0" => Some("false".to_owned()),
                _ => None,
            },
            ValueKind::Number(low, high) => match text.parse::<u64>() {
                Ok(n) if (low..=high).contains(&n) => Some(n.to_string()),
                _ => None,
            },
            ValueKind::TimeZone => {
                TimeZone::from_name(value.trim()).map(|zone| zone.name().to_owned())
            }
            ValueKind::Milliseconds => milliseconds(&text).map(|ms| ms.to_string()),
            ValueKind::Choice(words) => words.contains(&text.as_str()).then_some(text),
            ValueKind::DomainLabel => {
                (text.is_empty() || FailureDomain::is_valid_label(&text)).then_some(text)
            }
        };
        checked.ok_or_else(|| {
            SqlError::new(
                SqlState::InvalidParameterValue,
                format!("invalid value for parameter \"{}\": \"{value}\"", self.name),
            )
            .with_hint(match self.kind {
                ValueKind::Bool => "Use true or false.".to_owned(),
                ValueKind::Choice(words) => format!("Use {}.", words.join(" or ")),
                ValueKind::TimeZone => "Use a name from pg_timezone_names.".to_owned(),
                ValueKind::DomainLabel => {
                    "Use the value of a failure domain, such as dc1 for dc=dc1.".to_owned()
                }
                ValueKind::Milliseconds => {
                    "Use a duration such as '250ms' or '2s', or -1.".to_owned()
                }
                ValueKind::Number(low, high) => {
                    format!("Use an integer from {low} to {high}.")
                }
            })
        })
    }
}

/// Parses a value of the kind [`ValueKind::Milliseconds`].
fn milliseconds(text: &str) -> Option<i32> {
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let units = [("", 1), ("ms", 1), ("s", 1_000), ("min", 60_000), ("h", 3_600_000)];
    let (_, factor) = units.into_iter().find(|(name, _)| *name == unit)?;
    number.trim_end().parse::<i32>().ok()?.checked_mul(factor).filter(|ms| *ms >= -1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_default_is_valid() {
        for parameter in PARAMETERS.iter().filter(|parameter| parameter.name != DEGRADED_WRITES) {
            assert_eq!(parameter.check(parameter.default).unwrap(), parameter.default);
        }
    }

    #[test]
    fn invalid_value_is_rejected_with_range_hint() {
        let error = find(AUTO_OFFLINE_TIMEOUT).unwrap().check("0").unwrap_err();
        assert_eq!(error.state, SqlState::InvalidParameterValue);
        assert_eq!(error.fields.hint.as_deref(), Some("Use an integer from 1 to 86400."));
        assert!(find(LEADER_DOMAIN).unwrap().check("dc=east").is_err());
        assert_eq!(find("nope").unwrap_err().state, SqlState::UndefinedObject);
    }
}
