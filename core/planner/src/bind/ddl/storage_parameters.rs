//! The storage parameters in `CREATE TABLE … WITH (…)` and `ALTER TABLE … SET (…)`.
//!
//! Three parameters are an alternative spelling of the `DISTRIBUTED` clause. They exist because
//! pg_dump knows nothing of that clause but reproduces `pg_class.reloptions`:
//!
//! ```text
//!   WITH (distributed_by = 'a, b', tier = 'hot')      DISTRIBUTED BY (a, b) IN TIER hot
//!   WITH (distributed_globally = true)                DISTRIBUTED GLOBALLY
//! ```
//!
//! `expires_at` sets the table's [expiry](super::expiry), which `expiry_paused` suspends.
//! `row_versions` gives it the [column](ColumnDef::ROW_VERSION) behind `xmin`.
//!
//! PostgreSQL's own parameters tune its heap and autovacuum, so they are only recorded. Any other
//! name is rejected, so that a misspelled parameter cannot silently select the default
//! distribution.

use basalt_ast::Ident;
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::ddl::{AddedColumn, CreateTableRequest, TableAlteration};
use basalt_parser::{DistributedClause, ParameterChange, StorageParameter, parse_names};
use basalt_types::index_options::{HEAP, RelationOption, check_parameters, is_heap_parameter};
use basalt_types::schema::{ColumnDef, Expiry, TableDef};
use basalt_types::{Datum, SqlType, text_format};

use super::DdlBinder;

/// The parameters that select a distribution.
const DISTRIBUTION: [&str; 3] = ["distributed_by", "distributed_globally", "tier"];

const ROW_VERSIONS: &str = "row_versions";

/// Returns the distribution that the storage `parameters` select, or `None` if they do not mention
/// one. Fails with 22023 for a repeated or conflicting one.
pub(super) fn distribution(
    parameters: &[StorageParameter],
) -> SqlResult<Option<DistributedClause>> {
    let (mut columns, mut globally, mut tier) = (None, None, None);
    for (name, value) in parameters {
        let slot = match name.as_str() {
            "distributed_by" => &mut columns,
            "distributed_globally" => &mut globally,
            "tier" => &mut tier,
            _ => continue,
        };
        if slot.replace(value.clone()).is_some() {
            return Err(invalid(format!("parameter \"{name}\" specified more than once")));
        }
    }
    let is_global = globally
        .as_deref()
        .map_or(Ok(false), |text| parse_boolean("distributed_globally", text))?;
    match (is_global, columns.is_some() || tier.is_some()) {
        (false, false) => Ok(None),
        (true, false) => Ok(Some(DistributedClause::Globally)),
        (true, true) => Err(conflicting_distributions()),
        (false, true) => {
            let columns = columns.as_deref().map_or(Ok(Vec::new()), parse_columns)?;
            Ok(Some(DistributedClause::By { columns, tier }))
        }
    }
}

/// Returns the 22023 error for a table whose distribution is given in more than one way.
pub(super) fn conflicting_distributions() -> SqlError {
    invalid("table distribution specified more than once".to_owned())
}

/// Returns those `parameters` of a table that belong to PostgreSQL's heap. A table that
/// `is_partitioned` can have none.
///
/// # Errors
/// `22023` for a parameter that is unknown, repeated or out of range.
pub(super) fn heap_options(
    parameters: &[StorageParameter],
    is_partitioned: bool,
) -> SqlResult<Vec<RelationOption>> {
    let (mut own, mut toast) = (Vec::new(), Vec::new());
    for (name, value) in parameters.iter().filter(|(name, _)| !has_effect(name)) {
        let option = |name: &str| RelationOption { name: name.to_owned(), value: value.clone() };
        match name.strip_prefix("toast.") {
            Some(name) => toast.push(option(name)),
            None if name == "oids" => {}
            None => own.push(option(name)),
        }
    }
    // There is no TOAST table to record its parameters.
    check_parameters(&toast, HEAP)?;
    // Unlike Basalt's other parameters, these two are recorded as they are written.
    for option in own.iter().filter(|option| option.name == Expiry::PAUSED) {
        parse_boolean(&option.name, &option.value)?;
    }
    let others = own.iter().filter(|option| {
        option.name != Expiry::PAUSED && (option.name != ROW_VERSIONS || is_partitioned)
    });
    check_parameters(&Vec::from_iter(others.cloned()), if is_partitioned { "" } else { HEAP })?;
    Ok(own)
}

/// Fails with 0A000 if one of the `parameters` of a materialized view applies only to tables.
pub(super) fn check_view_parameters(parameters: &[StorageParameter]) -> SqlResult<()> {
    match parameters.iter().find(|(name, _)| has_effect(name) || name == ROW_VERSIONS) {
        Some((name, _)) => {
            Err(SqlError::unsupported(format!("\"{name}\" for a materialized view")))
        }
        None => Ok(()),
    }
}

/// Returns whether the parameter `name` is one of Basalt's own, which are not merely recorded.
fn has_effect(name: &str) -> bool {
    DISTRIBUTION.contains(&name) || name == Expiry::PARAMETER
}

