//! Session settings (run-time parameters): `SET`, `SHOW`, `RESET` and `ParameterStatus` reporting.
//!
//! [`definitions`] lists each setting with its name, default and accepted values. A value comes
//! from the table's default, the startup packet or `SET`, in increasing order of precedence.
//! `RESET` restores the startup value. `SET LOCAL` lasts until the end of the transaction, and a
//! rollback reverts every `SET` made in the transaction.
//!
//! A value that PostgreSQL accepts but Basalt cannot honor is rejected with SQLSTATE 0A000 instead
//! of being ignored. The exception is an unsupported `client_encoding` in the startup packet,
//! because drivers send their host's encoding automatically. It produces a warning, and UTF8 stays
//! in effect and is reported to the client. Settings that only tune PostgreSQL's planner or storage
//! engine are accepted and shown, because no result depends on them.
//!
//! Names that contain a dot are custom settings for applications, and accept any text.
//! Once assigned, a custom setting exists for the rest of the session, with an empty default.

mod assignments;
pub(crate) mod audit;
mod changes;
mod custom;
mod definitions;
mod effective;
mod format4;
mod ignored;
mod memory_limit;
mod modes;
mod replicas;
mod routines;
mod system_view;
mod tracking;
mod transfer;
mod value;

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use basalt_base::format::FormatVersion;
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::roles::MEMORY_LIMIT_SETTING;
use basalt_cluster::homes::REPLICASETS_SETTING;
use basalt_cluster::parameters::LOG_MIN_DURATION;
use basalt_parser::{ForwardMode, SetScope};
use basalt_pgwire::Encoding;
use basalt_plan::cost::PlannerSettings;
use basalt_sysviews::virtual_table::SettingRow;
use basalt_types::FormatSettings;
use basalt_types::collation::DatabaseLocale;

use crate::follower_reads::{ReadPreference, Staleness};
use custom::{check_custom_name, check_custom_size, is_custom};
use definitions::{SETTINGS, Setting};

pub use assignments::Assignment;
pub use definitions::{SERVER_VERSION, TEMP_FILE_LIMIT};
pub use memory_limit::{memory_limit_scope_error, parse_memory_limit};
pub use routines::CallerSettings;
pub use tracking::{ClusterLogThreshold, TrackingSettings};
pub use value::split_list;

/// The value of the `role` setting after `SET ROLE NONE`.
pub const NO_ROLE: &str = "none";
/// The name of the setting that holds the session user.
pub const SESSION_AUTHORIZATION: &str = "session_authorization";
/// The name of the setting that shows whether the session acts as a hot standby.
const IN_HOT_STANDBY: &str = "in_hot_standby";

/// The session properties that are determined at login.
#[derive(Clone, Debug)]
pub struct LoginInfo<'a> {
    pub user: &'a str,
    pub superuser: bool,
}

/// The properties of an instance, which read-only settings show.
#[derive(Clone, Copy, Debug)]
pub struct InstanceSettings {
    pub memory_bytes: u64,
    pub connections: usize,
    pub has_tls: bool,
}

/// The settings of one session.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The user that logged in.
    user: String,
    /// Whether that user was a superuser, and so may change the session user.
    is_login_superuser: bool,
    /// Whether the current user is a superuser.
    superuser: bool,
    /// Whether the owner is a superuser, while code runs as the owner of a routine or another
    /// object. This overrides `superuser` in privilege checks, but `is_superuser` does not show it.
    owner_is_superuser: Option<bool>,
    /// Whether the settings belong to a statement that runs as the owner of an object, and so must
    /// not change its user.
    is_restricted: bool,
    /// Whether a `SECURITY DEFINER` routine is running, which must not change its user either.
    is_in_definer: bool,
    /// The values from the startup packet, keyed by index in the settings table.
    startup: BTreeMap<usize, String>,
    custom_startup: BTreeMap<String, String>,
    overrides: SettingOverrides,
    /// The `SET` values at the start of the current transaction. The transaction's modes come from
    /// their `default_transaction_*` entries, even if those change later.
    at_transaction_start: Option<Rc<SettingValues>>,
    /// The role, other than the session user, that `SET ROLE` may currently select.
    allowed_role: Option<String>,
    /// The renames of the session user and of the role since they were selected.
    renames: Option<Rc<[Rename; 2]>>,
    /// The values of the reported settings as last sent to the client.
    reported: Vec<String>,
    timeouts: Timeouts,
    temp_file_limit: Option<u64>,
    /// Whether `standard_conforming_strings` is off.
    has_escapes_in_strings: bool,
    routing: RoutingSettings,
    tracking: TrackingSettings,
    audit: audit::AuditSwitches,
    read_only: bool,
    is_read_committed: bool,
    is_repeatable_read: bool,
    is_replica_session: bool,
    planner: PlannerSettings,
    read_preference: ReadPreference,
    max_staleness: Staleness,
    is_hot_standby: bool,
    /// The locale of the session's database.
    locale: DatabaseLocale,
    /// The limits of the instance, or `None` outside a client's session.
    instance: Option<InstanceSettings>,
    /// The format of the cluster, whose instances must all accept the values.
    cluster_format: FormatVersion,
    /// Whether the session has applied its startup settings.
    has_started: bool,
    /// Whether the current transaction has run a query, which fixes its isolation level.
    has_queried: bool,
    /// Whether the current transaction has a savepoint, whose rollback would revert a change of the
    /// isolation level.
    has_savepoint: bool,
    style: FormatSettings,
    encoding: Encoding,
    /// Whether a setting has ever been reset to its startup value.
    has_reset: bool,
    /// A counter that increases with every change.
    version: u64,
    /// The latest list that [`Settings::has_changes`] has accepted. A rename or a change of the
    /// startup values must clear it.
    known_changes: RefCell<Option<changes::KnownChanges>>,
}

