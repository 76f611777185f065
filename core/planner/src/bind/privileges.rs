//! The privileges that a statement needs, as PostgreSQL defines them (PostgreSQL manual,
//! "Privileges").
//!
//! The binder only records requirements. The caller checks them against the catalog before the plan
//! is used. The exception is `USAGE` on schemas, which affects name resolution.
//!
//! Relations in a view's query are accessed as the view's owner, unless it is a `security_invoker`
//! view. Functions always run as the current user, even if a view calls them.

use std::cell::RefCell;
use std::collections::BTreeSet;

use basalt_ast::{LockClause, QualifiedName, Span};
use basalt_base::{SqlError, SqlResult, SqlState, TableId, UserId};
use basalt_catalog::access::{Required, Requirement};
use basalt_catalog::catalog::relation_kind_name;
use basalt_catalog::ddl::{DdlRequest, DomainAlteration, TypeAlteration, generation_expr};
use basalt_expr::Expr;
use basalt_expr::function::Body;
use basalt_parser::{Maintenance, MaintenanceTarget, ReindexScope, SessionStmt, Stmt};
use basalt_plan::catalog::Relation;
use basalt_plan::foreign_key::FkTable;
use basalt_plan::{Arbiter, Ddl, Logical, Plan, Prepared};
use basalt_types::privilege::Privileges;
use basalt_types::schema::{ColumnDef, ColumnIndex, RelationKind, TableDef, TableRef};
use basalt_types::user_type::DomainDef;

use super::dml::updatable_view::{DmlTarget, reading_role};
use super::dml::without_position;
use super::query::locking::LockingClause;
use super::scope::Scope;
use super::{BindContext, Binder, is_temporary};

/// The function that advances the sequence of an identity column without checking privileges.
const IDENTITY_FUNCTION: &str = "nextval_internal";

/// The binder's state for recording requirements.
#[derive(Default)]
pub(super) struct PrivilegeState {
    /// The relations that a locking clause of the queries being bound would apply to.
    lockable: Vec<LockableRelation>,
    /// Whether the text being bound is a default or the query of a materialized view. Its names
    /// were checked for `USAGE` when it was stored.
    is_stored_text: bool,
    /// Whether the text being bound is a policy's. All its unqualified names are built in, and the
    /// user must not be able to replace them through the search path.
    is_policy_text: bool,
    /// The error for the first name in a schema that the user may not use.
    schema_denial: RefCell<Option<SqlError>>,
    /// The number of references to columns of DML targets that have been bound. Another scan of the
    /// same table, as in a subquery, does not count.
    pub target_reads: usize,
}

struct LockableRelation {
    /// The name of the `FROM` item that contains the relation.
    item: String,
    required: Required,
}

/// A view or table that a DML statement modifies.
pub(super) struct TargetRelation<'a> {
    pub relation: &'a TableRef,
    /// The owner of the view above this relation, or `None` if the statement names the relation.
    pub role: Option<UserId>,
    /// The base table's column indexes in the view's column order, or `None` for the base table.
    pub order: Option<&'a [ColumnIndex]>,
}

impl TargetRelation<'_> {
    /// Returns the requirement of `privilege` on the column that maps to the base table's column
    /// `base`, or `None` if the relation has no such column.
    fn column(&self, base: ColumnIndex, privilege: Privileges) -> Option<Required> {
        let position = match self.order {
            Some(order) => order.iter().position(|column| *column == base)? as ColumnIndex,
            None => base,
        };
        let requirement = Requirement::Column(self.relation.id, position, privilege);
        Some(Required { role: self.role, requirement })
    }
}

impl DmlTarget {
    /// Returns `scope`, which has the base table's layout, marked as the target and with `SELECT`
    /// required on each column.
    pub(super) fn protect(&self, mut scope: Scope) -> Scope {
        scope.tables.iter_mut().for_each(|table| table.is_target = true);
        let relations = self.relations();
        for (base, column) in (0..).zip(&mut scope.columns) {
            // A column that the view omits is only readable with a privilege on the base table.
            let requirement = Requirement::Column(self.table.id, base, Privileges::SELECT);
            let named = relations[0].column(base, Privileges::SELECT);
            column.required = named.or(Some(Required { role: None, requirement }));
        }
        scope
    }
}

