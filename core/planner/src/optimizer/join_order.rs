//! Join ordering by dynamic programming.
//!
//! A tree of inner, left, semi and anti joins is flattened into inputs and conditions. The right
//! side of a join that is not inner stays one input, and can join any set of inputs that has the
//! columns which its conditions read:
//!
//! ```text
//!   a LEFT JOIN b ON b.a = a.id JOIN c ON c.id = a.c       (c, then a), then b
//! ```
//!
//! For each connected set of inputs, the search keeps the cheapest plan for all rows, and the
//! cheapest that can stop at the goal's fraction of them. Each join is a hash join, a nested loop
//! or a [lookup](super::lookup). With more than [`EXHAUSTIVE_INPUTS_MAX`] inputs, the pairs with
//! the smallest results are joined first.

use std::collections::BTreeMap;

use basalt_expr::{CompareOp, Expr};
use basalt_plan::cost::{self, Estimate};
use basalt_plan::logical::{Join, JoinKind};
use basalt_plan::selectivity::ColumnProfile;
use basalt_plan::{Logical, is_hashable, plain_columns};
use basalt_types::SqlType;

use super::cardinality::{equated_columns, joined_rows};
use super::lookup::{Lookup, plan_lookup, push_to_scans};
use super::search::{Goal, Planned, Search, renumber};

const EXHAUSTIVE_INPUTS_MAX: usize = 10;
/// The number of joins that are flattened together. Their inputs must fit in an [`InputSet`].
const JOINS_MAX: usize = InputSet::BITS as usize - 1;
/// The number of different sets of conditions for which lookups are planned, per input.
const LOOKUPS_PER_INPUT_MAX: usize = 16;
/// The factor by which a fact table and its dimension must both have more rows than the former has
/// distinct references, for those to count as [concentrated](Graph::concentration).
const CONCENTRATION_MIN: f64 = 10.0;
/// The number of lookups that must cost less than their whole input, if neither side of the join is
/// a scan. The outer side is then often underestimated, and the inner side repeats much of its work.
const UNCERTAIN_ROWS_MIN: f64 = 16.0;

/// A set of inputs, with one bit for each.
type InputSet = u64;

/// Returns whether `plan` is a join, or a filter above one, whose inputs [`plan_joins`] can
/// reorder.
pub fn is_reorderable(plan: &Logical) -> bool {
    match plan {
        Logical::Join(join) => {
            let is_fixed = join.kind != JoinKind::Inner && join.on.iter().any(Expr::is_volatile);
            join.kind != JoinKind::Full && join.arguments.is_empty() && !is_fixed
        }
        Logical::Filter { input, conditions } => {
            matches!(**input, Logical::Join(_))
                && is_reorderable(input)
                && !conditions.iter().any(|of| of.is_volatile() || of.calls_user_code())
        }
        _ => false,
    }
}

/// Turns the [reorderable](is_reorderable) `plan` into the cheapest equivalent for `goal`.
pub fn plan_joins(search: &Search<'_>, plan: &mut Logical, goal: &Goal) -> Planned {
    search.estimator.record_choice();
    let (types, mut graph) = (plan.types(), Box::<Graph>::default());
    let output = graph.flatten(std::mem::replace(plan, Logical::one_row()));
    let fraction = goal.fraction;
    let leaves = graph.plan_inputs(search, goal.for_input(|at| Some(output[at])));
    graph.estimate_conditions(search);
    let mut enumerator =
        Enumerator { search, graph: &graph, fraction, paths: Vec::new(), lookups: BTreeMap::new() };
    let all = enumerator.join_all(&leaves);
    let cheapest = (all.cheapest, goal.order.is_empty());
    let cost_of = |(path, is_ordered): &(usize, bool)| {
        goal.cost(enumerator.paths[*path].estimate, *is_ordered)
    };
    let fastest = all.fastest.map(|path| (path, true));
    let (best, is_ordered) =
        fastest.filter(|fastest| cost_of(fastest) < cost_of(&cheapest)).unwrap_or(cheapest);
    let estimate = enumerator.paths[best].estimate;
    let Enumerator { paths, lookups, .. } = enumerator;
    let (joined, columns) = Builder { search, graph: &mut graph, paths, lookups }.build(best);
    *plan = joined;
    if columns != output {
        let column = |(id, ty)| Expr::column(position_of(&columns, id), ty);
        let input = Box::new(std::mem::replace(plan, Logical::one_row()));
        *plan =
            Logical::Project { input, exprs: output.into_iter().zip(types).map(column).collect() };
    }
    Planned { estimate, is_ordered }
}