/// The name by which a role was selected, and its present name.
#[derive(Debug, PartialEq, Eq)]
struct Rename {
    selected: String,
    present: String,
}

/// The values assigned with `SET` and `SET LOCAL`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SettingOverrides {
    current: Rc<SettingValues>,
    /// The values that will apply after the transaction ends, if they differ from the current ones.
    after_transaction: Option<Rc<SettingValues>>,
    /// The names of all custom settings that have been set or reset. A rollback keeps them.
    custom_names: Rc<BTreeSet<String>>,
}

impl SettingOverrides {
    /// Returns whether `self` and `other` point to the same allocation for their current `SET`
    /// values, so that keeping both does not duplicate them.
    pub fn shares(&self, other: &SettingOverrides) -> bool {
        Rc::ptr_eq(&self.current, &other.current)
    }

    /// Returns the names of the settings that `self` and `other` do not assign the same value.
    pub fn differences<'a>(&'a self, other: &'a SettingOverrides) -> Vec<&'a str> {
        let mut names = Vec::new();
        for (first, second) in [(&self.current, &other.current), (&other.current, &self.current)] {
            for (at, value) in &first.builtin {
                if second.builtin.get(at) != Some(value) {
                    names.push(SETTINGS[*at].name);
                }
            }
            for (name, value) in &first.custom {
                if second.custom.get(name) != Some(value) {
                    names.push(name.as_str());
                }
            }
        }
        names
    }

    /// Returns the approximate size in bytes.
    pub fn bytes(&self) -> usize {
        self.current.custom_bytes() + self.current.builtin.values().map(String::len).sum::<usize>()
    }
}

