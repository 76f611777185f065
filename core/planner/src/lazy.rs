//! The planning of [lazy](LazyPlan) queries, whose rows are computed as a cursor fetches them.
//!
//! Such a query is [divided](crate::parts) like any procedural statement, but its remainder keeps
//! all work whose time is observable:
//!
//! ```text
//!   SELECT 6 / v FROM t WHERE v < 9 AND nextval('s') > 0 ORDER BY id FOR UPDATE
//!
//!   LockRows
//!   └── Project 6 / v
//!       └── Filter nextval('s') > 0         part 0:  Sort id
//!           └── part 0                               └── Scan t, v < 9
//! ```

use basalt_expr::Expr;
use basalt_expr::function::{Body, Function};
use basalt_plan::access_path::is_indexed;
use basalt_plan::catalog::{Catalog, Relation};
use basalt_plan::logical::{Scan, SetKind, SortKey, WORKING_TABLE};
use basalt_plan::procedural::{LazyPlan, PART_PARAM, Part};
use basalt_plan::{Logical, Physical, Prepared};
use basalt_types::function_def::FunctionVolatility;

use crate::lifting::lift_calls;

/// Returns whether `expr` must be evaluated only for the rows that are fetched.
pub fn is_effect(expr: &Expr) -> bool {
    expr.calls_user_code() || expr.has_side_effects()
}

/// Returns whether `plan` locks rows or has an [effect](is_effect).
pub fn has_effects(plan: &mut Logical) -> bool {
    matches!(plan, Logical::LockRows { .. })
        || plan.exprs_mut().into_iter().any(|expr| is_effect(expr))
        || plan.inputs_mut().into_iter().any(has_effects)
}

/// Returns whether the output of `plan` has a computed column, which may fail or depend on
/// settings.
pub fn computes_columns(plan: &Logical) -> bool {
    let is_computed = |expr: &Expr| {
        !matches!(expr, Expr::Column { .. } | Expr::Constant { .. } | Expr::Param { .. })
    };
    match plan {
        Logical::Project { exprs, .. } if exprs.iter().any(is_computed) => true,
        Logical::SetOperation { left, right, .. } if fetched_inputs(plan) == 2 => {
            computes_columns(left) || computes_columns(right)
        }
        // A mark join would need an internal statement for each row.
        Logical::Mark(_) => false,
        plan => plan.streamed_input().is_some_and(computes_columns),
    }
}

/// Returns how many of the first inputs of `plan` it reads only as its own rows are fetched.
pub fn fetched_inputs(plan: &Logical) -> usize {
    match plan {
        Logical::SetOperation { kind: SetKind::Union, all: true, .. } if !is_partition(plan) => 2,
        plan => usize::from(plan.streamed_input().is_some()),
    }
}

/// Returns whether the first rows of `plan` are those of a partition.
fn is_partition(plan: &Logical) -> bool {
    match plan {
        Logical::Scan(Scan { relation: Relation::Table(table), .. }) => table.is_partition(),
        Logical::SetOperation { left, .. } => is_partition(left),
        plan => plan.streamed_input().is_some_and(is_partition),
    }
}

/// Moves each sort below the effects of its input, if a key of the table has its order. If its rows
/// are fetched, also moves it below their columns. PostgreSQL then reads an index, and evaluates
/// those for one row at a time.
pub fn sink_sorts(plan: &mut Logical, is_fetched: bool) {
    if let Logical::Sort { input, keys } = plan
        && (has_effects(input) || is_fetched && computes_columns(input))
        && has_key_order(input, keys)
    {
        lift_calls(input, is_effect);
        let (mut top, mut keys) = (take(input), std::mem::take(keys));
        if let Logical::Project { exprs, .. } = &top {
            for key in &mut keys {
                let at = key.expr.column_position().expect("the keys are columns");
                key.expr = exprs[at].clone();
            }
        }
        if let Some(below) = top.inputs_mut().into_iter().next() {
            *below = Logical::Sort { input: Box::new(take(below)), keys: keys.clone() };
        }
        *plan = top;
    }
    let fetched = if is_fetched { fetched_inputs(plan) } else { 0 };
    for (at, input) in plan.inputs_mut().into_iter().enumerate() {
        sink_sorts(input, at < fetched);
    }
}

