//! Calls of user-defined functions.
//!
//! A call that is not inlined is an [`Expr::Call`] of its own [`Function`], which has the OID
//! of the definition and the types of this call. It always counts as volatile, whatever its
//! definition says: it runs statements, so it may wait, and must not be moved, repeated or sent to
//! another instance.
//!
//! An inlined call is replaced by the function's body. A stored expression can
//! [mark](crate::expansion) the body with the call, so that the catalog shows what was written.

use std::sync::Arc;

use basalt_base::SqlError;
use basalt_base::format::FormatVersion;
use basalt_types::SqlType;

use crate::Entry;
use crate::expansion::ExpansionKind;
use crate::function::{Body, Function, UserBody, Volatility};
use crate::tree::Expr;

/// Returns a call of the function `oid` with `args`. Its `name` must be qualified, so that it
/// cannot be mistaken for a built-in function.
pub fn call(oid: u32, name: String, args: Vec<Expr>, body: UserBody) -> Expr {
    let function = Function {
        oid,
        name: name.into(),
        args: args.iter().map(Expr::ty).collect(),
        result: if body.is_set { SqlType::TextArray } else { body.row },
        strict: false,
        variadic: false,
        volatility: Volatility::Volatile,
        body: Body::User(body),
        format: FormatVersion::BASE,
    };
    Expr::Call { function: Entry::Made(Arc::new(function)), args }
}

/// Returns the error for a call of `function` outside a statement that can run user code.
pub fn not_procedural(function: &Function) -> SqlError {
    let name = &function.name;
    SqlError::unsupported(format_args!("calling {name}() in this context"))
}

impl Expr {
    /// Returns whether the expression calls a user-defined function that is not inlined.
    pub fn calls_user_code(&self) -> bool {
        self.has_call(|function| matches!(function.body, Body::User(_)))
    }

    /// Returns the expression in a form that identifies each call of user code only by its OID and
    /// arguments, for comparisons. [Marked](crate::expansion) bodies become such calls too if
    /// `restores_inlined` is set. The result cannot be evaluated.
    pub fn with_anonymous_calls(mut self, restores_inlined: bool) -> Expr {
        self.rewrite(&mut |part| {
            let (oid, args) = match (&*part, part.as_expansion()) {
                (Expr::Call { function, args }, _) if matches!(function.body, Body::User(_)) => {
                    (function.oid, args.clone())
                }
                (_, Some(mark)) if restores_inlined && mark.kind == ExpansionKind::Call => {
                    (mark.oid, mark.args.to_vec())
                }
                _ => return,
            };
            let body = UserBody { row: part.ty(), is_set: false, domain: None };
            *part = call(oid, String::new(), args, body);
        });
        self
    }

    /// Returns whether the expression calls a built-in function that changes the session or the
    /// database, or that waits.
    pub fn has_side_effects(&self) -> bool {
        self.has_call(|of| {
            matches!(of.body, Body::Catalog) && of.volatility == Volatility::Volatile
        })
    }

    /// Returns whether the expression calls a function that satisfies `is_wanted`.
    pub fn has_call(&self, is_wanted: impl Fn(&Function) -> bool) -> bool {
        let mut is_found = false;
        self.walk(&mut |part| {
            is_found |= matches!(part, Expr::Call { function, .. } if is_wanted(function));
        });
        is_found
    }
}