impl Binder<'_> {
    /// Records a requirement for the current user.
    pub(super) fn require(&mut self, requirement: Requirement) {
        self.access.relations.required.push(Required { role: None, requirement });
    }

    /// Takes over the requirements and the schema denial of `other`, which has bound a part of the
    /// statement.
    pub(super) fn adopt_requirements(&mut self, other: &mut Binder<'_>) {
        self.access.relations.required.append(&mut other.access.relations.required);
        let denial = self.privileges.schema_denial.take().or(other.privileges.schema_denial.take());
        *self.privileges.schema_denial.get_mut() = denial;
    }

    /// Runs `bind` and discards the requirements that it records.
    pub(super) fn without_requirements<T>(&mut self, bind: impl FnOnce(&mut Self) -> T) -> T {
        let before = self.access.relations.required.len();
        let bound = bind(self);
        self.access.relations.required.truncate(before);
        bound
    }

    /// Records the requirement for a relation in `FROM`, which applies even if no column is read.
    pub(super) fn require_from_relation(&mut self, id: TableId) {
        let role = self.view_owner;
        let any = |privilege| Required { role, requirement: Requirement::AnyColumn(id, privilege) };
        self.access.relations.required.push(any(Privileges::SELECT));
        let (item, required) = (String::new(), any(Privileges::UPDATE));
        self.privileges.lockable.push(LockableRelation { item, required });
    }

    /// Makes references to the columns of `scope`, which are those of the relation `id`, require
    /// `SELECT`.
    pub(super) fn protect_columns(&self, scope: &mut Scope, id: TableId) {
        for (position, column) in (0..).zip(&mut scope.columns) {
            let requirement = Requirement::Column(id, position, Privileges::SELECT);
            column.required = Some(Required { role: self.view_owner, requirement });
        }
    }

    /// Records that the statement reads these `columns` of `scope`.
    pub(super) fn require_reads(
        &mut self,
        scope: &Scope,
        columns: impl IntoIterator<Item = usize>,
    ) {
        for at in columns {
            self.count_target_read(scope, at);
            self.access.relations.required.extend(scope.columns[at].required);
        }
    }

    fn count_target_read(&mut self, scope: &Scope, column: usize) {
        if scope.table_at(column).is_some_and(|table| table.is_target) {
            self.privileges.target_reads += 1;
        }
    }

    /// Records that the statement reads a system column of the table that starts at column `first`
    /// of `scope`. Privileges on other columns do not cover it.
    pub(super) fn require_system_column(&mut self, scope: &Scope, first: usize) {
        self.count_target_read(scope, first);
        if let Some(Required { role, requirement }) = scope.columns[first].required
            && let Requirement::Column(id, ..) = requirement
        {
            let requirement = Requirement::Relation(id, Privileges::SELECT);
            self.access.relations.required.push(Required { role, requirement });
        }
    }

    /// Runs `bind` on a table or subquery in `FROM`, and makes its relations lockable by its name.
    pub(super) fn as_from_item(
        &mut self,
        bind: impl FnOnce(&mut Self) -> SqlResult<(Logical, Scope)>,
    ) -> SqlResult<(Logical, Scope)> {
        let first = self.privileges.lockable.len();
        let (plan, scope) = bind(self)?;
        if let Some(table) = scope.tables.first() {
            let relations = self.privileges.lockable[first..].iter_mut();
            relations.for_each(|relation| relation.item.clone_from(&table.name));
        }
        Ok((plan, scope))
    }

    /// Runs `bind` on a part of a query to which its locking clauses do not apply.
    pub(super) fn outside_from<T>(&mut self, bind: impl FnOnce(&mut Self) -> T) -> T {
        let first = self.privileges.lockable.len();
        let locked = std::mem::take(&mut self.locking_clauses);
        let bound = bind(self);
        self.privileges.lockable.truncate(first);
        self.locking_clauses = locked;
        bound
    }

    /// Runs `bind` on the view or subquery `alias` in `FROM`. A locking clause that applies to it
    /// applies to all of its tables.
    pub(super) fn inside_from_item<T>(
        &mut self,
        alias: &str,
        bind: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let inner = self.locking_of(alias).map(|locking| LockingClause { of: None, locking });
        let inner = Vec::from_iter(inner);
        let outer = std::mem::replace(&mut self.locking_clauses, inner);
        let bound = bind(self);
        self.locking_clauses = outer;
        bound
    }

    /// Runs `bind` on the stored condition of a policy.
    pub(super) fn in_policy_text<T>(&mut self, bind: impl FnOnce(&mut Self) -> T) -> T {
        let saved = std::mem::replace(&mut self.privileges.is_policy_text, true);
        let bound = self.outside_from(bind);
        self.privileges.is_policy_text = saved;
        bound
    }

    /// Returns whether the text of a view, default or policy is being bound for a use of it.
    pub(super) fn is_in_stored_text(&self) -> bool {
        self.view_owner.is_some()
            || self.privileges.is_stored_text
            || self.privileges.is_policy_text
    }

    pub(super) fn is_in_policy_text(&self) -> bool {
        self.privileges.is_policy_text
    }

    /// Runs `bind` on the body of a query, and requires `UPDATE` on the relations that its `locks`
    /// apply to.
    pub(super) fn with_row_locks<T>(
        &mut self,
        locks: &[LockClause],
        bind: impl FnOnce(&mut Self) -> SqlResult<T>,
    ) -> SqlResult<T> {
        let first = self.privileges.lockable.len();
        let outer = self.locking_clauses.len();
        for clause in locks.iter().map(LockingClause::new) {
            self.access.add_lock(clause.locking.mode);
            self.locking_clauses.push(clause);
        }
        let bound = bind(self);
        let clauses = self.locking_clauses.split_off(outer);
        let bound = bound?;
        for LockingClause { of, .. } in clauses {
            let relations = &self.privileges.lockable[first..];
            let is_named = |r: &&LockableRelation| of.as_ref() == Some(&r.item);
            let locks_all = !relations.iter().any(|relation| is_named(&relation));
            let locked = relations.iter().filter(|relation| locks_all || is_named(relation));
            self.access.relations.required.extend(locked.map(|relation| relation.required));
        }
        Ok(bound)
    }

    /// Adds the table that `target` names to the statement's reads. Fails with `42P01` or `42703`
    /// unless the relation and its columns exist.
    fn add_maintenance_target(&mut self, target: &MaintenanceTarget) -> SqlResult<()> {
        if !self.is_index(&target.name)
            && let Relation::Table(table) = self.relation(&target.name).map_err(without_position)?
        {
            if let Some(name) = target.columns.iter().find(|name| table.column(name).is_none()) {
                return Err(super::table_draft::undefined_column(&table, name));
            }
            self.access.read_indirectly(table.id);
        }
        Ok(())
    }

    /// Adds the table that `REINDEX` or `CLUSTER` locks for the table or index `name` to the
    /// statement's reads, with its partitions. Only its owner may run these commands. They do not
    /// complete the build of an invalid index, and fail for it with 0A000.
    fn add_locked_target(&mut self, name: &QualifiedName) -> SqlResult<()> {
        let catalog = self.context.catalog;
        let index = if self.is_index(name) { self.existing_index(name, false)? } else { None };
        let is_invalid =
            |index: &basalt_types::schema::IndexDef| index.is_invalid && index.name == name.name;
        let table = match index.and_then(|index| catalog.index(&index.schema, &index.name)) {
            Some((table, _)) if table.indexes.iter().any(is_invalid) => {
                return Err(SqlError::unsupported("rebuilding an invalid index")
                    .with_hint("Drop the index and create it again."));
            }
            Some((table, _)) => table,
            None => match self.relation(name).map_err(without_position)? {
                Relation::Table(table) => table,
                Relation::Virtual(_) => return Ok(()),
            },
        };
        self.require(Requirement::Own(table.id));
        self.access.read_indirectly(table.id);
        self.descendants(&table).iter().for_each(|of| self.access.read_indirectly(of.id));
        Ok(())
    }

    /// Records the requirements of maintenance commands and `LOCK TABLE`, and the tables to lock or
    /// to analyze as the statement's reads.
    pub fn require_for_session(&mut self, stmt: &SessionStmt) -> SqlResult<()> {
        if matches!(stmt, SessionStmt::Maintenance(Maintenance::Checkpoint, _)) {
            self.require(Requirement::Checkpoint);
        }
        if let SessionStmt::Maintenance(command, targets) = stmt {
            return targets.iter().try_for_each(|target| match command {
                Maintenance::Reindex { scope: ReindexScope::Relation, .. }
                | Maintenance::Cluster => self.add_locked_target(&target.name),
                Maintenance::Reindex { .. } => Ok(()),
                _ => self.add_maintenance_target(target),
            });
        }
        let SessionStmt::Lock { tables, mode, .. } = stmt else { return Ok(()) };
        let any = match mode.as_str() {
            "ACCESS SHARE" => Privileges::SELECT,
            "ROW EXCLUSIVE" => Privileges::WRITE,
            _ => Privileges::WRITE - Privileges::INSERT,
        };
        let mut worklist = Vec::new();
        for name in tables.iter().rev() {
            let relation = self.relation(name).map_err(without_position)?;
            if let Relation::Table(table) = &relation
                && !is_lockable(table)
            {
                let message = format!("cannot lock relation \"{}\"", table.name);
                let kind = relation_kind_name(table);
                return Err(SqlError::new(SqlState::WrongObjectType, message)
                    .with_detail(format!("This operation is not supported for {kind}s.")));
            }
            worklist.push((relation.id(), None));
        }
        // The relations that a view reads are locked too, with the privileges of its owner.
        let (catalog, mut seen) = (self.context.catalog, BTreeSet::new());
        while let Some((id, role)) = worklist.pop() {
            if !seen.insert((id, role)) {
                continue;
            }
            self.access
                .relations
                .required
                .push(Required { role, requirement: Requirement::Relation(id, any) });
            self.access.read_indirectly(id);
            let Some(table) = catalog.table(id) else { continue };
            self.descendants(&table).iter().for_each(|of| self.access.read_indirectly(of.id));
            let sources = table.view().into_iter().flat_map(|view| view.query.objects());
            let sources = sources.filter_map(|id| catalog.table(id)).filter(|s| is_lockable(s));
            worklist.extend(sources.map(|source| (source.id, reading_role(&table))));
        }
        Ok(())
    }

    /// Requires `privilege` on at least one column of `target`, or on the relation for `DELETE`.
    pub(super) fn require_change(&mut self, target: &DmlTarget, privilege: Privileges) {
        for TargetRelation { relation, role, .. } in target.relations() {
            let requirement = Requirement::AnyColumn(relation.id, privilege);
            self.access.relations.required.push(Required { role, requirement });
        }
    }

    /// Records that the statement supplies values for these columns of the base table.
    pub(super) fn require_inserts(
        &mut self,
        target: &DmlTarget,
        columns: impl Iterator<Item = ColumnIndex>,
    ) {
        self.require_writes(target, Privileges::INSERT, &columns.collect::<Vec<_>>());
    }

    pub(super) fn require_updates(&mut self, target: &DmlTarget, set: &[(ColumnIndex, Expr)]) {
        let columns: Vec<ColumnIndex> = set.iter().map(|(column, _)| *column).collect();
        self.require_writes(target, Privileges::UPDATE, &columns);
    }

    fn require_writes(
        &mut self,
        target: &DmlTarget,
        privilege: Privileges,
        columns: &[ColumnIndex],
    ) {
        for relation in target.relations() {
            let required = columns.iter().filter_map(|base| relation.column(*base, privilege));
            self.access.relations.required.extend(required);
        }
        for oid in stored_calls(&target.table) {
            self.require(Requirement::Execute(oid));
        }
    }

    /// Records that the statement checks values against the constraints of `domain`, and so calls
    /// their functions. A definition that stores such a check thereby depends on them too.
    pub(super) fn require_domain_calls(&mut self, domain: &DomainDef) {
        for oid in domain.checks.iter().flat_map(|check| &check.calls) {
            self.require(Requirement::Execute(*oid));
            self.access.relations.calls.push(*oid);
        }
    }

    /// If the statement reads a column of the view that it modifies, requires everything that a
    /// query on the view would.
    pub(super) fn require_view_definition(&mut self, target: &DmlTarget) -> SqlResult<()> {
        let view = target.relations()[0].relation;
        let Some(def) = view.view() else { return Ok(()) };
        let is_read = |required: &Required| matches!(required.requirement, Requirement::Column(id, _, Privileges::SELECT) if id == view.id);
        if self.access.relations.required.iter().any(is_read) {
            let subqueries = self.subqueries.len();
            self.view_query(view, def)?;
            self.subqueries.truncate(subqueries);
        }
        Ok(())
    }

    /// Requires ownership of the sequences that `TRUNCATE … RESTART IDENTITY` restarts.
    pub(super) fn require_sequence_ownership(&mut self, table: &TableDef) {
        let defaults = table.columns.iter().filter_map(|column| column.default.as_ref());
        for id in defaults.flat_map(|default| default.objects()) {
            let linked = self.context.catalog.table(id).and_then(|found| found.sequence()?.owner);
            if linked.is_some_and(|linked| linked.table == table.id) {
                self.require(Requirement::Own(id));
            }
        }
    }

    /// Records the requirements of a referential action that updates `child` and sets the columns
    /// `defaults` to their defaults. The action needs no privilege on the table, but must not run
    /// code of the table's owner that can observe or use the current user's rights.
    pub(super) fn require_referential_update(
        &mut self,
        child: &FkTable,
        defaults: &[ColumnIndex],
    ) -> SqlResult<()> {
        let calls = self.access.relations.calls.len();
        let mut depends_on_user = child.checks.iter().any(|check| calls_catalog(&check.condition));
        for at in defaults {
            let value = self.column_default(&child.table.columns[usize::from(*at)])?;
            depends_on_user |= calls_catalog(&value);
        }
        if depends_on_user || self.access.relations.calls.len() > calls {
            self.require(Requirement::TrustOwner(child.table.id));
        }
        Ok(())
    }

    /// Records the requirement for calling the built-in function `name`, if there is one.
    pub(super) fn require_built_in(&mut self, name: &str) {
        if name == IDENTITY_FUNCTION {
            self.require(Requirement::InternalFunction(IDENTITY_FUNCTION));
        }
    }

    /// Runs `bind` on the stored default of `column`. An identity column needs no privilege on its
    /// sequence.
    pub(super) fn in_default_of<T>(
        &mut self,
        column: &ColumnDef,
        bind: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let saved = std::mem::replace(&mut self.privileges.is_stored_text, true);
        let bound =
            if column.identity.is_some() { self.without_requirements(bind) } else { bind(self) };
        self.privileges.is_stored_text = saved;
        bound
    }

    /// Runs `bind` on the body of a function, whose names are resolved anew for every caller.
    pub(super) fn in_function_body<T>(&mut self, bind: impl FnOnce(&mut Self) -> T) -> T {
        let saved = std::mem::take(&mut self.privileges.is_stored_text);
        let is_policy_text = std::mem::take(&mut self.privileges.is_policy_text);
        let bound = self.outside_from(bind);
        (self.privileges.is_stored_text, self.privileges.is_policy_text) = (saved, is_policy_text);
        bound
    }

    /// Marks the statement as one that `REFRESH MATERIALIZED VIEW` generates from stored text. A
    /// client cannot run such a statement.
    pub(super) fn begin_refresh_text(&mut self) {
        self.privileges.schema_denial.take();
        self.privileges.is_stored_text = true;
    }

    /// Notes a denial if `name` is qualified with another database, or with a schema that the user
    /// may not use. Lookups also serve as tests for existence, so [`Binder::check_schema_usage`]
    /// reports the error later.
    pub(super) fn require_schema_usage(&self, name: &QualifiedName) {
        if let Err(error) = self.check_database(name) {
            self.privileges.schema_denial.borrow_mut().get_or_insert(error);
        }
        if let Some(schema) = name.schema.as_ref().filter(|_| name.oid().is_none()) {
            self.require_usage_of(schema, name.span);
        }
    }

    /// Notes a denial, positioned at `span`, if the user may not use `schema`.
    pub(super) fn require_usage_of(&self, schema: &str, span: Span) {
        let is_checked = self.view_owner.is_none() && !self.privileges.is_stored_text;
        if is_checked && !may_use_schema(&self.context, schema) {
            let message = format!("permission denied for schema {schema}");
            let error = self.error_at(SqlState::InsufficientPrivilege, message, span);
            self.privileges.schema_denial.borrow_mut().get_or_insert(error);
        }
    }

    /// Fails with 42501 if binding `stmt` has looked up a name in a schema without `USAGE` on it.
    /// This takes precedence over the result of binding.
    pub fn check_schema_usage(&self, stmt: &Stmt) -> SqlResult<()> {
        match self.privileges.schema_denial.take() {
            Some(error) if matches!(stmt, Stmt::Sql(_)) => Err(error),
            Some(error) => Err(without_position(error)),
            None => Ok(()),
        }
    }
}

