//! Statement plans.
//!
//! A query is bound to a [`Logical`] tree, rewritten by the optimizer, and lowered to a
//! [`Physical`] tree for the executor. A query that reads one row by primary key becomes a
//! [`PointPlan`] instead, which runs without an operator tree.
//!
//! # Modules
//!
//! | module | contents |
//! |---|---|
//! | [`logical`], [`physical`], `lower` | logical and physical plans, and lowering between them |
//! | [`spans`], [`access_path`] | key ranges, and the choice of a key |
//! | [`selectivity`], [`cost`], [`basis`] | estimates, and the facts that a plan was chosen by |
//! | [`inverted_search`] | the conditions that an inverted index can search for |
//! | [`distribute`], [`fragment`] | motions, and the parts of a plan that each replica set executes |
//! | [`window`], [`foreign_key`] | plans for window functions and foreign key enforcement |
//! | `grouping_set` | the keys of one set of `GROUPING SETS`, `ROLLUP` or `CUBE` |
//! | [`partition`], [`exclusion`] | the routing of rows to partitions, and exclusion constraints |
//! | [`row_security`] | the checks of row-level security policies |
//! | [`procedural`] | statements that run user code, and the steps into which they are divided |
//! | [`ddl`], [`copy`] | plans for schema changes and `COPY` |
//! | `event_triggers` | the commands that fire event triggers |
//! | [`definition_reads`] | the catalog lookups that a statement depends on |
//! | `columns_read`, `row_lock` | the columns that a statement depends on, and row lock modes |
//! | `table_access` | the summary of a statement for privilege checks, routing and locking |
//! | `routing_key` | the parameters from which a driver can compute a statement's bucket |
//! | `bulk` | the properties of large writes, and the plans of `COPY` batches and pages |
//! | `early_stop` | the work that a plan can leave undone if its consumer stops early |
//! | [`session_inputs`] | the roles and settings on which the rows of a cursor depend |
//! | [`catalog`] | the planner's view of the schema |
//! | [`explain`] | `EXPLAIN` output |
//!
//! # Invariants
//!
//! - Plans refer to columns by position, and all their expressions are typed.
//! - A plan holds no execution state, so sessions can share it.
//! - A plan does not name replica sets, so it stays valid when buckets move.
//!
//! # Boundaries
//!
//! This crate is the interface between the planner and the executor, and must not know about
//! either.

pub mod access_path;
mod arbiters;
pub mod basis;
mod bulk;
mod call;
pub mod carried;
pub mod catalog;
mod columns_read;
pub mod copy;
pub mod cost;
pub mod ddl;
pub mod definition_reads;
pub mod distribute;
mod early_stop;
mod event_triggers;
pub mod exclusion;
pub mod explain;
pub mod foreign_key;
pub mod fragment;
mod grouping_set;
pub mod inverted_search;
pub mod logical;
pub mod loose_bounds;
mod lower;
pub mod nearest;
pub mod normalize;
mod order;
pub mod partition;
pub mod physical;
pub mod procedural;
mod routing_key;
mod row_lock;
pub mod row_security;
pub mod selectivity;
pub mod session_inputs;
pub mod spans;
mod table_access;
pub mod window;

pub use arbiters::{Arbiter, Arbiters};
pub use bulk::preserves_keys;
pub use call::{BlockStep, CallArguments, CallPlan, CallRoute};
pub use columns_read::{ChildSearch, ColumnSet, ColumnsRead};
pub use copy::Copy;
pub use ddl::{Ddl, OnCommit, Populate};
pub use foreign_key::ForeignKeyPlan;
pub use grouping_set::GroupingSet;
pub use logical::Logical;
pub use lower::{is_hashable, layout_of, lower, plain_columns, reads_arguments};
pub use physical::Physical;
pub use physical::PointPlan;
pub use routing_key::{KeyParam, RoutingKey};
pub use row_lock::{RowLock, RowLocking, WaitPolicy};
pub use table_access::{Locking, Relations, SideEffects, TableAccess, UnconditionalTables};

use std::sync::Arc;