fn position_of(columns: &[usize], id: usize) -> usize {
    columns.iter().position(|known| *known == id).expect("the join has the column")
}

/// A flattened tree of joins. The columns of all inputs are numbered consecutively.
#[derive(Default)]
struct Graph {
    inputs: Vec<Input>,
    conditions: Vec<Condition>,
    /// The input that each column belongs to.
    owners: Vec<usize>,
    joins: usize,
}

struct Input {
    /// The plan as it was written.
    plan: Logical,
    /// The number of the first column.
    first: usize,
    role: Role,
    /// The plan for all rows, and the plan for the goal if this input can drive the join.
    chosen: [Option<Logical>; 2],
    /// The number of executions of the join that would share a hash table of this input.
    executions: f64,
}

/// The way in which an input joins the others.
enum Role {
    Inner,
    /// It is the right side of a join of this `kind`, whose left side has at least the inputs
    /// `after`.
    Dependent {
        kind: JoinKind,
        after: InputSet,
    },
    /// It is the right side of a semi-join on equalities with these `columns`. Without duplicates
    /// in them, of which `rows` remain, it can also take part in inner joins.
    Unique {
        columns: Vec<usize>,
        rows: f64,
    },
}

struct Condition {
    expr: Expr,
    inputs: InputSet,
    /// The [dependent](Role::Dependent) input in whose join the condition belongs. Other conditions
    /// apply as soon as their inputs are joined.
    join_of: Option<usize>,
    /// The inputs of the two sides of a hashable equality.
    key_sides: Option<[InputSet; 2]>,
    selectivity: f64,
}

impl Graph {
    /// Adds the inputs and conditions of `plan`, and returns the numbers of its output columns.
    fn flatten(&mut self, plan: Logical) -> Vec<usize> {
        let has_room = self.joins < JOINS_MAX;
        let is_flat = has_room && is_reorderable(&plan);
        match plan {
            Logical::Join(join) if is_flat => self.flatten_join(join),
            Logical::Filter { input, conditions } if is_flat => {
                let columns = self.flatten(*input);
                self.add_conditions(conditions, &columns, None);
                columns
            }
            Logical::Project { input, exprs } if has_room && is_reorderable(&input) => {
                let Some(positions) = plain_columns(&exprs) else {
                    return self.add_input(Logical::Project { input, exprs });
                };
                let columns = self.flatten(*input);
                positions.into_iter().map(|at| columns[at]).collect()
            }
            input => self.add_input(input),
        }
    }

    fn flatten_join(&mut self, Join { kind, left, right, on, .. }: Join) -> Vec<usize> {
        self.joins += 1;
        let first_input = self.inputs.len();
        let mut columns = self.flatten(*left);
        let width = columns.len();
        if kind == JoinKind::Inner {
            columns.extend(self.flatten(*right));
            self.add_conditions(on, &columns, None);
            return columns;
        }
        let (at, first_condition) = (self.inputs.len(), self.conditions.len());
        let keys = unique_keys(&on, width).filter(|_| kind == JoinKind::Semi);
        columns.extend(self.add_input(*right));
        self.add_conditions(on, &columns, keys.is_none().then_some(at));
        let read = self.conditions[first_condition..].iter().fold(0, |all, of| all | of.inputs);
        let after = Some(read & !(1 << at)).filter(|after| *after != 0).unwrap_or(1 << first_input);
        self.inputs[at].role = match keys {
            Some(columns) => Role::Unique { columns, rows: 1.0 },
            None => Role::Dependent { kind, after },
        };
        columns.truncate(if kind.is_left_only() { width } else { columns.len() });
        columns
    }

