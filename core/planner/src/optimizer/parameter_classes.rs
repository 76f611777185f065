//! The simplifications that hold for one [class](basalt_plan::basis) of parameter values.
//!
//! | written | class | result |
//! |---|---|---|
//! | `$1 = '' OR name = $1` | `$1 = ''` is false | `name = $1` |
//! | `a = coalesce($1, a)` | `$1 IS NULL` is false | `a = $1` |
//! | `ORDER BY CASE WHEN $1 THEN a END` | `$1` is true | `ORDER BY a` |
//! | `state = $1`, with an index `WHERE state = 'new'` | `$1 = 'new'` is true | `state = 'new'` |
//!
//! The plan for any values determines the guards of all classes. No decision may therefore lead to
//! another one, or depend on statistics.

use std::cmp::Ordering;

use basalt_catalog::ddl::generation_expr;
use basalt_expr::{CompareOp, Expr};
use basalt_plan::Logical;
use basalt_plan::catalog::Relation;
use basalt_plan::logical::Scan;
use basalt_plan::normalize::normalize;
use basalt_plan::spans::{Restriction, is_key_compatible};
use basalt_types::schema::TableDef;
use basalt_types::{Datum, SqlType};

use super::cardinality::Estimator;
use super::search::renumber;

/// Simplifies the conditions and sort keys of `plan`. Returns whether any has changed.
pub fn specialize(plan: &mut Logical, estimator: &Estimator<'_>) -> bool {
    let mut has_changed = false;
    let exprs: Vec<&mut Expr> = match plan {
        Logical::Filter { input, conditions } => {
            for condition in conditions.iter_mut() {
                has_changed |= add_index_predicates(condition, input, estimator).is_some();
            }
            conditions.iter_mut().collect()
        }
        Logical::Join(join) => join.on.iter_mut().collect(),
        Logical::Sort { input, keys } => match &mut **input {
            Logical::Project { exprs, .. } => {
                let is_key =
                    |at: usize| keys.iter().any(|key| key.expr.column_position() == Some(at));
                exprs
                    .iter_mut()
                    .enumerate()
                    .filter(|(at, _)| is_key(*at))
                    .map(|(_, expr)| expr)
                    .collect()
            }
            _ => Vec::new(),
        },
        _ => Vec::new(),
    };
    for expr in exprs {
        if decide_branches(expr, estimator) {
            (*expr, has_changed) = (normalize(expr.clone().fold()), true);
        }
    }
    // Inputs come last, because a simplified projection could reveal another column of a table.
    for input in plan.inputs_mut() {
        has_changed |= specialize(input, estimator);
    }
    has_changed
}

/// Decides the branches of `OR`, `CASE` and `COALESCE` in `expr`. Returns whether any is decided.
fn decide_branches(expr: &mut Expr, estimator: &Estimator<'_>) -> bool {
    if !expr.reads_columns() {
        return false;
    }
    let mut has_changed = false;
    let mut decide = |branch: &mut Expr| {
        if let Some(value) = estimator.decide(branch) {
            (*branch, has_changed) = (Expr::constant(value, SqlType::Bool), true);
        }
    };
    let mut is_null = None;
    match expr {
        Expr::Or(branches) | Expr::And(branches) => branches.iter_mut().for_each(decide),
        Expr::Case { operand: None, arms, .. } => {
            arms.iter_mut().for_each(|arm| decide(&mut arm.when))
        }
        // A row is also null if all of its fields are.
        Expr::Coalesce { args, ty } if !matches!(ty, SqlType::Composite(_) | SqlType::Record) => {
            is_null = estimator
                .decide(&Expr::IsNull { input: Box::new(args[0].clone()), negated: false });
        }
        _ => {}
    }
    for child in expr.children_mut() {
        has_changed |= decide_branches(child, estimator);
    }
    match (expr, is_null) {
        (Expr::Coalesce { args, .. }, Some(Datum::Bool(false))) => args.truncate(1),
        (Expr::Coalesce { args, ty }, Some(_)) => args[0] = Expr::null(*ty),
        _ => return has_changed,
    }
    true
}

/// Adds to `condition`, which filters `input`, the parts of index predicates that its parameters
/// imply. Returns `None` if there are none.
fn add_index_predicates(
    condition: &mut Expr,
    input: &Logical,
    estimator: &Estimator<'_>,
) -> Option<()> {
    let (position, restriction) = Restriction::of(condition)?;
    let (table, column) = source_of(input, position)?;
    let predicates = table.indexes.iter().filter_map(|index| {
        generation_expr(&table.columns[usize::from(index.predicate()?)]).ok()?
    });
    let mut implied: Vec<Expr> = Vec::new();
    for mut part in predicates.flat_map(|predicate| normalize(predicate.fold()).conjuncts()) {
        let test = implication_test(restriction, column, &part);
        renumber(&mut part, |_| position);
        if test.and_then(|test| estimator.decide(&test)) == Some(Datum::Bool(true))
            && !implied.contains(&part)
        {
            implied.push(part);
        }
    }
    if implied.is_empty() {
        return None;
    }
    // An equality is equivalent to the condition, whose selectivity would otherwise count twice.
    let is_equality = |part: &Expr| {
        matches!(Restriction::of(part), Some((_, Restriction::Compare(CompareOp::Eq, _))))
    };
    if !implied.iter().any(is_equality) {
        implied.insert(0, condition.clone());
    }
    *condition = Expr::and(implied);
    Some(())
}

/// Returns a condition on the values of `restriction` under which it implies `predicate`, if that
/// compares the same `column` with constants.
fn implication_test(restriction: Restriction<'_>, column: usize, predicate: &Expr) -> Option<Expr> {
    let operands = predicate.children();
    let (first, others) = operands.split_first().unwrap_or((&predicate, &[]));
    let is_comparison = match (restriction, predicate) {
        (Restriction::Compare(CompareOp::Eq, _) | Restriction::List(_), _) => matches!(
            predicate,
            Expr::Compare { .. }
                | Expr::InList { .. }
                | Expr::AnyArray { .. }
                | Expr::Not(_)
                | Expr::Column { .. }
        ),
        (Restriction::Compare(given, _), Expr::Compare { op, .. }) => {
            [Ordering::Less, Ordering::Greater]
                .iter()
                .all(|order| given.holds(*order) == op.holds(*order))
        }
        _ => false,
    };
    if !is_comparison
        || first.column_position() != Some(column)
        || others.iter().any(|other| other.as_constant().is_none())
    {
        return None;
    }
    let test = |value: &Expr| {
        let mut test = predicate.clone();
        test.rewrite(&mut |part| {
            if part.column_position().is_some() {
                *part = value.clone();
            }
        });
        is_key_compatible(first.ty(), value.ty()).then_some(test)
    };
    restriction.values().iter().map(test).collect::<Option<Vec<_>>>().map(Expr::and)
}

/// Returns the table and the column that the output column `at` of `plan` is a copy of.
fn source_of(plan: &Logical, at: usize) -> Option<(&TableDef, usize)> {
    match plan {
        Logical::Scan(Scan { relation: Relation::Table(table), columns, .. }) => {
            Some((table, columns[at]))
        }
        Logical::Filter { input, .. } | Logical::Barrier { input } => source_of(input, at),
        Logical::Project { input, exprs } => source_of(input, exprs[at].column_position()?),
        Logical::Mark(mark) if at < mark.input.width() => source_of(&mark.input, at),
        Logical::Join(join) => match at.checked_sub(join.left.width()) {
            None => source_of(&join.left, at),
            Some(at) => source_of(&join.right, at),
        },
        _ => None,
    }
}
