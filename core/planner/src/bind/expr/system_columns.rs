//! The system columns of tables.
//!
//! | column | value |
//! |---|---|
//! | `tableoid` | a constant, or computed from the partition key |
//! | `ctid` | [computed](basalt_types::tid) from the primary key |
//! | `xmax` | only in `INSERT … RETURNING`: 0 for an inserted row, and 1 for an updated one |
//! | `xmin` | [stored](ColumnDef::ROW_VERSION) in a table with `row_versions`, and 1 in the system catalogs |

use std::sync::Arc;

use basalt_ast::{self as ast, Ident, Span};
use basalt_base::format::FormatVersion;
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::function::{Body, Function, Volatility};
use basalt_expr::{CaseArm, CompareOp, Entry, Expr, ROW_IDENTIFIER};
use basalt_sysviews::pg_catalog;
use basalt_types::schema::{ColumnDef, TableDef};
use basalt_types::stored_tree::{Dependency, StoredTree};
use basalt_types::{Datum, SqlType};

use super::row_values::column_ref;
use crate::bind::scope::{ColumnLookup, Scope, ScopeTable, ambiguous};
use crate::bind::{Binder, ExprBinder};
use crate::row_identifier::identified_key;

pub(in crate::bind) const XMAX: &str = "xmax";

/// Returns a `0A000` error if an unresolved name would be a system column in PostgreSQL, and
/// `None` otherwise.
pub(super) fn unsupported_reference(name: &str, scope: &Scope) -> Option<SqlError> {
    if is_system_column(name) && scope.tables.iter().any(|table| is_stored(table, scope)) {
        return Some(system_column(name));
    }
    None
}

pub(in crate::bind) fn is_stored(table: &ScopeTable, scope: &Scope) -> bool {
    !table.key.is_empty() && scope.columns[table.first].origin.is_some()
}

/// Returns whether `name` is one of PostgreSQL's system columns for tuple location and MVCC.
pub(super) fn is_system_column(name: &str) -> bool {
    matches!(name, "ctid" | "xmin" | "xmax" | "cmin" | "cmax")
}

pub(super) fn system_column(name: &str) -> SqlError {
    let error = SqlError::unsupported(format_args!("the system column {name}"));
    if name != "xmin" {
        return error;
    }
    error.with_hint("Enable it for the table with ALTER TABLE ... SET (row_versions = true).")
}

