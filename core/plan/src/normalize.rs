//! The normal form of conditions, in which [spans](crate::spans) and indexes can recognize them.
//!
//! | written | normal form |
//! |---|---|
//! | `NOT (a > 1 AND b IS NULL)` | `a <= 1 OR b IS NOT NULL` |
//! | `(a = 1) = true`, `CASE WHEN true THEN a = 1 END`, `a = coalesce(1, a)` | `a = 1` |
//! | `lower(name::text) = 'x'`, if `name` is a `varchar` | `lower(name) = 'x'` |
//! | `code = $1`, if `code` is a `char(n)` and `$1` a `varchar` | `code = $1::bpchar` |
//! | `name = 'x'`, where a conversion has dropped the default collation of `name` | both with it |
//! | `name LIKE 'a!_%' ESCAPE '!'` | `name LIKE 'a\_%'` |
//!
//! Every rule preserves the type and the value of its expression, even if that is NULL.

use basalt_expr::CaseRules;
use basalt_expr::operator::OperatorAction;
use basalt_expr::{CompareOp, Expr, function};
use basalt_types::{Datum, SqlType};

/// The OID of the function `like_escape`.
const LIKE_ESCAPE: u32 = 1637;

/// Returns the normal form of `expr`, whose constants must have been folded.
pub fn normalize(mut expr: Expr) -> Expr {
    let mut has_changed = false;
    expr.rewrite(&mut |part| {
        remove_text_casts(part);
        expose_collated_columns(part);
        add_bpchar_casts(part);
        if let Some(simpler) = simplified(part) {
            (*part, has_changed) = (simpler, true);
        }
    });
    if has_changed { expr.fold() } else { expr }
}

fn take(expr: &mut Expr) -> Expr {
    std::mem::replace(expr, Expr::bool(true))
}

/// Returns the replacement for `expr`, whose operands are in normal form, if it needs one.
fn simplified(expr: &mut Expr) -> Option<Expr> {
    match expr {
        Expr::Not(input) => Some(negation(take(input))),
        Expr::And(all) if all.iter().any(|part| matches!(part, Expr::And(_))) => {
            Some(Expr::and(std::mem::take(all)))
        }
        Expr::Or(any) if any.iter().any(|part| matches!(part, Expr::Or(_))) => {
            Some(Expr::or(std::mem::take(any)))
        }
        Expr::Compare { op: op @ (CompareOp::Eq | CompareOp::Ne), left, right }
            if left.ty() == SqlType::Bool && left.column_position().is_none() =>
        {
            let Datum::Bool(value) = right.as_constant()? else { return None };
            Some(if *value == (*op == CompareOp::Eq) { take(left) } else { negation(take(left)) })
        }
        Expr::Case { operand: None, arms, otherwise, ty } => {
            let is_skipped =
                |when: &Expr| matches!(when.as_constant(), Some(Datum::Bool(false) | Datum::Null));
            let result = match (arms.iter_mut().find(|arm| !is_skipped(&arm.when)), otherwise) {
                (Some(arm), _) if arm.when.as_constant().is_some() => &mut arm.then,
                (Some(_), _) => return None,
                (None, Some(otherwise)) => &mut **otherwise,
                (None, None) => return Some(Expr::null(*ty)),
            };
            (result.ty() == *ty).then(|| take(result))
        }
        Expr::Coalesce { args, ty } => {
            let at = args.iter().position(|arg| arg.as_constant() != Some(&Datum::Null))?;
            let is_result = at + 1 == args.len() || args[at].as_constant().is_some();
            (is_result && args[at].ty() == *ty).then(|| take(&mut args[at]))
        }
        Expr::Like { pattern, escape, case_insensitive: false, .. } if is_text(pattern.ty()) => {
            let Datum::Text(character) = escape.as_ref()?.as_constant()? else { return None };
            if &**character != "\\" {
                let function = function::by_oid(LIKE_ESCAPE).expect("like_escape is built in");
                let args = vec![
                    take(pattern),
                    Expr::constant(Datum::Text(character.clone()), SqlType::Text),
                ];
                **pattern = Expr::Call { function: function.into(), args }.fold();
            }
            *escape = None;
            None
        }
        _ => None,
    }
}

fn negation(mut expr: Expr) -> Expr {
    match &mut expr {
        Expr::Not(input) => return take(input),
        Expr::And(all) => return Expr::or(all.drain(..).map(negation)),
        Expr::Or(any) => return Expr::and(any.drain(..).map(negation)),
        Expr::Compare { op, .. } => *op = op.negated(),
        Expr::AnyArray { op: OperatorAction::Compare(op), all, .. } => {
            (*op, *all) = (op.negated(), !*all)
        }
        // A row with some NULL fields satisfies neither `IS NULL` nor `IS NOT NULL`.
        Expr::IsNull { input, negated }
            if !matches!(input.ty(), SqlType::Composite(_) | SqlType::Record) =>
        {
            *negated = !*negated
        }
        Expr::InList { negated, .. }
        | Expr::IsDistinct { negated, .. }
        | Expr::IsTruth { negated, .. }
        | Expr::Like { negated, .. } => *negated = !*negated,
        _ => return Expr::Not(Box::new(expr)),
    }
    expr
}

