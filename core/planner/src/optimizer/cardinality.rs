//! Cardinality estimation: the number of rows of a plan, and the distribution of its columns.
//!
//! The estimator also records the facts that it has used, which become the statement's
//! [basis](basalt_plan::basis).

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;

use basalt_base::{TableId, UserId};
use basalt_catalog::statistics::{ColumnStatistics, TableStatistics};
use basalt_expr::operator::OperatorAction;
use basalt_expr::{CompareOp, Expr};
use basalt_plan::Logical;
use basalt_plan::access_path::{PathChooser, substitute_index_exprs};
use basalt_plan::basis::{Basis, Guard};
use basalt_plan::catalog::{Catalog, Relation};
use basalt_plan::cost::{DEFAULT_LIMIT, clamp_rows};
use basalt_plan::logical::{Join, JoinKind, Scan, SetKind, WORKING_TABLE};
use basalt_plan::selectivity::{
    ColumnProfile, SMALL_TABLE_ROWS, Selectivity, TableProfile, searched_column,
};
use basalt_plan::spans::{Restriction, is_key_compatible};
use basalt_types::Datum;
use basalt_types::schema::{ColumnIndex, TableDef};

/// The assumed number of rows that one iteration of a recursive CTE adds.
const WORKING_TABLE_ROWS: f64 = 10.0;
/// The assumed number of rows of a set-returning function.
const SET_ROWS: f64 = 10.0;
/// The largest number of guards on estimates that each execution of a statement evaluates.
const GUARDS_MAX: usize = 8;
/// The largest number of conditions on parameters that each execution evaluates.
const DECISIONS_MAX: usize = 64;
/// The least factor by which the rows of a join must be able to exceed their estimate to count as
/// skewed.
const JOIN_SKEW_MIN: f64 = 2.0;
/// The cost from which a query is unlikely to finish in one time slice.
const LONG_RUN_COST: f64 = 4_000.0;

/// The estimated result of a materialized CTE.
struct CteProfile {
    rows: f64,
    columns: Vec<ColumnProfile>,
}

/// The source of row estimates for one statement, which also records the statistics and parameter
/// values that its plans depend on.
pub struct Estimator<'a> {
    pub catalog: &'a dyn Catalog,
    /// The number of the statement's own parameters.
    statement_params: usize,
    profiles: RefCell<BTreeMap<TableId, TableProfile>>,
    /// The materialized CTEs that have been planned, by parameter number.
    ctes: RefCell<BTreeMap<usize, CteProfile>>,
    /// The conditions on parameters whose values are part of the class, in the order of the calls
    /// to [`Estimator::decide`].
    decided: RefCell<Vec<Expr>>,
    /// The estimates that depend on parameters, and that each execution evaluates to find its
    /// class.
    guards: RefCell<Vec<Guard>>,
    /// Whether any decision has depended on an estimate.
    has_choice: Cell<bool>,
    /// The total cost of the plans so far.
    cost: Cell<f64>,
}