impl Binder<'_> {
    /// Binds `call` if it is `age(xmin)` of a table without `row_versions`. The result fails only
    /// when it is computed for a row, because migrations also run such a query on empty tables.
    pub(super) fn age_of_missing_xmin(
        &mut self,
        call: &ast::Function,
        at: &mut ExprBinder<'_>,
    ) -> Option<Expr> {
        let [column] = &call.args.exprs[..] else { return None };
        let name = match column {
            ast::Expr::Identifier(name) => name,
            ast::Expr::CompoundIdentifier(parts) => parts.last()?,
            _ => return None,
        };
        let is_stored = self.resolution.is_some() || self.is_printed;
        if call.name.name != "age" || name.value != "xmin" || is_stored {
            return None;
        }
        self.expr(column, at).err().filter(|error| error.state == SqlState::FeatureNotSupported)?;
        // A volatile call stays on the coordinator, so the function needs no OID.
        let function = Function {
            oid: 0,
            name: "age".into(),
            args: Vec::new().into(),
            result: SqlType::Int4,
            strict: false,
            variadic: false,
            volatility: Volatility::Volatile,
            body: Body::Native(|_, _| Err(system_column("xmin"))),
            format: FormatVersion::BASE,
        };
        Some(Expr::Call { function: Entry::Made(Arc::new(function)), args: Vec::new() })
    }

    /// Binds `ident` as a system column of the only table in scope that has it. Returns `None` if
    /// there is no such table.
    pub(super) fn unqualified_system_column(
        &mut self,
        at: &mut ExprBinder<'_>,
        ident: &Ident,
    ) -> Option<SqlResult<Expr>> {
        let (scope, name) = (at.scope, ident.value.clone());
        let catalog = self.context.catalog;
        let is_view = |id| catalog.table(id).is_some_and(|of| of.view().is_some());
        let has_system_columns = |entry: &&ScopeTable| {
            entry.count > 0
                && (scope.tables.len() == 1 || entry.row_type.is_some_and(|id| !is_view(id)))
        };
        let tables = scope.tables.iter().filter(has_system_columns);
        let mut values =
            tables.filter_map(|entry| self.system_column_value(at, &name, entry.first, ident.span));
        let value = values.next()?;
        if values.next().is_some() {
            let (error, span) = ambiguous(ident);
            return Some(Err(self.with_position(error, span)));
        }
        Some(value)
    }

    /// Binds the system column `name` of the table that starts at the column `first` of the scope.
    /// Returns `None` if the table has no such column that Basalt supports.
    pub(super) fn system_column_value(
        &mut self,
        at: &mut ExprBinder<'_>,
        name: &str,
        first: usize,
        span: Span,
    ) -> Option<SqlResult<Expr>> {
        let scope = at.scope;
        if name == "ctid" {
            return self.row_identifier(scope, first, |_, index| column_ref(at, index, span));
        }
        if name == "xmin"
            && let Some(entry) = scope.table_at(first).filter(|entry| is_stored(entry, scope))
            && let ColumnLookup::Column(index) = scope.column_of(entry, ColumnDef::ROW_VERSION)
            && scope.columns[index].qualified_only
        {
            self.require_system_column(scope, first);
            // A view that reads the column keeps `row_versions` from being turned off.
            if let Some((relation, _)) = scope.columns[first].origin
                && let Some(table) = self.context.catalog.table(relation)
                && let Some(position) = table.columns.iter().position(ColumnDef::is_row_version)
                && let Some(id) = table.column_ids().nth(position)
            {
                self.record_dependency(Dependency::Column { relation, id });
            }
            return Some(Ok(column_ref(at, index, span)));
        }
        if name == XMAX
            && let Some(index) = xmax_position(scope)
        {
            self.require_system_column(scope, first);
            return Some(Ok(column_ref(at, index, span)));
        }
        let mut value = constant_system_column(at, name, first, span)?;
        self.require_system_column(at.scope, first);
        let is_stored = at.scope.table_at(first).is_some_and(|entry| !entry.key.is_empty());
        let table =
            at.scope.columns[first].origin.and_then(|(id, _)| self.context.catalog.table(id));
        if let (Ok(Expr::Case { arms, .. }), Some(table)) =
            (&mut value, table.filter(|of| is_stored && of.is_partitioned()))
        {
            match self.leaf_oid(&table) {
                Ok(oid) => arms[0].then = basalt_catalog::ddl::remap_columns(oid, |at| first + at),
                Err(error) => return Some(Err(error)),
            }
        }
        Some(value)
    }

    /// Binds a system column of the innermost enclosing query in whose scope `bind` finds it.
    /// Returns `None` if there is no such query.
    pub(in crate::bind) fn outer_system_column(
        &mut self,
        bind: impl Fn(&mut Self, &mut ExprBinder<'_>) -> Option<SqlResult<Expr>>,
    ) -> Option<SqlResult<Expr>> {
        for level in (0..self.outer.len()).rev() {
            let scope = self.outer[level].scope.clone();
            let mut value = match bind(self, &mut ExprBinder::new(&scope, "subquery")) {
                Some(Ok(value)) => value,
                Some(Err(error)) if error.state != SqlState::UndefinedColumn => {
                    return Some(Err(error));
                }
                Some(Err(_)) | None => continue,
            };
            value.rewrite(&mut |part| {
                if let Expr::Column { index, .. } = *part {
                    *part = self.correlated_param(level, index);
                }
            });
            return Some(Ok(value));
        }
        None
    }

    /// Binds the `ctid` of the table that starts at the column `first` of `scope`, or returns
    /// `None` if it is not a stored table. `column` returns a reference to a column of the scope.
    fn row_identifier(
        &mut self,
        scope: &Scope,
        first: usize,
        mut column: impl FnMut(&mut Self, usize) -> Expr,
    ) -> Option<SqlResult<Expr>> {
        let entry = scope.table_at(first).filter(|entry| is_stored(entry, scope))?;
        let table = self.context.catalog.table(scope.columns[first].origin?.0)?;
        if table.view().is_some() {
            return None;
        }
        // The scan of a partitioned table does not return the keys of its partitions.
        if table.is_partitioned() && !table.has_primary_key() {
            let feature = "the system column ctid of a partitioned table without a primary key";
            return Some(Err(SqlError::unsupported(feature)));
        }
        self.require_system_column(scope, first);
        if !self.has_key_in_insertion_order(&table) {
            self.unordered_table = Some(table.clone());
        }
        let mut key = entry.key.clone();
        // The hidden key goes before any distribution columns, so that it determines the order.
        if !table.has_primary_key() {
            key.rotate_right(1);
        }
        let args = key.into_iter().map(|index| column(self, index)).collect();
        Some(Ok(Expr::Call { function: ROW_IDENTIFIER.into(), args }))
    }

    /// Returns whether the key of `table` is hidden, or is one column that an ascending sequence
    /// fills.
    fn has_key_in_insertion_order(&self, table: &TableDef) -> bool {
        let default = match table.primary_key[..] {
            _ if !table.has_primary_key() => return true,
            [key] => table.columns[usize::from(key)].default.as_ref(),
            _ => None,
        };
        let objects = default.into_iter().flat_map(StoredTree::objects);
        let mut relations = objects.filter_map(|id| self.context.catalog.table(id));
        relations.any(|relation| relation.sequence().is_some_and(|def| def.increment > 0))
    }

    /// Adds to `condition`, if it is `ctid = value`, the conditions on the primary key that follow
    /// from it, so that the row is looked up by its key.
    pub(super) fn with_key_conditions(&mut self, condition: Expr) -> SqlResult<Expr> {
        let Expr::Compare { op: CompareOp::Eq, left, right } = &condition else {
            return Ok(condition);
        };
        let (ctid, value) = if matches!(&**left, Expr::Call { function, .. } if **function == *ROW_IDENTIFIER)
        {
            (left, right)
        } else {
            (right, left)
        };
        if value.ty() != SqlType::Tid || value.reads_columns() || value.is_volatile() {
            return Ok(condition);
        }
        let mut conditions = Vec::new();
        for (column, wanted) in identified_key(ctid, value) {
            self.charge_inlined_nodes(value.node_count())?;
            conditions.push(self.exprs.binary("=", column.clone(), wanted)?);
        }
        conditions.push(condition);
        Ok(Expr::and(conditions))
    }
}

