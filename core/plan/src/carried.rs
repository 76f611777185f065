//! The *carried* columns of a statement: those of a changed table that it neither reads nor
//! assigns. Their values only travel from the old version of a row to the new one, so the executor
//! need not copy them if they are large.
//!
//! The command determines which columns of its source are carried. They are then traced down the
//! plan, where each operator removes those that it evaluates:
//!
//! ```text
//!   UPDATE d SET views = n FROM s WHERE s.name = d.title
//!
//!   Update d           title, body
//!   └── Hash Join      body             the join reads the title
//!       ├── Scan d     body
//!       └── Scan s
//! ```
//!
//! A [procedural](crate::procedural) statement reads and writes its rows in different internal
//! statements, which agree through a [`CarriedPlan`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use basalt_base::{CatalogVersion, TableId};
use basalt_expr::Expr;
use basalt_types::schema::{ColumnIndex, TableDef, TableRef};
use basalt_types::trigger::{TriggerDef, TriggerTiming};
use basalt_types::{RowLayout, SqlType};

use crate::foreign_key::{FkAction, FkConstraint};
use crate::logical::MarkKind;
use crate::partition::{ColumnSource, column_sources};
use crate::physical::{Access, LockPhase, TableScan};
use crate::procedural::{PART_PARAM, ProceduralPlan, Step};
use crate::row_security::PolicyCheck;
use crate::{MergeAction, OnConflict, Physical, Plan, Prepared, RowCheckStep, preserves_keys};

/// Positions in a row.
pub type Columns = BTreeSet<usize>;

/// The carried columns of one stored table.
pub struct CarriedColumns {
    pub table: TableRef,
    pub layout: Arc<RowLayout>,
    pub columns: Columns,
    /// Whether the command can insert rows, which have no previous version.
    pub may_insert: bool,
    /// The scans that find the changed rows, each with the columns that no operator above it reads.
    scans: Vec<(*const TableScan, Columns)>,
}

/// The carried columns of a procedural statement, or of its part or step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CarriedPlan {
    pub table: TableId,
    pub columns: Columns,
    /// The OID and version of each trigger function that was found not to use the columns.
    pub functions: Vec<(u32, CatalogVersion)>,
    /// For a part, the positions of the columns in its result.
    outputs: Columns,
}

/// The use that a trigger function makes of the rows `OLD` and `NEW`.
pub struct TriggerUse {
    pub version: CatalogVersion,
    /// The columns that it may read or assign.
    pub columns: Columns,
}

/// A command that changes a table, which may be partitioned.
struct Command<'p> {
    table: &'p TableRef,
    layout: &'p Arc<RowLayout>,
    /// The plan that finds existing rows, and the position of their first column in its rows.
    source: Option<(&'p Physical, usize)>,
    assigned: Columns,
    /// The columns that it neither reads nor assigns.
    unused: Columns,
    may_insert: bool,
}

impl CarriedColumns {
    /// Returns the carried columns of each table whose rows `prepared` itself reads or writes.
    pub fn all(prepared: &Prepared) -> BTreeMap<TableId, CarriedColumns> {
        let mut all = BTreeMap::new();
        match (&prepared.access.carried, &prepared.plan) {
            _ if prepared.procedural.is_some() => {}
            (Some(planned), Plan::Step(step)) => {
                if let Step::Write { table, .. } = &**step {
                    let columns = planned.columns.clone();
                    let columns = CarriedColumns::new(&table.table, &table.layout, columns);
                    all.insert(planned.table, columns);
                }
            }
            (Some(planned), Plan::Query(source)) => {
                if let Some(scan) = prepared.scans().find(|scan| scan.table.id == planned.table) {
                    let columns = planned.columns.clone();
                    let columns = CarriedColumns::new(&scan.table, &scan.layout, columns);
                    all.insert(planned.table, columns);
                    add_scans(source, planned.outputs.clone(), &mut all);
                }
            }
            _ => {
                let plans = prepared.subqueries.iter().map(|subquery| &subquery.plan);
                for plan in plans.chain([&prepared.plan]) {
                    add_command(prepared, plan, &mut all);
                }
            }
        }
        all
    }