impl<'a> Estimator<'a> {
    pub fn new(catalog: &'a dyn Catalog, statement_params: usize) -> Estimator<'a> {
        Estimator {
            catalog,
            statement_params,
            profiles: RefCell::default(),
            ctes: RefCell::default(),
            decided: RefCell::default(),
            guards: RefCell::default(),
            has_choice: Cell::new(false),
            cost: Cell::new(0.0),
        }
    }

    /// Records that the plan could be different with other estimates.
    pub fn record_choice(&self) {
        self.has_choice.set(true);
    }

    /// Records that the scans of the CTE with the number `param` read the rows of `plan`.
    pub fn record_cte(&self, param: usize, plan: &Logical) {
        let rows = self.rows(plan);
        let column = |at: usize| {
            let source = self.column(plan, at);
            ColumnProfile { distinct: source.distinct.min(rows), ..source }
        };
        let columns = (0..plan.width()).map(column).collect();
        self.ctes.borrow_mut().insert(param, CteProfile { rows, columns });
    }

    /// Records that the CTE with the number `param` has `rows` rows, whose values are unknown.
    pub fn record_cte_rows(&self, param: usize, rows: f64) {
        self.ctes.borrow_mut().insert(param, CteProfile { rows, columns: Vec::new() });
    }

    /// Records the `cost` of one of the statement's plans.
    pub fn record_cost(&self, cost: f64) {
        self.cost.update(|total| total + cost);
    }

    /// Returns whether the plans so far are expected to outlast a time slice. A cost that rests
    /// only on the assumed sizes of new tables does not count.
    pub fn expects_long_run(&self) -> bool {
        let has_known_size = |profile: &TableProfile| {
            profile.rows > SMALL_TABLE_ROWS || profile.statistics.is_some()
        };
        self.cost.get() >= LONG_RUN_COST && self.profiles.borrow().values().any(has_known_size)
    }

    /// Returns the basis of the plans so far, which are for `user`, or `None` if there was no
    /// choice.
    pub fn basis(&self, user: UserId) -> Option<Basis> {
        let profiles = self.profiles.borrow();
        if !self.has_choice.get() || profiles.is_empty() {
            return None;
        }
        let mut guards = Vec::new();
        if self.catalog.known_values().params.is_empty() {
            guards.extend(self.decided.borrow().iter().cloned().map(Guard::Truth));
            if profiles.values().any(|profile| profile.rows >= SMALL_TABLE_ROWS) {
                guards.extend(self.guards.borrow().iter().cloned());
            }
        }
        let tables = profiles.keys().map(|id| (*id, self.catalog.statistics_version(*id)));
        let settings = self.catalog.planner_settings();
        Some(Basis { user, settings, tables: tables.collect(), guards })
    }

    /// Returns the value of `condition` if it depends only on the statement's parameters, and the
    /// plan is for a class of values. Otherwise makes that value part of the class, if possible.
    ///
    /// The plans for all classes must make the same calls in the same order.
    pub fn decide(&self, condition: &Expr) -> Option<Datum> {
        if !is_decidable(condition) || !self.depends_on_statement_params(condition) {
            return None;
        }
        let decided = &mut *self.decided.borrow_mut();
        if !decided.iter().any(|known| known.is_identical(condition)) {
            if decided.len() == DECISIONS_MAX {
                return None;
            }
            decided.push(condition.clone());
            self.record_choice();
        }
        self.catalog.known_values().value_of(condition)
    }

    pub fn has_params(&self) -> bool {
        self.statement_params > 0
    }

    /// Returns whether `expr` reads parameters, but only those of the statement.
    fn depends_on_statement_params(&self, expr: &Expr) -> bool {
        let mut highest = None;
        expr.walk(&mut |part| {
            if let Expr::Param { index, .. } = part {
                highest = highest.max(Some(*index));
            }
        });
        highest.is_some_and(|index| index < self.statement_params)
    }

    /// Adds a guard for each column of `table` whose `conditions` select very different numbers of
    /// rows for different parameter values.
    pub fn guard_conditions(&self, table: &TableDef, conditions: &[Expr]) {
        let profile = self.table_profile(table);
        if self.statement_params == 0 || profile.rows < SMALL_TABLE_ROWS {
            return;
        }
        let mut by_column: BTreeMap<usize, Vec<&Expr>> = BTreeMap::new();
        for condition in conditions {
            if let Some((column, _)) = Restriction::of(condition) {
                by_column.entry(column).or_default().push(condition);
            }
            condition.walk(&mut |part| {
                let Some((at, _)) = searched_column(part) else { return };
                let column = profile.column(table, at);
                if column.statistics.as_ref().is_some_and(|known| known.terms.is_skewed())
                    && self.depends_on_statement_params(part)
                {
                    self.add_guard(Guard::Rows { conditions: vec![part.clone()], column });
                }
            });
        }
        for (at, conditions) in by_column {
            let column = profile.column(table, at);
            let is_skewed = column.statistics.as_ref().is_some_and(|known| {
                known.common.first().is_some_and(|(_, most)| most * column.distinct > 2.0)
                    || !known.common.is_empty() && column.distinct < 2.0
            });
            let matters = |condition: &&Expr| {
                let depends_on_value = match Restriction::of(condition) {
                    Some((_, Restriction::Compare(CompareOp::Eq, _))) => is_skewed,
                    Some((_, Restriction::Compare(..))) => column.statistics.is_some(),
                    Some((_, Restriction::List(values))) => {
                        is_skewed || basalt_plan::spans::list_length(values).is_none()
                    }
                    _ => true,
                };
                depends_on_value && self.depends_on_statement_params(condition)
            };
            if conditions.iter().any(matters) {
                let conditions = conditions.into_iter().cloned().collect();
                self.add_guard(Guard::Rows { conditions, column });
            }
        }
    }

    fn add_guard(&self, guard: Guard) {
        let is_same = |known: &Guard| match (known, &guard) {
            (Guard::Rows { conditions: a, .. }, Guard::Rows { conditions: b, .. }) => a == b,
            (Guard::Count(a), Guard::Count(b)) => a == b,
            _ => false,
        };
        let guards = &mut *self.guards.borrow_mut();
        if guards.len() < GUARDS_MAX && !guards.iter().any(is_same) {
            guards.push(guard);
        }
    }

    /// Returns the estimated number of rows that a LIMIT consumes, including its OFFSET.
    pub fn limit_rows(&self, limit: &Expr, offset: Option<&Expr>) -> f64 {
        let count = |expr: &Expr| {
            if self.depends_on_statement_params(expr) {
                self.add_guard(Guard::Count(expr.clone()));
            }
            match self.catalog.known_values().value_of(expr) {
                Some(Datum::Int8(count)) => count.max(0) as f64,
                Some(Datum::Int4(count)) => f64::from(count.max(0)),
                _ => DEFAULT_LIMIT,
            }
        };
        count(limit) + offset.map_or(0.0, count)
    }

    pub fn table_profile(&self, table: &TableDef) -> TableProfile {
        if let Some(known) = self.profiles.borrow().get(&table.id) {
            return known.clone();
        }
        let profile = match table.is_partitioned() {
            true => self.partitioned_profile(table),
            false => self.catalog.table_profile(table.id).unwrap_or(TableProfile::UNKNOWN),
        };
        self.profiles.borrow_mut().insert(table.id, profile.clone());
        profile
    }

    /// Combines the profiles of the partitions of `table`. The result has the sum of their rows,
    /// and the column statistics of the largest partition.
    fn partitioned_profile(&self, table: &TableDef) -> TableProfile {
        let partitions = table.partitioning.partitions.iter();
        let partitions = partitions.filter_map(|partition| self.catalog.table(partition.table));
        let profiles: Vec<_> =
            partitions.map(|partition| (self.table_profile(&partition), partition)).collect();
        let rows = profiles.iter().map(|(profile, _)| profile.rows).sum();
        let largest = profiles.iter().max_by(|a, b| a.0.rows.total_cmp(&b.0.rows));
        let Some((TableProfile { statistics: Some(of_largest), .. }, largest)) = largest else {
            return TableProfile { rows, statistics: None };
        };
        let sampled = profiles
            .iter()
            .filter_map(|(profile, partition)| Some((profile.statistics.as_ref()?, partition)));
        // A partition has the same column names as its parent, but not the same identifiers.
        let by_name = |statistics: &TableStatistics, partition: &TableDef, name: &str| {
            let position = partition.columns.iter().position(|column| column.name == name)?;
            statistics.column(partition, position as ColumnIndex).cloned()
        };
        let generalized =
            table.columns.iter().zip(table.column_ids()).filter_map(|(column, id)| {
                let known = by_name(of_largest, largest, &column.name)?;
                let mut others = sampled.clone().filter_map(|(statistics, partition)| {
                    by_name(statistics, partition, &column.name)
                });
                // A column that differs between partitions, such as their key, cannot be
                // generalized.
                others.all(|other| known.overlaps(&other)).then(|| match known.id == id {
                    true => known,
                    false => Arc::new(ColumnStatistics { id, ..ColumnStatistics::clone(&known) }),
                })
            });
        let statistics = TableStatistics {
            rows: sampled.clone().map(|(statistics, _)| statistics.rows).sum(),
            columns: generalized.collect(),
            prefixes: Vec::new(),
            sampled_at: None,
        };
        TableProfile { rows, statistics: Some(Arc::new(statistics)) }
    }

    /// Returns a chooser of the path to all rows of `table`, whose profile is `profile`, that
    /// satisfy `conditions`.
    pub fn path_chooser<'c>(
        &'c self,
        table: &'c TableDef,
        conditions: &'c [Expr],
        profile: &'c TableProfile,
    ) -> PathChooser<'c> {
        let (values, settings) = (self.catalog.known_values(), self.catalog.planner_settings());
        PathChooser {
            profile,
            values,
            settings,
            ..PathChooser::without_statistics(table, conditions)
        }
    }

    /// Returns the fraction of rows that satisfy `conditions`. `column` describes the columns.
    pub fn selectivity(&self, conditions: &[Expr], column: &dyn Fn(usize) -> ColumnProfile) -> f64 {
        Selectivity { column, values: self.catalog.known_values() }.of_all(conditions)
    }

    /// Returns the estimated number of rows of a plan, at least 1.
    pub fn rows(&self, plan: &Logical) -> f64 {
        clamp_rows(match plan {
            Logical::Scan(scan) => self.scan_rows(scan),
            Logical::Series(series) => {
                self.catalog.known_values().series_rows(series).unwrap_or(SMALL_TABLE_ROWS)
            }
            Logical::CteScan(scan) if scan.param >= WORKING_TABLE => WORKING_TABLE_ROWS,
            Logical::CteScan(scan) => {
                self.ctes.borrow().get(&scan.param).map_or(DEFAULT_LIMIT, |cte| cte.rows)
            }
            Logical::RecursiveCte(recursion) => {
                self.rows(&recursion.first) + 10.0 * self.rows(&recursion.next)
            }
            Logical::Values { rows, .. } => rows.len() as f64,
            Logical::Filter { input, conditions } => {
                self.rows(input) * self.selectivity(conditions, &|at| self.column(input, at))
            }
            Logical::Project { input, .. }
            | Logical::Window { input, .. }
            | Logical::Sort { input, .. }
            | Logical::Barrier { input }
            | Logical::Alternatives { input, .. }
            | Logical::Limit { input, limit: None, .. }
            | Logical::LockRows { input, .. } => self.rows(input),
            Logical::Mark(mark) => self.rows(&mark.input),
            Logical::ProjectSet(expand) => {
                let length = |array: &Expr| match self.catalog.known_values().value_of(array) {
                    Some(Datum::Array(elements)) => elements.len() as f64,
                    _ => SET_ROWS,
                };
                let fixed = expand.sets.iter().filter(|set| set.array.is_row_independent());
                let longest = fixed.map(|set| length(&set.array)).reduce(f64::max);
                self.rows(&expand.input) * longest.unwrap_or(SET_ROWS)
            }
            Logical::Join(join) => join.rows.unwrap_or_else(|| self.join_rows(join)),
            Logical::Aggregate(group) => {
                let keys = group.keys.iter().flat_map(Expr::columns);
                group.rows.unwrap_or_else(|| self.groups(&group.input, keys))
            }
            Logical::Distinct { input, columns, .. } => self.groups(input, columns.iter().copied()),
            Logical::Limit { input, limit: Some(limit), .. } => {
                self.rows(input).min(self.limit_rows(limit, None))
            }
            Logical::SetOperation { kind: SetKind::Union, left, right, .. } => {
                self.rows(left) + self.rows(right)
            }
            Logical::SetOperation { left, .. } => self.rows(left),
        })
    }

    /// Returns the number of distinct combinations of the `columns` of `input`.
    pub fn groups(&self, input: &Logical, columns: impl Iterator<Item = usize>) -> f64 {
        let combinations: f64 = columns.map(|at| self.column(input, at).distinct).product();
        if combinations > 1.0 { combinations.min(self.rows(input)) } else { 1.0 }
    }

    fn scan_rows(&self, scan: &Scan) -> f64 {
        if let Some(choice) = scan.choice {
            return choice.estimate.rows;
        }
        let Relation::Table(table) = &scan.relation else {
            return SMALL_TABLE_ROWS
                * self.selectivity(&scan.conditions, &|_| ColumnProfile::UNKNOWN);
        };
        let (profile, conditions) =
            (self.table_profile(table), substitute_index_exprs(table, scan.conditions.clone()));
        let (column, values) = (&|at| profile.column(table, at), self.catalog.known_values());
        let selectivity = Selectivity { column, values };
        profile.rows
            * selectivity.of_all(&conditions)
            * profile.dependence(table, &conditions, selectivity, &|_| true)
    }

    /// Returns the factor by which the rows of `plan` exceed their estimate if each value that is
    /// unknown until execution, such as the result of a subquery, is the most common of its column.
    pub fn skew(&self, plan: &Logical) -> f64 {
        match plan {
            Logical::Scan(Scan { relation: Relation::Table(table), conditions, .. }) => {
                let profile = self.table_profile(table);
                let of_condition = |condition: &Expr| {
                    let (at, Restriction::Compare(CompareOp::Eq, value)) =
                        Restriction::of(condition)?
                    else {
                        return None;
                    };
                    let is_known = self.depends_on_statement_params(value)
                        || self.catalog.known_values().value_of(value).is_some();
                    let column = profile.column(table, at);
                    let (_, most) = column.statistics.as_ref()?.common.first()?;
                    (!is_known).then_some(most * column.distinct)
                };
                conditions.iter().filter_map(of_condition).fold(1.0, f64::max)
            }
            Logical::Filter { input, .. } | Logical::Project { input, .. } => self.skew(input),
            Logical::Join(join) => {
                let pairs = join.on.iter().filter_map(equated_columns);
                let own = pairs.filter_map(|pair| self.join_skew(join, pair));
                own.fold(self.skew(&join.left).max(self.skew(&join.right)), f64::max)
            }
            _ => 1.0,
        }
    }

    /// Returns the [skew](Estimator::skew) of the equality of two `columns` in `join`, if one side
    /// has so few rows that it matters whether they include the other side's most common value. In
    /// `plan.name = 'free' AND team.plan_id = plan.id`, the ID is unknown until execution.
    fn join_skew(&self, join: &Join, columns: [usize; 2]) -> Option<f64> {
        let width = join.left.width();
        let (left, right) = (columns[0].min(columns[1]), columns[0].max(columns[1]));
        let right = right.checked_sub(width).filter(|_| left < width)?;
        let skew_of = |many: &Logical, at: usize, few: &Logical| {
            let column = self.column(many, at);
            let (_, most) = column.statistics.as_ref()?.common.first()?;
            // The other rows of `few` are assumed to have average values.
            let skew = 1.0 + (most * column.distinct - 1.0) / self.rows(few);
            (skew >= JOIN_SKEW_MIN).then_some(skew)
        };
        skew_of(&join.left, left, &join.right).or_else(|| skew_of(&join.right, right, &join.left))
    }

    fn join_rows(&self, join: &Join) -> f64 {
        let width = join.left.width();
        let column = |at: usize| match at.checked_sub(width) {
            None => self.column(&join.left, at),
            Some(at) => self.column(&join.right, at),
        };
        let selectivity = self.join_selectivity(&join.on, &column, &|at| at < width);
        joined_rows(join.kind, [self.rows(&join.left), self.rows(&join.right)], selectivity)
    }

    /// Returns the fraction of pairs of rows that satisfy the conditions `on`. `is_left` tells
    /// which columns belong to the first row.
    ///
    /// Several equalities often form one key, so together they cannot distinguish more values than
    /// the source tables have rows.
    pub fn join_selectivity(
        &self,
        on: &[Expr],
        column: &dyn Fn(usize) -> ColumnProfile,
        is_left: &dyn Fn(usize) -> bool,
    ) -> f64 {
        let (mut distinct, mut rows, mut others) = ([1.0_f64; 2], [1.0_f64; 2], Vec::new());
        for condition in on {
            match equated_columns(condition).filter(|[a, b]| is_left(*a) != is_left(*b)) {
                Some(pair) => {
                    for at in pair {
                        let (side, profile) = (usize::from(is_left(at)), column(at));
                        distinct[side] *= profile.distinct;
                        rows[side] = rows[side].max(profile.rows);
                    }
                }
                None => others.push(condition.clone()),
            }
        }
        let mut values = distinct[0].min(rows[0]).max(distinct[1].min(rows[1]));
        if on.len() - others.len() > 1 {
            let pairs =
                on.iter().filter_map(equated_columns).filter(|[a, b]| is_left(*a) != is_left(*b));
            let pairs: Vec<_> =
                pairs.flat_map(|[a, b]| [[a, b], [b, a]]).map(|pair| pair.map(column)).collect();
            // Without a foreign key, the larger table is assumed to refer to the smaller one.
            values = values.min(self.referenced_rows(&pairs).unwrap_or(rows[0].min(rows[1])));
        }
        self.selectivity(&others, column) / values
    }

    /// Returns the number of rows of a table that a foreign key refers to, if `equated` has all its
    /// pairs of a referencing and a referenced column.
    fn referenced_rows(&self, equated: &[[ColumnProfile; 2]]) -> Option<f64> {
        equated.iter().find_map(|[child, parent]| {
            let (table, (referenced, _)) = (self.catalog.table(child.source?.0)?, parent.source?);
            let is_equated = |(from, to): (&ColumnIndex, &ColumnIndex)| {
                let sources = [Some((table.id, *from)), Some((referenced, *to))];
                equated.iter().any(|[a, b]| [a.source, b.source] == sources)
            };
            let mut keys = table.constraints.foreign_keys.iter();
            keys.any(|key| {
                key.references == referenced
                    && key.columns.iter().zip(&key.referenced).all(is_equated)
            })
            .then_some(parent.rows.max(1.0))
        })
    }

    /// Returns `column`, the profile of the table column `at`, with only as many distinct values as
    /// a scan's `conditions` on it allow. A restriction on both sides of a join would otherwise
    /// count twice.
    fn restricted(&self, column: ColumnProfile, at: usize, conditions: &[Expr]) -> ColumnProfile {
        let (mut distinct, mut bounds) = (column.distinct, Vec::new());
        for condition in conditions {
            match Restriction::of(condition).filter(|(restricted, _)| *restricted == at) {
                Some((_, Restriction::Compare(CompareOp::Eq, _))) => distinct = 1.0,
                Some((_, Restriction::Compare(..))) => bounds.push(condition.clone()),
                Some((_, Restriction::List(values))) => {
                    distinct = distinct.min(self.catalog.known_values().list_length(values));
                }
                _ => {}
            }
        }
        let in_range = column.distinct * self.selectivity(&bounds, &|_| column.clone());
        ColumnProfile { distinct: distinct.min(in_range).max(1.0), ..column }
    }

    /// Returns the profile of an output column in its source table, ignoring the conditions on
    /// other columns.
    pub fn column(&self, plan: &Logical, at: usize) -> ColumnProfile {
        let of_expr = |input: &Logical, expr: &Expr| match expr {
            Expr::Column { index, .. } => self.column(input, *index),
            _ => ColumnProfile::UNKNOWN,
        };
        match plan {
            Logical::Scan(Scan {
                relation: Relation::Table(table), columns, conditions, ..
            }) => {
                let column = self.table_profile(table).column(table, columns[at]);
                self.restricted(column, columns[at], conditions)
            }
            Logical::Filter { input, .. }
            | Logical::Window { input, .. }
            | Logical::Sort { input, .. }
            | Logical::Barrier { input }
            | Logical::LockRows { input, .. }
            | Logical::Alternatives { input, .. }
            | Logical::Limit { input, .. }
            | Logical::Distinct { input, .. }
            | Logical::SetOperation { left: input, .. }
                if at < input.width() =>
            {
                self.column(input, at)
            }
            Logical::Project { input, exprs } => of_expr(input, &exprs[at]),
            Logical::Mark(mark) if at < mark.input.width() => self.column(&mark.input, at),
            Logical::Join(join) => match join.source_of(at) {
                (join, None) => self.column(&join.left, at),
                (join, Some(at)) if join.kind == JoinKind::Inner => self.column(&join.right, at),
                (join, Some(at)) => self.column(&join.right, at).padded(),
            },
            Logical::Aggregate(group) if at < group.keys.len() => {
                of_expr(&group.input, &group.keys[at])
            }
            Logical::Values { .. } | Logical::Series(_) => {
                ColumnProfile { distinct: self.rows(plan), ..ColumnProfile::UNKNOWN }
            }
            Logical::CteScan(scan) if self.ctes.borrow().contains_key(&scan.param) => {
                let ctes = self.ctes.borrow();
                ctes[&scan.param].columns.get(at).cloned().unwrap_or(ColumnProfile::UNKNOWN)
            }
            Logical::CteScan(_) | Logical::RecursiveCte(_) | Logical::ProjectSet(_) => {
                ColumnProfile { distinct: SET_ROWS, ..ColumnProfile::UNKNOWN }
            }
            _ => ColumnProfile::UNKNOWN,
        }
    }
}

