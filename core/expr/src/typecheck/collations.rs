//! Collation derivation (PostgreSQL manual, "Collation Support").
//!
//! Operators and functions are resolved without regard to collations. The collation of their
//! operands is [derived](derive) beforehand, and [applied](apply) to the finished node:
//!
//! 1. A `COLLATE` clause in any operand wins. Two different ones are an error.
//! 2. Otherwise any collation wins over the default. Two different ones give an indeterminate
//!    collation, which is an error only where one is needed.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::collation::{Collation, Ctype};
use basalt_types::{Datum, SqlType, quote_identifier};

use super::ExprBuilder;
use crate::Entry;
use crate::functions::c_locale;
use crate::functions::collated_case::CaseRules;
use crate::functions::regexp;
use crate::operator::{self, OperatorAction};
use crate::tree::Expr;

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

/// The array functions that test elements for equality. They do not know the elements' type.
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
    /// Returns the expression with an implicit `collation`, where `None` is the default. It is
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
        if matches!(ty, SqlType::Citext | SqlType::CitextArray) {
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

    /// Returns the locale of an operation on `operands`.
    pub(super) fn derive_locale<'e>(
        &self,
        operands: impl IntoIterator<Item = &'e Expr, IntoIter: Clone>,
    ) -> SqlResult<OperationLocale> {
        let mut operands = operands.into_iter();
        let collation = derive(operands.clone())?;
        let is_ascii = match collation {
            Some(collation) => CaseRules::of(collation) == CaseRules::Ascii,
            // The type `name` has the collation `C`, which only a `COLLATE` clause overrides.
            None => {
                self.ctype == Ctype::Ascii
                    || operands.clone().any(is_name) && !operands.any(Expr::has_explicit_collation)
            }
        };
        Ok(OperationLocale { collation, is_ascii, database: self.ctype })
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
    /// Whether only A to Z are letters.
    is_ascii: bool,
    /// The classification for the functions that ignore collations.
    database: Ctype,
}

impl OperationLocale {
    /// Like [`apply`], for an operation that may convert case or classify characters.
    pub fn apply(self, expr: Expr) -> SqlResult<Expr> {
        let mut expr = apply(expr, self.collation)?;
        let mut operation = &mut expr;
        if let Expr::Collate { input, explicit: false, .. } = operation {
            operation = input;
        }
        if self.is_ascii {
            restrict_to_ascii(operation);
        }
        if self.database == Ctype::Ascii
            && let Expr::AnyArray { op: OperatorAction::Call(function), .. }
            | Expr::Call { function: Entry::Listed(function), .. } = operation
        {
            *function = c_locale::version_of(function.oid).unwrap_or(function);
        }
        Ok(expr)
    }
}

/// Makes `operation` treat only A to Z as letters. The choice is part of the expression, so that a
/// replica can evaluate an index key or a constraint without knowing its database.
fn restrict_to_ascii(operation: &mut Expr) {
    match operation {
        Expr::Like { input, case_insensitive: true, .. }
        | Expr::AnyArray {
            left: input,
            op: OperatorAction::Like { case_insensitive: true, .. },
            ..
        } if input.ty().collation().is_none() => {
            let text = std::mem::replace(&mut **input, Expr::bool(true));
            **input = text.with_collation(Some(Collation::c()));
        }
        Expr::AnyArray { op: OperatorAction::Call(function), .. }
        | Expr::Call { function: Entry::Listed(function), .. } => {
            let version = CaseRules::Ascii.version_of(function);
            *function = version.or_else(|| regexp::ascii_version(function)).unwrap_or(function);
        }
        _ => {}
    }
}

/// Returns the collation of an operation on `operands`, or `None` if all of them have the default.
pub(super) fn derive<'e>(
    operands: impl IntoIterator<Item = &'e Expr, IntoIter: Clone>,
) -> SqlResult<Option<Collation>> {
    let operands = operands.into_iter();
    let implicit = operands.clone().map(|of| of.ty().collation()).fold(None, Collation::merge);
    if implicit.is_none() {
        return Ok(None);
    }
    let mut explicit = operands
        .filter(|operand| operand.has_explicit_collation())
        .map(|operand| operand.ty().collation().unwrap_or_else(Collation::database_default));
    let Some(first) = explicit.next() else { return Ok(implicit) };
    let Some(other) = explicit.find(|other| *other != first) else { return Ok(Some(first)) };
    let (first, other) = (&first.def().name, &other.def().name);
    let message =
        format!("collation mismatch between explicit collations \"{first}\" and \"{other}\"");
    Err(SqlError::new(SqlState::CollationMismatch, message))
}

/// Makes the operation `expr` use the `collation` that was derived from its operands, and gives
/// that to its result.
pub(super) fn apply(mut expr: Expr, collation: Option<Collation>) -> SqlResult<Expr> {
    let Some(collation) = collation else { return Ok(expr) };
    let relabel = |operand: &mut Expr| {
        *operand = std::mem::replace(operand, Expr::bool(true)).with_collation(Some(collation));
    };
    match &mut expr {
        Expr::Compare { .. }
        | Expr::IsDistinct { .. }
        | Expr::NullIf { .. }
        | Expr::InList { .. }
        | Expr::AnyArray { op: OperatorAction::Compare(_), .. } => {
            check_determinate(Some(collation), "string comparison")?;
            // An operand that already sorts in this way stays as it is, so that indexes match it.
            let order = Some(collation).filter(|collation| collation.is_icu());
            let operands = expr.children_mut().into_iter();
            operands.filter(|operand| operand.ty().sort_collation() != order).for_each(relabel);
        }
        Expr::Like { input, case_insensitive, .. }
        | Expr::AnyArray {
            left: input, op: OperatorAction::Like { case_insensitive, .. }, ..
        } => {
            check_deterministic(collation, if *case_insensitive { "ILIKE" } else { "LIKE" })?;
            if *case_insensitive {
                relabel(input);
            }
        }
        Expr::AnyArray { op: OperatorAction::Call(function), .. }
        | Expr::Call { function: Entry::Listed(function), .. } => {
            let name = &*function.name;
            if let Some(collated) = CaseRules::of(collation).version_of(function) {
                check_determinate(Some(collation), &format!("{name}() function"))?;
                *function = collated;
            } else if name.starts_with("regexp_")
                || matches!(operator::name_of(function), Some("~" | "~*" | "!~" | "!~*"))
            {
                check_deterministic(collation, "regular expressions")?;
            } else if SUBSTRING_SEARCHES.contains(&name) {
                check_deterministic(collation, "substring searches")?;
            } else if ARRAY_SEARCHES.contains(&name) {
                check_deterministic(collation, "array searches")?;
            } else if name == "width_bucket" && collation.is_icu() {
                return Err(SqlError::unsupported("width_bucket() with an ICU collation"));
            }
        }
        _ => {}
    }
    Ok(expr.with_collation(Some(collation)))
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
