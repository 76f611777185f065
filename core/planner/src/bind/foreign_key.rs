//! Foreign keys: binds their declarations, and plans the checks and referential actions that a DML
//! statement needs.

use std::collections::BTreeSet;
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState, TableId};
use basalt_catalog::ddl::{CreateTableRequest, ForeignKeyRequest, ObjectName};
use basalt_expr::{CompareOp, Expr};
use basalt_parser::{fold, object_name};
use basalt_plan::catalog::Relation;
use basalt_plan::foreign_key::{Action, Reference, References, Related};
use basalt_plan::logical::Scan;
use basalt_plan::physical::Access;
use basalt_plan::{Arbiter, Check, Logical, Physical, layout_of, lower};
use basalt_types::schema::{
    ColumnIndex, Deferral, ForeignKeyDef, ReferentialAction, TableDef, TableRef,
};
use sqlparser::ast::{
    self, ConstraintCharacteristics, ConstraintReferenceMatchKind, ForeignKeyConstraint,
};

use super::Binder;

/// The kind of modification that a statement makes to the rows of a table.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Change {
    Insert,
    /// An update that assigns to these columns.
    Update(BTreeSet<ColumnIndex>),
    Delete,
}

impl Change {
    /// Returns whether the modification may write new values to any of `columns`.
    fn gives(&self, columns: &[ColumnIndex]) -> bool {
        match self {
            Change::Insert => true,
            Change::Update(changed) => columns.iter().any(|column| changed.contains(column)),
            Change::Delete => false,
        }
    }

    /// Returns whether the modification may remove existing values from any of `columns`.
    fn takes(&self, columns: &[ColumnIndex]) -> bool {
        match self {
            Change::Insert => false,
            Change::Update(_) => self.gives(columns),
            Change::Delete => true,
        }
    }
}

