//! Binding of `COPY`: validates the options and column list, and builds the query for `COPY TO`.

use basalt_ast::QualifiedName;
use basalt_base::{SqlError, SqlResult, SqlState, TierBuckets};
use basalt_parser::{CopyEndpoint, CopyOption, CopyStmt, CopySubject, CopyValue};
use basalt_pgwire::Encoding;
use basalt_plan::catalog::Relation;
use basalt_plan::copy::{
    Copy, CopyColumn, CopyFormat, CopyHeader, CopyIn, CopyKind, CopyOut, ForceQuote,
};
use basalt_types::schema::TableRef;
use basalt_types::{SqlType, quote_identifier};

use super::trigger::has_instead_trigger;
use super::updatable_view::DmlTarget;
use super::{target_scope, without_position};
use crate::bind::{Binder, ExprBinder};

/// Characters that are reserved for backslash escapes, and so cannot be the delimiter in text
/// format.
const RESERVED_DELIMITERS: &str = "\\.abcdefghijklmnopqrstuvwxyz0123456789";

impl Binder<'_> {
    pub fn copy(&mut self, stmt: &CopyStmt) -> SqlResult<Copy> {
        let is_superuser = self.context.catalog.is_superuser(self.context.user);
        if is_superuser && !matches!(stmt.endpoint, CopyEndpoint::Client) {
            return Err(SqlError::unsupported("COPY with a server-side file or program")
                .with_hint("Use psql's \\copy command instead."));
        }
        reject_server_side_copy(stmt.endpoint, stmt.is_from)?;
        let options = self.copy_options(stmt)?;
        match &stmt.subject {
            CopySubject::Query(text) => Ok(Copy::Out(CopyOut {
                table: None,
                buckets: TierBuckets::default(),
                query: self.source.part(text.clone()).to_owned(),
                force_quote: options.force_quote.clone(),
                format: options.format(),
            })),
            CopySubject::Table { name, columns } if stmt.is_from => {
                self.copy_in(name, columns, options, stmt).map(Copy::In)
            }
            CopySubject::Table { name, columns } => {
                self.copy_out(name, columns, options).map(Copy::Out)
            }
        }
    }

    fn copy_out(
        &mut self,
        name: &QualifiedName,
        listed: &[String],
        options: CopyOptionSet,
    ) -> SqlResult<CopyOut> {
        let (table, schema, name, available, buckets) = match self.copied_relation(name)? {
            Relation::Table(table) => {
                check_copyable(&table, "from")?;
                // With `row_security` off, the statement must fail before it sends anything.
                self.secured(&table, None);
                let available = copyable_columns(&table, listed)?;
                (
                    Some(table.id),
                    table.schema.clone(),
                    table.name.clone(),
                    available,
                    table.buckets(),
                )
            }
            Relation::Virtual(table) => {
                let available = table.columns.iter().map(|column| column.name.clone()).collect();
                (None, table.schema.clone(), table.name.clone(), available, TierBuckets::default())
            }
        };
        let columns = copied_columns(&name, &available, listed)?;
        if let ForceQuote::Columns(forced) = &options.force_quote {
            check_forced("FORCE_QUOTE", forced, &name, &available, &columns)?;
        }
        let listed: Vec<String> = columns.iter().map(|column| quote_identifier(column)).collect();
        let (schema, name) = (quote_identifier(&schema), quote_identifier(&name));
        Ok(CopyOut {
            table,
            buckets,
            query: format!("SELECT {} FROM {schema}.{name}", listed.join(", ")),
            force_quote: options.force_quote.clone(),
            format: options.format(),
        })
    }

    fn copy_in(
        &mut self,
        name: &QualifiedName,
        listed: &[String],
        options: CopyOptionSet,
        stmt: &CopyStmt,
    ) -> SqlResult<CopyIn> {
        let table = match self.copied_relation(name)? {
            Relation::Table(table) => table,
            Relation::Virtual(table) => {
                let message = format!("permission denied: \"{}\" is a system catalog", table.name);
                return Err(SqlError::new(SqlState::InsufficientPrivilege, message));
            }
        };
        if !has_instead_trigger(&table, "insert into") {
            check_copyable(&table, "to")?;
        }
        if self.secured(&table, None).is_some() {
            let message = "COPY FROM not supported with row-level security";
            return Err(SqlError::new(SqlState::FeatureNotSupported, message)
                .with_hint("Use INSERT statements instead."));
        }
        self.access.write(table.id);
        let available = copyable_columns(&table, listed)?;
        let names = copied_columns(&table.name, &available, listed)?;
        let copied = names.iter().filter_map(|name| table.column(name));
        self.require_inserts(&DmlTarget::from_table(table.clone()), copied);
        let forced =
            [("FORCE_NOT_NULL", &options.force_not_null), ("FORCE_NULL", &options.force_null)];
        for (option, forced) in forced {
            let forced = forced.as_deref().unwrap_or_default();
            check_forced(option, forced, &table.name, &available, &names)?;
        }
        let is_forced = |forced: &Option<Vec<String>>, name: &String| {
            forced.as_ref().is_some_and(|forced| forced.contains(name))
        };
        let is_binary = options.format().kind == CopyKind::Binary;
        let is_name = |ty: SqlType| !is_binary && ty.element().unwrap_or(ty).is_oid_alias();
        let columns =
            table.columns.iter().filter(|column| !column.hidden).map(|column| CopyColumn {
                name: column.name.clone(),
                ty: if is_name(column.ty) { SqlType::Text } else { column.ty },
                named_type: is_name(column.ty).then_some(column.ty),
                typmod: column.typmod,
                force_not_null: is_forced(&options.force_not_null, &column.name),
                force_null: is_forced(&options.force_null, &column.name),
            });
        let columns: Vec<CopyColumn> = columns.collect();
        let column = |name: &String| columns.iter().find(|column| column.name == *name).cloned();
        let columns: Vec<CopyColumn> = names.iter().filter_map(column).collect();
        let condition = self.copy_condition(&table, &names, stmt)?;
        let target =
            format!("{}.{}", quote_identifier(&table.schema), quote_identifier(&table.name));
        let relation = table.name.clone();
        Ok(CopyIn {
            table: table.id,
            relation,
            target,
            columns,
            condition,
            format: options.format(),
        })
    }

    fn copied_relation(&mut self, name: &QualifiedName) -> SqlResult<Relation> {
        self.relation(name).map_err(without_position)
    }

    /// Validates the `WHERE` condition of `COPY FROM` and returns its source text, or `None` if
    /// there is no condition. The condition may use no subqueries, and only the copied columns,
    /// which `names` lists.
    fn copy_condition(
        &mut self,
        table: &TableRef,
        names: &[String],
        stmt: &CopyStmt,
    ) -> SqlResult<Option<String>> {
        let Some((condition, text)) = &stmt.condition else { return Ok(None) };
        let scope = target_scope(table, &table.name)?;
        let mut at = ExprBinder::new(&scope, "COPY FROM WHERE conditions");
        let before = self.subqueries.len();
        let bound = self.condition(condition, &mut at)?;
        let is_marked = at.reject_marks().is_err();
        if is_marked || self.subqueries.len() > before {
            let message = "cannot use subquery in COPY FROM WHERE condition";
            return Err(SqlError::new(SqlState::FeatureNotSupported, message));
        }
        // The text becomes part of an `INSERT` whose parameters are the copied values.
        if !self.param_types().is_ok_and(|types| types.is_empty()) {
            return Err(SqlError::new(SqlState::UndefinedParameter, "there is no parameter $1"));
        }
        if bound.columns().any(|column| !names.contains(&table.columns[column].name)) {
            return Err(SqlError::unsupported(
                "a COPY WHERE condition on a column that is not copied",
            ));
        }
        Ok(Some(self.source.part(text.clone()).to_owned()))
    }

    fn copy_options(&mut self, stmt: &CopyStmt) -> SqlResult<CopyOptionSet> {
        let mut options = CopyOptionSet { is_from: stmt.is_from, ..CopyOptionSet::default() };
        for (at, option) in stmt.options.iter().enumerate() {
            if stmt.options[..at].iter().any(|other| other.name == option.name) {
                let message = "conflicting or redundant options";
                return Err(self.error_at(SqlState::SyntaxError, message, option.span));
            }
            options.set(option).map_err(|(error, has_position)| match has_position {
                true => self.with_position(error, option.span),
                false => error,
            })?;
        }
        options.check()?;
        Ok(options)
    }
}