impl SettingValues {
    fn custom_bytes(&self) -> usize {
        self.custom.iter().map(|(name, value)| name.len() + value.len()).sum()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct SettingValues {
    /// The values of built-in settings, keyed by index in the settings table.
    builtin: BTreeMap<usize, String>,
    custom: BTreeMap<String, String>,
}

/// The session's timeouts. `None` means no limit.
#[derive(Clone, Copy, Debug, Default)]
pub struct Timeouts {
    pub statement: Option<Duration>,
    pub lock: Option<Duration>,
    pub idle_in_transaction: Option<Duration>,
    pub idle_session: Option<Duration>,
    pub transaction: Option<Duration>,
    pub wal_sender: Option<Duration>,
    /// The value of `tcp_user_timeout`, for which `None` means the host's default.
    pub tcp_user: Option<Duration>,
}

/// The settings for shard-aware drivers.
#[derive(Clone, Copy, Debug, Default)]
pub struct RoutingSettings {
    pub forward: ForwardMode,
    /// The value of `pico_query_metadata`.
    pub sends_metadata: bool,
    /// The value of `pico_stmt_invalidation`.
    pub invalidates_statements: bool,
    /// The value of `routing_notices`.
    pub sends_notices: bool,
}

impl Settings {
    pub fn new(login: &LoginInfo<'_>) -> Settings {
        Settings {
            user: login.user.to_owned(),
            is_login_superuser: login.superuser,
            superuser: login.superuser,
            owner_is_superuser: None,
            is_restricted: false,
            is_in_definer: false,
            startup: BTreeMap::new(),
            custom_startup: BTreeMap::new(),
            overrides: SettingOverrides::default(),
            at_transaction_start: None,
            allowed_role: None,
            renames: None,
            reported: Vec::new(),
            timeouts: Timeouts::default(),
            temp_file_limit: None,
            has_escapes_in_strings: false,
            routing: RoutingSettings::default(),
            tracking: TrackingSettings::DEFAULT,
            audit: audit::AuditSwitches::DEFAULT,
            read_only: false,
            is_read_committed: false,
            is_repeatable_read: false,
            is_replica_session: false,
            planner: PlannerSettings::default(),
            read_preference: ReadPreference::Leader,
            max_staleness: Staleness::Strict,
            is_hot_standby: false,
            locale: DatabaseLocale::default(),
            instance: None,
            cluster_format: FormatVersion::CURRENT,
            has_started: false,
            has_queried: false,
            has_savepoint: false,
            style: FormatSettings::default(),
            encoding: Encoding::UTF8,
            has_reset: false,
            version: 0,
            known_changes: RefCell::default(),
        }
    }

    /// Applies a setting from the startup packet. Returns `Ok(Some(warning))` if the value was not
    /// applied but the connection may proceed.
    pub fn set_startup(&mut self, name: &str, text: &str) -> SqlResult<Option<SqlError>> {
        self.known_changes.take();
        if is_custom(name) {
            check_custom_name(name)?;
            self.custom_startup.insert(name.to_lowercase(), text.to_owned());
            return Ok(None);
        }
        let at = find(name)?;
        match self.check(at, &split_values(&SETTINGS[at], text)) {
            Ok(value) => self.startup.insert(at, value),
            Err(warning) if SETTINGS[at].name == "client_encoding" => {
                return Ok(Some(warning));
            }
            Err(error) => return Err(error),
        };
        self.refresh();
        Ok(None)
    }

    /// Executes `SET name = values` at session scope.
    pub fn set(&mut self, name: &str, values: &[String]) -> SqlResult<()> {
        self.set_for(SetScope::Session, name, values)
    }

    /// Assigns the argument list `values` to the setting `name`, for the session (`SET`) or only
    /// for the current transaction (`SET LOCAL`), depending on `scope`.
    pub fn set_for(&mut self, scope: SetScope, name: &str, values: &[String]) -> SqlResult<()> {
        if is_custom(name) {
            if self.has_started && name.eq_ignore_ascii_case(MEMORY_LIMIT_SETTING) {
                return Err(memory_limit_scope_error());
            }
            if self.has_started && name.eq_ignore_ascii_case(REPLICASETS_SETTING) {
                return Err(replicasets_scope_error());
            }
            let value = values.join(", ");
            check_custom_size(self.overrides.current.custom_bytes() + name.len() + value.len())?;
            self.define_custom(name)?;
            self.change(scope, |overrides| {
                overrides.custom.insert(name.to_lowercase(), value.clone());
            });
            return Ok(());
        }
        let at = find(name)?;
        // The `transaction_*` settings always apply to the current transaction only.
        let scope = if is_transaction_mode(name) { SetScope::Local } else { scope };
        self.check_privilege(name)?;
        let value = self.check(at, values)?;
        self.check_mode_change(at, &value)?;
        self.check_standby_change(at, &value)?;
        self.before_identity_change(scope, at)?;
        self.change(scope, |overrides| {
            overrides.builtin.insert(at, value.clone());
        });
        Ok(())
    }

    /// Returns whether `name` is that of a custom setting that does not exist yet.
    pub fn is_undefined(&self, name: &str) -> bool {
        is_custom(name) && self.show(name).is_err()
    }

    /// Fails with SQLSTATE 42704 if `name` is neither a setting nor the name of a custom one.
    pub(crate) fn check_name(name: &str) -> SqlResult<()> {
        if is_custom(name) { Ok(()) } else { find(name).map(drop) }
    }

    /// Defines the custom setting `name`. Fails with SQLSTATE 42602 if the name is invalid, or
    /// 54000 if the total length of the names would exceed `CUSTOM_BYTES_MAX`.
    pub(crate) fn define_custom(&mut self, name: &str) -> SqlResult<()> {
        let (names, name) = (&mut self.overrides.custom_names, name.to_lowercase());
        if !names.contains(&name) {
            check_custom_name(&name)?;
            check_custom_size(names.iter().map(String::len).sum::<usize>() + name.len())?;
            Rc::make_mut(names).insert(name);
        }
        Ok(())
    }

    /// Fails with SQLSTATE 42501 if only a superuser may change the setting `name`, and the current
    /// user is not one.
    pub fn check_privilege(&self, name: &str) -> SqlResult<()> {
        let superuser = self.owner_is_superuser.unwrap_or(self.superuser);
        let mut restricted = definitions::SUPERUSER_SETTINGS.iter().filter(|_| !superuser);
        let Some(name) = restricted.find(|known| known.eq_ignore_ascii_case(name)) else {
            return Ok(());
        };
        let message = format!("permission denied to set parameter \"{name}\"");
        Err(SqlError::new(SqlState::InsufficientPrivilege, message))
    }

    /// Validates the `SET` arguments `values` for the setting at index `at` of the settings table,
    /// and returns the canonical value to store.
    fn check(&self, at: usize, values: &[String]) -> SqlResult<String> {
        let value = value::check(&SETTINGS[at], values, &self.raw(at))?;
        self.check_format(SETTINGS[at].name)?;
        audit::check_value(SETTINGS[at].name, &value)?;
        let is_allowed =
            || value == NO_ROLE || value == self.user || Some(&value) == self.allowed_role.as_ref();
        if SETTINGS[at].name == "role" && !is_allowed() {
            return Err(SqlError::unsupported("SET ROLE to another role"));
        }
        if SETTINGS[at].name == definitions::TRACK && value == "all" {
            return Err(SqlError::unsupported("tracking of nested statements"));
        }
        let may_authorize = self.is_login_superuser || value == self.user;
        if SETTINGS[at].name == SESSION_AUTHORIZATION && !may_authorize {
            let message = format!("permission denied to set session authorization \"{value}\"");
            return Err(SqlError::new(SqlState::InsufficientPrivilege, message));
        }
        Ok(value)
    }

    /// Prepares a change of the setting at index `at` if it determines the current user. A change
    /// of the session user also ends `SET ROLE`. Fails with SQLSTATE 42501 if the settings are
    /// restricted.
    fn before_identity_change(&mut self, scope: SetScope, at: usize) -> SqlResult<()> {
        let name = SETTINGS[at].name;
        if self.has_fixed_user() && is_identity(name) {
            let place = if self.is_in_definer {
                "security-definer function"
            } else {
                "security-restricted operation"
            };
            let message = format!("cannot set parameter \"{name}\" within {place}");
            return Err(SqlError::new(SqlState::InsufficientPrivilege, message));
        }
        if name == SESSION_AUTHORIZATION {
            self.change(scope, |overrides| {
                overrides.builtin.insert(definitions::position("role"), NO_ROLE.to_owned());
            });
        }
        Ok(())
    }

    /// Returns a copy for a statement that runs as the owner of an object.
    pub fn restricted(&self, owner_is_superuser: bool) -> Settings {
        Settings {
            is_restricted: true,
            owner_is_superuser: Some(owner_is_superuser),
            ..self.clone()
        }
    }

    /// Returns the name of the user that logged in.
    pub fn login_user(&self) -> &str {
        &self.user
    }

    /// Returns the user selected with `SET SESSION AUTHORIZATION`, or the one that logged in.
    pub fn session_user(&self) -> &str {
        self.present_name(0, self.selected_session_user())
    }

    fn selected_session_user(&self) -> &str {
        let at = definitions::position(SESSION_AUTHORIZATION);
        let selected = self.overrides.current.builtin.get(&at).or_else(|| self.startup.get(&at));
        selected.unwrap_or(&self.user)
    }

    /// Fails with SQLSTATE 25001 if assigning `value` to the setting at index `at` would change the
    /// isolation level of a transaction, or make it writable, too late.
    fn check_mode_change(&self, at: usize, value: &str) -> SqlResult<()> {
        let message = match SETTINGS[at].name {
            _ if self.raw(at) == value => return Ok(()),
            "transaction_isolation" if self.has_queried => {
                "SET TRANSACTION ISOLATION LEVEL must be called before any query"
            }
            "transaction_isolation" if self.has_savepoint => {
                "SET TRANSACTION ISOLATION LEVEL must not be called in a subtransaction"
            }
            "transaction_read_only" if value == "off" && self.has_savepoint => {
                "cannot set transaction read-write mode inside a read-only transaction"
            }
            "transaction_read_only" if value == "off" && self.has_queried => {
                "transaction read-write mode must be set before any query"
            }
            _ => return Ok(()),
        };
        Err(SqlError::new(SqlState::ActiveSqlTransaction, message))
    }

    /// Records that the current transaction runs a query, which fixes its isolation level.
    pub fn record_query(&mut self) {
        self.has_queried = true;
    }

    /// Returns whether the current transaction has run a query.
    pub fn has_queried(&self) -> bool {
        self.has_queried
    }

    /// Records whether the current transaction has a savepoint, and returns whether it had one.
    pub fn set_has_savepoint(&mut self, has_savepoint: bool) -> bool {
        std::mem::replace(&mut self.has_savepoint, has_savepoint)
    }

    /// Allows `SET ROLE role` until another role is allowed. The caller must have checked that the
    /// user is a member of it.
    pub fn allow_role(&mut self, role: &str) {
        self.allowed_role = Some(role.to_owned());
    }

    /// Returns the role selected with `SET ROLE`, or `None` if the current user is the session
    /// user.
    pub fn role(&self) -> Option<&str> {
        self.selected_role().map(|role| self.present_name(1, role))
    }

    fn selected_role(&self) -> Option<&str> {
        let at = definitions::position("role");
        let selected = self.overrides.current.builtin.get(&at).or_else(|| self.startup.get(&at));
        selected.map(String::as_str).filter(|role| *role != NO_ROLE)
    }

    /// Records the present names of the session user and the current user. Another role can take
    /// the name by which one of them was selected, and must not be mistaken for it.
    pub(crate) fn follow_renames(&mut self, session_user: &str, current_user: &str) {
        if self.session_user() == session_user
            && self.role().is_none_or(|role| role == current_user)
        {
            return;
        }
        let role = self.selected_role().unwrap_or(current_user);
        let names = [(self.selected_session_user(), session_user), (role, current_user)];
        let rename = |(selected, present): (&str, &str)| Rename {
            selected: selected.to_owned(),
            present: present.to_owned(),
        };
        self.renames = Some(Rc::new(names.map(rename)));
        self.known_changes.take();
        self.mark_changed();
    }

    /// Returns the present name of the role `selected`, according to the rename at index `at`.
    fn present_name<'a>(&'a self, at: usize, selected: &'a str) -> &'a str {
        let rename = self.renames.as_ref().map(|renames| &renames[at]);
        rename
            .filter(|rename| rename.selected == selected)
            .map_or(selected, |rename| &rename.present)
    }

    /// Sets whether the current user is a superuser, which `is_superuser` shows.
    pub fn set_superuser(&mut self, superuser: bool) {
        self.superuser = superuser;
    }

    /// Sets the locale of the session's database, which `lc_collate` and `lc_ctype` show.
    pub fn set_locale(&mut self, locale: DatabaseLocale) {
        self.locale = locale;
    }

    /// Sets the values of `instance_memory`, `max_connections` and `ssl`.
    pub fn set_instance(&mut self, instance: InstanceSettings) {
        self.instance = Some(instance);
    }

    /// Returns the locale of the session's database.
    pub fn locale(&self) -> &DatabaseLocale {
        &self.locale
    }

    fn change(&mut self, scope: SetScope, change: impl Fn(&mut SettingValues)) {
        let SettingOverrides { current, after_transaction, .. } = &mut self.overrides;
        match (scope, &mut *after_transaction) {
            (SetScope::Local, None) => *after_transaction = Some(current.clone()),
            (SetScope::Session, Some(after_transaction)) => change(Rc::make_mut(after_transaction)),
            _ => {}
        }
        change(Rc::make_mut(current));
        self.refresh();
    }

    /// Returns a snapshot of the `SET` values, for restoring on rollback.
    pub fn overrides(&self) -> SettingOverrides {
        self.overrides.clone()
    }

    /// Starts a transaction, capturing the current defaults for its modes.
    pub fn begin_transaction(&mut self) {
        self.at_transaction_start = Some(self.overrides.current.clone());
    }

    /// Makes the custom settings that were defined after `earlier` unknown again, which a rollback
    /// does not.
    pub fn forget_names_since(&mut self, earlier: &SettingOverrides) {
        self.overrides.custom_names = earlier.custom_names.clone();
    }

    /// Restores the `SET` values saved at a savepoint.
    pub fn rollback_to_savepoint(&mut self, overrides: SettingOverrides) {
        let custom_names = self.overrides.custom_names.clone();
        self.restore(SettingOverrides { custom_names, ..overrides });
    }

    /// Restores `overrides` after an abandoned attempt of a statement. Unlike a rollback, this also
    /// removes the custom settings that the attempt created, so that a retry does not see them.
    pub fn restore(&mut self, overrides: SettingOverrides) {
        let changed = self.overrides.current != overrides.current;
        self.overrides = overrides;
        if changed {
            self.refresh();
        }
    }

    /// Ends a committed transaction, discarding its `SET LOCAL` values.
    pub fn end_transaction(&mut self) {
        let current = self
            .overrides
            .after_transaction
            .take()
            .unwrap_or_else(|| self.overrides.current.clone());
        let custom_names = self.overrides.custom_names.clone();
        self.leave_transaction(SettingOverrides { current, after_transaction: None, custom_names });
    }

    /// Ends a rolled-back transaction, restoring the `SET` values saved at its start.
    pub fn roll_back(&mut self, overrides: SettingOverrides) {
        self.leave_transaction(overrides);
    }

    fn leave_transaction(&mut self, overrides: SettingOverrides) {
        (self.has_queried, self.has_savepoint) = (false, false);
        let has_other_modes =
            self.at_transaction_start.take().is_some_and(|began| began != overrides.current);
        let changed = self.overrides.current != overrides.current;
        let custom_names = self.overrides.custom_names.clone();
        self.overrides = SettingOverrides { custom_names, ..overrides };
        if changed || has_other_modes {
            self.refresh();
        }
    }

    /// Assigns `text` to the setting `name` for the session or transaction `scope`. The value is a
    /// single string, as in `set_config`, and is split into elements if the setting is a list.
    pub fn set_text(&mut self, scope: SetScope, name: &str, text: &str) -> SqlResult<()> {
        let values = if is_custom(name) {
            vec![text.to_owned()]
        } else {
            split_values(&SETTINGS[find(name)?], text)
        };
        self.set_for(scope, name, &values)
    }

    /// Restores the default of the setting `name` for the session or transaction `scope`, as
    /// `RESET name` and `SET name = DEFAULT` do.
    pub fn reset(&mut self, scope: SetScope, name: &str) -> SqlResult<()> {
        self.has_reset = true;
        if is_custom(name) {
            self.define_custom(name)?;
            self.change(scope, |overrides| {
                overrides.custom.remove(&name.to_lowercase());
            });
            return Ok(());
        }
        let at = find(name)?;
        SETTINGS[at].check_changeable()?;
        self.check_privilege(name)?;
        if is_transaction_mode(SETTINGS[at].name) {
            self.check_mode_change(at, &self.default_mode(SETTINGS[at].name))?;
        }
        self.before_identity_change(scope, at)?;
        self.change(scope, |overrides| {
            overrides.builtin.remove(&at);
        });
        Ok(())
    }

    /// Executes `RESET ALL`, which resets everything except the user, the role and the transaction
    /// modes.
    pub fn reset_all(&mut self) {
        self.reset_matching(|name| !is_identity(name));
    }

    /// Resets the settings for `DISCARD ALL`, including the user and the role.
    pub fn discard(&mut self) {
        self.reset_matching(|_| true);
    }

    fn reset_matching(&mut self, is_reset: impl Fn(&str) -> bool) {
        self.has_reset = true;
        self.change(SetScope::Session, |overrides| {
            overrides.custom.clear();
            overrides.builtin.retain(|at, _| {
                let name = SETTINGS[*at].name;
                is_transaction_mode(name) || !is_reset(name)
            });
        });
    }

    /// Returns a setting's canonical name and its value as `SHOW` prints it. Fails with SQLSTATE
    /// 42704 if it is unknown.
    pub fn show<'a>(&'a self, name: &'a str) -> SqlResult<(&'a str, Cow<'a, str>)> {
        if is_custom(name) {
            let key = name.to_lowercase();
            let value =
                self.overrides.current.custom.get(&key).or_else(|| self.custom_startup.get(&key));
            return match value {
                Some(value) => Ok((name, Cow::Borrowed(value))),
                None if self.overrides.custom_names.contains(&key) => Ok((name, Cow::Borrowed(""))),
                // These always exist, and are empty unless the role or the database has a value.
                None if [MEMORY_LIMIT_SETTING, REPLICASETS_SETTING].contains(&key.as_str()) => {
                    Ok((name, Cow::Borrowed("")))
                }
                None => Err(unknown(name)),
            };
        }
        let at = find(name)?;
        Ok((SETTINGS[at].name, self.display_value(at)))
    }

    /// Iterates over the name, value and description of every built-in setting, sorted by name.
    pub fn all(&self) -> impl Iterator<Item = (&'static str, Cow<'_, str>, &'static str)> {
        SETTINGS.iter().enumerate().map(|(at, s)| (s.name, self.display_value(at), s.description))
    }

    /// Returns every built-in setting as a row of `pg_settings`.
    pub fn rows(&self) -> Vec<SettingRow> {
        let row = |(at, setting)| system_view::row(setting, &self.display_value(at));
        SETTINGS.iter().enumerate().map(row).collect()
    }

    /// Returns the settings that need a new `ParameterStatus` message, and marks them as reported.
    pub fn take_unreported(&mut self) -> Vec<(&'static str, String)> {
        let reported = (0..SETTINGS.len()).filter(|at| SETTINGS[*at].reported);
        let now: Vec<(usize, String)> =
            reported.map(|at| (at, self.display_value(at).into())).collect();
        let known = &self.reported;
        let updates = now.iter().enumerate().filter(|(k, (_, value))| known.get(*k) != Some(value));
        let updates = updates.map(|(_, (at, value))| (SETTINGS[*at].name, value.clone())).collect();
        self.reported = now.into_iter().map(|(_, value)| value).collect();
        updates
    }

    /// Returns the effective value of the setting at index `at` of the settings table. A number is
    /// in the setting's base unit, without the suffix that `SHOW` adds.
    fn raw(&self, at: usize) -> Cow<'_, str> {
        let setting = &SETTINGS[at];
        match (setting.name, self.instance) {
            ("instance_memory", Some(own)) => {
                return format!("{}MB", own.memory_bytes >> 20).into();
            }
            ("max_connections", Some(own)) => return own.connections.to_string().into(),
            ("ssl", Some(own)) if own.has_tls => return "on".into(),
            _ => {}
        }
        match setting.name {
            SESSION_AUTHORIZATION => return Cow::Borrowed(self.session_user()),
            LOG_MIN_DURATION => return Cow::Owned(self.tracking.threshold_ms().to_string()),
            "lc_collate" => return Cow::Borrowed(self.locale.lc_collate()),
            "lc_ctype" => return Cow::Borrowed(self.locale.lc_ctype()),
            "is_superuser" => return Cow::Borrowed(if self.superuser { "on" } else { "off" }),
            IN_HOT_STANDBY | "transaction_read_only" if self.is_hot_standby => {
                return Cow::Borrowed("on");
            }
            name if is_transaction_mode(name)
                && !self.overrides.current.builtin.contains_key(&at) =>
            {
                return self.default_mode(name);
            }
            _ => {}
        }
        self.value_in(&self.overrides.current, at)
    }

