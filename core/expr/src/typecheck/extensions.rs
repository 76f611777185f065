//! Type checking that depends on the installed extensions.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::extension::Extension;
use basalt_types::{Datum, Record, SqlType};

use super::{CastContext, ExprBuilder};
use crate::cast;
use crate::function::{self, Function};
use crate::functions::extensions::{FOLD, FOLD_ARRAY, FOLDING_FUNCTIONS, hstore};
use crate::operator::{Operator, OperatorAction};
use crate::overload;
use crate::tree::{CompareOp, Expr};

fn call(oid: u32, args: Vec<Expr>) -> SqlResult<Expr> {
    match function::by_oid(oid) {
        Some(function) => Ok(Expr::Call { function: function.into(), args }),
        None => Err(SqlError::internal(format!("function {oid} is missing"))),
    }
}

/// Prepares the arguments of the array function `name`. One that compares elements does not know
/// their type, so `citext` arguments are converted to lowercase.
///
/// # Errors
/// `0A000` if the function returns the elements that it compares.
pub(super) fn with_folded_elements(name: &str, args: Vec<Expr>) -> SqlResult<Vec<Expr>> {
    let fold = |arg: Expr| match arg.ty().uncollated() {
        SqlType::Citext => call(FOLD, vec![arg]),
        SqlType::CitextArray => call(FOLD_ARRAY, vec![arg]),
        _ => Ok(arg),
    };
    match name {
        _ if args.iter().all(|arg| arg.ty().uncollated() != SqlType::CitextArray) => Ok(args),
        "array_remove" | "array_replace" => {
            Err(SqlError::unsupported(format_args!("{name}() for citext")))
        }
        _ if FOLDING_FUNCTIONS.contains(&name) => args.into_iter().map(fold).collect(),
        _ => Ok(args),
    }
}

/// Returns the expression by which `ORDER BY` sorts `value`. The stored form of an `hstore`, which
/// keys use, does not have PostgreSQL's order.
///
/// # Errors
/// `0A000` for an array or row that contains an `hstore`.
pub fn sort_expression(value: Expr) -> SqlResult<Expr> {
    if value.ty() == SqlType::Hstore {
        return call(hstore::SORT_KEY, vec![value]);
    }
    check_stored_order(value.ty()).map(|()| value)
}

/// Checks that the stored form of `ty` has PostgreSQL's order, before an operation depends on it.
///
/// # Errors
/// `0A000` if the type is or contains `hstore`.
pub fn check_stored_order(ty: SqlType) -> SqlResult<()> {
    if !ty.contains(&|ty| matches!(ty, SqlType::Hstore | SqlType::HstoreArray)) {
        return Ok(());
    }
    Err(SqlError::unsupported("this use of the order of hstore values")
        .with_hint("Use ORDER BY on the hstore value itself, or cast it to text."))
}

impl ExprBuilder {
    /// Records that the statement depends on the extension of `function`, if it has one.
    pub(super) fn note_use(&mut self, function: &'static Function) -> &'static Function {
        Extension::of_oid(function.oid).into_iter().for_each(|of| self.used.insert(of));
        function
    }

    /// Resolves the operator `name`, as [`overload::resolve_operator`] does.
    pub(super) fn operator(
        &mut self,
        name: &str,
        left: Option<SqlType>,
        right: SqlType,
    ) -> SqlResult<Operator> {
        let operator = overload::resolve_operator(name, left, right, self.installed)?;
        match operator.action {
            OperatorAction::Call(function) => _ = self.note_use(function),
            OperatorAction::Compare(CompareOp::Eq | CompareOp::Ne)
            | OperatorAction::Like { .. } => {}
            OperatorAction::Compare(_) => {
                left.into_iter().chain([right]).try_for_each(check_stored_order)?;
            }
        }
        Ok(operator)
    }

    /// Coerces a subscript of an `hstore` to text.
    pub fn hstore_key(&mut self, subscript: Expr) -> SqlResult<Expr> {
        if !cast::can_coerce(subscript.ty(), SqlType::Text, CastContext::Assignment) {
            let message = "hstore subscript must have type text";
            return Err(SqlError::new(SqlState::DatatypeMismatch, message));
        }
        self.coerce(subscript, SqlType::Text, -1, CastContext::Assignment)
    }

    /// Returns the argument for `hstore(row)`, which converts a NULL row like a row of NULLs. A
    /// value of any other type is unchanged.
    pub(super) fn with_null_fields(&mut self, row: Expr) -> SqlResult<Expr> {
        match row.ty() {
            SqlType::Composite(ty) if !ty.is_anonymous() => {
                let fields = ty.shape().fields.iter().map(|field| Expr::null(field.ty)).collect();
                self.coalesce(vec![row, Expr::Row { fields, ty }])
            }
            _ => Ok(row),
        }
    }

    /// Returns whether `base` can be the first argument of the `populate_record` of `hstore`.
    pub(super) fn is_populated_by_hstore(&self, base: &Expr) -> bool {
        self.installed.contains(Extension::Hstore) && matches!(base.ty(), SqlType::Composite(_))
    }

    /// Builds `base #= pairs`, which replaces the fields of a row that `pairs` names.
    pub(super) fn populate_from_hstore(&mut self, base: Expr, pairs: Expr) -> SqlResult<Expr> {
        let row @ SqlType::Composite(ty) = base.ty() else {
            return Err(overload::no_operator("#=", Some(base.ty()), pairs.ty()));
        };
        self.used.insert(Extension::Hstore);
        let pairs = self.coerce(pairs, SqlType::Hstore, -1, CastContext::Implicit)?;
        let nulls = Expr::constant(Datum::Record(Record::new(ty, Vec::new())), row);
        let populated = call(hstore::POPULATE_RECORD, vec![base, pairs, nulls])?;
        self.coerce(populated, row, -1, CastContext::Implicit)
    }
}
