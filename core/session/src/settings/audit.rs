//! The settings of the [statement audit](crate::statement_audit): those of pgaudit,
//! `log_statement` and `log_min_changed_rows`.

use std::sync::LazyLock;

use basalt_base::{SqlError, SqlResult, SqlState};

use super::Settings;
use super::definitions::{Setting, SettingKind, int, position, row};
use crate::audit::AuditClass;

const CLASSES: &str = "pgaudit.log";
const ROLE: &str = "pgaudit.role";
const LOG_STATEMENT: &str = "log_statement";
const CHANGED_ROWS_MIN: &str = "log_min_changed_rows";

const OFF: SettingKind =
    SettingKind::Only { accepted: &["off", "false", "0", "no"], canonical: "off" };
const LEVELS: SettingKind = SettingKind::Enum(&[
    "debug5", "debug4", "debug3", "debug2", "debug1", "info", "notice", "warning", "log",
]);

#[rustfmt::skip]
pub(super) static AUDIT_SETTINGS: &[Setting] = &[
    row(CHANGED_ROWS_MIN, "1000", int(-1, i32::MAX as i64), "Number of updated or deleted rows from which a statement is logged; -1 disables the log."),
    row(CLASSES, "none", SettingKind::Text, "Classes of statements that are audited."),
    row("pgaudit.log_catalog", "on", SettingKind::Bool, "Audits statements that use only system catalogs."),
    row("pgaudit.log_client", "off", OFF, "Audit records are not sent to the client."),
    row("pgaudit.log_level", "log", LEVELS, "Not used: audit records are not sent to the client."),
    row("pgaudit.log_parameter", "off", SettingKind::Bool, "Logs the constants and parameters of queries and data changes."),
    row("pgaudit.log_parameter_max_size", "0", int(0, (1 << 30) - 1), "Size in bytes above which a parameter is not logged; 0 disables the limit."),
    row("pgaudit.log_relation", "off", SettingKind::Bool, "Writes an audit record for each relation of a statement."),
    row("pgaudit.log_rows", "off", SettingKind::Bool, "Writes audit records after the statement, with its number of rows."),
    row("pgaudit.log_statement", "on", SettingKind::Bool, "Includes the statement in audit records."),
    row("pgaudit.log_statement_once", "off", SettingKind::Bool, "Includes the statement only in its first audit record."),
    row(ROLE, "", SettingKind::Text, "Role whose privileges select the relations and columns that are audited."),
];

/// The part of the settings that every statement consults.
#[derive(Clone, Copy, Debug)]
pub struct AuditSwitches {
    /// Whether `pgaudit.log`, `pgaudit.role` or `log_statement` may select a statement.
    pub is_on: bool,
    /// The value of `log_min_changed_rows`, or `u64::MAX` if that is disabled.
    pub changed_rows_min: u64,
}

impl AuditSwitches {
    pub(super) const DEFAULT: AuditSwitches =
        AuditSwitches { is_on: false, changed_rows_min: 1_000 };
}

/// A set of audit classes.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClassSet(u8);

impl ClassSet {
    fn of(classes: &[AuditClass]) -> ClassSet {
        ClassSet(classes.iter().fold(0, |bits, class| bits | 1 << *class as u8))
    }

    pub fn contains(self, class: AuditClass) -> bool {
        self.0 & ClassSet::of(&[class]).0 != 0
    }

    /// Parses a value of `pgaudit.log`, such as `all, -misc`. Returns `None` for an unknown class.
    fn parse(text: &str) -> Option<ClassSet> {
        use AuditClass::{Ddl, Function, Misc, MiscSet, Read, Role, Write};
        let mut bits = 0;
        for word in text.split(',').map(str::trim).filter(|_| !text.trim().is_empty()) {
            let name = word.strip_prefix('-').unwrap_or(word);
            let named = ClassSet::of(match name.to_ascii_lowercase().as_str() {
                "none" => &[],
                "all" => &[Read, Write, Function, Role, Ddl, Misc, MiscSet],
                "read" => &[Read],
                "write" => &[Write],
                "function" => &[Function],
                "role" => &[Role],
                "ddl" => &[Ddl],
                "misc" => &[Misc, MiscSet],
                "misc_set" => &[MiscSet],
                _ => return None,
            });
            bits = if word.starts_with('-') { bits & !named.0 } else { bits | named.0 };
        }
        Some(ClassSet(bits))
    }
}