fn reject_server_side_copy(endpoint: CopyEndpoint, is_from: bool) -> SqlResult<()> {
    let message = match (endpoint, is_from) {
        (CopyEndpoint::Client, _) => return Ok(()),
        (CopyEndpoint::File, true) => {
            "must be superuser or have privileges of the pg_read_server_files role to COPY from a file"
        }
        (CopyEndpoint::File, false) => {
            "must be superuser or have privileges of the pg_write_server_files role to COPY to a file"
        }
        (CopyEndpoint::Program, _) => {
            "must be superuser or have privileges of the pg_execute_server_program role to COPY to or from an external program"
        }
    };
    Err(SqlError::new(SqlState::InsufficientPrivilege, message).with_hint(
        "Anyone can COPY to stdout or from stdin. psql's \\copy command also works for anyone.",
    ))
}

/// Rejects `COPY` of a sequence or view (`42809`). `direction` is "from" or "to", for the message.
fn check_copyable(table: &TableRef, direction: &str) -> SqlResult<()> {
    let name = &table.name;
    let refuse = |label: &str| {
        let message = format!("cannot copy {direction} {label} \"{name}\"");
        SqlError::new(SqlState::WrongObjectType, message)
    };
    let is_materialized = table.query().is_some() && table.view().is_none();
    if direction == "from" && (is_materialized || table.is_partitioned()) {
        let label = if is_materialized { "materialized view" } else { "partitioned table" };
        return Err(refuse(label).with_hint("Try the COPY (SELECT ...) TO variant."));
    }
    if is_materialized {
        return Err(refuse("materialized view"));
    }
    if table.sequence().is_some() {
        return Err(refuse("sequence"));
    }
    if table.view().is_some() {
        return Err(refuse("view").with_hint(match direction {
            "from" => "Try the COPY (SELECT ...) TO variant.",
            _ => "To enable copying to a view, provide an INSTEAD OF INSERT trigger.",
        }));
    }
    Ok(())
}