    fn new(table: &TableRef, layout: &Arc<RowLayout>, columns: Columns) -> CarriedColumns {
        let (table, layout) = (table.clone(), layout.clone());
        CarriedColumns { table, layout, columns, may_insert: false, scans: Vec::new() }
    }

    /// Returns the columns that `scan` reads only in order to carry them, or `None` if it does not
    /// find the changed rows.
    pub fn in_scan(&self, scan: &TableScan) -> Option<&Columns> {
        let found = self.scans.iter().find(|(known, _)| std::ptr::eq(*known, scan));
        found.map(|(_, columns)| columns)
    }
}

/// Adds the tables that `plan`, a command of `prepared`, changes.
fn add_command(prepared: &Prepared, plan: &Plan, all: &mut BTreeMap<TableId, CarriedColumns>) {
    let Some(mut command) = Command::of(plan) else { return };
    let is_related = |a: &TableDef, b: &TableDef| {
        a.id == b.id
            || a.partitioning.ancestors.contains(&b.id)
            || b.partitioning.ancestors.contains(&a.id)
    };
    // A second change of a row would start from its abbreviated version.
    let plans = prepared.subqueries.iter().map(|subquery| &subquery.plan).chain([&prepared.plan]);
    let targets = plans.filter_map(target).filter(|table| is_related(table, command.table));
    if targets.count() > 1 || acted_on(prepared).any(|child| is_related(child, command.table)) {
        return;
    }
    let routing = prepared.routing(command.table.id);
    let partition_key = routing.map(|routing| routing.key_columns()).unwrap_or_default();
    if !partition_key.is_disjoint(&command.assigned) {
        return;
    }
    command.unused.retain(|at| !partition_key.contains(at));
    let mut add = |table: &TableRef, layout, columns: Columns, assigned: &Columns| {
        let is_moved = |key: &ColumnIndex| {
            let at = usize::from(*key);
            assigned.contains(&at) || table.columns[at].generated.is_some()
        };
        if !table.primary_key.iter().any(is_moved) {
            let columns = CarriedColumns::new(table, layout, abbreviable(table, columns));
            all.insert(table.id, CarriedColumns { may_insert: command.may_insert, ..columns });
        }
    };
    if routing.is_none() {
        add(command.table, command.layout, command.unused.clone(), &command.assigned);
    }
    for leaf in routing.iter().flat_map(|routing| &routing.leaves) {
        let sources = column_sources(command.table, &leaf.table);
        let in_leaf = |columns: &Columns| -> Columns {
            let own = |at: &usize| match sources[*at] {
                ColumnSource::Column(own) => Some(usize::from(own)),
                ColumnSource::Constant(_) => None,
            };
            columns.iter().filter_map(own).collect()
        };
        let unused = without_checks(in_leaf(&command.unused), &leaf.checks);
        add(&leaf.table, &leaf.layout, unused, &in_leaf(&command.assigned));
    }
    if let Some((source, offset)) = command.source {
        add_scans(source, command.unused.iter().map(|at| offset + at).collect(), all);
    }
}

/// Records the scans that supply the `carried` columns of the rows of `source`.
fn add_scans(source: &Physical, carried: Columns, all: &mut BTreeMap<TableId, CarriedColumns>) {
    let mut leaves = Vec::new();
    trace(source, carried, &mut leaves);
    for (leaf, outputs) in leaves {
        if let Physical::Scan(scan) = leaf
            && !matches!(scan.access, Access::Nearest { .. })
            && let Some(table) = all.get_mut(&scan.table.id)
        {
            let mut columns = without(table.columns.clone(), &scan.enforced);
            for (at, column) in scan.columns.iter().enumerate() {
                if !outputs.contains(&at) {
                    columns.remove(&usize::from(*column));
                }
            }
            table.scans.push((std::ptr::from_ref(scan), without(columns, &scan.filter)));
        }
    }
}

