//! Plans: what a statement does, as data.
//!
//! A query is bound into a [`logical`] tree, rewritten by [`super::rules`], and lowered to a
//! [`physical`] tree that [`crate::exec`] runs. A statement that reads or changes one row by its
//! primary key becomes a [`PointPlan`] instead, which runs without a tree.

pub mod access_path;
pub mod catalog;
pub mod copy;
pub mod ddl;
mod distribute;
pub mod explain;
pub mod foreign_key;
pub mod fragment;
pub mod logical;
mod lower;
pub mod physical;
pub mod point;
pub mod window;

pub use access_path::lookup_work;
pub use copy::Copy;
pub use ddl::{Ddl, Filling, OnCommit};
pub use foreign_key::References;
pub use logical::Logical;
pub use lower::{is_hashable, layout_of, lower, plain_columns};
pub use physical::Physical;
pub use point::PointPlan;

use std::sync::Arc;

use basalt_base::{CatalogVersion, SqlError, SqlResult, SqlState, TableId, UserId};
use basalt_catalog::ddl::generation_of;
use basalt_expr::Expr;
use basalt_parser::{AccessStmt, AlterSystem, DdlOptions, SessionStmt};
use basalt_types::row::RowLayout;
use basalt_types::schema::{CheckDef, ColumnIndex, Deferral, TableDef, TableRef};
use basalt_types::user_type::DomainDef;
use basalt_types::{SqlType, TextStyle, quote_identifier};

use catalog::Catalog;

/// A statement ready to run, as the plan cache keeps it.
#[derive(Clone, Debug)]
pub struct Prepared {
    /// The statement as it was planned: what is sent when another instance runs it.
    pub text: Arc<str>,
    /// The types it was planned with, `Unknown` where the client left them open.
    pub declared: Vec<SqlType>,
    pub plan: Plan,
    /// Types of `$1`…
    pub params: Vec<SqlType>,
    /// A parameter is compared or computed with in another type than its own: a constant would be converted
    /// once, and might be looked up.
    pub converts_params: bool,
    /// Columns of the rows it returns; `None` when it returns none.
    pub columns: Option<Vec<ResultColumn>>,
    /// Uncorrelated subqueries, to be run before `plan`, first one first. The value of the k-th
    /// is parameter `params.len() + k` of everything behind it.
    pub subqueries: Vec<Subquery>,
    /// The foreign keys that its changes of rows concern; `None` for none.
    pub references: Option<Arc<References>>,
    /// Parameters behind those, which correlated subqueries take from the rows around them.
    pub outer_params: usize,
    pub touches: Touches,
    pub catalog_version: CatalogVersion,
    /// The style in which its literals were read.
    pub style: TextStyle,
    /// The search path by which its names were resolved.
    pub search_path: Arc<[String]>,
    /// Bytes of the tables that it reads, when it was planned by them.
    pub planned_bytes: Vec<(TableId, u64)>,
    /// For `EXPLAIN ANALYZE`: the statement runs, and in place of its rows its plan is shown, with what the parts gave.
    pub analyzes: Option<Analyze>,
}

/// How the plan of a statement is shown that has run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Analyze {
    pub json: bool,
    /// Whether a last line tells which buckets it touches.
    pub buckets: bool,
    /// Whether a last line tells how long it took.
    pub summary: bool,
}

/// A table that has become so many times larger or smaller may want another plan.
const OUTGROWN: u64 = 8;
/// Below this size it does not matter.
const SMALL_TABLE_BYTES: u64 = 64 << 10;

impl Prepared {
    /// Whether it may leave a foreign key to be judged when its transaction commits.
    pub fn may_defer_keys(&self) -> bool {
        let keys = self.references.iter().flat_map(|references| &references.keys);
        keys.into_iter().any(|key| key.deferral != Deferral::NotDeferrable)
    }

    /// Whether the tables that it reads have by now quite other sizes than it was planned for.
    pub fn is_outgrown(&self, catalog: &dyn Catalog) -> bool {
        self.planned_bytes.iter().any(|(table, planned)| {
            let now = catalog.table_bytes(*table).unwrap_or(0).max(SMALL_TABLE_BYTES);
            let planned = (*planned).max(SMALL_TABLE_BYTES);
            now / planned >= OUTGROWN || planned / now >= OUTGROWN
        })
    }
}

