//! Volatility analysis: whether an expression's value can differ between sessions, statements or
//! evaluations.

use basalt_types::SqlType;

use super::cast;
use super::function::{Body, Volatility};
use super::operator::OperatorAction;
use super::tree::Expr;

impl Expr {
    /// Returns whether this node can yield different values for the same operands: it is a
    /// parameter, it reads the session, the catalog or the clock, or it is volatile. Operands are
    /// not examined.
    pub fn depends_on_session(&self) -> bool {
        match self {
            Expr::Param { .. } => true,
            Expr::Call { function, .. } => {
                let is_native = matches!(function.body, Body::Native(_));
                function.volatility != Volatility::Immutable || !is_native
            }
            Expr::AnyArray { op: OperatorAction::Call(function), .. } => {
                function.volatility != Volatility::Immutable
            }
            Expr::Cast { input, ty, .. } => cast::depends_on_session(input.ty(), *ty),
            _ => self.compares_with_zone(),
        }
    }

    /// Returns whether this node is a call of a volatile function.
    pub fn is_volatile_call(&self) -> bool {
        matches!(self, Expr::Call { function, .. } if function.volatility == Volatility::Volatile)
    }

    /// Returns whether the expression contains a volatile call, so that changing how often it is
    /// evaluated would be observable.
    pub fn is_volatile(&self) -> bool {
        let mut is_volatile = false;
        self.walk(&mut |part| is_volatile |= part.is_volatile_call());
        is_volatile
    }

    /// Returns whether the operands mix `timestamptz` with `date` or `timestamp`, which are
    /// compared in the session's time zone.
    fn compares_with_zone(&self) -> bool {
        let types: Vec<SqlType> = self.children().into_iter().map(Expr::ty).collect();
        types.contains(&SqlType::TimestampTz)
            && types.iter().any(|ty| matches!(ty, SqlType::Date | SqlType::Timestamp))
    }
}