/// Collects the leaves of `plan` that supply its `carried` columns, each with those of its columns
/// that reach the top without being read. Stops at operators that move or combine values.
fn trace<'p>(plan: &'p Physical, mut carried: Columns, leaves: &mut Vec<(&'p Physical, Columns)>) {
    if carried.is_empty() {
        return;
    }
    let split = |carried: Columns, condition: &Option<Expr>, left_width: usize| {
        let mut left = without(carried, condition);
        let right: Columns = left.split_off(&left_width).iter().map(|at| at - left_width).collect();
        (left, right)
    };
    match plan {
        Physical::Scan(_) | Physical::CteScan(_) => leaves.push((plan, carried)),
        Physical::Limit { input, .. }
        | Physical::LockRows { input, phase: LockPhase::Direct, .. } => {
            trace(input, carried, leaves);
        }
        Physical::Filter { input, condition } => {
            trace(input, without(carried, [condition]), leaves);
        }
        Physical::Sort { input, keys, .. } => {
            trace(input, without(carried, keys.iter().map(|key| &key.expr)), leaves);
        }
        Physical::Project { input, exprs } => {
            let (mut passed, mut evaluated) = (Columns::new(), Vec::new());
            for (at, expr) in exprs.iter().enumerate() {
                match expr {
                    Expr::Column { index, .. } if carried.contains(&at) => passed.extend([*index]),
                    _ => evaluated.push(expr),
                }
            }
            trace(input, without(passed, evaluated), leaves);
        }
        Physical::Append { left, right } => {
            trace(left, carried.clone(), leaves);
            trace(right, carried, leaves);
        }
        Physical::Mark(mark) => {
            carried.retain(|at| *at < mark.column);
            if let MarkKind::In { keys, .. } = &mark.kind {
                carried = without(carried, keys);
            }
            let arguments = mark.arguments.iter().map(|argument| &argument.value);
            trace(&mark.input, without(carried, arguments.chain(&mark.guard)), leaves);
        }
        Physical::HashJoin(join) => {
            let (left, right) = split(carried, &join.condition, join.left_width);
            trace(&join.left, without(left, &join.left_keys), leaves);
            trace(&join.right, without(right, &join.right_keys), leaves);
        }
        Physical::NestedLoop(join) => {
            let (left, right) = split(carried, &join.condition, join.left_width);
            trace(&join.left, left, leaves);
            trace(&join.right, right, leaves);
        }
        Physical::DependentJoin(join) => {
            let (mut left, right) = split(carried, &join.condition, join.left_width);
            if let Some(Physical::HashJoin(hash)) = join.fallback.as_ref().map(|of| &*of.join) {
                left = without(left, hash.left_keys.iter().chain(&hash.condition));
            }
            let arguments = join.arguments.iter().map(|argument| &argument.value);
            trace(&join.left, without(left, arguments), leaves);
            trace(&join.right, right, leaves);
        }
        _ => {}
    }
}

