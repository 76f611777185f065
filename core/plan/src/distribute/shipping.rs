//! The rules for which expressions a replica set can evaluate on behalf of a remote session.

use basalt_base::limits::EXPR_DEPTH_MAX;
use basalt_expr::Expr;
use basalt_expr::function::Body;

use crate::physical::Physical;

/// The volatile functions that have no side effect, and so may be called on any instance.
const RANDOM_FUNCTIONS: [&str; 9] = [
    "basalt_hidden_key",
    "basalt_row_version",
    crate::selectivity::SAMPLE_BLOCKS,
    "random",
    "gen_random_bytes",
    "gen_random_uuid",
    "gen_salt",
    "uuid_generate_v4",
    "uuidv4",
];
/// The functions that have a native body but consult the catalog.
const TYPE_NAME_FUNCTIONS: [&str; 2] = ["format_type", "oidvectortypes"];

/// The places where expressions may be evaluated. A greater value is more restrictive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mobility {
    /// Every instance computes the same value.
    Anywhere,
    /// Any instance may compute the value, but only one may do so for each row.
    OncePerRow,
    CoordinatorOnly,
}

impl Mobility {
    pub fn of_expr(expr: &Expr) -> Mobility {
        if expr.depth() > EXPR_DEPTH_MAX { Mobility::CoordinatorOnly } else { of_tree(expr) }
    }

    pub fn of_exprs<'e>(exprs: impl IntoIterator<Item = &'e Expr>) -> Mobility {
        exprs.into_iter().map(Mobility::of_expr).max().unwrap_or(Mobility::Anywhere)
    }

    /// Returns the mobility of a plan node, ignoring its children.
    pub fn of_node(plan: &mut Physical) -> Mobility {
        let is_bound_to_coordinator = match plan {
            Physical::Scan(scan) => scan.table.sequence().is_some(),
            Physical::VirtualScan(_)
            | Physical::CteScan(_)
            | Physical::RecursiveUnion(_)
            | Physical::LockRows { .. } => true,
            _ => false,
        };
        if is_bound_to_coordinator {
            return Mobility::CoordinatorOnly;
        }
        Mobility::of_exprs(plan.exprs_mut().into_iter().map(|expr| &*expr))
    }
}

fn of_tree(expr: &Expr) -> Mobility {
    let own = match expr {
        Expr::Call { function, .. } if RANDOM_FUNCTIONS.contains(&&*function.name) => {
            Mobility::OncePerRow
        }
        Expr::Call { .. } if expr.is_volatile_call() => return Mobility::CoordinatorOnly,
        Expr::Call { function, .. }
            if matches!(function.body, Body::Catalog)
                || TYPE_NAME_FUNCTIONS.contains(&&*function.name) =>
        {
            return if is_closed(expr) { Mobility::Anywhere } else { Mobility::CoordinatorOnly };
        }
        _ => Mobility::Anywhere,
    };
    expr.children().into_iter().map(of_tree).fold(own, Mobility::max)
}

/// Returns whether `expr` has one value for the whole statement, which the coordinator can compute
/// and send with a fragment.
pub fn is_closed(expr: &Expr) -> bool {
    let is_open =
        matches!(expr, Expr::Column { .. } | Expr::Param { .. } | Expr::CaseOperand { .. });
    !is_open && !expr.is_volatile_call() && expr.children().into_iter().all(is_closed)
}
