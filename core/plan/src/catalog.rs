//! The planner's view of the schema. The instance implements it over the catalog that the ring
//! replicates.

use std::sync::Arc;

use basalt_base::format::FormatVersion;
use basalt_base::{CatalogVersion, IndexId, SqlResult, TableId, UserId};
use basalt_catalog::published_tables::RowChange;
use basalt_expr::operator::OperatorAction;
use basalt_expr::{CompareOp, Expr};
use basalt_types::SqlType;
use basalt_types::collation::DatabaseLocale;
use basalt_types::function_def::FunctionDef;
use basalt_types::schema::TableRef;
use basalt_types::user_type::TypeDef;

use crate::cost::PlannerSettings;
use crate::selectivity::{KnownValues, TableProfile};

/// A read-only table generated from cluster state, such as `pg_class` or `_pico_instance`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VirtualTable {
    /// The table's OID, which also selects the generator of its rows.
    pub id: TableId,
    pub schema: String,
    pub name: String,
    pub columns: Vec<VirtualColumn>,
    /// The positions of the columns by which rows can be looked up.
    pub keys: Vec<usize>,
}

impl VirtualTable {
    /// Returns the values to look up if `condition`, or a part of that conjunction, requires a key
    /// column to equal one of them. An array stands for its elements.
    pub fn lookup_values<'c>(&self, condition: &'c Expr) -> Option<&'c [Expr]> {
        let (key, values): (&Expr, _) = match condition {
            Expr::And(parts) => return parts.iter().find_map(|part| self.lookup_values(part)),
            Expr::Compare { op: CompareOp::Eq, left, right } if left.is_row_independent() => {
                (right, std::slice::from_ref(&**left))
            }
            Expr::Compare { op: CompareOp::Eq, left, right } => {
                (left, std::slice::from_ref(&**right))
            }
            Expr::InList { input, list, negated: false } => (input, &list[..]),
            Expr::AnyArray {
                left,
                op: OperatorAction::Compare(CompareOp::Eq),
                array,
                all: false,
            } => (left, std::slice::from_ref(&**array)),
            _ => return None,
        };
        let is_fixed = |value: &Expr| {
            value.is_row_independent()
                && !value.is_volatile()
                && !value.calls_user_code()
                && value.ty().nondeterministic_collation().is_none()
        };
        (self.is_key(key) && values.iter().all(is_fixed)).then_some(values)
    }

    /// Returns whether `expr` is a key column, possibly converted in a way that keeps its value.
    fn is_key(&self, expr: &Expr) -> bool {
        match expr {
            Expr::Column { index, .. } => self.keys.contains(index),
            Expr::Collate { input, ty, .. } => {
                ty.nondeterministic_collation().is_none() && self.is_key(input)
            }
            Expr::Cast { input, ty, typmod: -1, .. } => {
                let types = (input.ty().uncollated(), ty.uncollated());
                let keeps_value = matches!(
                    types,
                    (SqlType::Name, SqlType::Text | SqlType::Varchar)
                        | (SqlType::Oid, SqlType::Regclass)
                );
                keeps_value && ty.nondeterministic_collation().is_none() && self.is_key(input)
            }
            _ => false,
        }
    }
}

/// A column of a virtual table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VirtualColumn {
    pub name: String,
    pub ty: SqlType,
}

/// A stored or virtual relation that a name in FROM can resolve to.
#[derive(Clone, Debug, PartialEq)]
pub enum Relation {
    Table(TableRef),
    Virtual(Arc<VirtualTable>),
}

impl Relation {
    pub fn id(&self) -> TableId {
        match self {
            Relation::Table(table) => table.id,
            Relation::Virtual(table) => table.id,
        }
    }

    pub fn name(&self) -> &str {
        match self {
            Relation::Table(table) => &table.name,
            Relation::Virtual(table) => &table.name,
        }
    }

    /// Returns the number of columns, including hidden ones.
    pub fn width(&self) -> usize {
        match self {
            Relation::Table(table) => table.columns.len(),
            Relation::Virtual(table) => table.columns.len(),
        }
    }

    /// Returns the name, type and type modifier of the column at `index`.
    pub fn column(&self, index: usize) -> Option<(&str, SqlType, i32)> {
        match self {
            Relation::Table(table) => {
                table.columns.get(index).map(|c| (c.name.as_str(), c.ty, c.typmod))
            }
            Relation::Virtual(table) => {
                table.columns.get(index).map(|c| (c.name.as_str(), c.ty, -1))
            }
        }
    }
}

