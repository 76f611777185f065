//! The second plan of a top-N sort, to which it can [switch](Switch) if an estimate proves wrong.
//!
//! ```text
//!   Limit 20                                  chosen:       Scan post, by its key   tags @> $1
//!   └─ Sort by id                     ──►     alternative:  Scan post, by its index on tags
//!      └─ Scan post  tags @> $1
//! ```
//!
//! An ordered plan is abandoned once it has cost as much as its alternative would, so the query
//! costs about twice the better of the two at most.

use basalt_plan::Logical;
use basalt_plan::access_path::{path_through, substitute_index_exprs};
use basalt_plan::catalog::Relation;
use basalt_plan::cost::{self, Estimate};
use basalt_plan::logical::{JoinKind, Scan};
use basalt_plan::physical::Switch;

use super::search::{Goal, Planned, Search};

/// The least cost after which a switch can pay for the start of another plan.
const SWITCH_COST_MIN: f64 = 1_000.0;
/// The fraction of its rows for which an ordered alternative is planned. It is tried only if there
/// are far more rows than expected.
const FEW_ROWS: f64 = 1e-6;
/// The largest cost of a trial of the ordered plan, as a fraction of the cost of the unordered one.
const TRIAL_SHARE: f64 = 0.5;
/// The factor by which an ordered plan that rejects rows must be cheaper to be chosen. Its cost is
/// inversely proportional to the number of matches, so a sampling error hurts more than it helps.
const ORDERED_RISK: f64 = 1.25;
/// The largest factor by which a plan that suits a common value may cost more for an average one.
const HEDGE_FACTOR_MAX: f64 = 5.0;

/// Plans the `input` of a top-N sort for `goal`, and adds an alternative if a switch can pay.
pub fn plan_with_alternative(search: &Search<'_>, input: &mut Logical, goal: &Goal) -> Planned {
    let is_possible = !basalt_runtime::probe::is_reference()
        && !search.is_repeated()
        && search.may_try_again(input)
        && may_run_twice(input);
    let written = is_possible.then(|| input.clone());
    let mut planned = search.plan(input, goal);
    let Some(mut alternative) = written else { return planned };
    if planned.is_ordered
        && let Some(hedged) = plan_for_common_value(search, &alternative, planned, goal)
    {
        (*input, planned) = hedged;
    }
    let switch = match planned.is_ordered {
        true if may_reject_rows(input) => {
            // A common value would make the unordered plan the riskier one.
            let is_skewed = search.estimator.skew(&alternative) > 1.0;
            let all = search.plan(&mut alternative, &Goal::ALL).estimate;
            let ordered = planned.estimate;
            let is_close = goal.cost(all, false) <= ORDERED_RISK * goal.cost(ordered, true);
            match switch_to_unordered(ordered, all, goal) {
                Some(_) if is_close && !is_skewed => {
                    std::mem::swap(input, &mut alternative);
                    planned = Planned { estimate: all, is_ordered: false };
                    Some(Switch::ToOrdered { estimate: ordered, trial_cost_max: None })
                }
                switch => switch,
            }
        }
        true => None,
        false => plan_ordered(search, &mut alternative, planned, goal),
    };
    if let Some(switch) = switch {
        let chosen = Box::new(std::mem::replace(input, Logical::one_row()));
        *input =
            Logical::Alternatives { input: chosen, alternative: Box::new(alternative), switch };
    }
    planned
}