use basalt_base::{CatalogVersion, SqlError, SqlResult, SqlState, TableId};
use basalt_catalog::ddl::generation_expr;
use basalt_catalog::ddl::partition_bounds::partition_constraint;
use basalt_expr::Expr;
use basalt_parser::{AccessStmt, AlterSystem, DdlOptions, PluginStmt, SessionStmt};
use basalt_types::composite::{CompositeField, CompositeType};
use basalt_types::row::RowLayout;
use basalt_types::schema::{CheckDef, ColumnIndex, Deferral, TableDef, TableRef};
use basalt_types::user_type::DomainDef;
use basalt_types::{FormatSettings, SqlType, quote_identifier};

use logical::CorrelatedParam;
use row_security::PolicyCheck;

/// A planned statement that is ready to execute, as stored in the plan cache.
#[derive(Clone, Debug)]
pub struct Prepared {
    /// The statement text, which is sent when the statement is forwarded to another instance.
    pub text: Arc<str>,
    /// The statement's ID in `pg_stat_statements`, or 0 if it is internal.
    pub query_id: i64,
    /// The parameter types that the client declared, with `Unknown` for unspecified ones.
    /// For `PREPARE`, they are the types in its parameter list.
    pub declared_params: Vec<SqlType>,
    pub plan: Plan,
    /// The resolved types of `$1`, `$2` and so on.
    pub params: Vec<SqlType>,
    /// Whether this plan may be slower than a plan for the same statement with literals in place of
    /// its parameters. That is the case if a parameter must be cast at run time, or if an index
    /// definition contains a constant, which only a literal can match. It is also set if a literal
    /// could have another value, as for a column of type `interval minute to second`.
    pub converts_params: bool,
    /// The result columns, or `None` if the statement returns no rows.
    pub columns: Option<Vec<ResultColumn>>,
    /// The uncorrelated subqueries and CTEs, in execution order. The result of subquery `k` is
    /// parameter `params.len() + k` for later subqueries and for `plan`.
    pub subqueries: Vec<Subquery>,
    /// The foreign keys affected by the statement's writes, or `None` if there are none.
    pub foreign_keys: Option<Arc<ForeignKeyPlan>>,
    /// The partition trees of the partitioned tables that the statement changes.
    pub routings: Vec<Arc<partition::Routing>>,
    /// The number of correlated parameters, which are numbered after the subquery results.
    pub outer_params: usize,
    pub access: TableAccess,
    pub catalog_version: CatalogVersion,
    /// The format settings with which the literals were parsed.
    pub style: FormatSettings,
    /// The search path with which names were resolved.
    pub search_path: Arc<[String]>,
    /// The statistics and settings that the plan was chosen by, if there was a choice.
    pub basis: basis::BasisSlot,
    /// The options of `EXPLAIN ANALYZE`, which executes the statement and returns its plan with row
    /// counts instead of its rows.
    pub analyze: Option<AnalyzeOptions>,
    /// The rest of the plan of a statement that calls user-defined functions or fires triggers.
    pub procedural: Option<Arc<procedural::ProceduralPlan>>,
}

/// The output options of `EXPLAIN ANALYZE`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AnalyzeOptions {
    pub json: bool,
    /// Whether to show the estimates.
    pub costs: bool,
    /// Whether to append a line that describes the buckets accessed.
    pub buckets: bool,
    /// Whether to append a line with the execution time.
    pub summary: bool,
    /// Whether to measure the time of each node.
    pub timing: bool,
}

impl Prepared {
    /// Returns the type of the statement's result rows.
    ///
    /// # Errors
    /// As [`CompositeType::anonymous`].
    pub fn row_type(&self) -> SqlResult<CompositeType> {
        let field = |of: &ResultColumn| CompositeField {
            name: of.name.clone(),
            ty: of.ty,
            typmod: of.typmod,
        };
        CompositeType::anonymous(self.columns.iter().flatten().map(field).collect())
    }

    /// Returns the table scans of the statement's plan and of its subqueries.
    pub fn scans(&self) -> impl Iterator<Item = &physical::TableScan> {
        let plans = self.subqueries.iter().map(|subquery| &subquery.plan).chain([&self.plan]);
        let mut pending: Vec<&Physical> = plans.filter_map(Plan::source).collect();
        std::iter::from_fn(move || {
            loop {
                match pending.pop()? {
                    Physical::Scan(scan) => return Some(scan),
                    node => pending.extend(node.inputs()),
                }
            }
        })
    }