/// A column of a result, as RowDescription reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResultColumn {
    pub name: String,
    pub ty: SqlType,
    pub typmod: i32,
    /// The table and `attnum` of a plain column; `None` for a computed one.
    pub origin: Option<(TableId, i16)>,
}

/// Relations a statement reads and writes: what its user needs rights for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Touches {
    /// Tables of `own_reads` and `view_reads`, and what foreign keys lead to, each once.
    pub reads: Vec<TableId>,
    /// What the statement itself names: its user needs the right to read it.
    pub own_reads: Vec<TableId>,
    /// What views name, with the owner of the view, who needs the right.
    pub view_reads: Vec<(TableId, UserId)>,
    /// Tables of `own_writes`, and what changes along with them.
    pub writes: Vec<TableId>,
    /// What the statement itself changes: its user needs the right to.
    pub own_writes: Vec<TableId>,
    /// What changes through views, with the owner of the view, who needs the right.
    pub view_writes: Vec<(TableId, UserId)>,
    /// Tables that it defines otherwise, empties or drops.
    pub alters: Vec<TableId>,
    /// For each table it names, the catalog version that defined it: where these are the same, so is the plan.
    pub definitions: Vec<CatalogVersion>,
    /// Functions of users that it calls, by their oids.
    pub calls: Vec<u32>,
    /// It calls `nextval` and the like: it runs where the rows are led, with what its session knows of sequences.
    pub uses_sequences: bool,
    /// It reads the relation of a sequence.
    pub reads_sequence: bool,
    /// The materialized view whose rows it changes: only `REFRESH` may.
    pub changes_view: Option<String>,
    /// A materialized view that it reads and that is `WITH NO DATA`: the statement can be planned, but not run.
    pub unpopulated_view: Option<String>,
    /// `FOR UPDATE`, `FOR SHARE` and the like: the rows it finds are locked for its transaction.
    pub locks_rows: Option<RowLock>,
    /// `NOWAIT`: where one of them is locked, the statement fails.
    pub fails_if_locked: bool,
    /// `SKIP LOCKED`: rows are locked as they pass, and those that others have locked are left out.
    pub skips_locked: bool,
}

/// How a query locks the rows it finds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowLock {
    Share,
    Update,
}

impl Touches {
    pub fn read(&mut self, id: TableId) {
        insert(&mut self.reads, id);
        insert(&mut self.own_reads, id);
    }

    /// The statement shows values of the relation, or computes with them.
    pub fn show(&mut self, id: TableId) {
        insert(&mut self.own_reads, id);
    }

    /// A view of `owner` names the relation.
    pub fn read_for(&mut self, id: TableId, owner: UserId) {
        insert(&mut self.reads, id);
        insert(&mut self.view_reads, (id, owner));
    }

    /// A foreign key leads to the table: nobody needs a right for that.
    pub fn look_up(&mut self, id: TableId) {
        insert(&mut self.reads, id);
    }

    pub fn write(&mut self, id: TableId) {
        insert(&mut self.writes, id);
        insert(&mut self.own_writes, id);
    }

    /// The statement changes rows through a view: its user needs the right for the view.
    pub fn write_through(&mut self, view: TableId) {
        insert(&mut self.own_writes, view);
    }

    /// A view of `owner` has the rows that change.
    pub fn write_for(&mut self, id: TableId, owner: UserId) {
        insert(&mut self.view_writes, (id, owner));
    }

    /// The rows of the table change because of a foreign key, or through a view.
    pub fn change_along(&mut self, id: TableId) {
        insert(&mut self.writes, id);
    }

    /// Whether it locks rows that it finds, waiting for them or not.
    pub fn locks_any_rows(&self) -> bool {
        self.locks_rows.is_some() || self.skips_locked
    }

    /// Whether the rows that it locks may be locked by others at the same time.
    pub fn shares_rows(&self) -> bool {
        self.locks_rows == Some(RowLock::Share) && self.writes.is_empty()
    }