    fn add_input(&mut self, plan: Logical) -> Vec<usize> {
        let (first, width) = (self.owners.len(), plan.width());
        self.owners.resize(first + width, self.inputs.len());
        self.inputs.push(Input {
            plan,
            first,
            role: Role::Inner,
            chosen: [None, None],
            executions: 1.0,
        });
        (first..first + width).collect()
    }

    fn add_conditions(&mut self, conditions: Vec<Expr>, columns: &[usize], join_of: Option<usize>) {
        for mut expr in conditions {
            renumber(&mut expr, |at| columns[at]);
            let key_sides = match &expr {
                Expr::Compare { op: CompareOp::Eq, left, right }
                    if is_hashable(left.ty(), right.ty()) =>
                {
                    Some([self.inputs_of(left), self.inputs_of(right)])
                }
                _ => None,
            };
            // A condition that reads no column stays with an input of its own join.
            let fallback = || 1 << join_of.unwrap_or(self.inputs.len() - 1);
            let inputs =
                Some(self.inputs_of(&expr)).filter(|set| *set != 0).unwrap_or_else(fallback);
            self.conditions.push(Condition { expr, inputs, join_of, key_sides, selectivity: 1.0 });
        }
    }

    fn inputs_of(&self, expr: &Expr) -> InputSet {
        expr.columns().fold(0, |set, column| set | 1 << self.owners[column])
    }

    /// Returns the columns that all joined rows satisfy an equality on, and that are therefore not
    /// NULL.
    fn equated_columns(&self) -> Vec<usize> {
        let operands = self.conditions.iter().filter_map(|condition| match &condition.expr {
            Expr::Compare { op: CompareOp::Eq, left, right } if condition.join_of.is_none() => {
                Some([left.column_position(), right.column_position()])
            }
            _ => None,
        });
        operands.flatten().flatten().collect()
    }

    /// Plans each input for all rows, and for `goal` if it can drive the join. Returns the
    /// estimates.
    fn plan_inputs(&mut self, search: &Search<'_>, goal: Option<Goal>) -> Vec<Leaf> {
        let join_keys = self.equated_columns();
        let plan_input = |input: &mut Input| {
            let own = input.first..input.first + input.plan.width();
            let mut plan = input.plan.clone();
            input.executions = search.sharing_executions(&mut plan);
            let all = search.plan(&mut plan, &Goal::ALL).estimate;
            if let Role::Unique { columns, rows } = &mut input.role {
                *rows = search.estimator.groups(&plan, columns.iter().copied());
            }
            input.chosen[0] = Some(plan);
            let position = |id: usize| own.contains(&id).then(|| id - own.start);
            let goal = goal.as_ref().and_then(|goal| goal.for_input(position)).filter(|goal| {
                (goal.fraction < 1.0 || goal.needs_order())
                    && matches!(input.role, Role::Inner)
                    && search.may_try_again(&input.plan)
            });
            let driving = goal.map(|goal| {
                // A scan in the order of a join key could start with NULLs, which match nothing.
                let key =
                    goal.order.first().filter(|(at, _)| join_keys.contains(&(own.start + at)));
                let plan = key.and_then(|(at, _)| without_nulls(&input.plan, *at));
                let plan = plan.unwrap_or_else(|| input.plan.clone());
                search.plan(input.chosen[1].insert(plan), &goal)
            });
            Leaf { all, driving: driving.filter(|of| of.is_ordered).map(|of| of.estimate) }
        };
        self.inputs.iter_mut().map(plan_input).collect()
    }