/// Returns another plan for `written` if a condition has an unknown value of a skewed column, and
/// the `ordered` plan has much to do before its first row. A hash join, for example, would hash all
/// rows with the most common value.
///
/// The other plan either starts at once, or is unordered and can get a trial of one that does. For
/// an average value, it costs at most [`HEDGE_FACTOR_MAX`] times as much.
fn plan_for_common_value(
    search: &Search<'_>,
    written: &Logical,
    ordered: Planned,
    goal: &Goal,
) -> Option<(Logical, Planned)> {
    let cost_of = |planned: &Planned| goal.cost(planned.estimate, planned.is_ordered);
    let (average, startup) = (cost_of(&ordered), ordered.estimate.startup);
    let skew = search.estimator.skew(written);
    if startup * skew <= 2.0 * average {
        return None;
    }
    // With the most common value, the ordered plan costs `startup * skew`, and one that starts at
    // once needs only `1 / skew` of its average cost. At this limit, each plan can be worse than
    // the other by the same factor.
    let break_even = (average * startup).sqrt() * skew;
    let cost_max = break_even.max(2.0 * average).min(HEDGE_FACTOR_MAX * average);
    let mut first_rows = goal.clone();
    first_rows.fraction = FEW_ROWS;
    let candidates = [&first_rows, &Goal::ALL].map(|goal| {
        let mut plan = written.clone();
        let Planned { estimate, is_ordered } = search.plan(&mut plan, goal);
        (plan, Planned { estimate, is_ordered: is_ordered && !goal.order.is_empty() })
    });
    let affordable = candidates.into_iter().filter(|(_, planned)| cost_of(planned) <= cost_max);
    affordable.min_by(|(_, a), (_, b)| cost_of(a).total_cmp(&cost_of(b)))
}

/// Returns the switch to the plan for `all` rows, or `None` if the `ordered` plan cannot cost much
/// more.
fn switch_to_unordered(ordered: Estimate, all: Estimate, goal: &Goal) -> Option<Switch> {
    // The ordered plan also gets its expected cost, or two plans of equal cost would both run.
    let cost_max = all.total + all.rows * cost::TOP_N_ROW + goal.cost(ordered, true);
    let cost_max = cost_max.max(SWITCH_COST_MIN);
    let pays = ordered.total > 2.0 * cost_max
        || basalt_runtime::buggify!("optimizer: a cheap ordered plan has an alternative");
    pays.then_some(Switch::ToUnordered { cost_max })
}

/// Plans `plan` for its first rows in the order of `goal`. Returns `None` if no key has that order.
fn plan_ordered(
    search: &Search<'_>,
    plan: &mut Logical,
    unordered: Planned,
    goal: &Goal,
) -> Option<Switch> {
    let skew = search.estimator.skew(plan);
    let common_value_fraction = goal.fraction / skew;
    let mut goal = goal.clone();
    goal.fraction = FEW_ROWS;
    let Planned { estimate, is_ordered } = search.plan(plan, &goal);
    let pays = estimate.total > SWITCH_COST_MIN
        || basalt_runtime::buggify!("optimizer: a cheap ordered plan is an alternative");
    // The trial gets twice its expected cost, because the matches are not spread evenly.
    let trial_cost = 2.0 * estimate.cost_of(common_value_fraction);
    let has_trial = skew > 1.0 && trial_cost <= TRIAL_SHARE * unordered.estimate.total
        || basalt_runtime::buggify!("optimizer: an ordered alternative has a trial");
    let trial_cost_max = has_trial.then_some(trial_cost);
    (is_ordered && pays).then_some(Switch::ToOrdered { estimate, trial_cost_max })
}

/// Returns whether `plan` can be abandoned at any read, and leaves no trace if it is.
fn may_run_twice(plan: &mut Logical) -> bool {
    fn reads_cte(plan: &mut Logical) -> bool {
        matches!(plan, Logical::CteScan(_)) || plan.inputs_mut().into_iter().any(reads_cte)
    }
    !(plan.is_volatile()
        || plan.calls_user_code()
        || plan.strongest_lock().is_some()
        || reads_cte(plan))
}

/// Returns whether the chosen `plan` may read many rows for each one that it outputs.
fn may_reject_rows(plan: &mut Logical) -> bool {
    match plan {
        Logical::Scan(Scan { relation: Relation::Table(table), conditions, choice, .. }) => {
            let conditions = substitute_index_exprs(table, conditions.clone());
            let path = choice.and_then(|choice| path_through(table, choice.key, &conditions));
            path.is_some_and(|path| (0..conditions.len()).any(|at| !path.enforced.contains(&at)))
        }
        Logical::Filter { input, conditions } => {
            conditions.iter().any(|condition| condition.reads_columns()) || may_reject_rows(input)
        }
        Logical::Join(join) => join.kind != JoinKind::Left || may_reject_rows(&mut join.left),
        Logical::Mark(mark) => may_reject_rows(&mut mark.input),
        Logical::Aggregate(_) | Logical::Distinct { .. } => true,
        _ => plan.inputs_mut().into_iter().any(may_reject_rows),
    }
}
