//! Collation derivation (PostgreSQL manual, "Collation Support").
//!
//! Operators and functions are resolved without regard to collations. The collation of their
//! operands is [derived](derive) beforehand, and [applied](ExprBuilder::apply_collation) to the
//! finished node:
//!
//! 1. A `COLLATE` clause in any operand wins. Two different ones are an error.
//! 2. Otherwise any collation wins over the default. Two different ones give an indeterminate
//!    collation, which is an error only where one is needed.
//!
//! In a database with the locale of a language, a string with the default collation has either a
//! plain type or one that names that collation. Columns have the latter, and the results of
//! functions the former. An operation that depends on the order of plain strings
//! [gives](ExprBuilder::with_default_collation) them the collation first, because a plain type
//! compares bytes.

use basalt_base::{SqlError, SqlResult, SqlState, limits};
use basalt_types::collation::{Collation, Ctype, LOCALES_SINCE};
use basalt_types::{Datum, SqlType, quote_identifier};

use super::ExprBuilder;
use crate::Entry;
use crate::functions::c_locale;
use crate::functions::collated_case::CaseRules;
use crate::functions::regexp;
use crate::operator::{self, OperatorAction};
use crate::tree::{CompareOp, Expr};

const EXPLICIT_HINT: &str = "Use the COLLATE clause to set the collation explicitly.";

const SUBSTRING_SEARCHES: [&str; 7] = [
    "position",
    "replace",
    "split_part",
    "starts_with",
    "string_to_array",
    "string_to_table",
    "strpos",
];

/// The array functions that test elements for equality.
const ARRAY_SEARCHES: [&str; 7] = [
    "array_position",
    "array_positions",
    "array_remove",
    "array_replace",
    "arraycontained",
    "arraycontains",
    "arrayoverlap",
];

impl Expr {
    /// Returns the expression with an implicit `collation`, or a plain type for `None`. It is
    /// unchanged if its type is not collatable.
    #[must_use]
    pub fn with_collation(self, collation: Option<Collation>) -> Expr {
        let from = self.ty();
        if from.collation() == collation {
            return self;
        }
        let ty = from.with_collation(collation);
        match self {
            expr if ty == from => expr,
            Expr::Constant { value, .. } => Expr::Constant { value, ty },
            Expr::Collate { input, explicit: false, .. } => input.with_collation(collation),
            expr => Expr::Collate { input: Box::new(expr), ty, explicit: false },
        }
    }

    /// Returns the expression without the changes of collation that leave its order as it is.
    pub fn without_equivalent_collation(&self) -> &Expr {
        match self {
            Expr::Collate { input, ty, .. }
                if input.ty().sort_collation() == ty.sort_collation() =>
            {
                input.without_equivalent_collation()
            }
            expr => expr,
        }
    }

    /// Returns whether a `COLLATE` clause determines the collation of the result.
    pub fn has_explicit_collation(&self) -> bool {
        match self {
            Expr::Collate { explicit: true, .. } => true,
            _ if !self.ty().is_collatable() => false,
            Expr::Case { arms, otherwise, .. } => {
                let mut results = arms.iter().map(|arm| &arm.then).chain(otherwise.as_deref());
                results.any(Expr::has_explicit_collation)
            }
            _ => self.children().into_iter().any(Expr::has_explicit_collation),
        }
    }
}

impl ExprBuilder {
    /// Builds `input COLLATE collation`.
    ///
    /// # Errors
    /// `42804` if the type of `input` is not collatable.
    pub fn collate(&mut self, input: Expr, collation: Collation) -> SqlResult<Expr> {
        let input = Box::new(self.output(input)?);
        let ty = Self::collated_type(input.ty(), collation)?;
        Ok(Expr::Collate { input, ty, explicit: true })
    }

    /// Returns `ty` with `collation`.
    ///
    /// # Errors
    /// `42804` if the type is not collatable, or `0A000` if it is collatable only in PostgreSQL.
    pub fn collated_type(ty: SqlType, collation: Collation) -> SqlResult<SqlType> {
        if ty.is_collatable() {
            return Ok(ty.with_collation(Some(collation)));
        }
        if matches!(ty.uncollated(), SqlType::Citext | SqlType::CitextArray) {
            return Err(SqlError::unsupported("a collation for citext"));
        }
        let message = format!("collations are not supported by type {}", ty.sql_name());
        Err(SqlError::new(SqlState::DatatypeMismatch, message))
    }

    /// Returns the collation of a call with `args`, or `None` if all of them have the default.
    ///
    /// # Errors
    /// `42P21` if their `COLLATE` clauses conflict.
    pub fn input_collation(args: &[Expr]) -> SqlResult<Option<Collation>> {
        derive(args)
    }