    /// Estimates the conditions that read the same inputs together, and stores the result in the
    /// first.
    fn estimate_conditions(&mut self, search: &Search<'_>) {
        let mut groups: BTreeMap<(InputSet, Option<usize>), Vec<usize>> = BTreeMap::new();
        for (at, condition) in self.conditions.iter().enumerate() {
            groups.entry((condition.inputs, condition.join_of)).or_default().push(at);
        }
        for ((inputs, join_of), members) in groups {
            let column = |id: usize| -> ColumnProfile {
                let input = &self.inputs[self.owners[id]];
                let profile = search.estimator.column(&input.plan, id - input.first);
                let is_padded = matches!(input.role, Role::Dependent { .. }) && join_of.is_none();
                if is_padded { profile.padded() } else { profile }
            };
            let on: Vec<Expr> =
                members.iter().map(|at| self.conditions[*at].expr.clone()).collect();
            let is_left = |id: usize| self.owners[id] == inputs.trailing_zeros() as usize;
            self.conditions[members[0]].selectivity =
                search.estimator.join_selectivity(&on, &column, &is_left)
                    * self.concentration(search, &on, &column);
        }
    }

    /// Returns the factor by which the join on the equality `on` has more rows than independence
    /// suggests.
    ///
    /// A fact table often refers to a small part of a dimension, such as five years of a calendar
    /// that has two hundred. A condition on the dimension then usually selects from that part.
    fn concentration(
        &self,
        search: &Search<'_>,
        on: &[Expr],
        column: &dyn Fn(usize) -> ColumnProfile,
    ) -> f64 {
        let [condition] = on else { return 1.0 };
        let Some([a, b]) = equated_columns(condition) else { return 1.0 };
        let factor = |(fact, key): (usize, usize)| {
            let (fact, unique) = (column(fact), column(key));
            let referenced = fact.statistics.as_ref()?.distinct_values(fact.rows).max(1.0);
            let is_concentrated = unique.distinct >= unique.rows
                && referenced * CONCENTRATION_MIN <= unique.rows.min(fact.rows);
            let selected = || search.estimator.rows(&self.inputs[self.owners[key]].plan);
            is_concentrated.then(|| (unique.rows / referenced.max(selected())).max(1.0))
        };
        [(a, b), (b, a)].into_iter().find_map(factor).unwrap_or(1.0)
    }

    /// Returns the position and role of the only input in `set`, if it has only one.
    fn only(&self, set: InputSet) -> Option<(usize, &Role)> {
        let at = set.trailing_zeros() as usize;
        set.is_power_of_two().then(|| (at, &self.inputs[at].role))
    }

    /// Returns the part of the cost of hashing `set`, which has this `estimate`, that falls on
    /// other executions of the join.
    fn shared_build_cost(&self, set: InputSet, estimate: Estimate) -> f64 {
        let executions = self.only(set).map_or(1.0, |(at, _)| self.inputs[at].executions);
        (estimate.total + estimate.rows * cost::HASH_ROW) * (1.0 - 1.0 / executions)
    }

    /// Returns whether `set` has only one input, which is a scan.
    fn is_scan(&self, set: InputSet) -> bool {
        self.only(set).is_some_and(|(at, _)| matches!(self.inputs[at].plan, Logical::Scan(_)))
    }