/// Returns whether `expr` is cheap, and has the same value for the same parameters in any session.
fn is_decidable(expr: &Expr) -> bool {
    let is_cheap = match expr {
        Expr::Constant { .. } | Expr::Param { .. } => return true,
        Expr::Call { function, .. } => {
            matches!(&*function.name, "cardinality" | "array_length" | "length")
        }
        Expr::AnyArray { op: OperatorAction::Compare(_), left, array, .. } => {
            array.ty().element().is_some_and(|element| is_key_compatible(left.ty(), element))
        }
        Expr::Compare { .. }
        | Expr::Cast { .. }
        | Expr::Collate { .. }
        | Expr::And(_)
        | Expr::Or(_)
        | Expr::Not(_)
        | Expr::IsNull { .. }
        | Expr::IsTruth { .. }
        | Expr::InList { .. }
        | Expr::Coalesce { .. } => true,
        _ => false,
    };
    is_cheap && !expr.depends_on_session() && expr.children().into_iter().all(is_decidable)
}

/// Returns the positions of the two columns that `condition` equates, if it has that form.
pub fn equated_columns(condition: &Expr) -> Option<[usize; 2]> {
    let Expr::Compare { op: CompareOp::Eq, left, right } = condition else { return None };
    match (&**left, &**right) {
        (Expr::Column { index: a, .. }, Expr::Column { index: b, .. }) => Some([*a, *b]),
        _ => None,
    }
}

/// Returns the size of a join whose inputs have `left` and `right` rows, and whose conditions hold
/// for the fraction `selectivity` of their pairs.
pub fn joined_rows(kind: JoinKind, [left, right]: [f64; 2], selectivity: f64) -> f64 {
    let matches = right * selectivity;
    clamp_rows(match kind {
        JoinKind::Inner => left * matches,
        JoinKind::Left => left * matches.max(1.0),
        JoinKind::Full => (left * matches).max(left + right),
        JoinKind::Semi => left * matches.min(1.0),
        JoinKind::Anti => left * (1.0 - matches).max(0.5),
    })
}