/// Returns the names of the columns that `COPY` can transfer: the visible, non-generated columns of
/// `table`.
///
/// # Errors
/// `42P10` if the statement's column list, `listed`, contains a generated column.
fn copyable_columns(table: &TableRef, listed: &[String]) -> SqlResult<Vec<String>> {
    let declared = || table.columns.iter().filter(|column| !column.hidden);
    let generated = declared().find(|c| c.generated.is_some() && listed.contains(&c.name));
    if let Some(column) = generated {
        let message = format!("column \"{}\" is a generated column", column.name);
        return Err(SqlError::new(SqlState::InvalidColumnReference, message)
            .with_detail("Generated columns cannot be used in COPY."));
    }
    let available = declared().filter(|column| column.generated.is_none());
    Ok(available.map(|column| column.name.clone()).collect())
}

/// Returns the columns to copy: the statement's column list `listed`, or all of `available` if that
/// list is empty. Fails if a listed column is repeated or not available. `relation` is the table
/// name for error messages.
fn copied_columns(
    relation: &str,
    available: &[String],
    listed: &[String],
) -> SqlResult<Vec<String>> {
    for (at, name) in listed.iter().enumerate() {
        if !available.contains(name) {
            return Err(no_column(name, relation));
        }
        if listed[..at].contains(name) {
            let message = format!("column \"{name}\" specified more than once");
            return Err(SqlError::new(SqlState::DuplicateColumn, message));
        }
    }
    Ok(if listed.is_empty() { available } else { listed }.to_vec())
}

fn check_forced(
    option: &str,
    forced: &[String],
    relation: &str,
    available: &[String],
    copied: &[String],
) -> SqlResult<()> {
    for name in forced {
        if !available.contains(name) {
            return Err(no_column(name, relation));
        }
        if !copied.contains(name) {
            let message = format!("{option} column \"{name}\" not referenced by COPY");
            return Err(SqlError::new(SqlState::InvalidColumnReference, message));
        }
    }
    Ok(())
}