    /// The tables that the statement reads or writes.
    pub fn tables(&self) -> impl Iterator<Item = TableId> {
        self.reads.iter().chain(&self.writes).copied()
    }
}

fn insert<T: PartialEq>(list: &mut Vec<T>, item: T) {
    if !list.contains(&item) {
        list.push(item);
    }
}

/// A part of a statement that is run by itself: an uncorrelated subquery in an expression, or a query of WITH.
#[derive(Clone, Debug)]
pub struct Subquery {
    pub kind: SubqueryKind,
    /// A query, or a change of rows: its rows are those of RETURNING.
    pub plan: Plan,
    /// Whether it is run behind the statement: a change of rows that nobody names.
    pub is_last: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubqueryKind {
    /// The only column of the only row; NULL without a row; 21000 with several.
    Scalar,
    /// Whether there is a row.
    Exists,
    /// All rows, for [`physical::Physical::Shared`].
    Rows,
}

/// What a statement does.
#[derive(Clone, Debug)]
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
}

impl Plan {
    /// Where its rows come from.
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

    /// Whether only the first rows of an order are wanted somewhere: how they are found depends on the table's size.
    pub fn wants_first_rows(&self) -> bool {
        fn has_top(plan: &Physical) -> bool {
            matches!(plan, Physical::Sort { top: Some(_), .. })
                || plan.inputs().into_iter().any(has_top)
        }
        self.source().is_some_and(has_top)
    }
}

/// `EXPLAIN` of a statement.
#[derive(Clone, Debug)]
pub struct Explain {
    pub of: Arc<Prepared>,
    pub buckets: bool,
    pub json: bool,
}

/// `INSERT`.
#[derive(Clone, Debug)]
pub struct Insert {
    pub table: TableRef,
    pub layout: Arc<RowLayout>,
    /// Rows of all columns of the table, hidden ones too, in table order, of the columns' types.
    pub source: Physical,
    pub on_conflict: OnConflict,
    pub checks: Vec<Check>,
    /// Expressions over the new row.
    pub returning: Option<Vec<Expr>>,
}

/// What every new row of a table goes through: a generated column gets its value, or a condition is checked.
#[derive(Clone, Debug)]
pub struct Check {
    /// The column that gets the value of `condition`. These come first, and have no name.
    pub generates: Option<ColumnIndex>,
    /// The name of the constraint; empty for the NOT NULL of a domain.
    pub name: String,
    /// The domain whose constraint it is.
    pub domain: Option<String>,
    /// Over all columns of the table. Only a row for which it is false violates the constraint.
    pub condition: Expr,
}

impl Check {
    /// All of a table, in the order in which rows go through them.
    ///
    /// # Errors
    /// `XX001` for an expression that cannot be read.
    pub fn of(table: &TableDef) -> SqlResult<Vec<Check>> {
        let mut checks = Check::of_generated(table)?;
        checks.extend(Check::of_constraints(table)?);
        checks.extend(Check::of_domains(table)?);
        Ok(checks)
    }

    /// The values of the generated columns.
    pub fn of_generated(table: &TableDef) -> SqlResult<Vec<Check>> {
        let mut checks = Vec::new();
        for (at, column) in table.columns.iter().enumerate() {
            let Some(value) = generation_of(column)? else { continue };
            let condition = value.fold();
            let generates = Some(at as ColumnIndex);
            checks.push(Check { generates, name: String::new(), domain: None, condition });
        }
        Ok(checks)
    }

    /// The `CHECK` constraints, in their order.
    pub fn of_constraints(table: &TableDef) -> SqlResult<Vec<Check>> {
        let check = |def: &CheckDef| {
            let condition = Check::condition_of(def)?.fold();
            Ok(Check { generates: None, name: def.name.clone(), domain: None, condition })
        };
        table.constraints.checks.iter().map(check).collect()
    }