    /// Returns the expression of a query of the form `SELECT expression`.
    pub fn sole_expression(&self) -> Option<&Expr> {
        let exprs = match &self.plan {
            Plan::Query(Physical::Project { input, exprs }) => match &**input {
                Physical::Values { rows } if matches!(&rows[..], [row] if row.is_empty()) => exprs,
                _ => return None,
            },
            Plan::Query(Physical::Values { rows }) if rows.len() == 1 => &rows[0],
            _ => return None,
        };
        exprs
            .first()
            .filter(|_| exprs.len() == 1 && self.subqueries.is_empty() && self.analyze.is_none())
    }

    /// Returns whether evaluating the [sole expression](Prepared::sole_expression) can take the
    /// place of running the statement.
    pub fn is_expression(&self) -> bool {
        let SideEffects { exports_snapshot, reads_connection, .. } = self.access.effects;
        self.sole_expression().is_some_and(|expr| !expr.has_side_effects())
            && !(exports_snapshot || reads_connection)
    }

    /// Returns whether the [sole expression](Prepared::sole_expression) checks a domain's
    /// constraints.
    pub fn checks_domain(&self) -> bool {
        matches!(self.sole_expression(), Some(Expr::Case { .. }))
    }

    /// Returns whether the statement may defer a foreign key check until commit.
    pub fn may_defer_keys(&self) -> bool {
        let keys = self.foreign_keys.iter().flat_map(|references| &references.keys);
        keys.into_iter().any(|key| key.deferral != Deferral::NotDeferrable)
    }
}

/// A result column, as reported in RowDescription.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResultColumn {
    pub name: String,
    pub ty: SqlType,
    pub typmod: i32,
    /// The source table and `attnum` of a plain column, or `None` for a computed one.
    pub origin: Option<(TableId, i16)>,
    /// The OID of the domain of a plain column or a cast. `ty` is then its base type.
    pub domain: Option<u32>,
}

/// An uncorrelated subquery or CTE that is executed separately from the main plan.
#[derive(Clone, Debug)]
pub struct Subquery {
    pub kind: SubqueryKind,
    /// A query, or a DML statement whose result is its RETURNING rows.
    pub plan: Plan,
    /// Whether it runs after the main plan, as an unreferenced data-modifying CTE does.
    pub runs_after_main: bool,
    /// Whether it is a CTE that [calls `set_config`](Logical::is_set_config_call). It runs before
    /// the main plan whatever the join order, because that plan's policies may read the setting.
    pub changes_settings: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubqueryKind {
    /// A single value. It is NULL if there is no row, and error 21000 if there are several.
    Scalar,
    /// Whether the subquery returns any row.
    Exists,
    /// All rows, materialized for [`Physical::CteScan`].
    Rows,
}

/// The plan of a statement, by kind.
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "plans are shared, and not stored in bulk")]
pub enum Plan {
    Query(Physical),
    Point(PointPlan),
    Insert(Insert),
    Update(Update),
    Delete(Delete),
    Merge(Merge),
    Explain(Explain),
    Ddl(Ddl, DdlOptions),
    Access(AccessStmt),
    AlterSystem(AlterSystem),
    Session(SessionStmt),
    Copy(Arc<Copy>),
    Call(Box<CallPlan>),
    Step(Box<procedural::Step>),
    /// `CREATE`, `ALTER` or `DROP PLUGIN`.
    Plugin(PluginStmt),
}

impl Plan {
    /// Returns the operator tree of a query or of a DML statement's source, or `None` for other
    /// plans.
    pub fn source(&self) -> Option<&Physical> {
        match self {
            Plan::Query(plan) => Some(plan),
            Plan::Insert(plan) => Some(&plan.source),
            Plan::Update(plan) => Some(&plan.source),
            Plan::Delete(plan) => Some(&plan.source),
            Plan::Merge(plan) => Some(&plan.source),
            _ => None,
        }
    }

    /// Returns the operator tree that [`Plan::source`] returns, mutably.
    pub fn source_mut(&mut self) -> Option<&mut Physical> {
        match self {
            Plan::Query(plan) => Some(plan),
            Plan::Insert(plan) => Some(&mut plan.source),
            Plan::Update(plan) => Some(&mut plan.source),
            Plan::Delete(plan) => Some(&mut plan.source),
            Plan::Merge(plan) => Some(&mut plan.source),
            _ => None,
        }
    }