    /// Returns how the inputs `left` and `right` are joined, or `None` if they cannot be in this
    /// order.
    fn step(&self, left: InputSet, right: InputSet) -> Option<Step> {
        if let Some((_, Role::Dependent { .. })) = self.only(left) {
            return None;
        }
        let is_within = |inputs: InputSet, set: InputSet| inputs & !set == 0;
        let is_applied = |inputs, set: InputSet| is_within(inputs, set) && !set.is_power_of_two();
        let applies = |of: &Condition| {
            of.join_of.is_none()
                && is_within(of.inputs, left | right)
                && !is_applied(of.inputs, left)
                && !is_applied(of.inputs, right)
        };
        let select = |is_selected: &dyn Fn(&Condition) -> bool| -> Vec<usize> {
            (0..self.conditions.len()).filter(|at| is_selected(&self.conditions[*at])).collect()
        };
        let kind = match self.only(right) {
            Some((at, Role::Dependent { kind, after })) => {
                is_within(*after, left).then_some(())?;
                let on = select(&|of| of.join_of == Some(at));
                return Some(Step { kind: *kind, on, filter: select(&applies) });
            }
            Some((_, Role::Unique { .. }))
                if self.conditions.iter().all(|of| of.inputs & right == 0 || applies(of)) =>
            {
                JoinKind::Semi
            }
            _ => JoinKind::Inner,
        };
        Some(Step { kind, on: select(&applies), filter: Vec::new() })
    }

    fn selectivity(&self, conditions: &[usize]) -> f64 {
        conditions.iter().map(|at| self.conditions[*at].selectivity).product()
    }
}

/// Returns `plan` without the rows that are NULL in `column`, or `None` if its scans cannot omit
/// them.
fn without_nulls(plan: &Logical, column: usize) -> Option<Logical> {
    let (mut plan, ty) = (plan.clone(), plan.types()[column]);
    // `IS NOT NULL` would also reject a row value with a NULL field.
    let is_row = matches!(ty, SqlType::Composite(_) | SqlType::Record);
    if is_row || plan.is_volatile() || plan.strongest_lock().is_some() {
        return None;
    }
    let not_null = Expr::IsNull { input: Box::new(Expr::column(column, ty)), negated: true };
    push_to_scans(&mut plan, &not_null).then_some(plan)
}

/// Returns the right columns of a join whose conditions `on` all equate one with an expression over
/// the `width` left columns, or `None` for any other join.
fn unique_keys(on: &[Expr], width: usize) -> Option<Vec<usize>> {
    let key = |condition: &Expr| {
        let Expr::Compare { op: CompareOp::Eq, left, right } = condition else { return None };
        // Otherwise distinct keys could match the same row: 'a' and 'a ' differ as varchar but are
        // equal as char(n).
        is_hashable(left.ty(), right.ty()).then_some(())?;
        [(left, right), (right, left)].into_iter().find_map(|(value, key)| match **key {
            Expr::Column { index, .. }
                if value.reads_columns() && value.columns().all(|at| at < width) =>
            {
                index.checked_sub(width)
            }
            _ => None,
        })
    };
    on.iter().map(key).collect::<Option<Vec<_>>>().filter(|keys| !keys.is_empty())
}

/// The estimates of one input: for all rows, and in the goal's order if it can provide that.
struct Leaf {
    all: Estimate,
    driving: Option<Estimate>,
}

/// One join of two sets of inputs. The conditions are given by position.
struct Step {
    kind: JoinKind,
    on: Vec<usize>,
    /// The conditions that apply to the output of a join that is not inner.
    filter: Vec<usize>,
}

/// A plan for a set of inputs. Other paths are given by their position in the list of all.
#[derive(Clone, Copy)]
struct Path {
    inputs: InputSet,
    estimate: Estimate,
    method: Method,
}

#[derive(Clone, Copy)]
enum Method {
    Input {
        is_driving: bool,
    },
    /// A hash join or nested loop.
    Join {
        left: usize,
        right: usize,
    },
    Lookup {
        left: usize,
    },
}

/// The best paths for a set of inputs.
#[derive(Clone, Copy)]
struct Best {
    inputs: InputSet,
    cheapest: usize,
    /// The path that is cheapest for the goal's fraction of the rows, among those in its order.
    fastest: Option<usize>,
}

/// The lookups that have been planned, by input and join conditions.
type Lookups = BTreeMap<(usize, Vec<usize>), Option<Lookup>>;

