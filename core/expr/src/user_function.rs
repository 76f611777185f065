//! Calls of user-defined functions.
//!
//! A call that is not inlined is an [`Expr::Call`] of an interned [`Function`], which has the OID
//! of the definition and the types of this call. It always counts as volatile, whatever its
//! definition says: it runs statements, so it may wait, and must not be moved, repeated or sent to
//! another instance.
//!
//! An inlined call is replaced by the function's body. A stored expression can
//! [mark](mark_inlined) the body with the call, so that the catalog shows what was written.

use std::cell::RefCell;
use std::collections::BTreeMap;

use basalt_base::SqlError;
use basalt_types::{Datum, SqlType};

use crate::function::{ANY, Body, Function, UserBody, Volatility, row};
use crate::tree::{CaseArm, Expr};

/// The properties that distinguish interned functions. The addresses are those of the definitions
/// of composite types, which can change while the type stays equal.
type Key = (u32, String, Vec<SqlType>, UserBody, Vec<usize>);

thread_local! {
    static INTERNED: RefCell<BTreeMap<Key, &'static Function>> =
        const { RefCell::new(BTreeMap::new()) };
}

/// Returns a call of the function `oid` with `args`. Its `name` must be qualified, so that it
/// cannot be mistaken for a built-in function.
pub fn call(oid: u32, name: String, args: Vec<Expr>, body: UserBody) -> Expr {
    let types: Vec<SqlType> = args.iter().map(Expr::ty).collect();
    let addresses = types.iter().chain([&body.row]).map(|ty| ty.definition_address());
    let key = (oid, name, types.clone(), body, addresses.collect());
    let function = INTERNED.with_borrow_mut(|all| {
        *all.entry(key).or_insert_with_key(|(_, name, ..)| {
            Box::leak(Box::new(Function {
                oid,
                name: name.clone().leak(),
                args: types.leak(),
                result: if body.is_set { SqlType::TextArray } else { body.row },
                strict: false,
                variadic: false,
                volatility: Volatility::Volatile,
                body: Body::User(body),
            }))
        })
    });
    Expr::Call { function, args }
}

/// The function that marks an inlined call. It takes the OID of the called function and the
/// arguments, and returns true.
pub(crate) static ROWS: &[Function] =
    &[row(16_314, "inlined_call", &[ANY], SqlType::Bool, |_, _| Ok(Datum::Bool(true)))
        .non_strict()
        .variadic()];

/// Returns an expression with the value of `body`, which also records that it is the inlined call
/// of the function `oid` with `args`.
pub fn mark_inlined(oid: u32, mut args: Vec<Expr>, body: Expr) -> Expr {
    args.insert(0, Expr::constant(Datum::Oid(oid), SqlType::Oid));
    let (when, ty) = (Expr::Call { function: &ROWS[0], args }, body.ty());
    Expr::Case { operand: None, arms: vec![CaseArm { when, then: body }], otherwise: None, ty }
}

/// Returns the error for a call of `function` outside a statement that can run user code.
pub fn not_hosted(function: &Function) -> SqlError {
    let name = function.name;
    SqlError::unsupported(format_args!("calling {name}() in this context"))
}

impl Expr {
    /// Returns the function's OID and the arguments if this is a [marked](mark_inlined) call.
    pub fn as_inlined_call(&self) -> Option<(u32, &[Expr])> {
        let Expr::Case { operand: None, arms, otherwise: None, .. } = self else { return None };
        let [CaseArm { when: Expr::Call { function, args }, .. }] = &arms[..] else { return None };
        match args.split_first().filter(|_| function.oid == ROWS[0].oid)? {
            (Expr::Constant { value: Datum::Oid(oid), .. }, args) => Some((*oid, args)),
            _ => None,
        }
    }

    /// Returns whether the expression calls a user-defined function that is not inlined.
    pub fn calls_user_code(&self) -> bool {
        self.has_call(|function| matches!(function.body, Body::User(_)))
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