impl Binder<'_> {
    /// Adds a `REFERENCES` or `FOREIGN KEY` constraint on `columns` to the table being defined.
    pub(super) fn foreign_key(
        &mut self,
        key: &ForeignKeyConstraint,
        columns: Vec<ColumnIndex>,
        name: Option<String>,
        table: &mut CreateTableRequest,
    ) -> SqlResult<()> {
        let named = object_name(&key.foreign_table)?;
        let is_own = named.name == table.name
            && named.schema.as_ref().is_none_or(|schema| *schema == table.schema);
        // The new table shadows tables of the same name that come later in the search path.
        let hides = |parent: &TableDef| {
            let is_one = |schema: &&str| **schema == table.schema || **schema == parent.schema;
            is_own && self.schemas().find(is_one) == Some(&table.schema)
        };
        let is_hidden =
            |found: &Relation| matches!(found, Relation::Table(parent) if hides(parent));
        let references = match self.find_relation(&named).filter(|found| !is_hidden(found)) {
            Some(Relation::Table(parent)) => {
                ObjectName { schema: parent.schema.clone(), name: parent.name.clone() }
            }
            _ if is_own => ObjectName { schema: table.schema.clone(), name: table.name.clone() },
            Some(Relation::Virtual(_)) => {
                let message = format!("referenced relation \"{}\" is not a table", named.name);
                return Err(SqlError::new(SqlState::WrongObjectType, message));
            }
            None => {
                let message = format!("relation \"{}\" does not exist", named.display());
                return Err(SqlError::new(SqlState::UndefinedTable, message));
            }
        };
        self.check_both_temporary(&table.schema, &references.schema)?;
        let match_full = match key.match_kind {
            None | Some(ConstraintReferenceMatchKind::Simple) => false,
            Some(ConstraintReferenceMatchKind::Full) => true,
            Some(ConstraintReferenceMatchKind::Partial) => {
                return Err(SqlError::unsupported("MATCH PARTIAL"));
            }
        };
        table.foreign_keys.push(ForeignKeyRequest {
            name,
            columns,
            references,
            referenced: key.referred_columns.iter().map(fold).collect(),
            on_delete: action(key.on_delete),
            on_update: action(key.on_update),
            match_full,
            deferral: deferral(key.characteristics.as_ref())?,
        });
        Ok(())
    }

    /// Plans the foreign keys affected by the statement's modifications, following referential
    /// actions transitively. Returns `None` if no foreign key is affected.
    pub fn references(&mut self) -> SqlResult<Option<Arc<References>>> {
        let mut found = References { tables: Vec::new(), keys: Vec::new() };
        let mut open: Vec<(usize, Change)> = Vec::new();
        for (table, change) in std::mem::take(&mut self.changes) {
            let constraints = &table.constraints;
            if !constraints.foreign_keys.is_empty() || !constraints.referenced_by.is_empty() {
                open.push((self.related(&table, &mut found)?, change));
            }
        }
        let mut seen = BTreeSet::new();
        while let Some((at, change)) = open.pop() {
            if !seen.insert((at, change.clone())) {
                continue;
            }
            let table = found.tables[at].table.clone();
            // A row with a pending deferred check must be tracked when its primary key changes,
            // even if its referencing columns do not.
            let may_wait = |key: &ForeignKeyDef| {
                key.deferral != Deferral::NotDeferrable && change.gives(&table.primary_key)
            };
            let is_concerned = |key: &&ForeignKeyDef| change.gives(&key.columns) || may_wait(key);
            for key in table.constraints.foreign_keys.iter().filter(is_concerned) {
                let parent = self.table_of(key.references)?;
                let parent = self.related(&parent, &mut found)?;
                self.reference(key, (at, parent), false, &mut found)?;
            }
            for child in &table.constraints.referenced_by {
                let child = self.table_of(*child)?;
                let keys = child.constraints.foreign_keys.iter();
                let concerned =
                    keys.filter(|key| key.references == table.id && change.takes(&key.referenced));
                for key in concerned {
                    let child = self.related(&child, &mut found)?;
                    self.reference(key, (child, at), true, &mut found)?;
                    let columns = || key.columns.iter().copied().collect();
                    let action = match change {
                        Change::Delete => key.on_delete,
                        _ => key.on_update,
                    };
                    let follows = match action {
                        ReferentialAction::NoAction | ReferentialAction::Restrict => continue,
                        ReferentialAction::Cascade if change == Change::Delete => Change::Delete,
                        _ => Change::Update(columns()),
                    };
                    self.touches.change_along(found.tables[child].table.id);
                    open.push((child, follows));
                }
            }
        }
        Ok((!found.keys.is_empty()).then(|| Arc::new(found)))
    }

    fn table_of(&self, id: TableId) -> SqlResult<TableRef> {
        let found = self.context.catalog.table(id);
        found
            .ok_or_else(|| SqlError::internal(format!("foreign key references missing table {id}")))
    }

    /// Returns the index of `table` in the foreign key plan. On first use, adds the table and
    /// records the statement's dependency on it.
    fn related(&mut self, table: &TableRef, found: &mut References) -> SqlResult<usize> {
        if let Some(at) = found.tables.iter().position(|known| known.table.id == table.id) {
            return Ok(at);
        }
        self.touches.look_up(table.id);
        self.touches.definitions.push(table.version);
        let (layout, checks) = (layout_of(table), Check::of(table)?);
        found.tables.push(Related { table: table.clone(), layout, checks });
        Ok(found.tables.len() - 1)
    }

    fn reference(
        &mut self,
        key: &ForeignKeyDef,
        (child, parent): (usize, usize),
        may_lose_parents: bool,
        found: &mut References,
    ) -> SqlResult<()> {
        let is_same = |other: &&mut Reference| (other.child, &other.name) == (child, &key.name);
        if let Some(known) = found.keys.iter_mut().find(is_same) {
            known.may_lose_parents |= may_lose_parents;
            return Ok(());
        }
        let table = found.tables[child].table.clone();
        let referenced = &found.tables[parent].table;
        let arbiter = match referenced.indexes.iter().position(|index| index.id == key.index) {
            Some(at) => Arbiter::Index(at),
            None => Arbiter::PrimaryKey,
        };
        let (children, finds_by_key) = children(&table, &key.columns);
        found.keys.push(Reference {
            name: key.name.clone(),
            child,
            parent,
            columns: key.columns.clone(),
            referenced: key.referenced.clone(),
            arbiter,
            match_full: key.match_full,
            deferral: key.deferral,
            may_lose_parents,
            on_delete: self.action(key.on_delete, &key.columns, &table)?,
            on_update: self.action(key.on_update, &key.columns, &table)?,
            children,
            finds_by_key,
        });
        Ok(())
    }

    fn action(
        &mut self,
        action: ReferentialAction,
        columns: &[ColumnIndex],
        table: &TableRef,
    ) -> SqlResult<Action> {
        let mut set = Vec::with_capacity(columns.len());
        for at in columns {
            let column = &table.columns[usize::from(*at)];
            set.push((
                *at,
                match action {
                    ReferentialAction::NoAction => return Ok(Action::NoAction),
                    ReferentialAction::Restrict => return Ok(Action::Restrict),
                    ReferentialAction::Cascade => return Ok(Action::Cascade),
                    ReferentialAction::SetNull => Expr::null(column.ty),
                    ReferentialAction::SetDefault => self.default_of(column)?,
                },
            ));
        }
        Ok(Action::Set(set))
    }
}

