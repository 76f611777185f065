//! What all branches of an OR have in common: a condition of its own, which may join or find rows.
//!
//! ```text
//!   (a.k = b.k AND a.x = 1) OR (a.k = b.k AND b.y = 2)
//!   a.k = b.k AND (a.x = 1 OR b.y = 2)
//! ```
//!
//! And what the branches say about one side of a join, each for itself, can be checked there first:
//!
//! ```text
//!   (a.x = 1 AND b.y = 2) OR (a.x = 3 AND b.y = 4)         a.x = 1 OR a.x = 3
//! ```

use basalt_expr::Expr;

use super::is_volatile;

/// The condition as conditions that all must hold.
pub fn factored(condition: Expr) -> Vec<Expr> {
    let Expr::Or(branches) = condition else { return vec![condition] };
    if branches.iter().any(is_volatile) {
        return vec![Expr::Or(branches)];
    }
    let mut branches: Vec<Vec<Expr>> = branches.into_iter().map(Expr::conjuncts).collect();
    let (first, rest) = branches.split_first().expect("an OR has operands");
    let has = |all: &[Expr], part: &Expr| all.iter().any(|known| known.is_same(part));
    let is_common = |part: &&Expr| rest.iter().all(|branch| has(branch, part));
    let mut common: Vec<Expr> = first.iter().filter(is_common).cloned().collect();
    if common.is_empty() {
        return vec![Expr::or(branches.into_iter().map(Expr::and))];
    }
    for branch in &mut branches {
        branch.retain(|part| !has(&common, part));
    }
    // A branch without anything else holds where the common part does.
    if branches.iter().all(|branch| !branch.is_empty()) {
        common.push(Expr::or(branches.into_iter().map(Expr::and)));
    }
    common
}

/// What a condition implies about the rows that `is_here` tells the expressions of; `None` for nothing.
pub fn implied(condition: &Expr, is_here: impl Fn(&Expr) -> bool) -> Option<Expr> {
    let Expr::Or(branches) = condition else { return None };
    let here = branches.iter().map(|branch| {
        let parts = match branch {
            Expr::And(parts) => parts.as_slice(),
            single => std::slice::from_ref(single),
        };
        let parts: Vec<Expr> =
            parts.iter().filter(|part| is_here(part) && !is_volatile(part)).cloned().collect();
        (!parts.is_empty()).then(|| Expr::and(parts))
    });
    here.collect::<Option<Vec<Expr>>>().map(Expr::or)
}