struct Enumerator<'a> {
    search: &'a Search<'a>,
    graph: &'a Graph,
    fraction: f64,
    paths: Vec<Path>,
    lookups: Lookups,
}

impl Enumerator<'_> {
    fn add(&mut self, path: Path) -> usize {
        self.paths.push(path);
        self.paths.len() - 1
    }

    fn join_all(&mut self, leaves: &[Leaf]) -> Best {
        let mut parts = Vec::new();
        for (at, leaf) in leaves.iter().enumerate() {
            let inputs = 1 << at;
            let mut add = |estimate, is_driving| {
                self.add(Path { inputs, estimate, method: Method::Input { is_driving } })
            };
            let (cheapest, fastest) = (add(leaf.all, false), leaf.driving.map(|of| add(of, true)));
            parts.push(Best { inputs, cheapest, fastest });
        }
        while parts.len() > EXHAUSTIVE_INPUTS_MAX {
            self.join_smallest_pair(&mut parts);
        }
        let all = self.join_subsets(&parts, false).or_else(|| self.join_subsets(&parts, true));
        all.expect("the order as written is possible")
    }

    fn join_smallest_pair(&mut self, parts: &mut Vec<Best>) {
        let pairs = (0..parts.len()).flat_map(|a| (0..parts.len()).map(move |b| (a, b)));
        let sizes = pairs.filter(|(a, b)| a != b).filter_map(|(a, b)| {
            let step = self.graph.step(parts[a].inputs, parts[b].inputs)?;
            Some((
                !self.connects(&step, parts[a], parts[b]),
                self.rows(&step, parts[a], parts[b]),
                a,
                b,
            ))
        });
        let smallest = sizes.min_by(|a, b| a.0.cmp(&b.0).then(a.1.total_cmp(&b.1)));
        let (.., a, b) = smallest.expect("the order as written is possible");
        let mut best = None;
        self.join(parts[a], parts[b], true, &mut best);
        self.join(parts[b], parts[a], true, &mut best);
        parts[a.min(b)] = best.expect("the pair can be joined");
        parts.remove(a.max(b));
    }

    /// Finds the best paths for every subset of `parts`, smaller ones first, and returns those for
    /// all.
    fn join_subsets(&mut self, parts: &[Best], allows_cross_joins: bool) -> Option<Best> {
        let mut table: Vec<Option<Best>> = vec![None; 1 << parts.len()];
        for subset in 1..table.len() {
            let mut best =
                subset.is_power_of_two().then(|| parts[subset.trailing_zeros() as usize]);
            let mut right = (subset - 1) & subset;
            while right > 0 {
                if let (Some(outer), Some(inner)) = (table[subset ^ right], table[right]) {
                    self.join(outer, inner, allows_cross_joins, &mut best);
                }
                right = (right - 1) & subset;
            }
            table[subset] = best;
        }
        table.pop().flatten()
    }

    fn connects(&self, step: &Step, left: Best, right: Best) -> bool {
        let reads_both = |at: &usize| {
            let inputs = self.graph.conditions[*at].inputs;
            inputs & left.inputs != 0 && inputs & right.inputs != 0
        };
        step.kind != JoinKind::Inner || step.on.iter().any(reads_both)
    }

    /// Returns the estimate of `path` as a side of an inner join, which has no duplicates if it is
    /// the right side of a semi-join.
    fn as_inner(&self, path: usize) -> Estimate {
        let Path { inputs, estimate, .. } = self.paths[path];
        match self.graph.only(inputs) {
            Some((_, Role::Unique { rows, .. })) => estimate.streamed(cost::HASH_ROW, *rows),
            _ => estimate,
        }
    }

    fn rows(&self, step: &Step, left: Best, right: Best) -> f64 {
        let sides = [left, right].map(|side| self.as_inner(side.cheapest).rows);
        let joined = joined_rows(step.kind, sides, self.graph.selectivity(&step.on));
        cost::clamp_rows(joined * self.graph.selectivity(&step.filter))
    }

    /// Offers each way of joining `left` as the outer side with `right` to `best`.
    fn join(&mut self, left: Best, right: Best, allows_cross_join: bool, best: &mut Option<Best>) {
        let Some(step) = self.graph.step(left.inputs, right.inputs) else { return };
        if !allows_cross_join && !self.connects(&step, left, right) {
            return;
        }
        let inputs = left.inputs | right.inputs;
        // All paths for the same inputs must agree on their number of rows.
        let known = best.map(|best| self.paths[best.cheapest].estimate.rows);
        let rows = known.unwrap_or_else(|| self.rows(&step, left, right));
        let is_key = |at: &usize| {
            self.graph.conditions[*at].key_sides.is_some_and(|[a, b]| {
                let is_split = |a, b| a & !left.inputs == 0 && b & !right.inputs == 0;
                a != 0 && b != 0 && (is_split(a, b) || is_split(b, a))
            })
        };
        let has_keys = step.on.iter().any(is_key);
        let inner = match step.kind {
            JoinKind::Inner => self.as_inner(right.cheapest),
            _ => self.paths[right.cheapest].estimate,
        };
        let settings = self.search.estimator.catalog.planner_settings();
        for (outer_path, is_fastest) in [(Some(left.cheapest), false), (left.fastest, true)] {
            let Some(outer_path) = outer_path else { continue };
            let (outer, fraction) =
                (self.as_inner(outer_path), if is_fastest { self.fraction } else { 1.0 });
            let mut estimate = match has_keys {
                true => outer.hash_join(inner, rows).penalized_unless(settings.enable_hashjoin),
                false => outer.nested_loop(inner, rows).penalized_unless(settings.enable_nestloop),
            };
            let mut method = Method::Join { left: outer_path, right: right.cheapest };
            let with_lookup =
                |cost| outer.dependent_join(cost, rows).penalized_unless(settings.enable_nestloop);
            let is_better = |cost| with_lookup(cost).cost_of(fraction) < estimate.cost_of(fraction);
            let is_uncertain =
                !self.graph.is_scan(left.inputs) && !self.graph.is_scan(right.inputs);
            let margin = if is_uncertain { UNCERTAIN_ROWS_MIN } else { 1.0 };
            // A lookup that costs as much as the whole input would be ruinous for one more outer
            // row.
            if is_better(0.0)
                && let Some(cost) = self.lookup_cost(&step, right)
                && is_better(cost)
                && (cost * margin < inner.total || outer.rows <= 1.0 && cost < cost::ALL_BUCKETS)
            {
                (estimate, method) = (with_lookup(cost), Method::Lookup { left: outer_path });
            } else if has_keys {
                let saved = self.graph.shared_build_cost(right.inputs, inner);
                estimate = Estimate {
                    startup: estimate.startup - saved,
                    total: estimate.total - saved,
                    rows,
                };
            }
            let current = if is_fastest {
                best.and_then(|of| of.fastest)
            } else {
                best.map(|of| of.cheapest)
            };
            let cost_of = |path: usize| self.paths[path].estimate.cost_of(fraction);
            if current.is_some_and(|path| cost_of(path) <= estimate.cost_of(fraction)) {
                continue;
            }
            let path = self.add(Path { inputs, estimate, method });
            let best = best.get_or_insert(Best { inputs, cheapest: path, fastest: None });
            match is_fastest {
                true => best.fastest = Some(path),
                false => best.cheapest = path,
            }
        }
    }

    /// Returns the cost of looking up the rows of `right` for one outer row of `step`, if possible.
    fn lookup_cost(&mut self, step: &Step, right: Best) -> Option<f64> {
        let (at, role) = self.graph.only(right.inputs)?;
        if matches!(role, Role::Unique { .. }) && step.kind != JoinKind::Semi {
            return None;
        }
        let (key, input) = ((at, step.on.clone()), &self.graph.inputs[at]);
        if !self.lookups.contains_key(&key) {
            let tried = self.lookups.range((at, Vec::new())..(at + 1, Vec::new())).count();
            if tried == LOOKUPS_PER_INPUT_MAX || !self.search.may_try_again(&input.plan) {
                return None;
            }
            let on: Vec<&Expr> =
                step.on.iter().map(|at| &self.graph.conditions[*at].expr).collect();
            self.lookups
                .insert(key.clone(), plan_lookup(self.search, &input.plan, input.first, &on));
        }
        Some(self.lookups[&key].as_ref()?.cost_in(step.kind))
    }
}