fn is_text(ty: SqlType) -> bool {
    matches!(ty.uncollated(), SqlType::Text | SqlType::Varchar)
}

/// Casts the fixed `varchar` values that `expr` compares with a `char(n)` value, so that they have
/// the type of its key. Such a comparison ignores trailing spaces with or without the cast.
fn add_bpchar_casts(expr: &mut Expr) {
    if !matches!(
        expr,
        Expr::Compare { .. }
            | Expr::InList { .. }
            | Expr::AnyArray { op: OperatorAction::Compare(_), .. }
    ) {
        return;
    }
    let operands = expr.children_mut();
    if !operands.iter().any(|operand| operand.ty().uncollated() == SqlType::Bpchar) {
        return;
    }
    for operand in operands {
        let ty = match operand.ty().uncollated() {
            SqlType::Varchar => Some(SqlType::Bpchar),
            ty if ty.element() == Some(SqlType::Varchar) => SqlType::Bpchar.array(),
            _ => None,
        };
        if let Some(ty) = ty.filter(|_| operand.is_row_independent()) {
            let (ty, input) = (ty.collated_like(operand.ty()), Box::new(take(operand)));
            *operand = Expr::Cast { input, ty, typmod: -1, explicit: false }.fold();
        }
    }
}

/// Removes the casts between `varchar` and `text` from the operands that `expr` treats as `text`.
fn remove_text_casts(expr: &mut Expr) {
    fn without_casts(expr: Expr) -> Expr {
        match expr {
            Expr::Cast { input, ty, typmod: -1, .. } | Expr::Collate { input, ty, .. }
                if is_text(ty) && is_text(input.ty()) =>
            {
                without_casts(*input)
            }
            expr => expr,
        }
    }
    let remove = |operand: &mut Expr| {
        let collation = operand.ty().collation();
        *operand = without_casts(take(operand)).with_collation(collation);
    };
    match expr {
        Expr::Call { function, args } => {
            let texts =
                args.iter_mut().zip(&*function.args).filter(|(_, ty)| **ty == SqlType::Text);
            texts.for_each(|(arg, _)| remove(arg));
        }
        Expr::Compare { .. } | Expr::InList { .. } | Expr::AnyArray { .. } | Expr::Like { .. } => {
            let operands = expr.children_mut();
            if operands
                .iter()
                .all(|operand| is_text(operand.ty().element().unwrap_or(operand.ty())))
            {
                operands.into_iter().for_each(remove);
            }
        }
        _ => {}
    }
}

/// Removes the conversions of columns from the default collation to a plain type among the operands
/// of `expr`, if its result does not depend on them. They would keep indexes from matching, and
/// arise where a column replaces a computed string or the parameter of a function.
pub(crate) fn expose_collated_columns(expr: &mut Expr) {
    let hidden = |operand: &Expr| match operand {
        Expr::Collate { input, ty, .. } if ty.collation().is_none() => {
            input.column_position().and(input.ty().collation()).filter(|of| of.is_default())
        }
        _ => None,
    };
    let expose = |operand: &mut Expr| {
        if let Some(collation) = hidden(operand) {
            *operand = take(operand).with_collation(Some(collation));
        }
    };
    match expr {
        Expr::Collate { input, ty, .. } if hidden(input).is_some() => {
            *expr = take(input).with_collation(ty.collation());
        }
        Expr::Compare { op: CompareOp::Eq | CompareOp::Ne, .. }
        | Expr::AnyArray { op: OperatorAction::Compare(CompareOp::Eq | CompareOp::Ne), .. }
        | Expr::InList { .. }
        | Expr::IsDistinct { .. } => {
            let mut operands = expr.children_mut();
            if let Some(collation) = operands.iter().find_map(|operand| hidden(operand)) {
                operands.iter_mut().for_each(|of| **of = take(of).with_collation(Some(collation)));
            }
        }
        Expr::IsNull { input, .. } | Expr::Like { input, case_insensitive: false, .. } => {
            expose(input);
        }
        Expr::Like { input, .. } if CaseRules::of(hidden(input)) == CaseRules::Default => {
            expose(input);
        }
        // These functions neither order their arguments nor return their type.
        Expr::Call { function, args }
            if function.result == SqlType::Bool
                || function.args.contains(&SqlType::Text)
                    && function.result != function::SAME_ARRAY =>
        {
            args.iter_mut().for_each(expose);
        }
        _ => {}
    }
}