    /// Returns the type of a column or field that is declared as `ty`. A string without a collation
    /// gets the default one, except that `name` has `C`.
    pub fn column_type(&self, ty: SqlType) -> SqlType {
        match ty {
            SqlType::Collated(_) | SqlType::Name | SqlType::NameArray => ty,
            _ if is_string(ty) => ty.with_collation(self.locale.collation()),
            _ => ty,
        }
    }

    /// Returns `expr` with the default collation if it is a plain string, so that it sorts as the
    /// database does.
    pub fn with_default_collation(&self, expr: Expr) -> Expr {
        if expr.ty().collation().is_some() {
            return expr;
        }
        let order = self.default_order(std::iter::once(&expr));
        relabeled(expr, order)
    }

    /// Returns `operand` of a comparison or a sort, so that the strings in it sort as the database
    /// does if it is a [document](SqlType::is_document).
    pub fn with_document_order(&self, operand: Expr) -> Expr {
        let ty = self.document_order(operand.ty());
        if ty == operand.ty() {
            return operand;
        }
        Expr::Collate { input: Box::new(operand), ty, explicit: false }
    }

    /// Returns the type by which the values of `ty` sort, which differs only for a document.
    pub(super) fn document_order(&self, ty: SqlType) -> SqlType {
        let default = ty.is_document().then(|| self.locale.collation()).flatten();
        default.map_or(ty, |collation| ty.ordered_by(collation))
    }

    /// Returns the collation that orders `operands`, none of which has a declared one. Returns
    /// `None` if their bytes do.
    pub(super) fn default_order<'e>(
        &self,
        mut operands: impl Iterator<Item = &'e Expr> + Clone,
    ) -> Option<Collation> {
        if !self.locale.has_language() || !operands.clone().any(|of| is_string(of.ty())) {
            return None;
        }
        let has_c =
            operands.clone().any(derives_from_name) && !operands.any(Expr::has_explicit_collation);
        if has_c { None } else { self.locale.collation() }
    }

    /// Returns the locale of an operation on `operands`.
    pub(super) fn derive_locale<'e>(
        &self,
        operands: impl IntoIterator<Item = &'e Expr, IntoIter: Clone>,
    ) -> SqlResult<OperationLocale> {
        let mut operands = operands.into_iter();
        let collation = derive(operands.clone())?;
        let case = match collation {
            Some(collation) => Some(collation),
            // The type `name` has the collation `C`, which only a `COLLATE` clause overrides.
            None if operands.clone().any(is_name)
                && !operands.clone().any(Expr::has_explicit_collation) =>
            {
                Some(Collation::c())
            }
            _ if operands.any(|of| is_string(of.ty()) || of.ty() == SqlType::Unknown) => {
                self.locale.case_collation()
            }
            _ => None,
        };
        Ok(OperationLocale { collation, case })
    }

    /// Like [`Self::apply_collation`], for an operation that may convert case or classify
    /// characters.
    pub(super) fn apply_locale(&self, mut expr: Expr, locale: OperationLocale) -> SqlResult<Expr> {
        apply_case(&mut expr, locale.case)?;
        if self.locale.ctype == Ctype::Ascii
            && let Expr::AnyArray { op: OperatorAction::Call(function), .. }
            | Expr::Call { function: Entry::Listed(function), .. } = &mut expr
        {
            *function = c_locale::version_of(function.oid).unwrap_or(function);
        }
        self.apply_collation(expr, locale.collation)
    }

    /// Makes the operation `expr` use the `collation` that was derived from its operands, and gives
    /// that to its result.
    pub(super) fn apply_collation(
        &self,
        mut expr: Expr,
        collation: Option<Collation>,
    ) -> SqlResult<Expr> {
        let Some(collation) = collation else {
            self.apply_default_order(&mut expr);
            // `COLLATE "default"` can have overridden the collation of an operand.
            let is_overridden = expr.ty().declared_collation().is_some();
            return Ok(if is_overridden { expr.with_collation(None) } else { expr });
        };
        match &expr {
            Expr::Compare { .. }
            | Expr::IsDistinct { .. }
            | Expr::NullIf { .. }
            | Expr::InList { .. }
            | Expr::AnyArray { op: OperatorAction::Compare(_), .. } => {
                check_determinate(Some(collation), "string comparison")?;
                relabel_operands(&mut expr, Some(collation));
            }
            Expr::Like { case_insensitive, .. }
            | Expr::AnyArray { op: OperatorAction::Like { case_insensitive, .. }, .. } => {
                check_deterministic(collation, if *case_insensitive { "ILIKE" } else { "LIKE" })?;
            }
            Expr::AnyArray { op: OperatorAction::Call(function), .. }
            | Expr::Call { function: Entry::Listed(function), .. } => {
                let function = *function;
                let name = &*function.name;
                if name.starts_with("regexp_")
                    || matches!(operator::name_of(function), Some("~" | "~*" | "!~" | "!~*"))
                {
                    check_deterministic(collation, "regular expressions")?;
                } else if SUBSTRING_SEARCHES.contains(&name) {
                    check_deterministic(collation, "substring searches")?;
                } else if ARRAY_SEARCHES.contains(&name) && !collation.def().is_deterministic
                    || name == "width_bucket" && collation.is_icu()
                {
                    let feature =
                        format_args!("{name}() with collation \"{}\"", collation.def().name);
                    self.cluster_format.check_feature(LOCALES_SINCE, feature)?;
                    relabel_operands(&mut expr, Some(collation));
                }
            }
            _ => {}
        }
        Ok(expr.with_collation(Some(collation)))
    }

    /// Makes `expr` use the default collation if it compares strings without a declared one.
    fn apply_default_order(&self, expr: &mut Expr) {
        let is_equality = match &*expr {
            Expr::Compare { op, .. } | Expr::AnyArray { op: OperatorAction::Compare(op), .. } => {
                matches!(op, CompareOp::Eq | CompareOp::Ne)
            }
            Expr::IsDistinct { .. } | Expr::NullIf { .. } | Expr::InList { .. } => true,
            Expr::Call { function, .. } if function.name == "width_bucket" => false,
            Expr::Call { function, args } if ARRAY_SEARCHES.contains(&&*function.name) => {
                if args.iter().all(|arg| arg.ty().nondeterministic_collation().is_none()) {
                    return;
                }
                true
            }
            _ => return,
        };
        let operands = expr.children();
        if !is_equality && operands.iter().all(|operand| operand.ty().is_document()) {
            // An index has the order of bytes, which is the same for a constant without strings.
            let has_no_strings = |operand: &&Expr| matches!(operand, Expr::Constant { value: basalt_types::Datum::Text(text), .. } if !text.contains('"'));
            if !operands.iter().any(has_no_strings) {
                for operand in expr.children_mut() {
                    *operand = self.with_document_order(super::take(operand));
                }
            }
            return;
        }
        // The collation does not change the result of a test for equality, but keys and partitions
        // match only operands that have theirs. An indexed expression has the default one.
        let is_computed = |of: &&Expr| of.column_position().is_none() && of.reads_columns();
        let mut own = operands.iter().filter_map(|operand| operand.ty().collation());
        let order = match own.find(|collation| collation.is_default()) {
            own @ Some(_) if is_equality => own,
            None if is_equality && !operands.iter().any(is_computed) => None,
            _ => self.default_order(operands.iter().copied()),
        };
        relabel_operands(expr, order);
    }
}

