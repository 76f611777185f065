//! The values in effect as a session uses them. Those that every statement needs are parsed once
//! after each change.

use std::collections::BTreeSet;
use std::time::Duration;

use basalt_base::{SqlError, SqlResult};
use basalt_parser::ForwardMode;
use basalt_pgwire::Encoding;
use basalt_plan::cost::PlannerSettings;
use basalt_planner::bind::{TEMPORARY_PREFIX, TEMPORARY_SCHEMA};
use basalt_types::FormatSettings;

use super::{RoutingSettings, Settings, Timeouts, definitions, value};

impl Settings {
    /// Returns the values of `statement_timeout`, `lock_timeout` and the other time limits.
    pub fn timeouts(&self) -> Timeouts {
        self.timeouts
    }

    /// Returns the value of `temp_file_limit` in bytes, or `None` if there is no limit.
    #[inline]
    pub fn temp_file_limit(&self) -> Option<u64> {
        self.temp_file_limit
    }

    /// Fails with `0A000` if the statement `sql` has a backslash whose meaning the current value of
    /// `standard_conforming_strings` would change. Old dumps turn that setting off, but rarely need
    /// to.
    pub fn check_backslashes(&self, sql: &str) -> SqlResult<()> {
        if !self.has_escapes_in_strings {
            return Ok(());
        }
        // The body of a function can contain strings too.
        let is_affected = |token: &str| token.starts_with(['\'', '$']) && token.contains('\\');
        if basalt_parser::split::lexemes(sql).any(is_affected) {
            let feature = "a backslash in a string while standard_conforming_strings is off";
            return Err(SqlError::unsupported(feature).with_hint("Use the syntax E'...'."));
        }
        Ok(())
    }

    /// Returns the settings for shard-aware drivers.
    pub fn routing(&self) -> RoutingSettings {
        self.routing
    }

    /// Returns whether a setting has been reset. A copy that was made from [`Settings::changed`]
    /// lacks the startup values for that.
    pub fn has_reset(&self) -> bool {
        self.has_reset
    }

    /// Returns a counter that increases whenever a setting changes.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Returns whether the current transaction is read-only.
    pub fn read_only(&self) -> bool {
        self.read_only
    }

    /// Returns whether the current transaction, or a statement outside of one, runs at READ
    /// COMMITTED. This includes READ UNCOMMITTED.
    pub fn is_read_committed(&self) -> bool {
        self.is_read_committed
    }

    /// Returns whether the current transaction runs at REPEATABLE READ. Once it writes or locks
    /// rows, it continues as a serializable one.
    pub fn is_repeatable_read(&self) -> bool {
        self.is_repeatable_read
    }

    /// Returns whether the transaction is serializable and `READ ONLY`. It then reads one global
    /// snapshot, so that concurrent writes cannot make it fail.
    pub fn requires_snapshot(&self) -> bool {
        self.read_only && !self.is_read_committed
    }

    /// Returns whether the current transaction is `DEFERRABLE`.
    pub fn is_deferrable(&self) -> bool {
        self.raw(definitions::position("transaction_deferrable")) == "on"
    }

    /// Returns the engine that `default_table_access_method` selects.
    pub fn default_engine(&self) -> Option<basalt_types::schema::Engine> {
        let name = self.raw(definitions::position("default_table_access_method"));
        basalt_types::schema::Engine::from_access_method(&name)
    }

    /// Returns whether `session_replication_role` is `replica`.
    pub fn is_replica_session(&self) -> bool {
        self.is_replica_session
    }

    /// Returns the `enable_*` settings that the optimizer uses.
    pub fn planner(&self) -> PlannerSettings {
        self.planner
    }

    /// Returns the value of `check_function_bodies`.
    pub fn checks_function_bodies(&self) -> bool {
        self.raw(definitions::position("check_function_bodies")) == "on"
    }

    /// Returns the value of `row_security`.
    pub fn allows_row_security(&self) -> bool {
        self.raw(definitions::position("row_security")) == "on"
    }

    /// Returns the lowest severity to send according to `client_min_messages`: 0 for notices, 1 for
    /// warnings, 2 for errors.
    pub fn min_notice_level(&self) -> usize {
        match &*self.raw(definitions::position("client_min_messages")) {
            "warning" => 1,
            "error" => 2,
            _ => 0,
        }
    }