fn no_column(name: &str, relation: &str) -> SqlError {
    let message = format!("column \"{name}\" of relation \"{relation}\" does not exist");
    SqlError::new(SqlState::UndefinedColumn, message)
}

/// The options of a `COPY` statement. `None` means that the option was not specified.
#[derive(Default)]
struct CopyOptionSet {
    is_from: bool,
    kind: Option<CopyKind>,
    delimiter: Option<String>,
    null: Option<String>,
    header: Option<CopyHeader>,
    quote: Option<String>,
    escape: Option<String>,
    encoding: Option<String>,
    force_quote: ForceQuote,
    force_not_null: Option<Vec<String>>,
    force_null: Option<Vec<String>>,
}

fn syntax(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::SyntaxError, message)
}

fn unsupported(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::FeatureNotSupported, message)
}

fn invalid(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::InvalidParameterValue, message)
}

impl CopyOptionSet {
    /// Parses one option and stores its value. The flag returned with an error is true if
    /// PostgreSQL reports that error with the option's position.
    fn set(&mut self, option: &CopyOption) -> Result<(), (SqlError, bool)> {
        let name = option.name.as_str();
        let text = || match &option.value {
            CopyValue::Text(text) => Ok(Some(text.clone())),
            CopyValue::All => Ok(Some("*".into())),
            _ => Err((syntax(format!("{name} requires a parameter")), false)),
        };
        let columns = || match &option.value {
            CopyValue::Columns(columns) => Ok(Some(columns.clone())),
            _ => {
                let message =
                    format!("argument to option \"{name}\" must be a list of column names");
                Err((invalid(message), true))
            }
        };
        match name {
            "format" => {
                let format = text()?.unwrap_or_default();
                self.kind = Some(match format.as_str() {
                    "text" => CopyKind::Text,
                    "csv" => CopyKind::Csv,
                    "binary" => CopyKind::Binary,
                    _ => {
                        let message = format!("COPY format \"{format}\" not recognized");
                        return Err((invalid(message), true));
                    }
                });
            }
            // Accepted without effect, because MVCC row versions never need freezing in Basalt.
            "freeze" => {}
            "delimiter" => self.delimiter = text()?,
            "null" => self.null = text()?,
            "header" => self.header = Some(self.header_choice(option).map_err(|e| (e, false))?),
            "quote" => self.quote = text()?,
            "escape" => self.escape = text()?,
            "force_quote" if option.value == CopyValue::All => self.force_quote = ForceQuote::All,
            "force_quote" => {
                self.force_quote = ForceQuote::Columns(columns()?.unwrap_or_default());
            }
            "force_not_null" => self.force_not_null = columns()?,
            "force_null" => self.force_null = columns()?,
            "encoding" => {
                let encoding = text()?.unwrap_or_default();
                let Some(encoding) = Encoding::from_name(&encoding) else {
                    let message = "argument to option \"encoding\" must be a valid encoding name";
                    return Err((invalid(message), true));
                };
                self.encoding = Some(encoding.name().to_owned());
            }
            "default" | "log_verbosity" | "on_error" | "reject_limit" => {
                return Err((SqlError::unsupported(format_args!("COPY option \"{name}\"")), true));
            }
            _ => return Err((syntax(format!("option \"{name}\" not recognized")), true)),
        }
        Ok(())
    }

    fn header_choice(&self, option: &CopyOption) -> SqlResult<CopyHeader> {
        let value = match &option.value {
            CopyValue::None => return Ok(CopyHeader::Names),
            CopyValue::Text(text) => text.to_lowercase(),
            _ => String::new(),
        };
        match value.as_str() {
            "true" | "on" | "1" => Ok(CopyHeader::Names),
            "false" | "off" | "0" => Ok(CopyHeader::None),
            "match" if self.is_from => Ok(CopyHeader::Match),
            "match" => Err(unsupported("cannot use \"match\" with HEADER in COPY TO")),
            _ => Err(syntax("header requires a Boolean value or \"match\"")),
        }
    }