fn take(plan: &mut Logical) -> Logical {
    std::mem::replace(plan, Logical::one_row())
}

/// Returns whether `rows` are those of one table, `keys` are its columns, and the first of them is
/// part of its primary key or of an index.
fn has_key_order(rows: &Logical, keys: &[SortKey]) -> bool {
    keys.iter().enumerate().all(|(number, key)| {
        let stored = key.expr.column_position().and_then(|at| stored_column(rows, at));
        let Some((Scan { relation: Relation::Table(table), .. }, column)) = stored else {
            return false;
        };
        number > 0 || is_indexed(table, column)
    }) && !keys.is_empty()
}

/// Returns the scan and the column of its relation from which `rows` take their column `at`.
fn stored_column(rows: &Logical, at: usize) -> Option<(&Scan, usize)> {
    match rows {
        Logical::Scan(scan) => Some((scan, scan.columns[at])),
        Logical::Project { input, exprs } => stored_column(input, exprs[at].column_position()?),
        Logical::Filter { input, .. } | Logical::Barrier { input } => stored_column(input, at),
        Logical::Mark(mark) if at < mark.input.width() => stored_column(&mark.input, at),
        _ => None,
    }
}

/// Marks the early `parts` of the lazy `query`, and returns its properties.
pub fn finish(query: &Prepared, parts: &mut [Part], catalog: &dyn Catalog) -> LazyPlan {
    let is_stable = |function: &Function| {
        let def = catalog.function_by_oid(function.oid);
        def.is_some_and(|def| def.volatility != FunctionVolatility::Volatile)
    };
    let has_call = |node: &mut Physical, stable: bool| {
        let is_wanted = |of: &Function| matches!(of.body, Body::User(_)) && is_stable(of) == stable;
        node.exprs_mut().into_iter().any(|expr| expr.has_call(is_wanted))
    };
    let has_effect = |node: &mut Physical| {
        matches!(node, Physical::LockRows { .. })
            || has_call(node, false)
            || node.exprs_mut().into_iter().any(|expr| expr.has_side_effects())
    };
    let subqueries = || query.subqueries.iter().filter_map(|subquery| subquery.plan.source());
    let plans = || subqueries().chain(query.plan.source());
    let has_pure_subqueries = !subqueries().any(|plan| has_node(&mut plan.clone(), &has_effect));
    let known_params =
        query.params.len() + if has_pure_subqueries { query.subqueries.len() } else { 0 };
    for part in &mut *parts {
        part.is_early = part.arguments.iter().all(|param| *param < known_params)
            && part.inputs.iter().all(|param| has_pure_subqueries && *param < WORKING_TABLE);
    }
    let has_late_reads = parts.iter().any(|part| !part.is_early || part.is_paged)
        || plans().any(|plan| has_node(&mut plan.clone(), &|node| has_call(node, true)));
    // The candidates can depend on a subquery only through a parameter or the scan of a CTE.
    let uses_subquery = |node: &mut Physical| match node {
        Physical::CteScan(scan) => match scan.param.checked_sub(PART_PARAM) {
            Some(at) => !parts[at].is_early,
            None => true,
        },
        node => node.exprs_mut().into_iter().any(|expr| {
            let mut has_param = false;
            expr.walk(&mut |part| has_param |= matches!(part, Expr::Param { .. }));
            has_param
        }),
    };
    let is_unrepeatable =
        |node: &mut Physical| has_effect(node) || !has_pure_subqueries && uses_subquery(node);
    let locks_after_effect = |node: &mut Physical| {
        matches!(node, Physical::LockRows { input, .. }
            if has_node(&mut input.below_projections().clone(), &is_unrepeatable))
    };
    let repeats_effect = plans().any(|plan| has_node(&mut plan.clone(), &locks_after_effect));
    LazyPlan {
        has_late_reads,
        needs_global_snapshot: has_late_reads && catalog.is_distributed(),
        has_repeatable_candidates: !repeats_effect,
    }
}

fn has_node(plan: &mut Physical, is_wanted: &dyn Fn(&mut Physical) -> bool) -> bool {
    is_wanted(plan) || plan.inputs_mut().into_iter().any(|input| has_node(input, is_wanted))
}