pub(super) fn is_lockable(relation: &TableDef) -> bool {
    matches!(relation.kind, RelationKind::Table | RelationKind::View(_))
}

/// Returns whether the user may look up names in `schema`. A session may always use its own
/// temporary schema.
pub(super) fn may_use_schema(context: &BindContext<'_>, schema: &str) -> bool {
    let is_own = is_temporary(schema) && context.search_path.iter().any(|s| s == schema);
    is_own || context.catalog.may_use_schema(context.user, schema)
}

/// Removes duplicates from the requirements of a plan, and the requirements of the queries and
/// expressions that a DDL statement stores without evaluating them.
pub fn finish_requirements(mut prepared: Prepared) -> Prepared {
    let only_stores = match &prepared.plan {
        Plan::Ddl(Ddl { tag: "REINDEX", .. }, _) => false,
        Plan::Ddl(Ddl { request, populate: None, .. }, _) => !matches!(
            request,
            Some(
                DdlRequest::AlterTable(_)
                    | DdlRequest::CreateIndex(_)
                    | DdlRequest::AlterType {
                        alteration: TypeAlteration::Domain(DomainAlteration::AddCheck(_)),
                        ..
                    }
            )
        ),
        _ => false,
    };
    // The creator of a trigger, an aggregate or an operator needs the privilege on the functions
    // that it calls.
    let checks_calls = match &prepared.plan {
        Plan::Ddl(Ddl { request: Some(DdlRequest::Trigger { .. }), .. }, _) => true,
        Plan::Ddl(Ddl { request: Some(DdlRequest::CreateFunction { def, .. }), .. }, _) => {
            def.aggregate.is_some() || def.is_operator()
        }
        _ => false,
    };
    let mut seen = BTreeSet::new();
    prepared.access.relations.required.retain(|required| {
        let is_for_evaluation = match required.requirement {
            Requirement::AnyColumn(..) | Requirement::Column(..) => true,
            Requirement::Execute(_) => !checks_calls,
            _ => false,
        };
        !(only_stores && is_for_evaluation) && seen.insert(*required)
    });
    prepared.access.relations.required.shrink_to_fit();
    prepared
}

