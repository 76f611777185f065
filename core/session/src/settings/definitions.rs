//! The definitions of the settings that clients commonly use, sorted by name. The remaining
//! PostgreSQL settings are in `inert`.

use std::collections::BTreeMap;
use std::sync::LazyLock;

pub use basalt_catalog::roles::SUPERUSER_SETTINGS;
use basalt_cluster::parameters::LOG_MIN_DURATION;
use basalt_types::text_search::THRESHOLD_SETTINGS;

use super::audit::AUDIT_SETTINGS;
use super::ignored::INERT_SETTINGS;

/// The type of a setting, which determines the values that it accepts.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum SettingKind {
    /// A read-only setting.
    Fixed,
    /// A setting that a session cannot change. Holds the end of the error message, which gives the
    /// reason.
    Locked(&'static str),
    Text,
    Bool,
    /// An integer, stored in the base unit.
    Int {
        min: i64,
        max: i64,
        unit: Unit,
    },
    Float,
    /// A number from 0 to 1.
    Fraction,
    /// The name of a text search configuration.
    SearchConfiguration,
    Enum(&'static [&'static str]),
    /// A single supported value with several spellings. PostgreSQL's other values are rejected as
    /// unsupported.
    Only {
        accepted: &'static [&'static str],
        canonical: &'static str,
    },
    /// The locale `C` or `en_US`. Others are rejected as unsupported.
    Locale,
    /// The name of a character set encoding.
    Encoding,
    /// A time zone, given as a name, an offset or a POSIX rule.
    Zone,
    /// A date output format and the field order for date input.
    DateStyle,
    /// A comma-separated list of identifiers.
    List,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    None,
    Milliseconds,
    Kilobytes,
}

impl Unit {
    /// Returns the accepted unit suffixes with their size in the base unit, smallest first.
    pub fn scales(self) -> &'static [(&'static str, i64)] {
        match self {
            Unit::None => &[],
            Unit::Milliseconds => {
                &[("ms", 1), ("s", 1000), ("min", 60_000), ("h", 3_600_000), ("d", 86_400_000)]
            }
            Unit::Kilobytes => &[("kB", 1), ("MB", 1 << 10), ("GB", 1 << 20), ("TB", 1 << 30)],
        }
    }
}

/// The definition of a built-in setting.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Setting {
    /// The canonical name, as used in `SHOW` and `ParameterStatus`.
    pub name: &'static str,
    pub default: &'static str,
    pub kind: SettingKind,
    /// Whether the value is sent in a `ParameterStatus` message at login and after every change.
    pub reported: bool,
    pub description: &'static str,
}

/// The setting that disables foreign keys and triggers.
pub const REPLICATION_ROLE: &str = "session_replication_role";
pub const TEMP_FILE_LIMIT: &str = "temp_file_limit";
pub const TRACK: &str = "pg_stat_statements.track";
pub const TRACK_UTILITY: &str = "pg_stat_statements.track_utility";

/// The reported server version. Drivers parse the leading number, and the rest is informational.
pub const SERVER_VERSION: &str = concat!("15.0 (Basalt ", env!("CARGO_PKG_VERSION"), ")");

pub(super) const fn row(
    name: &'static str,
    default: &'static str,
    kind: SettingKind,
    description: &'static str,
) -> Setting {
    Setting { name, default, kind, reported: false, description }
}

const fn reported(
    name: &'static str,
    default: &'static str,
    kind: SettingKind,
    description: &'static str,
) -> Setting {
    Setting { name, default, kind, reported: true, description }
}

pub(super) const fn int(min: i64, max: i64) -> SettingKind {
    SettingKind::Int { min, max, unit: Unit::None }
}

/// A duration in milliseconds, where 0 disables the timeout.
const MILLISECONDS: SettingKind =
    SettingKind::Int { min: 0, max: i32::MAX as i64, unit: Unit::Milliseconds };
const KILOBYTES: SettingKind =
    SettingKind::Int { min: 64, max: i32::MAX as i64, unit: Unit::Kilobytes };