/// Read access to one version of the schema. Names must already be case-folded and unquoted.
pub trait Catalog {
    fn version(&self) -> CatalogVersion;
    /// Returns the format of the cluster, which limits the types and functions that statements may
    /// use. It never decreases, so a cached plan remains valid when it changes.
    fn cluster_format(&self) -> FormatVersion {
        FormatVersion::CURRENT
    }
    /// Returns the memory limit of one statement on this instance, in bytes.
    fn statement_memory(&self) -> usize {
        usize::MAX
    }
    /// Returns the name of the database whose objects these are.
    fn database_name(&self) -> &str {
        basalt_catalog::databases::DEFAULT_NAME
    }
    /// Returns the locale of the database.
    fn locale(&self) -> DatabaseLocale {
        DatabaseLocale::default()
    }
    /// Returns the stored or virtual table with this name, or `None` if no such table is available
    /// to statements.
    fn relation(&self, schema: &str, name: &str) -> Option<Relation>;
    /// Returns the user-defined type with this name.
    fn user_type(&self, schema: &str, name: &str) -> Option<Arc<TypeDef>>;
    /// Returns the user-defined collation with this name, if any.
    fn collation(&self, _schema: &str, _name: &str) -> Option<Arc<TypeDef>> {
        None
    }
    /// Returns the installed extensions.
    fn extensions(&self) -> &[basalt_types::extension::ExtensionDef] {
        &[]
    }
    /// Returns all user-defined operators and casts.
    fn aliases(&self) -> Vec<Arc<FunctionDef>> {
        Vec::new()
    }
    /// Returns the tables whose expressions must be bound again if the function `oid` changes.
    fn tables_bound_to(&self, _oid: u32) -> Vec<TableRef> {
        Vec::new()
    }
    /// Returns the tables and materialized views with an index expression or predicate.
    fn tables_with_expression_indexes(&self) -> Vec<TableRef> {
        Vec::new()
    }
    /// Returns all overloads of the user-defined function with this name.
    fn functions(&self, schema: &str, name: &str) -> Vec<Arc<FunctionDef>> {
        let _ = (schema, name);
        Vec::new()
    }
    /// Returns the user-defined type with this OID.
    fn user_type_by_oid(&self, oid: u32) -> Option<Arc<TypeDef>> {
        let _ = oid;
        None
    }
    /// Returns the user-defined function with this OID.
    fn function_by_oid(&self, oid: u32) -> Option<Arc<FunctionDef>> {
        let _ = oid;
        None
    }
    /// Returns the OID that `name` has as input of the OID alias type `ty`, or the input's error.
    /// Returns `None` if this catalog cannot resolve such names.
    fn object_oid(&self, _ty: SqlType, _name: &str, _path: &[String]) -> Option<SqlResult<u32>> {
        None
    }
    fn table(&self, id: TableId) -> Option<TableRef>;
    /// Returns the table and OID of each constraint in `schema` that is called `name`.
    fn constraints(&self, _schema: &str, _name: &str) -> Vec<(TableRef, u32)> {
        Vec::new()
    }
    /// Returns whether the row-level security policies of `table` restrict `user`.
    fn applies_policies(&self, user: UserId, table: &TableRef) -> bool {
        let _ = user;
        table.security.is_enabled
    }
    /// Returns whether `user` is `role` or inherits its privileges.
    fn has_privileges_of(&self, user: UserId, role: UserId) -> bool {
        user == role
    }
    /// Returns the table and id of the index with this name, which may be a primary key.
    fn index(&self, schema: &str, name: &str) -> Option<(TableRef, IndexId)>;
    fn has_schema(&self, name: &str) -> bool;
    fn has_tier(&self, name: &str) -> bool;
    fn user(&self, name: &str) -> Option<UserId>;
    /// Returns the role that `SESSION_USER` names, if it is known.
    fn session_user(&self) -> Option<UserId> {
        None
    }
    /// Returns whether `user` bypasses all privilege checks.
    fn is_superuser(&self, user: UserId) -> bool {
        let _ = user;
        true
    }
    /// Returns whether `session_replication_role` is `replica`, which disables foreign keys and
    /// selects other triggers.
    fn is_replica_session(&self) -> bool {
        false
    }
    /// Returns whether `user` may look up names in `schema`. True if the schema does not exist.
    fn may_use_schema(&self, user: UserId, schema: &str) -> bool {
        let _ = (user, schema);
        true
    }
    /// Fails with 42501 unless `user` has the rights of the owner of `schema`, which must exist.
    fn check_schema_owner(&self, _user: UserId, _schema: &str) -> SqlResult<()> {
        Ok(())
    }
    /// Fails with 42501 unless `user` has the rights of the owner of the database.
    fn check_database_owner(&self, _user: UserId) -> SqlResult<()> {
        Ok(())
    }
    /// Checks that the publications of `table` allow a `change` of its rows.
    fn check_replica_identity(&self, table: &TableRef, change: RowChange) -> SqlResult<()> {
        let _ = (table, change);
        Ok(())
    }
    /// Returns the estimated number of rows of a table in the whole cluster and its statistics, or
    /// `None` if this instance does not store the table.
    fn table_profile(&self, id: TableId) -> Option<TableProfile>;
    /// Returns a number that changes when the table's profile has changed enough to plan again.
    fn statistics_version(&self, id: TableId) -> u64 {
        let _ = id;
        0
    }
    /// Returns the session's `enable_*` settings.
    fn planner_settings(&self) -> PlannerSettings {
        PlannerSettings::default()
    }
    /// Returns the time and the parameter values to plan for. If there are parameter values, the
    /// plan is valid only for their [class](crate::basis).
    fn known_values(&self) -> KnownValues<'_> {
        KnownValues::default()
    }
    /// Returns whether data is distributed over more than one replica set.
    fn is_distributed(&self) -> bool;
}