    /// Returns the value that the `transaction_*` setting `name` had when the transaction began.
    fn default_mode(&self, name: &str) -> Cow<'_, str> {
        let values = self.at_transaction_start.as_ref().unwrap_or(&self.overrides.current);
        self.value_in(values, definitions::position(&format!("default_{name}")))
    }

    fn value_in<'a>(&'a self, values: &'a SettingValues, at: usize) -> Cow<'a, str> {
        let overrides = values.builtin.get(&at).or_else(|| self.startup.get(&at));
        Cow::Borrowed(overrides.map_or(SETTINGS[at].default, |value| value.as_str()))
    }

    fn display_value(&self, at: usize) -> Cow<'_, str> {
        value::display(&SETTINGS[at], self.raw(at))
    }
}

/// Returns whether `name` is the setting of a transaction mode, which lasts only for the current
/// transaction.
pub fn is_transaction_mode(name: &str) -> bool {
    modes::MODES.iter().any(|mode| mode.eq_ignore_ascii_case(name))
}

/// Returns whether the setting with the canonical name `name` determines the current user.
fn is_identity(name: &str) -> bool {
    name == "role" || name == SESSION_AUTHORIZATION
}

/// Returns the index of a setting in the table. Fails with SQLSTATE 42704 if it is unknown.
fn find(name: &str) -> SqlResult<usize> {
    let found = SETTINGS.iter().position(|s| s.name.eq_ignore_ascii_case(name));
    found.ok_or_else(|| unknown(name))
}