/// The conversion of the chosen path to a plan.
struct Builder<'a> {
    search: &'a Search<'a>,
    graph: &'a mut Graph,
    paths: Vec<Path>,
    lookups: Lookups,
}

impl Builder<'_> {
    /// Returns the plan of `path` as a side of an inner join, and the numbers of its columns.
    fn build(&mut self, path: usize) -> (Logical, Vec<usize>) {
        let (plan, columns) = self.build_with_duplicates(path);
        match self.graph.only(self.paths[path].inputs) {
            Some((_, Role::Unique { columns: keys, .. })) => {
                (Logical::Distinct { input: Box::new(plan), columns: keys.clone() }, columns)
            }
            _ => (plan, columns),
        }
    }

    fn columns_of(&self, input: usize) -> Vec<usize> {
        let Input { first, plan, .. } = &self.graph.inputs[input];
        (*first..first + plan.width()).collect()
    }

    fn build_with_duplicates(&mut self, path: usize) -> (Logical, Vec<usize>) {
        let Path { inputs, estimate, method } = self.paths[path];
        let left_path = match method {
            Method::Join { left, .. } | Method::Lookup { left } => left,
            Method::Input { is_driving } => {
                let at = inputs.trailing_zeros() as usize;
                let plan = self.graph.inputs[at].chosen[usize::from(is_driving)].take();
                return (plan.expect("each input is used once"), self.columns_of(at));
            }
        };
        let right_inputs = inputs & !self.paths[left_path].inputs;
        let step = self.graph.step(inputs & !right_inputs, right_inputs);
        let Step { kind, mut on, filter } = step.expect("the path is possible");
        let (left, mut columns) = self.build(left_path);
        let (width, mut arguments) = (columns.len(), Vec::new());
        let (right, right_columns) = match method {
            Method::Join { right, .. } if kind == JoinKind::Inner => self.build(right),
            Method::Join { right, .. } => self.build_with_duplicates(right),
            _ => {
                let at = right_inputs.trailing_zeros() as usize;
                let lookup = self.lookups.remove(&(at, on.clone())).flatten();
                let mut lookup = lookup.expect("the lookup was planned");
                lookup.limit_lookups(kind, self.search);
                let mut is_enforced = lookup.is_enforced.into_iter();
                on.retain(|_| is_enforced.next() != Some(true));
                arguments = lookup.arguments;
                (lookup.plan, self.columns_of(at))
            }
        };
        columns.extend(right_columns);
        let relocate = |expr: &mut Expr| renumber(expr, |id| position_of(&columns, id));
        arguments.iter_mut().for_each(|argument| relocate(&mut argument.value));
        let [on, conditions] = [on, filter].map(|all| {
            let mut exprs: Vec<Expr> =
                all.into_iter().map(|at| self.graph.conditions[at].expr.clone()).collect();
            exprs.iter_mut().for_each(relocate);
            exprs
        });
        let rows = Some(estimate.rows);
        let mut plan = Logical::Join(Join { arguments, rows, ..Join::new(kind, left, right, on) });
        if !conditions.is_empty() {
            plan = Logical::Filter { input: Box::new(plan), conditions };
        }
        columns.truncate(if kind.is_left_only() { width } else { columns.len() });
        (plan, columns)
    }
}