/// Returns the index of `xmax` in `scope`, if that is the scope of an `INSERT`'s `RETURNING`
/// clause.
fn xmax_position(scope: &Scope) -> Option<usize> {
    let last = scope.columns.len().checked_sub(1)?;
    let column = &scope.columns[last];
    (column.qualified_only && column.name == XMAX && scope.table_at(last).is_none()).then_some(last)
}

/// Binds a reference to the system column `name` if it is constant for a table: `tableoid`, or
/// `xmin` of a `pg_catalog` table. Returns `None` for any other name.
///
/// `first` is the index of the table's first column in the scope of `at`, and `span` locates the
/// reference for errors. Like the table's other columns, the value is NULL in a row that an outer
/// join has null-extended.
fn constant_system_column(
    at: &mut ExprBinder<'_>,
    name: &str,
    first: usize,
    span: Span,
) -> Option<SqlResult<Expr>> {
    let (value, ty) = match (name, at.scope.columns[first].origin) {
        ("tableoid", Some((table, _))) => (table.0, SqlType::Oid),
        ("tableoid", None)
            if matches!(at.clause, "check constraints" | "transform expressions") =>
        {
            return Some(Err(SqlError::unsupported(format_args!("tableoid in {}", at.clause))));
        }
        ("tableoid", None) => {
            let message = "column \"tableoid\" does not exist";
            return Some(Err(SqlError::new(SqlState::UndefinedColumn, message)));
        }
        ("xmin", Some((table, _))) if pg_catalog::is_table(table.0) => (1, SqlType::Xid),
        _ => return None,
    };
    let key = at.scope.tables.iter().find(|entry| entry.first == first);
    let never_null = key.and_then(|entry| entry.key.first().copied()).unwrap_or(first);
    let input = Box::new(column_ref(at, never_null, span));
    let arm = CaseArm {
        when: Expr::IsNull { input, negated: true },
        then: Expr::constant(Datum::Oid(value), ty),
    };
    Some(Ok(Expr::Case { operand: None, arms: vec![arm], otherwise: None, ty }))
}