    /// Rejects invalid combinations of options. The checks run in PostgreSQL's order, so that the
    /// same error is reported first.
    fn check(&self) -> SqlResult<()> {
        let kind = self.kind.unwrap_or(CopyKind::Text);
        if kind == CopyKind::Binary {
            let set = [(self.delimiter.is_some(), "DELIMITER"), (self.null.is_some(), "NULL")];
            if let Some((_, label)) = set.iter().find(|(is_set, _)| *is_set) {
                return Err(syntax(format!("cannot specify {label} in BINARY mode")));
            }
        }
        self.check_delimiter(kind)?;
        if kind == CopyKind::Binary && !matches!(self.header, None | Some(CopyHeader::None)) {
            return Err(unsupported("cannot specify HEADER in BINARY mode"));
        }
        self.check_quotes(kind)?;
        let forced = [
            (self.force_quote != ForceQuote::None, "quote", "TO", !self.is_from),
            (self.force_not_null.is_some(), "not null", "FROM", self.is_from),
            (self.force_null.is_some(), "null", "FROM", self.is_from),
        ];
        for (is_set, label, direction, direction_matches) in forced {
            if is_set && kind != CopyKind::Csv {
                return Err(unsupported(format!("COPY force {label} available only in CSV mode")));
            }
            if is_set && !direction_matches {
                return Err(unsupported(format!(
                    "COPY force {label} only available using COPY {direction}"
                )));
            }
        }
        let format = self.format();
        if format.null.bytes().any(|byte| byte == format.delimiter) && kind != CopyKind::Binary {
            return Err(unsupported("COPY delimiter must not appear in the NULL specification"));
        }
        if kind == CopyKind::Csv && format.null.bytes().any(|byte| byte == format.quote) {
            let message = "CSV quote character must not appear in the NULL specification";
            return Err(unsupported(message));
        }
        Ok(())
    }

    fn check_delimiter(&self, kind: CopyKind) -> SqlResult<()> {
        let has_newline = |text: &str| text.contains(['\n', '\r']);
        if let Some(delimiter) = &self.delimiter {
            if delimiter.len() != 1 {
                return Err(unsupported("COPY delimiter must be a single one-byte character"));
            }
            if has_newline(delimiter) {
                return Err(invalid("COPY delimiter cannot be newline or carriage return"));
            }
        }
        if self.null.as_deref().is_some_and(has_newline) {
            let message = "COPY null representation cannot use newline or carriage return";
            return Err(invalid(message));
        }
        match &self.delimiter {
            Some(delimiter) if kind != CopyKind::Csv && RESERVED_DELIMITERS.contains(delimiter) => {
                Err(invalid(format!("COPY delimiter cannot be \"{delimiter}\"")))
            }
            _ => Ok(()),
        }
    }

    fn check_quotes(&self, kind: CopyKind) -> SqlResult<()> {
        for (value, label) in [(&self.quote, "quote"), (&self.escape, "escape")] {
            let Some(value) = value else { continue };
            if kind != CopyKind::Csv {
                return Err(unsupported(format!("COPY {label} available only in CSV mode")));
            }
            if value.len() != 1 {
                let message = format!("COPY {label} must be a single one-byte character");
                return Err(unsupported(message));
            }
            if label == "quote" && *value == self.delimiter.as_deref().unwrap_or(",") {
                return Err(invalid("COPY delimiter and quote must be different"));
            }
        }
        Ok(())
    }

    fn format(&self) -> CopyFormat {
        let kind = self.kind.unwrap_or(CopyKind::Text);
        let (delimiter, null) = match kind {
            CopyKind::Csv => (b',', ""),
            _ => (b'\t', "\\N"),
        };
        let byte = |text: &Option<String>, default: u8| {
            text.as_ref().and_then(|text| text.bytes().next()).unwrap_or(default)
        };
        let quote = byte(&self.quote, b'"');
        CopyFormat {
            kind,
            delimiter: byte(&self.delimiter, delimiter),
            null: self.null.clone().unwrap_or_else(|| null.into()),
            header: self.header.unwrap_or(CopyHeader::None),
            quote,
            escape: byte(&self.escape, quote),
            encoding: self.encoding.clone(),
        }
    }
}