/// Converts a single string to the argument list of `SET`, splitting it if the setting is a list.
fn split_values(setting: &Setting, text: &str) -> Vec<String> {
    match setting.kind {
        definitions::SettingKind::List => value::split_list(text),
        _ => vec![text.to_owned()],
    }
}

fn unknown(name: &str) -> SqlError {
    let message = format!("unrecognized configuration parameter \"{name}\"");
    let error = SqlError::new(SqlState::UndefinedObject, message);
    match basalt_cluster::parameters::find(name) {
        Ok(_) => error.with_hint(
            "This is a cluster parameter. See _pico_db_config, or use ALTER SYSTEM to change it.",
        ),
        Err(_) => error,
    }
}

/// Returns the error (SQLSTATE 55P02) for an attempt to spread a home for a session or a role.
pub fn replicasets_scope_error() -> SqlError {
    let message = format!("parameter \"{REPLICASETS_SETTING}\" can only be set for a database");
    SqlError::new(SqlState::CantChangeRuntimeParam, message)
}

impl Setting {
    /// Fails with SQLSTATE 55P02 if a session cannot change this setting.
    fn check_changeable(&self) -> SqlResult<()> {
        let reason = match self.kind {
            definitions::SettingKind::Fixed => "cannot be changed",
            definitions::SettingKind::Locked(reason) => reason,
            _ => return Ok(()),
        };
        let message = format!("parameter \"{}\" {reason}", self.name);
        Err(SqlError::new(SqlState::CantChangeRuntimeParam, message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use basalt_types::format_settings::DateStyle;

    fn settings() -> Settings {
        Settings::new(&LoginInfo { user: "bob", superuser: false })
    }

    /// Applies each `name = value` line and returns the resulting `SHOW` output or error.
    fn run(script: &[&str]) -> Vec<String> {
        let mut settings = settings();
        let mut one = |line: &&str| -> SqlResult<String> {
            let (name, value) = line.split_once(" = ").expect("name = value");
            let values: Vec<String> = value.split(", ").map(str::to_owned).collect();
            settings.set(name, &values)?;
            Ok(settings.show(name)?.1.into_owned())
        };
        script.iter().map(|line| one(line).unwrap_or_else(|e| e.to_string())).collect()
    }

    #[test]
    fn changed_values_reproduce_the_settings_in_another_session() {
        let mut source = settings();
        source.set_startup("application_name", "psql").unwrap();
        source.set_startup("my.start", "x, y").unwrap();
        source.set("search_path", &["a b".into(), "$user".into(), "c\"d".into()]).unwrap();
        source.set("statement_timeout", &["1500".into()]).unwrap();
        source.set("application_name", &["it's mine".into()]).unwrap();
        source.set("my.own", &["a, 'b'".into()]).unwrap();
        let mut destination = settings();
        for (name, value) in source.changed() {
            destination.set_text(SetScope::Session, &name, &value).unwrap();
        }
        assert!(source.all().eq(destination.all()));
        assert_eq!(source.search_path(), destination.search_path());
        for name in ["my.start", "my.own"] {
            assert_eq!(source.show(name).unwrap(), destination.show(name).unwrap());
        }
    }

    #[test]
    fn values_are_checked_and_shown_as_postgresql_does() {
        let script = [
            ("statement_timeout = 30000", "30s"),
            ("statement_timeout = 90s", "90s"),
            ("statement_timeout = 2min", "2min"),
            ("statement_timeout = 1500", "1500ms"),
            ("statement_timeout = 1.5s", "1500ms"),
            ("statement_timeout = 0", "0"),
            (
                "statement_timeout = -1",
                "-1 ms is outside the valid range for parameter \"statement_timeout\" (0 .. 2147483647) (SQLSTATE 22023)",
            ),
            (
                "statement_timeout = soon",
                "invalid value for parameter \"statement_timeout\": \"soon\" (SQLSTATE 22023)",
            ),
            ("work_mem = 65536", "64MB"),
            ("work_mem = 1GB", "1GB"),
            ("client_encoding = utf-8", "UTF8"),
            ("client_encoding = 'Utf_8'", "UTF8"),
            ("client_encoding = sql-ascii", "SQL_ASCII"),
            ("client_encoding = latin-1", "LATIN1"),
            (
                "client_encoding = johab",
                "client_encoding \"johab\" is not supported (SQLSTATE 0A000)",
            ),
            (
                "client_encoding = klingon",
                "invalid value for parameter \"client_encoding\": \"klingon\" (SQLSTATE 22023)",
            ),
            ("datestyle = ISO", "ISO, MDY"),
            ("datestyle = iso, mdy", "ISO, MDY"),
            ("datestyle = German", "German, DMY"),
            ("datestyle = sql", "SQL, DMY"),
            ("datestyle = Postgres, US", "Postgres, MDY"),
            (
                "datestyle = ISO, SQL",
                "invalid value for parameter \"DateStyle\": \"ISO, SQL\" (SQLSTATE 22023)",
            ),
            ("timezone = utc", "UTC"),
            ("timezone = europe/berlin", "Europe/Berlin"),
            ("timezone = -7", "<-07>+07"),
            ("timezone = 5.5", "<+05:30>-05:30"),
            ("timezone = interval '+02:00'", "<+02>-02"),
            (
                "timezone = Europe/Nowhere",
                "invalid value for parameter \"TimeZone\": \"Europe/Nowhere\" (SQLSTATE 22023)",
            ),
            (
                "port = 1",
                "parameter \"port\" cannot be changed without restarting the server (SQLSTATE 55P02)",
            ),
            ("standard_conforming_strings = t", "on"),
            ("standard_conforming_strings = off", "off"),
            (
                "row_security = maybe",
                "parameter \"row_security\" requires a Boolean value (SQLSTATE 22023)",
            ),
            (
                "client_min_messages = x",
                "invalid value for parameter \"client_min_messages\": \"x\" (SQLSTATE 22023)",
            ),
            ("search_path = app, public", "app, public"),
            ("search_path = My Schema", "\"My Schema\""),
            (
                "server_version = 16",
                "parameter \"server_version\" cannot be changed (SQLSTATE 55P02)",
            ),
            ("nonsense = 1", "unrecognized configuration parameter \"nonsense\" (SQLSTATE 42704)"),
            ("my.own = a, b", "a, b"),
            ("role = none", "none"),
            ("role = alice", "SET ROLE to another role is not supported (SQLSTATE 0A000)"),
        ];
        let lines: Vec<&str> = script.iter().map(|(line, _)| *line).collect();
        let expected: Vec<&str> = script.iter().map(|(_, shown)| *shown).collect();
        assert_eq!(run(&lines), expected);
    }

    #[test]
    fn reset_restores_the_startup_value() {
        let mut settings = settings();
        assert_eq!(settings.set_startup("application_name", "app"), Ok(None));
        settings.set("application_name", &["other".into()]).unwrap();
        assert_eq!(settings.show("application_name").unwrap().1, "other");
        settings.reset(SetScope::Session, "application_name").unwrap();
        assert_eq!(settings.show("application_name").unwrap().1, "app");
        settings.set("a.b", &["1".into()]).unwrap();
        settings.reset_all();
        assert_eq!(settings.show("a.b").unwrap().1, "");
    }

    #[test]
    fn startup_packet_sets_date_formats() {
        let mut settings = settings();
        assert_eq!(settings.set_startup("TimeZone", "Europe/Berlin"), Ok(None));
        assert_eq!(settings.set_startup("DateStyle", "German"), Ok(None));
        assert_eq!(settings.text_style().zone.name(), "Europe/Berlin");
        assert_eq!(settings.text_style().date_style, DateStyle::German);
        assert!(settings.set_startup("TimeZone", "nowhere").is_err());
    }

    #[test]
    fn unsupported_startup_encoding_is_a_warning() {
        let mut settings = settings();
        assert!(settings.set_startup("client_encoding", "JOHAB").unwrap().is_some());
        assert_eq!(settings.show("client_encoding").unwrap().1, "UTF8");
        assert_eq!(settings.set_startup("client_encoding", "'utf-8'"), Ok(None));
        assert_eq!(settings.show("client_encoding").unwrap().1, "UTF8");
        assert_eq!(settings.set_startup("client_encoding", "SQL_ASCII"), Ok(None));
        assert_eq!(settings.show("client_encoding").unwrap().1, "SQL_ASCII");
    }

    #[test]
    fn changes_are_reported_once() {
        let mut settings = settings();
        let names: Vec<&str> = settings.take_unreported().iter().map(|(name, _)| *name).collect();
        let expected = [
            "application_name",
            "client_encoding",
            "DateStyle",
            "default_transaction_read_only",
            "in_hot_standby",
            "integer_datetimes",
            "IntervalStyle",
            "is_superuser",
            "server_encoding",
            "server_version",
            "session_authorization",
            "standard_conforming_strings",
            "TimeZone",
        ];
        assert_eq!(names, expected);
        assert_eq!(settings.take_unreported(), []);
        settings.set("application_name", &["x".into()]).unwrap();
        settings.set("work_mem", &["1MB".into()]).unwrap();
        assert_eq!(settings.take_unreported(), [("application_name", "x".to_owned())]);
    }

    #[test]
    fn statements_see_their_settings() {
        let mut settings = settings();
        assert_eq!(settings.search_path(), ["$user", "public"]);
        settings.set("search_path", &["a\"b".into(), "c,d".into()]).unwrap();
        assert_eq!(settings.search_path(), ["a\"b", "c,d"]);
        settings.set("statement_timeout", &["1s".into()]).unwrap();
        assert_eq!(settings.timeouts().statement, Some(Duration::from_secs(1)));
        settings.set("default_transaction_read_only", &["on".into()]).unwrap();
        assert!(settings.read_only());
    }

    #[test]
    fn startup_list_values_are_split() {
        let mut settings = settings();
        assert_eq!(settings.set_startup("search_path", "App, \"B c\""), Ok(None));
        assert_eq!(settings.search_path(), ["app", "B c"]);
    }

    #[test]
    fn table_is_sorted_and_defaults_are_valid() {
        let lower = |s: &Setting| s.name.to_lowercase();
        assert!(SETTINGS.is_sorted_by(|a, b| lower(a) < lower(b)));
        for setting in SETTINGS.iter() {
            if setting.check_changeable().is_ok() && !setting.default.is_empty() {
                let values = split_values(setting, setting.default);
                let checked = value::check(setting, &values, setting.default);
                assert_eq!(checked.as_deref(), Ok(setting.default), "{}", setting.name);
            }
        }
    }
}