/// Returns whether `ty` is a string type or an array of one.
fn is_string(ty: SqlType) -> bool {
    ty.is_collatable() || matches!(ty.uncollated(), SqlType::Citext | SqlType::CitextArray)
}

/// Like [`Expr::with_collation`], but changes the type of a statement's own parameter in place, so
/// that it remains a literal key. Other parameters are later replaced with expressions of their
/// type.
pub(super) fn relabeled(expr: Expr, collation: Option<Collation>) -> Expr {
    match expr {
        Expr::Param { index, ty } if index < limits::PARAMS_MAX => {
            Expr::Param { index, ty: ty.with_collation(collation) }
        }
        expr => expr.with_collation(collation),
    }
}

/// Gives `collation` to the operands of `expr`. An operand that already sorts in this way stays as
/// it is, so that indexes match it.
fn relabel_operands(expr: &mut Expr, collation: Option<Collation>) {
    let order = collation.filter(|collation| collation.is_icu());
    for operand in expr.children_mut() {
        if operand.ty().sort_collation() != order {
            *operand = relabeled(super::take(operand), collation);
        }
    }
}

/// Returns whether `expr` has the collation `C` because it is computed from a value of type `name`.
fn derives_from_name(expr: &Expr) -> bool {
    match expr.ty() {
        SqlType::Name | SqlType::NameArray => true,
        ty => {
            ty.is_collatable()
                && ty.collation().is_none()
                && expr.children().into_iter().any(derives_from_name)
        }
    }
}