/// Plans the scan that finds the referencing rows of a foreign key.
///
/// If an index or the primary key helps, returns a lookup of the rows whose `columns` equal the
/// parameters, and true. Otherwise returns an unfiltered full scan, and false.
fn children(table: &TableRef, columns: &[ColumnIndex]) -> (Physical, bool) {
    let scan = |conditions| {
        lower(Logical::Scan(Scan {
            relation: Relation::Table(table.clone()),
            alias: table.name.clone(),
            conditions,
            columns: (0..table.columns.len()).collect(),
            skips_locked: false,
            index: None,
        }))
    };
    let equal = columns.iter().enumerate().map(|(index, column)| {
        let at = usize::from(*column);
        let ty = table.columns[at].ty;
        let (left, right) = (Expr::column(at, ty), Expr::Param { index, ty });
        Expr::Compare { op: CompareOp::Eq, left: Box::new(left), right: Box::new(right) }
    });
    match scan(equal.collect()) {
        Physical::Scan(found) if found.access != Access::Full => (Physical::Scan(found), true),
        _ => (scan(Vec::new()), false),
    }
}

pub(super) fn deferral(characteristics: Option<&ConstraintCharacteristics>) -> SqlResult<Deferral> {
    let Some(characteristics) = characteristics else { return Ok(Deferral::NotDeferrable) };
    if characteristics.enforced == Some(false) {
        return Err(SqlError::unsupported("NOT ENFORCED"));
    }
    let is_deferred = characteristics.initially == Some(ast::DeferrableInitial::Deferred);
    match characteristics.deferrable {
        Some(false) if is_deferred => {
            let message = "constraint declared INITIALLY DEFERRED must be DEFERRABLE";
            Err(SqlError::new(SqlState::SyntaxError, message))
        }
        _ if is_deferred => Ok(Deferral::InitiallyDeferred),
        Some(true) => Ok(Deferral::InitiallyImmediate),
        _ => Ok(Deferral::NotDeferrable),
    }
}

fn action(action: Option<ast::ReferentialAction>) -> ReferentialAction {
    match action {
        None | Some(ast::ReferentialAction::NoAction) => ReferentialAction::NoAction,
        Some(ast::ReferentialAction::Restrict) => ReferentialAction::Restrict,
        Some(ast::ReferentialAction::Cascade) => ReferentialAction::Cascade,
        Some(ast::ReferentialAction::SetNull) => ReferentialAction::SetNull,
        Some(ast::ReferentialAction::SetDefault) => ReferentialAction::SetDefault,
    }
}