/// Returns the positions of the declared columns that the keys and the predicate of `arbiter` read.
pub(super) fn arbiter_columns(table: &TableDef, arbiter: Arbiter) -> SqlResult<Vec<usize>> {
    let keys: Vec<ColumnIndex> = match arbiter {
        Arbiter::PrimaryKey => table.primary_key.clone(),
        Arbiter::Index(at) => {
            let index = &table.indexes[at];
            index.declared_columns().iter().map(|key| key.column).chain(index.predicate()).collect()
        }
    };
    let mut columns = Vec::new();
    for key in keys {
        match generation_expr(&table.columns[usize::from(key)])? {
            Some(value) if table.columns[usize::from(key)].hidden => {
                columns.extend(value.columns())
            }
            _ => columns.push(usize::from(key)),
        }
    }
    Ok(columns)
}

/// Returns the OIDs of the functions that writing a row of `table` calls for its constraints,
/// generated columns and indexes.
fn stored_calls(table: &TableDef) -> impl Iterator<Item = u32> {
    let domains = table.columns.iter().filter_map(|column| column.domain.as_deref());
    let checks = table.constraints.checks.iter().chain(domains.flat_map(|domain| &domain.checks));
    let generated = table.columns.iter().filter(|column| column.generated.is_some());
    checks.flat_map(|check| &check.calls).chain(generated.flat_map(|column| &column.calls)).copied()
}

/// Returns whether `expr` calls a built-in function that accesses the catalog or the session.
fn calls_catalog(expr: &Expr) -> bool {
    let mut found = false;
    expr.walk(&mut |part| {
        found |=
            matches!(part, Expr::Call { function, .. } if matches!(function.body, Body::Catalog));
    });
    found
}
