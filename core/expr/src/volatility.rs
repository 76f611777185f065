//! What of an expression has another value in another session, or at another time.

use basalt_types::SqlType;

use super::cast;
use super::function::{Body, Volatility};
use super::tree::Expr;

impl Expr {
    /// Whether this node, given its operands, may have another value elsewhere: it is a parameter, looks at the session,
    /// the catalog or the time, or is volatile.
    pub fn depends_on_session(&self) -> bool {
        match self {
            Expr::Param { .. } => true,
            Expr::Call { function, .. } => {
                let is_native = matches!(function.body, Body::Native(_));
                function.volatility != Volatility::Immutable || !is_native
            }
            Expr::Cast { input, ty, .. } => cast::depends_on_session(input.ty(), *ty),
            _ => self.compares_with_zone(),
        }
    }

    /// Whether this node is a call that gives another value each time.
    pub fn is_volatile_call(&self) -> bool {
        matches!(self, Expr::Call { function, .. } if function.volatility == Volatility::Volatile)
    }

    /// Whether evaluating it more or fewer times could be noticed.
    pub fn is_volatile(&self) -> bool {
        let mut is_volatile = false;
        self.walk(&mut |part| is_volatile |= part.is_volatile_call());
        is_volatile
    }

    /// Whether an operand has a time zone and another one, also a time, has none: they are compared in the session's.
    fn compares_with_zone(&self) -> bool {
        let types: Vec<SqlType> = self.children().into_iter().map(Expr::ty).collect();
        types.contains(&SqlType::TimestampTz)
            && types.iter().any(|ty| matches!(ty, SqlType::Date | SqlType::Timestamp))
    }
}