    /// Returns the settings that control the text input and output of values.
    pub fn text_style(&self) -> &FormatSettings {
        &self.style
    }

    /// Returns the client encoding.
    pub fn client_encoding(&self) -> Encoding {
        self.encoding
    }

    /// Returns the schemas to search when `user` is the current user, without duplicates.
    ///
    /// The only temporary schema among them is `temporary`, the session's own. It precedes the
    /// entry `pg_temp`, or comes first if there is none. A `SECURITY DEFINER` routine lists
    /// `pg_temp` last, so that its caller cannot shadow its tables.
    pub fn expanded_search_path(&self, user: &str, temporary: Option<&str>) -> Vec<String> {
        let listed = self.search_path().into_iter();
        let mut path: Vec<String> =
            listed.map(|name| if name == "$user" { user.to_owned() } else { name }).collect();
        let mut seen = BTreeSet::new();
        path.retain(|name| !name.starts_with(TEMPORARY_PREFIX) && seen.insert(name.clone()));
        let at = path.iter().position(|name| name == TEMPORARY_SCHEMA).unwrap_or(0);
        path.splice(at..at, temporary.map(str::to_owned));
        path
    }

    /// Returns the unquoted schema names of `search_path`, in order. `$user` is not expanded.
    pub fn search_path(&self) -> Vec<String> {
        value::split_list(&self.raw(definitions::position("search_path")))
    }

    /// Recomputes the cached values that statements use, and increments the version.
    pub(super) fn refresh(&mut self) {
        let timeout = |name: &str| {
            let millis = self.raw(definitions::position(name)).parse::<u64>().unwrap_or(0);
            (millis > 0).then(|| Duration::from_millis(millis))
        };
        let timeouts = Timeouts {
            statement: timeout("statement_timeout"),
            lock: timeout("lock_timeout"),
            idle_in_transaction: timeout("idle_in_transaction_session_timeout"),
            idle_session: timeout("idle_session_timeout"),
            transaction: timeout("transaction_timeout"),
            wal_sender: timeout("wal_sender_timeout"),
            tcp_user: timeout("tcp_user_timeout"),
        };
        let read_only = self.raw(definitions::position("transaction_read_only")) == "on";
        let isolation = self.raw(definitions::position("transaction_isolation"));
        let is_read_committed = matches!(&*isolation, "read committed" | "read uncommitted");
        let is_repeatable_read = isolation == "repeatable read";
        let encoding = Encoding::from_name(&self.raw(definitions::position("client_encoding")));
        let encoding = encoding.unwrap_or(Encoding::UTF8);
        let style = value::text_style(|name| self.raw(definitions::position(name)));
        let is_on = |name: &str| self.raw(definitions::position(name)) == "on";
        let forward = ForwardMode::from_name(&self.raw(definitions::position("forward")));
        let planner = PlannerSettings {
            enable_seqscan: is_on("enable_seqscan"),
            enable_indexscan: is_on("enable_indexscan"),
            enable_indexonlyscan: is_on("enable_indexonlyscan"),
            enable_hashjoin: is_on("enable_hashjoin"),
            enable_nestloop: is_on("enable_nestloop"),
        };
        self.routing = RoutingSettings {
            forward: forward.unwrap_or_default(),
            sends_metadata: is_on("pico_query_metadata"),
            invalidates_statements: is_on("pico_stmt_invalidation"),
            sends_notices: is_on("routing_notices"),
        };
        self.planner = planner;
        self.version += 1;
        self.timeouts = timeouts;
        let kilobytes = self.raw(definitions::position(definitions::TEMP_FILE_LIMIT)).parse().ok();
        self.temp_file_limit = kilobytes.map(|kilobytes: u64| kilobytes << 10);
        self.has_escapes_in_strings =
            self.raw(definitions::position("standard_conforming_strings")) == "off";
        self.read_only = read_only;
        (self.is_read_committed, self.is_repeatable_read) = (is_read_committed, is_repeatable_read);
        self.is_replica_session =
            self.raw(definitions::position(definitions::REPLICATION_ROLE)) == "replica";
        self.style = style;
        self.encoding = encoding;
        self.refresh_replica_settings();
        self.refresh_tracking();
        self.refresh_audit();
    }
}