const ISOLATION: SettingKind =
    SettingKind::Enum(&["serializable", "repeatable read", "read committed", "read uncommitted"]);
const LEVELS: SettingKind = SettingKind::Enum(&[
    "debug5", "debug4", "debug3", "debug2", "debug1", "log", "notice", "warning", "error",
]);
const NO_EXTRA_CHECKS: SettingKind = SettingKind::Only { accepted: &["none"], canonical: "none" };

/// Returns the index in [`SETTINGS`] of the setting with this exact name. Panics if there is none.
pub fn position(name: &str) -> usize {
    static POSITIONS: LazyLock<BTreeMap<(usize, &str), usize>> = LazyLock::new(|| {
        // The length comes first, so that most comparisons need not read the name.
        SETTINGS.iter().enumerate().map(|(at, of)| ((of.name.len(), of.name), at)).collect()
    });
    let positions: &BTreeMap<(usize, &str), usize> = &POSITIONS;
    *positions.get(&(name.len(), name)).expect("the setting is in the table")
}

/// All built-in settings, sorted by name.
pub static SETTINGS: LazyLock<Vec<Setting>> = LazyLock::new(|| {
    let mut all = [COMMON_SETTINGS, AUDIT_SETTINGS, INERT_SETTINGS].concat();
    all.sort_by_key(|setting| setting.name.to_lowercase());
    all
});

