//! OR factoring: extracts the conjuncts common to all branches of an OR, so that they can serve as
//! join keys or index conditions.
//!
//! ```text
//!   (a.k = b.k AND a.x = 1) OR (a.k = b.k AND b.y = 2)
//!   a.k = b.k AND (a.x = 1 OR b.y = 2)
//! ```
//!
//! If every branch restricts the same side of a join, the OR of those restrictions can also be
//! pushed down to that side:
//!
//! ```text
//!   (a.x = 1 AND b.y = 2) OR (a.x = 3 AND b.y = 4)         a.x = 1 OR a.x = 3
//! ```

use basalt_expr::Expr;

use super::is_volatile;

/// Factors the common conjuncts out of an OR. Returns conditions whose conjunction is equivalent to
/// `condition`.
pub fn factor_or(condition: Expr) -> Vec<Expr> {
    let Expr::Or(branches) = condition else { return vec![condition] };
    if branches.iter().any(is_volatile) {
        return vec![Expr::Or(branches)];
    }
    let mut branches: Vec<Vec<Expr>> = branches.into_iter().map(Expr::conjuncts).collect();
    let (first, rest) = branches.split_first().expect("an OR has operands");
    let has = |all: &[Expr], part: &Expr| all.iter().any(|known| known.is_identical(part));
    let is_common = |part: &&Expr| rest.iter().all(|branch| has(branch, part));
    let mut common: Vec<Expr> = first.iter().filter(is_common).cloned().collect();
    if common.is_empty() {
        return vec![Expr::or(branches.into_iter().map(Expr::and))];
    }
    for branch in &mut branches {
        branch.retain(|part| !has(&common, part));
    }
    // If a branch consists only of the common conjuncts, they imply the whole OR.
    if branches.iter().all(|branch| !branch.is_empty()) {
        common.push(Expr::or(branches.into_iter().map(Expr::and)));
    }
    common
}

/// Returns a weaker condition that an OR implies, built only from conjuncts that satisfy
/// `is_local`. Returns `None` if `condition` is not an OR or some branch has no such conjunct.
pub fn implied_restriction(condition: &Expr, is_local: impl Fn(&Expr) -> bool) -> Option<Expr> {
    let Expr::Or(branches) = condition else { return None };
    let restrictions = branches.iter().map(|branch| {
        let parts = match branch {
            Expr::And(parts) => parts.as_slice(),
            single => std::slice::from_ref(single),
        };
        let parts: Vec<Expr> =
            parts.iter().filter(|part| is_local(part) && !is_volatile(part)).cloned().collect();
        (!parts.is_empty()).then(|| Expr::and(parts))
    });
    restrictions.collect::<Option<Vec<Expr>>>().map(Expr::or)
}