impl<'p> Command<'p> {
    /// Returns `None` if `plan` changes no existing row, or may need any of its values.
    fn of(plan: &'p Plan) -> Option<Command<'p>> {
        let mut command;
        match plan {
            Plan::Update(plan) => {
                command = Command::new(&plan.table, &plan.layout, Some((&plan.source, 0)));
                command.assign(&plan.assignments, 0);
                command.read(plan.returning.iter().flatten(), Some);
                command.check(&plan.checks, &plan.policies)?;
            }
            Plan::Delete(plan) => {
                command = Command::new(&plan.table, &plan.layout, Some((&plan.source, 0)));
                command.read(plan.returning.iter().flatten(), Some);
            }
            Plan::Insert(plan) => {
                let OnConflict::Update(update) = &plan.on_conflict else { return None };
                if update.query.is_some() {
                    return None;
                }
                command = Command::new(&plan.table, &plan.layout, None);
                command.may_insert = true;
                command.assign(&update.assignments, 0);
                command.read(&update.condition, Some);
                // `RETURNING` gets the new row, `xmax` and the old row.
                let period = plan.table.columns.len() + 1;
                command.read(plan.returning.iter().flatten(), |at| Some(at % period));
                command.check(&plan.checks, &plan.policies)?;
            }
            Plan::Merge(plan) => {
                let (offset, width) = (plan.target_offset, plan.table.columns.len());
                command = Command::new(&plan.table, &plan.layout, Some((&plan.source, offset)));
                let mut deletes = false;
                for clause in &plan.clauses {
                    command.read(&clause.condition, |at| at.checked_sub(offset));
                    match &clause.action {
                        MergeAction::Update(assignments) => command.assign(assignments, offset),
                        MergeAction::Insert(_) => command.may_insert = true,
                        MergeAction::Delete => deletes = true,
                        MergeAction::Nothing => {}
                    }
                }
                // A row that takes the key of a deleted one would look like its new version.
                if deletes && command.may_insert {
                    return None;
                }
                // `RETURNING` gets the action, three versions of the row, and the `USING` row.
                let in_target = |at: usize| (1..=3 * width).contains(&at).then(|| (at - 1) % width);
                command.read(plan.returning.iter().flatten(), in_target);
                command.check(&plan.checks, &plan.policies)?;
            }
            _ => return None,
        }
        command.table.view().is_none().then_some(command)
    }

    fn new(
        table: &'p TableRef,
        layout: &'p Arc<RowLayout>,
        source: Option<(&'p Physical, usize)>,
    ) -> Command<'p> {
        let unused = (0..table.columns.len()).collect();
        Command { table, layout, source, assigned: Columns::new(), unused, may_insert: false }
    }

    /// Records the inputs of `exprs`. `column` gives the column of the table at a position, if any.
    fn read<'e>(
        &mut self,
        exprs: impl IntoIterator<Item = &'e Expr>,
        column: impl Fn(usize) -> Option<usize>,
    ) {
        for at in exprs.into_iter().flat_map(Expr::columns).filter_map(column) {
            self.unused.remove(&at);
        }
    }

    /// Records `assignments`, in whose input the columns of the table begin at `offset`.
    fn assign(&mut self, assignments: &[(ColumnIndex, Expr)], offset: usize) {
        for (column, value) in assignments {
            self.assigned.insert(usize::from(*column));
            self.unused.remove(&usize::from(*column));
            self.read([value], |at| at.checked_sub(offset));
        }
    }

    /// Records the checks of a new row. Returns `None` if a policy needs a query.
    fn check(&mut self, checks: &[RowCheckStep], policies: &[PolicyCheck]) -> Option<()> {
        self.unused = without_checks(std::mem::take(&mut self.unused), checks);
        for policy in policies {
            self.read([policy.condition()?], Some);
        }
        Some(())
    }
}