/// Returns whether `expr` is a value of type `name`, or one that was cast to another string type.
fn is_name(expr: &Expr) -> bool {
    match expr {
        Expr::Cast { input, ty, .. } if *ty != SqlType::Name => {
            ty.is_collatable() && is_name(input)
        }
        expr => expr.ty() == SqlType::Name,
    }
}

/// The collation and the character classification of an operation.
#[derive(Clone, Copy)]
pub(super) struct OperationLocale {
    /// `None` for the default collation.
    collation: Option<Collation>,
    /// A collation with the case mappings of the operation, or `None` for those of a plain type.
    case: Option<Collation>,
}

/// Makes `operation` use the letters and case mappings of `collation`. The choice is part of the
/// expression, so that a replica can evaluate an index key or a constraint without knowing its
/// database.
fn apply_case(operation: &mut Expr, collation: Option<Collation>) -> SqlResult<()> {
    let rules = CaseRules::of(collation);
    match operation {
        Expr::Like { input, case_insensitive: true, .. }
        | Expr::AnyArray {
            left: input,
            op: OperatorAction::Like { case_insensitive: true, .. },
            ..
        } if CaseRules::of(input.ty().collation()) != rules => {
            **input = super::take(input).with_collation(collation);
        }
        Expr::AnyArray { op: OperatorAction::Call(function), .. }
        | Expr::Call { function: Entry::Listed(function), .. } => {
            if let Some(version) = rules.version_of(function) {
                check_determinate(collation, &format!("{}() function", function.name))?;
                *function = version;
            } else if rules == CaseRules::Ascii {
                *function = regexp::ascii_version(function).unwrap_or(function);
            }
        }
        _ => {}
    }
    Ok(())
}

/// Returns the collation of an operation on `operands`, or `None` if all of them have the default.
pub(super) fn derive<'e>(
    operands: impl IntoIterator<Item = &'e Expr, IntoIter: Clone>,
) -> SqlResult<Option<Collation>> {
    let operands = operands.into_iter();
    let declared = operands.clone().map(|operand| operand.ty().declared_collation());
    let implicit = declared.fold(None, Collation::merge);
    if implicit.is_none() {
        return Ok(None);
    }
    let mut explicit = operands
        .filter(|operand| operand.has_explicit_collation())
        .map(|operand| operand.ty().declared_collation());
    let Some(first) = explicit.next() else { return Ok(implicit) };
    let Some(other) = explicit.find(|other| *other != first) else { return Ok(first) };
    let [first, other] = [first, other].map(|of| of.map_or("default", |of| of.def().name.as_str()));
    let message =
        format!("collation mismatch between explicit collations \"{first}\" and \"{other}\"");
    Err(SqlError::new(SqlState::CollationMismatch, message))
}

/// Fails with 42P22 if `operation` needs a collation and that is indeterminate.
pub(super) fn check_determinate(collation: Option<Collation>, operation: &str) -> SqlResult<()> {
    if !collation.is_some_and(Collation::is_indeterminate) {
        return Ok(());
    }
    let message = format!("could not determine which collation to use for {operation}");
    Err(SqlError::new(SqlState::IndeterminateCollation, message).with_hint(EXPLICIT_HINT))
}

fn check_deterministic(collation: Collation, operation: &str) -> SqlResult<()> {
    if collation.def().is_deterministic {
        return Ok(());
    }
    let message = format!("nondeterministic collations are not supported for {operation}");
    Err(SqlError::new(SqlState::FeatureNotSupported, message))
}

/// Checks that values of type `ty` can be sorted or grouped.
///
/// # Errors
/// `42P21` if the collation is indeterminate.
pub fn check_sort_collation(ty: SqlType) -> SqlResult<()> {
    let Some(conflict) = ty.collation().filter(|of| of.is_indeterminate()) else { return Ok(()) };
    let message = format!("collation mismatch between implicit collations {}", conflict.def().name);
    Err(SqlError::new(SqlState::CollationMismatch, message).with_hint(
        "You can choose the collation by applying the COLLATE clause to one or both expressions.",
    ))
}

/// Builds `pg_collation_for(arg)`, which is a constant.
pub(super) fn collation_for(arg: &Expr) -> SqlResult<Expr> {
    let name = match (arg.ty(), arg.ty().collation()) {
        (SqlType::Unknown, _) => None,
        (_, Some(collation)) => (!collation.is_indeterminate()).then_some(&*collation.def().name),
        (SqlType::Name, _) => Some("C"),
        (ty, None) => {
            ExprBuilder::collated_type(ty, Collation::database_default())?;
            Some("default")
        }
    };
    let name = name.map_or(Datum::Null, |name| Datum::text(quote_identifier(name)));
    Ok(Expr::constant(name, SqlType::Text))
}