    /// The constraints of the domains that columns are of.
    pub fn of_domains(table: &TableDef) -> SqlResult<Vec<Check>> {
        let mut checks = Vec::new();
        for (at, column) in table.columns.iter().enumerate() {
            let Some(domain) = &column.domain else { continue };
            let value = Expr::Column { index: at, ty: column.ty, typmod: column.typmod };
            checks.extend(Check::of_domain(domain, &value)?);
        }
        Ok(checks)
    }

    /// The constraints of a domain, over a value.
    pub fn of_domain(domain: &DomainDef, value: &Expr) -> SqlResult<Vec<Check>> {
        let name = Some(quote_identifier(&domain.name));
        let mut checks = Vec::with_capacity(domain.checks.len() + 1);
        if !domain.nullable {
            let condition = Expr::IsNull { input: Box::new(value.clone()), negated: true };
            checks.push(Check {
                generates: None,
                name: String::new(),
                domain: name.clone(),
                condition,
            });
        }
        for def in &domain.checks {
            let mut condition = Check::condition_of(def)?;
            condition.rewrite(&mut |part| {
                if let Expr::Column { .. } = part {
                    *part = value.clone();
                }
            });
            let condition = condition.fold();
            checks.push(Check {
                generates: None,
                name: def.name.clone(),
                domain: name.clone(),
                condition,
            });
        }
        Ok(checks)
    }

    /// The condition of a `CHECK`, as it was written.
    pub fn condition_of(def: &CheckDef) -> SqlResult<Expr> {
        Expr::from_bytes(def.condition.clone()).map_err(|error| {
            SqlError::new(SqlState::DataCorrupted, format!("constraint \"{}\": {error}", def.name))
        })
    }
}

/// `ON CONFLICT`.
#[derive(Clone, Debug)]
pub enum OnConflict {
    /// No clause: 23505.
    Error,
    /// `None`: whatever the conflict.
    Nothing(Option<Arbiter>),
    Update(ConflictUpdate),
}

/// The unique index whose conflicts a clause is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arbiter {
    PrimaryKey,
    /// Position in the table's list of indexes.
    Index(usize),
}

/// `ON CONFLICT … DO UPDATE`: expressions over the existing row's columns, then the new row's
/// (`excluded`).
#[derive(Clone, Debug)]
pub struct ConflictUpdate {
    pub arbiter: Arbiter,
    pub assignments: Vec<(ColumnIndex, Expr)>,
    pub condition: Option<Expr>,
}

/// `UPDATE`.
#[derive(Clone, Debug)]
pub struct Update {
    pub table: TableRef,
    pub layout: Arc<RowLayout>,
    /// Rows that begin with all columns of the table; columns of FROM follow.
    pub source: Physical,
    /// Expressions over a row of `source`.
    pub assignments: Vec<(ColumnIndex, Expr)>,
    pub checks: Vec<Check>,
    /// Expressions over a row of `source` with the table's columns renewed.
    pub returning: Option<Vec<Expr>>,
}

/// `MERGE`.
#[derive(Clone, Debug)]
pub struct Merge {
    pub table: TableRef,
    pub layout: Arc<RowLayout>,
    /// A row of USING, and behind it one of the table; NULLs where none matches.
    pub source: Physical,
    /// The position of the table's first column in such a row.
    pub first: usize,
    pub checks: Vec<Check>,
    /// The first one that fits a row is carried out.
    pub clauses: Vec<MergeClause>,
}

/// `WHEN …`: expressions are over a row of the source.
#[derive(Clone, Debug)]
pub struct MergeClause {
    /// It is about rows with a row of the table.
    pub is_matched: bool,
    pub condition: Option<Expr>,
    pub action: MergeAction,
}

#[derive(Clone, Debug)]
pub enum MergeAction {
    Nothing,
    Delete,
    Update(Vec<(ColumnIndex, Expr)>),
    /// The values of all columns of the table.
    Insert(Vec<Expr>),
}

/// `DELETE`.
#[derive(Clone, Debug)]
pub struct Delete {
    pub table: TableRef,
    pub layout: Arc<RowLayout>,
    /// Rows that begin with all columns of the table; columns of USING follow.
    pub source: Physical,
    /// Expressions over a row of `source`.
    pub returning: Option<Vec<Expr>>,
}