impl DdlBinder<'_, '_> {
    /// Applies the storage `parameters` and the `DISTRIBUTED` clause of a new `table`. Returns
    /// whether either specifies its distribution.
    pub(super) fn apply_parameters(
        &mut self,
        parameters: &[StorageParameter],
        clause: Option<&DistributedClause>,
        is_partitioned: bool,
        table: &mut CreateTableRequest,
    ) -> SqlResult<bool> {
        table.options = heap_options(parameters, is_partitioned)?;
        table.expires_at = self.expiry(parameters, table)?;
        table.columns.extend(self.row_version_column(parameters)?);
        let from_parameters = distribution(parameters)?;
        if from_parameters.is_some() && clause.is_some() {
            return Err(conflicting_distributions());
        }
        let specified = from_parameters.as_ref().or(clause);
        self.set_distribution(specified, table)?;
        Ok(specified.is_some())
    }

    /// Returns the changes of `table`, apart from its distribution, by `SET (set)` and
    /// `RESET (reset)`. `draft` has its current columns. Fails like [`heap_options`].
    pub(super) fn parameter_alterations(
        &mut self,
        table: &TableDef,
        draft: &CreateTableRequest,
        set: &[StorageParameter],
        reset: &[String],
    ) -> SqlResult<Vec<TableAlteration>> {
        let expiry = self.expiry(set, draft)?;
        let removes_expiry = reset.iter().any(|name| name == Expiry::PARAMETER);
        let mut alterations = Vec::new();
        if expiry.is_some() || removes_expiry {
            alterations.push(TableAlteration::SetExpiry(expiry));
        }
        let has_versions = table.columns.iter().any(ColumnDef::is_row_version);
        let is_mentioned =
            set.iter().map(|(name, _)| name).chain(reset).any(|name| name == ROW_VERSIONS);
        match self.row_version_column(set)? {
            Some(column) if !has_versions => {
                let added =
                    AddedColumn { column, value: None, sequence: None, if_not_exists: false };
                alterations.push(TableAlteration::AddColumn(added.into()));
            }
            None if has_versions && is_mentioned => {
                let column = ColumnDef::ROW_VERSION.to_owned();
                alterations.push(TableAlteration::DropColumn {
                    column,
                    if_exists: false,
                    cascade: false,
                });
            }
            _ => {}
        }
        let set = heap_options(set, table.is_partitioned())?;
        let reset = Vec::from_iter(reset.iter().filter(|name| !has_effect(name)).cloned());
        reset.iter().try_for_each(|name| check_heap_name(name))?;
        if set.len() + reset.len() > 0 {
            alterations.push(TableAlteration::SetOptions { set, reset });
        }
        Ok(alterations)
    }

    /// Returns the column that holds `xmin` if `parameters` turn `row_versions` on.
    pub(super) fn row_version_column(
        &mut self,
        parameters: &[StorageParameter],
    ) -> SqlResult<Option<ColumnDef>> {
        let Some((_, value)) = parameters.iter().rfind(|(name, _)| name == ROW_VERSIONS) else {
            return Ok(None);
        };
        if text_format::parse(SqlType::Bool, -1, value)? != Datum::Bool(true) {
            return Ok(None);
        }
        let generated = Some(self.exprs.call("basalt_row_version", Vec::new())?.to_bytes());
        let column = ColumnDef::plain(ColumnDef::ROW_VERSION, SqlType::Xid, -1);
        Ok(Some(ColumnDef { hidden: true, generated, ..column }))
    }

    /// Like [`Self::parameter_alterations`], for one of several actions, which cannot change the
    /// distribution (`0A000`).
    pub(super) fn parameter_action(
        &mut self,
        table: &TableDef,
        draft: &CreateTableRequest,
        changes: Vec<ParameterChange>,
    ) -> SqlResult<Vec<TableAlteration>> {
        let (mut set, mut reset) = (Vec::new(), Vec::new());
        for (name, value) in changes {
            if DISTRIBUTION.contains(&name.as_str()) {
                return Err(SqlError::unsupported(format_args!(
                    "changing \"{name}\" together with other actions or after other parameters"
                )));
            }
            match value {
                Some(value) => set.push((name, value)),
                None => reset.push(name),
            }
        }
        self.parameter_alterations(table, draft, &set, &reset)
    }
}

/// Fails with 22023 unless `name` is that of a parameter of PostgreSQL's heap or TOAST table.
fn check_heap_name(name: &str) -> SqlResult<()> {
    let is_own = [ROW_VERSIONS, Expiry::PAUSED].contains(&name);
    match is_own || is_heap_parameter(name.strip_prefix("toast.").unwrap_or(name)) {
        true => Ok(()),
        false => Err(invalid(format!("unrecognized parameter \"{name}\""))),
    }
}

fn parse_boolean(name: &str, text: &str) -> SqlResult<bool> {
    let value = text_format::parse(SqlType::Bool, -1, text)
        .map_err(|_| invalid(format!("invalid value for boolean option \"{name}\": {text}")))?;
    Ok(value == Datum::Bool(true))
}

fn parse_columns(text: &str) -> SqlResult<Vec<Ident>> {
    let names = parse_names(text).map_err(|_| {
        invalid(format!("invalid value for option \"distributed_by\": {text}"))
            .with_hint("Specify a comma-separated list of column names.")
    })?;
    Ok(names.into_iter().map(Ident::new).collect())
}

fn invalid(message: String) -> SqlError {
    SqlError::new(SqlState::InvalidParameterValue, message)
}