/// The settings that determine the records of a statement.
#[derive(Debug)]
pub struct AuditSettings {
    pub classes: ClassSet,
    /// The classes that `log_statement` selects.
    pub logged_classes: ClassSet,
    /// The name of the role for the audit of objects, or the empty string for none.
    pub role: String,
    pub logs_catalog: bool,
    pub logs_relations: bool,
    pub logs_rows: bool,
    /// The maximum size of a logged parameter in bytes, or `None` if no values are logged.
    pub parameter_bytes_max: Option<usize>,
    /// The number of a statement's first records that have its text.
    pub records_with_text: usize,
}

/// Fails with `22023` if `name` is `pgaudit.log` and `value` is not a list of classes.
pub(super) fn check_value(name: &str, value: &str) -> SqlResult<()> {
    if name != CLASSES || ClassSet::parse(value).is_some() {
        return Ok(());
    }
    let message = format!("invalid value for parameter \"{name}\": \"{value}\"");
    Err(SqlError::new(SqlState::InvalidParameterValue, message).with_hint(
        "Use none, all, or a list of read, write, function, role, ddl, misc and misc_set.",
    ))
}

impl Settings {
    #[inline]
    pub fn audit_switches(&self) -> AuditSwitches {
        self.audit
    }

    /// Returns whether `log_statement` is `all`.
    pub fn logs_all_statements(&self) -> bool {
        self.audit.is_on && self.raw(position(LOG_STATEMENT)) == "all"
    }

    pub(crate) fn audit_settings(&self) -> AuditSettings {
        let value = |name: &str| self.raw(position(name));
        let is_on = |name: &str| value(name) == "on";
        let logged = match &*value(LOG_STATEMENT) {
            "ddl" => "ddl, role",
            "mod" => "ddl, role, write",
            "all" => "all",
            _ => "none",
        };
        let size = value("pgaudit.log_parameter_max_size").parse().ok().filter(|size| *size > 0);
        AuditSettings {
            classes: ClassSet::parse(&value(CLASSES)).unwrap_or_default(),
            logged_classes: ClassSet::parse(logged).unwrap_or_default(),
            role: value(ROLE).into_owned(),
            logs_catalog: is_on("pgaudit.log_catalog"),
            logs_relations: is_on("pgaudit.log_relation"),
            logs_rows: is_on("pgaudit.log_rows"),
            parameter_bytes_max: is_on("pgaudit.log_parameter")
                .then_some(size.unwrap_or(usize::MAX)),
            records_with_text: match is_on("pgaudit.log_statement") {
                true if is_on("pgaudit.log_statement_once") => 1,
                true => usize::MAX,
                false => 0,
            },
        }
    }

    pub(super) fn refresh_audit(&mut self) {
        static POSITIONS: LazyLock<[usize; 4]> =
            LazyLock::new(|| [CLASSES, LOG_STATEMENT, ROLE, CHANGED_ROWS_MIN].map(position));
        let [classes, logged, role, rows] = POSITIONS
            .map(|at| self.overrides.current.builtin.get(&at).or_else(|| self.startup.get(&at)));
        let rows = rows.map(|value| value.parse().unwrap_or(u64::MAX));
        self.audit = AuditSwitches {
            is_on: [classes, logged].into_iter().flatten().any(|value| value != "none")
                || role.is_some_and(|name| !name.is_empty()),
            changed_rows_min: rows.unwrap_or(AuditSwitches::DEFAULT.changed_rows_min),
        };
    }
}