    /// Returns the query of a DML statement's `RETURNING` clause, if that has subqueries.
    pub fn returning_query(&self) -> Option<&RowQuery> {
        match self {
            Plan::Insert(plan) => plan.returning_query.as_ref(),
            Plan::Update(plan) => plan.returning_query.as_ref(),
            Plan::Delete(plan) => plan.returning_query.as_ref(),
            Plan::Merge(plan) => plan.returning_query.as_ref(),
            _ => None,
        }
    }

    /// Returns the operator trees of a DML statement's `ON CONFLICT` and `RETURNING` subqueries.
    pub fn row_queries(&self) -> impl Iterator<Item = &Physical> {
        let conflict = match self {
            Plan::Insert(Insert { on_conflict: OnConflict::Update(update), .. }) => {
                update.query.as_ref()
            }
            _ => None,
        };
        conflict.into_iter().chain(self.returning_query()).map(|query| &*query.plan)
    }
}

/// The plan of `EXPLAIN` without `ANALYZE`.
#[derive(Clone, Debug)]
pub struct Explain {
    pub statement: Arc<Prepared>,
    pub buckets: bool,
    pub json: bool,
    pub costs: bool,
}

/// The plan of an `INSERT`.
#[derive(Clone, Debug)]
pub struct Insert {
    pub table: TableRef,
    pub layout: Arc<RowLayout>,
    /// The rows to insert. They have all the table's columns, including hidden ones, in table order
    /// and already coerced.
    pub source: Physical,
    pub on_conflict: OnConflict,
    pub checks: Vec<RowCheckStep>,
    /// The checks of row-level security policies and of `WITH CHECK OPTION`.
    pub policies: Vec<PolicyCheck>,
    /// The RETURNING expressions, over the new row.
    pub returning: Option<Vec<Expr>>,
    /// The query that turns the values of `returning` into the result, if that has subqueries.
    pub returning_query: Option<RowQuery>,
}

/// A clause of a DML statement that contains subqueries, as a query that runs once per row and
/// returns at most one row. `P` is [`Logical`] until the query is optimized.
#[derive(Clone, Debug)]
pub struct RowQuery<P = Physical> {
    /// The parameters through which `plan` reads the row.
    pub arguments: Vec<CorrelatedParam>,
    pub plan: Box<P>,
}

/// A step applied to every new row of a table: computing a generated column or checking a
/// constraint.
#[derive(Clone, Debug)]
pub struct RowCheckStep {
    pub kind: CheckKind,
    /// The generated column that this step computes by evaluating `condition`, or `None` if the
    /// step checks a constraint. Steps for generated columns run before constraints and have an
    /// empty `name`.
    pub generates: Option<ColumnIndex>,
    /// The constraint name, or the error message for a policy. Empty for a domain's NOT NULL.
    pub name: String,
    /// The name of the domain, for a domain constraint.
    pub domain: Option<String>,
    /// An expression over all columns of the table. A constraint is violated only if it is false,
    /// not if it is NULL.
    pub condition: Expr,
}

/// The origin of a [`RowCheckStep`], which selects the error for a violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckKind {
    /// A generated column, or a constraint of the table or a domain.
    Constraint,
    /// The partition constraint.
    Partition,
}

impl RowCheckStep {
    /// Returns all steps for a table in execution order: generated columns, CHECK constraints,
    /// domain constraints, then the partition constraint.
    ///
    /// # Errors
    /// XX001 if a stored expression cannot be decoded.
    pub fn for_table(table: &TableDef) -> SqlResult<Vec<RowCheckStep>> {
        RowCheckStep::for_new_values(table, |_| true)
    }

    /// Returns the checks of [`RowCheckStep::for_table`], without the domain `CHECK` constraints of
    /// columns that only receive stored values of their domain, as in PostgreSQL. `is_new` must be
    /// true for every other column.
    pub fn for_new_values(
        table: &TableDef,
        is_new: impl Fn(ColumnIndex) -> bool,
    ) -> SqlResult<Vec<RowCheckStep>> {
        let mut checks = RowCheckStep::for_generated_columns(table)?;
        checks.extend(RowCheckStep::for_constraints(table)?);
        checks.extend(RowCheckStep::for_domains(table, is_new)?);
        checks.extend(RowCheckStep::for_partition(table)?);
        Ok(checks)
    }