static COMMON_SETTINGS: &[Setting] = &[
    row(
        basalt_catalog::roles::HISTORY_SETTING,
        "off",
        SettingKind::Bool,
        "Allows AS OF SYSTEM TIME on the tables of other roles.",
    ),
    reported("application_name", "", SettingKind::Text, "Name of the application, for monitoring."),
    row(
        "array_nulls",
        "on",
        SettingKind::Only { accepted: &["on", "true", "1", "yes"], canonical: "on" },
        "NULL in array input means a null value.",
    ),
    row(
        "backslash_quote",
        "safe_encoding",
        SettingKind::Enum(&["safe_encoding", "on", "off"]),
        "Whether \\' is allowed in string literals.",
    ),
    row("block_size", "8192", SettingKind::Fixed, "Size of a disk block."),
    row("bytea_output", "hex", SettingKind::Enum(&["escape", "hex"]), "Output format for bytea."),
    row("check_function_bodies", "on", SettingKind::Bool, "Checks function bodies at creation."),
    reported("client_encoding", "UTF8", SettingKind::Encoding, "Encoding of the client."),
    row("client_min_messages", "notice", LEVELS, "Lowest severity of messages sent to the client."),
    reported("DateStyle", "ISO, MDY", SettingKind::DateStyle, "Display format for dates."),
    row(
        "deadlock_timeout",
        "1000",
        MILLISECONDS,
        "Not used: deadlocks are detected without delay.",
    ),
    row(
        "default_table_access_method",
        "heap",
        SettingKind::Enum(&["heap", "memtx", "vinyl"]),
        "Engine of new tables that do not name one.",
    ),
    row("default_tablespace", "", SettingKind::Text, "Not used: there are no tablespaces."),
    row(
        "default_text_search_config",
        "pg_catalog.english",
        SettingKind::SearchConfiguration,
        "Text search configuration of the functions that are given none.",
    ),
    row(
        "default_transaction_deferrable",
        "off",
        SettingKind::Bool,
        "Whether new transactions are deferrable.",
    ),
    row(
        "default_transaction_isolation",
        "serializable",
        ISOLATION,
        "Isolation level of new transactions.",
    ),
    reported(
        "default_transaction_read_only",
        "off",
        SettingKind::Bool,
        "Whether new transactions are read-only.",
    ),
    row("effective_cache_size", "524288", KILOBYTES, "Not used: rows are in memory."),
    row("enable_bitmapscan", "on", SettingKind::Bool, "Not used by the planner."),
    row("enable_hashagg", "on", SettingKind::Bool, "Not used by the planner."),
    row("enable_hashjoin", "on", SettingKind::Bool, "Enables the planner's use of hash joins."),
    row("enable_indexonlyscan", "on", SettingKind::Bool, "Enables the use of index-only scans."),
    row("enable_indexscan", "on", SettingKind::Bool, "Enables the planner's use of index scans."),
    row("enable_material", "on", SettingKind::Bool, "Not used by the planner."),
    row("enable_mergejoin", "on", SettingKind::Bool, "Not used by the planner."),
    row(
        "enable_nestloop",
        "on",
        SettingKind::Bool,
        "Enables the planner's use of nested loop joins.",
    ),
    row(
        "enable_seqscan",
        "on",
        SettingKind::Bool,
        "Enables the planner's use of sequential scans.",
    ),
    row("enable_sort", "on", SettingKind::Bool, "Not used by the planner."),
    row("escape_string_warning", "on", SettingKind::Bool, "Warns of backslashes in plain strings."),
    row(
        "extra_float_digits",
        "1",
        int(-15, 3),
        "Extra digits shown for floats; 1 or more selects the shortest exact form.",
    ),
    row(
        "follower_is_standby",
        "off",
        SettingKind::Bool,
        "Whether a session that starts on a follower acts as a read-only hot standby.",
    ),
    row(
        "force_parallel_mode",
        "off",
        SettingKind::Enum(&["off", "on", "regress"]),
        "Not used by the planner.",
    ),
    row(
        "forward",
        "on",
        SettingKind::Enum(&["on", "ro_to_rw", "off"]),
        "Whether a statement may involve any instances, one replica set, or only this instance.",
    ),
    row("from_collapse_limit", "8", int(1, i32::MAX as i64), "Not used by the planner."),
    row("geqo", "on", SettingKind::Bool, "Not used by the planner."),
    row(
        "idle_in_transaction_session_timeout",
        "0",
        MILLISECONDS,
        "Ends sessions idle in a transaction.",
    ),
    row("idle_session_timeout", "0", MILLISECONDS, "Ends sessions idle outside of a transaction."),
    reported(
        "in_hot_standby",
        "off",
        SettingKind::Fixed,
        "Whether the server is a read-only standby.",
    ),
    row("instance_memory", "0MB", SettingKind::Fixed, "The instance's memory limit, --memory."),
    reported("integer_datetimes", "on", SettingKind::Fixed, "Times are integers."),
    reported(
        "IntervalStyle",
        "postgres",
        SettingKind::Enum(&["postgres", "postgres_verbose", "sql_standard", "iso_8601"]),
        "Display format for intervals.",
    ),
    reported("is_superuser", "off", SettingKind::Fixed, "Whether the user is the superuser."),
    row("jit", "off", SettingKind::Bool, "Not used: nothing is compiled."),
    row("join_collapse_limit", "8", int(1, i32::MAX as i64), "Not used by the planner."),
    row("lc_collate", "C", SettingKind::Fixed, "Locale for the order of text."),
    row("lc_ctype", "C.UTF-8", SettingKind::Fixed, "Locale for character classification."),
    row("lc_messages", "C", SettingKind::Text, "Language of messages: English."),
    row("lc_monetary", "C", SettingKind::Locale, "Locale for monetary amounts."),
    row("lc_numeric", "C", SettingKind::Locale, "Locale for numbers."),
    row("lc_time", "C", SettingKind::Locale, "Locale for dates and times."),
    row("lock_timeout", "0", MILLISECONDS, "Maximum time to wait for a lock."),
    row("log_duration", "off", SettingKind::Bool, "Not used: see the server's log settings."),
    row(
        LOG_MIN_DURATION,
        "-1",
        SettingKind::Int { min: -1, max: i32::MAX as i64, unit: Unit::Milliseconds },
        "Duration from which a statement is logged as slow; -1 disables the log.",
    ),
    row(
        "log_statement",
        "none",
        SettingKind::Enum(&["none", "ddl", "mod", "all"]),
        "Which statements are written to the server log.",
    ),
    row(
        "maintenance_work_mem",
        "65536",
        KILOBYTES,
        "Not used: no statement needs maintenance memory.",
    ),
    row(
        "max_connections",
        "10000",
        SettingKind::Fixed,
        "Maximum number of connections per instance.",
    ),
    row("max_identifier_length", "63", SettingKind::Fixed, "Maximum identifier length in bytes."),
    row("max_index_keys", "32", SettingKind::Fixed, "Maximum number of columns in an index."),
    row("max_parallel_workers_per_gather", "0", int(0, 1024), "Not used by the planner."),
    row(
        "max_staleness",
        "0",
        SettingKind::Int { min: -1, max: i32::MAX as i64, unit: Unit::Milliseconds },
        "How far a follower that serves a read may lag: 0 for not at all, -1 for no limit.",
    ),
    row(
        "password_encryption",
        "scram-sha-256",
        SettingKind::Only { accepted: &["scram-sha-256"], canonical: "scram-sha-256" },
        "How new passwords are stored.",
    ),
    row("pg_stat_statements.max", "5000", SettingKind::Fixed, "Statements tracked per instance."),
    row(
        "pg_stat_statements.save",
        "off",
        SettingKind::Fixed,
        "Statistics do not survive a restart.",
    ),
    row(TRACK, "top", SettingKind::Enum(&["none", "top", "all"]), "Which statements are tracked."),
    row(
        "pg_stat_statements.track_planning",
        "off",
        SettingKind::Only { accepted: &["off", "false", "0", "no"], canonical: "off" },
        "Planning is not measured separately.",
    ),
    row(TRACK_UTILITY, "on", SettingKind::Bool, "Whether utility statements are tracked."),
    row(THRESHOLD_SETTINGS[0], "0.3", SettingKind::Fraction, "Threshold of the operator %."),
    row(THRESHOLD_SETTINGS[2], "0.5", SettingKind::Fraction, "Threshold of the operator <<%."),
    row(THRESHOLD_SETTINGS[1], "0.6", SettingKind::Fraction, "Threshold of the operator <%."),
    row(
        "pico_query_metadata",
        "off",
        SettingKind::Bool,
        "Sends drivers the distribution key of each statement that they prepare.",
    ),
    row(
        "pico_stmt_invalidation",
        "off",
        SettingKind::Bool,
        "Rejects a prepared statement whose distribution key has changed.",
    ),
    row(
        "plan_cache_mode",
        "auto",
        SettingKind::Enum(&["auto", "force_generic_plan", "force_custom_plan"]),
        "Not used: plans are generic.",
    ),
    row("plpgsql.check_asserts", "on", SettingKind::Bool, "Whether ASSERT checks its condition."),
    row("plpgsql.extra_errors", "none", NO_EXTRA_CHECKS, "There are no additional checks."),
    row("plpgsql.extra_warnings", "none", NO_EXTRA_CHECKS, "There are no additional checks."),
    row(
        "plpgsql.print_strict_params",
        "off",
        SettingKind::Bool,
        "Whether the errors of INTO STRICT show the parameters.",
    ),
    row(
        "plpgsql.variable_conflict",
        "error",
        SettingKind::Only { accepted: &["error"], canonical: "error" },
        "Ambiguous names are errors, except in routines with #variable_conflict.",
    ),
    row(
        "quote_all_identifiers",
        "off",
        SettingKind::Bool,
        "Makes quote_ident and format quote every identifier.",
    ),
    row("random_page_cost", "4", SettingKind::Float, "Not used by the planner."),
    row(
        "read_preference",
        "leader",
        SettingKind::Enum(&["leader", "replica", "any"]),
        "Which replicas serve queries and read-only transactions.",
    ),
    row("role", "none", SettingKind::Text, "The current role."),
    row(
        "routing_notices",
        "off",
        SettingKind::Bool,
        "Sends a notice for each statement that is forwarded or distributed.",
    ),
    row("row_security", "on", SettingKind::Bool, "Enable row security."),
    row(
        "search_path",
        "\"$user\", public",
        SettingKind::List,
        "Schemas searched for names without a schema.",
    ),
    row("seq_page_cost", "1", SettingKind::Float, "Not used by the planner."),
    reported("server_encoding", "UTF8", SettingKind::Fixed, "Encoding of the database."),
    reported(
        "server_version",
        SERVER_VERSION,
        SettingKind::Fixed,
        "Compatible PostgreSQL version.",
    ),
    row("server_version_num", "150000", SettingKind::Fixed, "Server version as an integer."),
    reported("session_authorization", "", SettingKind::Text, "The session user name."),
    row(
        "session_replication_role",
        "origin",
        SettingKind::Enum(&["origin", "replica", "local"]),
        "Selects the triggers that fire. The value replica also disables foreign keys.",
    ),
    reported(
        "standard_conforming_strings",
        "on",
        SettingKind::Bool,
        "Backslashes in plain strings are ordinary. If off, they are refused.",
    ),
    row("ssl", "off", SettingKind::Locked("cannot be changed now"), "Whether TLS is available."),
    row("statement_timeout", "0", MILLISECONDS, "Maximum duration of a statement."),
    row(
        "superuser_reserved_connections",
        "3",
        SettingKind::Locked("cannot be changed without restarting the server"),
        "Connections per instance that only superusers may use.",
    ),
    row("synchronize_seqscans", "on", SettingKind::Bool, "Not used by scans."),
    row(
        "synchronous_commit",
        "on",
        SettingKind::Enum(&["on", "off", "local", "remote_write", "remote_apply"]),
        "Requested durability; every commit is durable on a quorum.",
    ),
    row(
        "tcp_keepalives_count",
        "0",
        int(0, i32::MAX as i64),
        "Not used: see the server's settings.",
    ),
    row(
        "tcp_keepalives_idle",
        "0",
        int(0, i32::MAX as i64),
        "Not used: see the server's settings.",
    ),
    row(
        "tcp_keepalives_interval",
        "0",
        int(0, i32::MAX as i64),
        "Not used: see the server's settings.",
    ),
    row(
        "tcp_user_timeout",
        "0",
        MILLISECONDS,
        "Ends sessions whose client's machine does not respond; 0 means 100 seconds.",
    ),
    row(
        "temp_buffers",
        "8192",
        KILOBYTES,
        "Not used: temporary tables are stored like other tables.",
    ),
    row(
        TEMP_FILE_LIMIT,
        "-1",
        SettingKind::Int { min: -1, max: i32::MAX as i64, unit: Unit::Kilobytes },
        "Maximum size of a session's temporary files on one instance.",
    ),
    reported("TimeZone", "UTC", SettingKind::Zone, "Time zone of timestamps with time zone."),
    row(
        "transaction_deferrable",
        "off",
        SettingKind::Bool,
        "Whether a read-only transaction takes a cluster-wide snapshot at its first query.",
    ),
    row(
        "transaction_isolation",
        "serializable",
        ISOLATION,
        "Isolation of the current transaction.",
    ),
    row(
        "transaction_read_only",
        "off",
        SettingKind::Bool,
        "Whether the current transaction is read-only.",
    ),
    row("transaction_timeout", "0", MILLISECONDS, "Ends sessions whose transaction takes longer."),
    row(
        "transform_null_equals",
        "off",
        SettingKind::Only { accepted: &["off", "false", "0", "no"], canonical: "off" },
        "x = NULL is never true.",
    ),
    row("wal_level", "logical", SettingKind::Fixed, "Logical replication is always available."),
    row("wal_sender_timeout", "60000", MILLISECONDS, "Ends replication streams without replies."),
    row("work_mem", "4096", KILOBYTES, "Not used: statements are bounded by the server's memory."),
    row(
        "xmloption",
        "content",
        SettingKind::Enum(&["content", "document"]),
        "Not used: there is no xml.",
    ),
];