impl ProceduralPlan {
    /// Lets the part that finds the rows of `prepared`, whose plan this is, abbreviate its carried
    /// values. Returns the plan for `prepared` itself, or `None` if it carries no column.
    ///
    /// `trigger_use` returns `None` if the function of a trigger may use whole rows.
    pub fn carry_values(
        &mut self,
        prepared: &Prepared,
        trigger_use: impl Fn(&TableDef, &TriggerDef) -> Option<TriggerUse>,
    ) -> Option<Arc<CarriedPlan>> {
        let command = Command::of(&prepared.plan).filter(|command| !command.may_insert)?;
        let (table, (source, offset)) = (command.table, command.source?);
        let changed = self.table(table.id)?;
        // Updates that may take each other's keys are written as deletes and inserts.
        let keeps_keys =
            |columns: &Columns| preserves_keys(table, columns.iter().map(|at| *at as ColumnIndex));
        if self.is_oversized
            || prepared.has_modifying_cte()
            || table.is_partitioned()
            || !changed.exclusions.is_empty()
            || !keeps_keys(&command.assigned)
            || acted_on(prepared).any(|child| child.id == table.id)
        {
            return None;
        }
        let mut columns = abbreviable(table, command.unused);
        // `BEFORE` triggers see NULL in generated columns.
        columns.retain(|at| table.columns[*at].generated.is_none());
        let mut functions = Vec::new();
        for trigger in &changed.triggers {
            let def = &*trigger.def;
            let keeps_rows = def.old_table.is_some() || def.new_table.is_some();
            if columns.is_empty() || keeps_rows || def.constraint.is_some() {
                return None;
            }
            if !def.is_per_row {
                continue;
            }
            let used = trigger_use(table, def)?;
            if def.timing == TriggerTiming::Before && !keeps_keys(&used.columns) {
                return None;
            }
            functions.push((def.function, used.version));
            let tested = trigger.condition.iter().flat_map(Expr::columns);
            for at in tested.map(|at| at % table.columns.len()).chain(used.columns) {
                columns.remove(&at);
            }
        }
        let mut leaves = Vec::new();
        trace(source, columns.iter().map(|at| offset + at).collect(), &mut leaves);
        let Some((Physical::CteScan(scan), outputs)) = leaves.pop() else { return None };
        let part = self.parts.get_mut(scan.param.checked_sub(PART_PARAM)?)?;
        if part.is_paged {
            return None;
        }
        let plan = Arc::new(CarriedPlan { table: table.id, columns, functions, outputs });
        Arc::make_mut(&mut part.statement).access.carried = Some(plan.clone());
        Some(plan)
    }
}

/// Returns the table that `plan` changes, if it is a command.
fn target(plan: &Plan) -> Option<&TableRef> {
    match plan {
        Plan::Insert(plan) => Some(&plan.table),
        Plan::Update(plan) => Some(&plan.table),
        Plan::Delete(plan) => Some(&plan.table),
        Plan::Merge(plan) => Some(&plan.table),
        _ => None,
    }
}

/// Iterates over the tables that the referential actions of `prepared` can change.
fn acted_on(prepared: &Prepared) -> impl Iterator<Item = &TableRef> {
    prepared.foreign_keys.iter().flat_map(|plan| {
        let changes = |action: &FkAction| matches!(action, FkAction::Cascade | FkAction::Set(_));
        let acts = move |key: &&FkConstraint| {
            key.may_lose_parents && (changes(&key.on_delete) || changes(&key.on_update))
        };
        plan.keys.iter().filter(acts).map(move |key| &plan.tables[key.child].table)
    })
}

/// Returns the `columns` of `table` that are in no key, and whose values remain valid if they are
/// cut. A cold table has none, because its rows share no values.
fn abbreviable(table: &TableDef, mut columns: Columns) -> Columns {
    use SqlType::{Bytea, Json, Jsonb, Text, Varchar, Xml};
    let is_string =
        |ty: SqlType| matches!(ty.uncollated(), Text | Varchar | Json | Jsonb | Xml | Bytea);
    columns.retain(|at| !table.is_cold() && is_string(table.columns[*at].ty));
    let indexed = table.indexes.iter().flat_map(|index| index.entry_columns());
    let referencing = table.constraints.foreign_keys.iter().flat_map(|key| &key.columns);
    for key in table.primary_key.iter().chain(referencing).copied().chain(indexed) {
        columns.remove(&usize::from(key));
    }
    columns
}

/// Returns `columns` without the inputs of `exprs`.
fn without<'e>(mut columns: Columns, exprs: impl IntoIterator<Item = &'e Expr>) -> Columns {
    for at in exprs.into_iter().flat_map(Expr::columns) {
        columns.remove(&at);
    }
    columns
}

/// Returns `columns` without those that `checks` read or compute.
fn without_checks(mut columns: Columns, checks: &[RowCheckStep]) -> Columns {
    for generated in checks.iter().filter_map(|check| check.generates) {
        columns.remove(&usize::from(generated));
    }
    without(columns, checks.iter().map(|check| &check.condition))
}