    /// Returns the steps with which an update frees the space of the table's dropped columns.
    pub fn for_dropped_columns(table: &TableDef) -> impl Iterator<Item = RowCheckStep> {
        let columns = (0..).zip(&table.columns);
        columns.filter(|(_, of)| of.is_dropped && of.ty == SqlType::Bytea).map(|(at, _)| {
            RowCheckStep {
                kind: CheckKind::Constraint,
                generates: Some(at),
                name: String::new(),
                domain: None,
                condition: Expr::null(SqlType::Bytea),
            }
        })
    }

    /// Returns the partition constraint, or `None` if the table is not a partition.
    pub fn for_partition(table: &TableDef) -> SqlResult<Option<RowCheckStep>> {
        let (kind, name) = (CheckKind::Partition, String::new());
        let step =
            |condition| RowCheckStep { kind, generates: None, name, domain: None, condition };
        Ok(partition_constraint(table)?.map(step))
    }

    /// Returns the steps that compute the table's generated columns.
    pub fn for_generated_columns(table: &TableDef) -> SqlResult<Vec<RowCheckStep>> {
        let mut checks = Vec::new();
        for (at, column) in table.columns.iter().enumerate() {
            let Some(value) = generation_expr(column)? else { continue };
            let condition = value.fold();
            let generates = Some(at as ColumnIndex);
            checks.push(RowCheckStep {
                kind: CheckKind::Constraint,
                generates,
                name: String::new(),
                domain: None,
                condition,
            });
        }
        Ok(checks)
    }

    /// Returns the table's `CHECK` constraints, in catalog order.
    pub fn for_constraints(table: &TableDef) -> SqlResult<Vec<RowCheckStep>> {
        let check = |def: &CheckDef| {
            let condition = RowCheckStep::condition_of(def)?.fold();
            Ok(RowCheckStep {
                kind: CheckKind::Constraint,
                generates: None,
                name: def.name.clone(),
                domain: None,
                condition,
            })
        };
        table.constraints.checks.iter().map(check).collect()
    }

    fn for_domains(
        table: &TableDef,
        is_new: impl Fn(ColumnIndex) -> bool,
    ) -> SqlResult<Vec<RowCheckStep>> {
        let mut checks = Vec::new();
        for (at, column) in table.columns.iter().enumerate() {
            let Some(domain) = &column.domain else { continue };
            let value = Expr::Column { index: at, ty: column.ty, typmod: column.typmod };
            // Triggers and referential actions can assign columns that the statement does not.
            let (index, constraints) = (at as ColumnIndex, &table.constraints);
            let may_change = is_new(index)
                || column.generated.is_some()
                || constraints.triggers.iter().any(|trigger| trigger.is_per_row)
                || constraints.foreign_keys.iter().any(|key| key.columns.contains(&index));
            if may_change {
                checks.extend(RowCheckStep::for_domain(domain, &value)?);
            }
        }
        Ok(checks)
    }

    /// Returns one check step for each constraint of `domain`, including NOT NULL, with the
    /// expression `value` substituted for the keyword `VALUE`.
    pub fn for_domain(domain: &DomainDef, value: &Expr) -> SqlResult<Vec<RowCheckStep>> {
        if let Some(ty) = domain.ty.element().filter(|_| domain.is_array) {
            let element = DomainDef { ty, is_array: false, ..domain.clone() };
            let checks = RowCheckStep::for_domain(&element, &Expr::column(0, ty))?;
            let for_array = |check: RowCheckStep| RowCheckStep {
                condition: Expr::every_element(value.clone(), check.condition),
                ..check
            };
            return Ok(checks.into_iter().map(for_array).collect());
        }
        let name = Some(quote_identifier(&domain.name));
        let mut checks = Vec::with_capacity(domain.checks.len() + 1);
        if !domain.nullable {
            let condition = Expr::IsNull { input: Box::new(value.clone()), negated: true };
            checks.push(RowCheckStep {
                kind: CheckKind::Constraint,
                generates: None,
                name: String::new(),
                domain: name.clone(),
                condition,
            });
        }
        for def in &domain.checks {
            let mut condition = RowCheckStep::condition_of(def)?;
            condition.rewrite(&mut |part| {
                if let Expr::Column { .. } = part {
                    *part = value.clone();
                }
            });
            let condition = condition.fold();
            checks.push(RowCheckStep {
                kind: CheckKind::Constraint,
                generates: None,
                name: def.name.clone(),
                domain: name.clone(),
                condition,
            });
        }
        Ok(checks)
    }

    /// Decodes the condition of a `CHECK` constraint, without constant folding.
    pub fn condition_of(def: &CheckDef) -> SqlResult<Expr> {
        Expr::from_bytes(def.condition.clone()).map_err(|error| {
            SqlError::new(SqlState::DataCorrupted, format!("constraint \"{}\": {error}", def.name))
        })
    }
}

/// The `ON CONFLICT` action of an INSERT.
#[derive(Clone, Debug)]
pub enum OnConflict {
    /// No clause: a conflict fails with 23505.
    Error,
    /// `DO NOTHING` for conflicts on these keys, or on any unique key for `None`.
    Nothing(Option<Arbiters>),
    Update(ConflictUpdate),
}

/// `ON CONFLICT … DO UPDATE`. The expressions are over the existing row's columns followed by those
/// of the `excluded` row, and then those of `query`.
#[derive(Clone, Debug)]
pub struct ConflictUpdate {
    pub arbiters: Arbiters,
    pub assignments: Vec<(ColumnIndex, Expr)>,
    pub condition: Option<Expr>,
    /// The query that computes the new values, if the action has subqueries. It returns no row if
    /// the `WHERE` clause does not hold.
    pub query: Option<RowQuery>,
}

/// The plan of an `UPDATE`.
#[derive(Clone, Debug)]
pub struct Update {
    pub table: TableRef,
    pub layout: Arc<RowLayout>,
    /// The rows to update. They have all the table's columns, followed by those of the FROM clause.
    pub source: Physical,
    /// The SET assignments, over a row of `source`.
    pub assignments: Vec<(ColumnIndex, Expr)>,
    pub checks: Vec<RowCheckStep>,
    /// The checks of row-level security policies and of `WITH CHECK OPTION`.
    pub policies: Vec<PolicyCheck>,
    /// The RETURNING expressions, over a row of `source` with the table's columns updated.
    pub returning: Option<Vec<Expr>>,
    /// The query that turns the values of `returning` into the result, if that has subqueries.
    pub returning_query: Option<RowQuery>,
}

/// The plan of a `MERGE`.
#[derive(Clone, Debug)]
pub struct Merge {
    pub table: TableRef,
    pub layout: Arc<RowLayout>,
    /// The USING row followed by the matching target row, or by NULLs if there is none.
    pub source: Physical,
    /// The position of the target table's first column in a row of `source`.
    pub target_offset: usize,
    pub checks: Vec<RowCheckStep>,
    /// The checks of row-level security policies and of `WITH CHECK OPTION`.
    pub policies: Vec<PolicyCheck>,
    /// The WHEN clauses. The first that applies to a row is executed.
    pub clauses: Vec<MergeClause>,
    /// The RETURNING expressions. Their input has the name of the action, three versions of the
    /// target row (the latest, the old and the new one, which are NULLs if missing), and the USING
    /// row.
    pub returning: Option<Vec<Expr>>,
    /// The query that turns the values of `returning` into the result, if that has subqueries.
    pub returning_query: Option<RowQuery>,
}

/// A `WHEN` clause of MERGE. Its expressions are over a row of the source.
#[derive(Clone, Debug)]
pub struct MergeClause {
    /// Whether the clause is for rows that have a target row. `condition` tells `MATCHED` from
    /// `NOT MATCHED BY SOURCE`.
    pub is_matched: bool,
    pub condition: Option<Expr>,
    pub action: MergeAction,
}

#[derive(Clone, Debug)]
pub enum MergeAction {
    Nothing,
    Delete,
    Update(Vec<(ColumnIndex, Expr)>),
    /// Inserts a row with these values, one for every column of the table.
    Insert(Vec<Expr>),
}

/// The plan of a `DELETE`.
#[derive(Clone, Debug)]
pub struct Delete {
    pub table: TableRef,
    pub layout: Arc<RowLayout>,
    /// The rows to delete. They have all the table's columns, followed by those of the USING
    /// clause.
    pub source: Physical,
    /// The RETURNING expressions, over a row of `source`.
    pub returning: Option<Vec<Expr>>,
    /// The query that turns the values of `returning` into the result, if that has subqueries.
    pub returning_query: Option<RowQuery>,
}
