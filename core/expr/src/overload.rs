//! Overload resolution for operators and functions, and selection of common types (PostgreSQL
//! manual, chapter 10, "Type Conversion").
//!
//! The candidates are the overloads to whose argument types the given types can be cast implicitly.
//! An untyped literal can be cast to any type. These rules are then applied in order until one
//! candidate remains:
//!
//! 1. Take an exact match. An untyped operand of an operator is assumed to have the other operand's
//!    type.
//! 2. Keep the candidates with the most exactly matching argument types.
//! 3. Keep the candidates with the most arguments of the given type or a preferred type of its
//!    category.
//! 4. For each untyped argument, select the string category if any candidate accepts it, and
//!    otherwise the category that all candidates share. Within that category, favor a preferred
//!    type.
//! 5. If all typed arguments have the same type, assume that the untyped ones have it too.

use super::cast::{self, CastContext};
use super::function::{self, ANY, ANY_ARRAY, Function};
use super::operator::{self, Operator};
pub use crate::functions::unsupported::{is_unsupported, is_unsupported_in};
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::collation::Collation;
use basalt_types::composite::{CompositeField, CompositeType};
use basalt_types::extension::ExtensionSet;
use basalt_types::{SqlType, memcomparable};

/// Selects the overload of operator `name` for the operand types, in a database with the
/// `installed` extensions. `left` is `None` for a prefix
/// operator.
///
/// Errors: 42883 `operator does not exist: integer = text`, 42725 `operator is not unique: …`, and
/// 0A000 for a PostgreSQL operator that is not implemented.
pub fn resolve_operator(
    name: &str,
    left: Option<SqlType>,
    right: SqlType,
    installed: ExtensionSet,
) -> SqlResult<Operator> {
    // PostgreSQL's parser treats `!=` as an alias of `<>`.
    let name = if name == "!=" { "<>" } else { name };
    let (left, right) = (left.map(SqlType::uncollated), right.uncollated());
    // An untyped operand is first assumed to have the type of the other operand.
    let assumed = match (left, right) {
        (Some(SqlType::Unknown), other) | (Some(other), SqlType::Unknown) => (Some(other), other),
        typed => typed,
    };
    if let Some(comparison) = row_comparison(name, assumed.0, assumed.1)? {
        return Ok(comparison);
    }
    if let Some(comparison) = operator::user_type_comparison(name, assumed.0, assumed.1) {
        return Ok(comparison);
    }
    // Fast path: rule 1 almost always decides, without building a candidate list.
    let own = left.map_or_else(Vec::new, |left| operator::of_user_range(name, [left, right]));
    let all = || own.iter().copied().chain(operator::named(name, left.is_some(), installed));
    if let Some(exact) = all().find(|o| (o.left, o.right) == assumed) {
        return Ok(exact);
    }
    let operands = |left: Option<SqlType>, right| left.into_iter().chain([right]).collect();
    let given: Vec<SqlType> = operands(left, right);
    let candidates: Vec<(Operator, Vec<SqlType>)> =
        all().map(|o| (o, operands(o.left, o.right))).collect();
    match choose_overload(candidates, &given, &operands(assumed.0, assumed.1)) {
        OverloadChoice::One(operator) => Ok(operator),
        OverloadChoice::None
            if left.is_some_and(|left| is_unsupported_operator(name, left, right)) =>
        {
            let text = operator_text(name, left, right);
            Err(SqlError::unsupported(format_args!("operator {text}")))
        }
        OverloadChoice::None => Err(no_operator(name, left, right)),
        // PostgreSQL declares each array operator once, for two arrays of the same type.
        OverloadChoice::Ambiguous if given.iter().all(|ty| ty.element().is_some()) => {
            Err(no_operator(name, left, right))
        }
        OverloadChoice::Ambiguous => Err(ambiguous_operator(name, left, right)),
    }
}

/// Returns the comparison operator `name` for two rows, or for two arrays of rows. Returns `None`
/// for other operators and types.
///
/// Errors: 42804 if the rows have different fields, 42883 if a field has no order.
fn row_comparison(
    name: &str,
    left: Option<SqlType>,
    right: SqlType,
) -> SqlResult<Option<Operator>> {
    let is_similar = |left: &SqlType| left.has_rows() && left.is_row() == right.is_row();
    let Some(left) = left.filter(is_similar).filter(|_| right.has_rows()) else { return Ok(None) };
    let ty = match (left, right) {
        (SqlType::Composite(a), SqlType::Composite(b)) if a.is_anonymous() != b.is_anonymous() => {
            if a.is_anonymous() {
                right
            } else {
                left
            }
        }
        (SqlType::Composite(a), SqlType::Composite(_)) if a.is_anonymous() => left,
        _ if left == right => left,
        _ if left.is_row() => SqlType::Record,
        _ => SqlType::RecordArray,
    };
    let Some(operator) = operator::user_type_comparison(name, Some(ty), ty) else {
        return Ok(None);
    };
    if let (SqlType::Composite(a), SqlType::Composite(b)) = (left, right) {
        check_comparable(a, b)?;
    }
    match [left, right].into_iter().find(|side| !memcomparable::is_orderable(*side)) {
        Some(side) => Err(memcomparable::not_orderable(side)),
        None => Ok(Some(operator)),
    }
}

fn check_comparable(a: CompositeType, b: CompositeType) -> SqlResult<()> {
    let mismatch = |message: String| Err(SqlError::new(SqlState::DatatypeMismatch, message));
    // A row constructor is cast to a named type, so its literals can have any type.
    let is_cast = a.is_anonymous() != b.is_anonymous();
    let (a, b) = (&a.shape().fields[..], &b.shape().fields[..]);
    for (number, (a, b)) in (1..).zip(a.iter().zip(b)).filter(|_| !is_cast) {
        if !is_similar_field(a, b) {
            let (a, b) = (a.ty.sql_name(), b.ty.sql_name());
            return mismatch(format!(
                "cannot compare dissimilar column types {a} and {b} at record column {number}"
            ));
        }
    }
    if a.len() != b.len() {
        return mismatch("cannot compare record types with different numbers of columns".into());
    }
    Ok(())
}

/// Returns whether the values of field `b` are also values of field `a`.
fn is_similar_field(a: &CompositeField, b: &CompositeField) -> bool {
    a.ty.info().oid == b.ty.info().oid || cast::is_relabel(b.ty, a.ty)
}

/// Returns the common type of two different row types, or of two different arrays of rows. Returns
/// `None` for other types and for two named ones.
fn common_row_type(a: SqlType, b: SqlType) -> Option<SqlType> {
    let is_anonymous = |ty: SqlType| ty.definition_oid().is_none();
    match (a, b) {
        _ if !a.has_rows() || !b.has_rows() || a.is_row() != b.is_row() => None,
        _ if is_anonymous(a) != is_anonymous(b) => Some(if is_anonymous(a) { b } else { a }),
        _ if !is_anonymous(a) => None,
        (SqlType::Composite(first), SqlType::Composite(second)) => {
            let (first, second) = (&first.shape().fields[..], &second.shape().fields[..]);
            let is_same = |(a, b): (&CompositeField, &CompositeField)| {
                a.name == b.name && !a.ty.is_row() && is_similar_field(a, b)
            };
            let fits = first.len() == second.len() && first.iter().zip(second).all(is_same);
            Some(if fits { a } else { SqlType::Record })
        }
        _ => Some(SqlType::Record),
    }
}

/// Returns whether PostgreSQL has an operator for these operand types that Basalt does not
/// implement.
fn is_unsupported_operator(name: &str, left: SqlType, right: SqlType) -> bool {
    let sides = [left, right];
    let rows = operator::unsupported_overloads(name).map(|(left, right)| ((), vec![left, right]));
    choose_overload(rows.collect(), &sides, &sides) != OverloadChoice::None
}

fn operator_text(name: &str, left: Option<SqlType>, right: SqlType) -> String {
    let right = right.sql_name();
    match left {
        Some(left) => format!("{} {name} {right}", left.sql_name()),
        None => format!("{name} {right}"),
    }
}

/// Returns the 42883 error for an undefined operator. `left` is `None` for a prefix operator.
pub(super) fn no_operator(name: &str, left: Option<SqlType>, right: SqlType) -> SqlError {
    let message = format!("operator does not exist: {}", operator_text(name, left, right));
    SqlError::new(SqlState::UndefinedFunction, message).with_hint(if left.is_some() {
        "No operator matches the given name and argument types. You might need to add explicit \
         type casts."
    } else {
        "No operator matches the given name and argument type. You might need to add an explicit \
         type cast."
    })
}

fn ambiguous_operator(name: &str, left: Option<SqlType>, right: SqlType) -> SqlError {
    let message = format!("operator is not unique: {}", operator_text(name, left, right));
    SqlError::new(SqlState::AmbiguousFunction, message).with_hint(
        "Could not choose a best candidate operator. You might need to add explicit type casts.",
    )
}

/// Selects the overload of function `name` for the argument types, in a database with the
/// `installed` extensions.
///
/// Errors: 42883 `function foo(integer) does not exist`, 42725 `function … is not unique`.
pub fn resolve_function(
    name: &str,
    args: &[SqlType],
    installed: ExtensionSet,
) -> SqlResult<&'static Function> {
    let candidates: Vec<(&'static Function, Vec<SqlType>)> = function::available(name, installed)
        .filter_map(|f| Some((f, expanded_arguments(f, args)?)))
        .collect();
    match choose_overload(candidates, args, args) {
        OverloadChoice::One(function) => Ok(function),
        OverloadChoice::None if is_unsupported_in(installed, name) => {
            Err(SqlError::unsupported(format_args!("function {name}()")))
        }
        OverloadChoice::None => Err(no_function(name, args)),
        OverloadChoice::Ambiguous => Err(ambiguous_function(name, args)),
    }
}

/// Returns the [generic signature](generic_signature) of each built-in function `name` that accepts
/// arguments of the `given` types, with its OID.
pub fn built_in_signatures(
    name: &str,
    given: &[SqlType],
    installed: ExtensionSet,
) -> Vec<(u32, Vec<SqlType>)> {
    let signature = |function: &Function| {
        let declared = function.args.iter().chain(function.args.last().into_iter().cycle());
        let expected = expanded_arguments(function, given)?;
        Some((function.oid, generic_signature(declared.copied(), &expected, given)?))
    };
    function::available(name, installed).filter_map(signature).collect()
}

/// Returns the `expected` argument types of a call, with `anyelement` for each parameter whose
/// `declared` type is polymorphic, so that [`choose_overload`] does not count it as an exact match.
/// Returns `None` unless the `given` types can be cast implicitly.
pub fn generic_signature(
    declared: impl Iterator<Item = SqlType>,
    expected: &[SqlType],
    given: &[SqlType],
) -> Option<Vec<SqlType>> {
    let generic = |((declared, expected), given): ((SqlType, &SqlType), &SqlType)| {
        let is_generic = declared.is_polymorphic() || matches!(declared, ANY | ANY_ARRAY);
        cast::can_coerce(given.uncollated(), expected.uncollated(), CastContext::Implicit)
            .then_some(if is_generic { SqlType::AnyElement } else { *expected })
    };
    declared.zip(expected).zip(given).map(generic).collect()
}

/// Returns the parameter types of `function` for a call with the `given` types, expanding a
/// variadic parameter and resolving polymorphic ones. Returns `None` if the call cannot match.
fn expanded_arguments(function: &Function, given: &[SqlType]) -> Option<Vec<SqlType>> {
    let declared = &*function.args;
    let fits = if function.variadic {
        given.len() >= declared.len()
    } else {
        given.len() == declared.len()
    };
    if !fits {
        return None;
    }
    let repeated = declared.last().copied();
    let family = given.iter().find_map(|ty| ty.range_family());
    let wanted = (0..given.len()).map(|k| declared.get(k).copied().or(repeated));
    given
        .iter()
        .zip(wanted)
        .map(|(given, wanted)| match wanted? {
            ANY if *given == SqlType::Unknown => Some(SqlType::Text),
            ANY => Some(*given),
            ANY_ARRAY => given.element().map(|_| *given),
            wanted if wanted.is_polymorphic() => Some(family?.resolve(wanted)),
            wanted => Some(wanted),
        })
        .collect()
}

fn signature(name: &str, args: &[SqlType]) -> String {
    let types: Vec<_> = args.iter().map(|t| t.sql_name()).collect();
    format!("{name}({})", types.join(", "))
}

/// Returns the 42883 error for an undefined scalar or aggregate function, or 0A000 if it is a
/// PostgreSQL function that is not implemented.
pub fn no_function(name: &str, args: &[SqlType]) -> SqlError {
    if is_unsupported(name) {
        return SqlError::unsupported(format_args!("function {name}()"));
    }
    let message = format!("function {} does not exist", signature(name, args));
    SqlError::new(SqlState::UndefinedFunction, message).with_undefined_function(name).with_hint(
        "No function matches the given name and argument types. You might need to add explicit \
         type casts.",
    )
}

/// Returns the 42725 error for an ambiguous call of a scalar or aggregate function.
pub fn ambiguous_function(name: &str, args: &[SqlType]) -> SqlError {
    let message = format!("function {} is not unique", signature(name, args));
    SqlError::new(SqlState::AmbiguousFunction, message).with_hint(
        "Could not choose a best candidate function. You might need to add explicit type casts.",
    )
}

/// The outcome of overload resolution.
#[derive(Debug, PartialEq)]
pub enum OverloadChoice<T> {
    None,
    One(T),
    Ambiguous,
}

/// Selects the overload that best matches the `given` argument types, by PostgreSQL's type
/// resolution rules. Each candidate is paired with its parameter types. `assumed` replaces `given`
/// in the initial search for an exact match, where an untyped operand of an operator is assumed to
/// have the other operand's type.
pub fn choose_overload<T>(
    candidates: Vec<(T, Vec<SqlType>)>,
    given: &[SqlType],
    assumed: &[SqlType],
) -> OverloadChoice<T> {
    if given.iter().any(|ty| ty.collation().is_some()) {
        let plain = |types: &[SqlType]| types.iter().map(|ty| ty.uncollated()).collect::<Vec<_>>();
        let candidates = candidates.into_iter().map(|(found, wanted)| (found, plain(&wanted)));
        return choose_overload(candidates.collect(), &plain(given), &plain(assumed));
    }
    let accepts = |wanted: &[SqlType], from: &[SqlType]| {
        wanted.len() == from.len()
            && from.iter().zip(wanted).all(|(from, to)| {
                *to == SqlType::AnyElement || cast::can_coerce(*from, *to, CastContext::Implicit)
            })
    };
    let mut remaining: Vec<(T, Vec<SqlType>)> =
        candidates.into_iter().filter(|(_, wanted)| accepts(wanted, given)).collect();
    if let Some(at) = remaining.iter().position(|(_, wanted)| wanted == assumed) {
        return OverloadChoice::One(remaining.swap_remove(at).0);
    }
    keep_best(&mut remaining, |wanted| {
        pairs(given, wanted).filter(|(given, wanted)| given == wanted).count()
    });
    keep_best(&mut remaining, |wanted| {
        pairs(given, wanted)
            .filter(|(given, wanted)| given == wanted || is_preferred_in(*wanted, *given))
            .count()
    });
    if remaining.len() > 1 && given.contains(&SqlType::Unknown) {
        keep_by_category(&mut remaining, given);
    }
    if remaining.len() > 1 {
        keep_by_known_type(&mut remaining, given);
    }
    match remaining.len() {
        0 => OverloadChoice::None,
        1 => OverloadChoice::One(remaining.swap_remove(0).0),
        _ => OverloadChoice::Ambiguous,
    }
}

/// Pairs each argument's actual type in `given` with its declared type in `wanted`, skipping
/// untyped arguments.
fn pairs<'a>(
    given: &'a [SqlType],
    wanted: &'a [SqlType],
) -> impl Iterator<Item = (SqlType, SqlType)> {
    given.iter().copied().zip(wanted.iter().copied()).filter(|(g, _)| *g != SqlType::Unknown)
}

fn is_preferred_in(ty: SqlType, category_of: SqlType) -> bool {
    ty.info().preferred && ty.info().category == category_of.info().category
}

fn keep_best<T>(remaining: &mut Vec<(T, Vec<SqlType>)>, score: impl Fn(&[SqlType]) -> usize) {
    let best = remaining.iter().map(|(_, wanted)| score(wanted)).max();
    remaining.retain(|(_, wanted)| Some(score(wanted)) == best);
}

/// Narrows the `remaining` overloads by choosing a type category for each untyped argument: the
/// string category if any overload accepts it, and otherwise the one category that all of them
/// accept. Keeps all overloads if no category can be chosen.
fn keep_by_category<T>(remaining: &mut Vec<(T, Vec<SqlType>)>, given: &[SqlType]) {
    let unknown = (0..given.len()).filter(|k| given[*k] == SqlType::Unknown);
    let mut wanted_categories = Vec::new();
    for k in unknown {
        let mut categories: Vec<char> =
            remaining.iter().map(|(_, w)| w[k].info().category).collect();
        categories.sort_unstable();
        categories.dedup();
        let category = match categories[..] {
            [only] => only,
            _ if categories.contains(&'S') => 'S',
            _ => return,
        };
        let prefer = remaining
            .iter()
            .any(|(_, w)| w[k].info().category == category && w[k].info().preferred);
        wanted_categories.push((k, category, prefer));
    }
    let fits = |wanted: &[SqlType]| {
        wanted_categories.iter().all(|(k, category, prefer)| {
            let info = wanted[*k].info();
            info.category == *category && (info.preferred || !prefer)
        })
    };
    if remaining.iter().any(|(_, wanted)| fits(wanted)) {
        remaining.retain(|(_, wanted)| fits(wanted));
    }
}

/// Breaks a tie between the `remaining` overloads by assuming that untyped arguments have the same
/// type as all the typed ones. Has no effect unless exactly one overload accepts that type in every
/// position.
fn keep_by_known_type<T>(remaining: &mut Vec<(T, Vec<SqlType>)>, given: &[SqlType]) {
    let mut known = given.iter().copied().filter(|t| *t != SqlType::Unknown);
    let Some(first) = known.next() else { return };
    if !given.contains(&SqlType::Unknown) || !known.all(|t| t == first) {
        return;
    }
    let accepts = |wanted: &[SqlType]| {
        wanted.iter().all(|to| cast::can_coerce(first, *to, CastContext::Implicit))
    };
    if remaining.iter().filter(|(_, wanted)| accepts(wanted)).count() == 1 {
        remaining.retain(|(_, wanted)| accepts(wanted));
    }
}

/// Returns the common type to which all `types` are coerced, or `text` if all are unknown.
/// It has the collation that theirs imply.
/// `construct` names the syntax in errors: `CASE`, `COALESCE`, `VALUES`, `UNION`, `IN`, `GREATEST`
/// or `ARRAY`.
///
/// Errors: 42804 `CASE types integer and text cannot be matched`.
pub fn common_type(construct: &str, types: &[SqlType]) -> SqlResult<SqlType> {
    let mut known = types.iter().map(|t| t.uncollated()).filter(|t| *t != SqlType::Unknown);
    let Some(mut chosen) = known.next() else { return Ok(SqlType::Text) };
    for next in known {
        if next == chosen {
            continue;
        }
        if let Some(common) = common_row_type(chosen, next) {
            chosen = common;
            continue;
        }
        if next.info().category != chosen.info().category {
            let (chosen, next) = (chosen.sql_name(), next.sql_name());
            return Err(SqlError::new(
                SqlState::DatatypeMismatch,
                format!("{construct} types {chosen} and {next} cannot be matched"),
            ));
        }
        let casts_to_next = cast::can_coerce(chosen, next, CastContext::Implicit);
        let casts_from_next = cast::can_coerce(next, chosen, CastContext::Implicit);
        if !chosen.info().preferred && casts_to_next && !casts_from_next {
            chosen = next;
        }
    }
    Ok(chosen.with_collation(types.iter().map(|ty| ty.collation()).fold(None, Collation::merge)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use SqlType::*;

    fn operator(name: &str, left: SqlType, right: SqlType) -> String {
        match resolve_operator(name, Some(left), right, ExtensionSet::default()) {
            Ok(o) => operator_text(o.name, o.left, o.right),
            Err(error) => error.message,
        }
    }

    /// Checks that operator resolution selects the same overloads as PostgreSQL 15.
    #[test]
    fn operators() {
        for (name, left, right, expected) in [
            ("+", Int4, Int4, "integer + integer"),
            ("+", Int4, Unknown, "integer + integer"),
            ("+", Int4, Numeric, "numeric + numeric"),
            ("+", Int8, Float4, "double precision + real"),
            ("+", Float4, Numeric, "real + double precision"),
            ("+", Unknown, Unknown, "operator is not unique: unknown + unknown"),
            ("-", Date, Unknown, "date - date"),
            ("+", Date, Unknown, "operator is not unique: date + unknown"),
            ("=", Varchar, Unknown, "text = text"),
            ("=", Varchar, Text, "text = text"),
            ("=", Bpchar, Varchar, "character = character"),
            ("=", Bpchar, Text, "text = text"),
            ("=", Bpchar, Unknown, "character = character"),
            ("=", Name, Unknown, "name = name"),
            ("=", Name, Text, "name = text"),
            ("=", Unknown, Unknown, "text = text"),
            ("=", Int4, Int8, "integer = bigint"),
            ("=", Int4, Text, "operator does not exist: integer = text"),
            ("=", Bool, Int4, "operator does not exist: boolean = integer"),
            ("<", Json, Json, "operator does not exist: json < json"),
            ("=", Uuid, Unknown, "uuid = uuid"),
            ("=", Uuid, Text, "operator does not exist: uuid = text"),
            ("=", Oid, Int4, "oid = oid"),
            ("=", Oid, Int8, "oid = oid"),
            ("=", Timestamp, Unknown, "timestamp without time zone = timestamp without time zone"),
            ("=", Date, TimestampTz, "timestamp with time zone = timestamp with time zone"),
            ("||", Unknown, Unknown, "text || text"),
            ("||", Text, Unknown, "text || text"),
            ("~~", Varchar, Unknown, "text ~~ text"),
            ("~~", Int4, Unknown, "operator does not exist: integer ~~ unknown"),
            ("&", Int2, Int4, "integer & integer"),
            ("^", Int4, Int4, "double precision ^ double precision"),
            ("^", Numeric, Int4, "numeric ^ numeric"),
            ("%", Int8, Int4, "bigint % bigint"),
            ("=", Int4Array, Unknown, "integer[] = integer[]"),
            ("||", Int4Array, Text, "operator does not exist: integer[] || text"),
            ("=", TextArray, VarcharArray, "operator does not exist: text[] = character varying[]"),
            ("@>", Int4, Int4, "operator does not exist: integer @> integer"),
            ("||", Bytea, Varchar, "operator bytea || character varying is not supported"),
            ("-", TimestampTz, Date, "timestamp with time zone - timestamp with time zone"),
            ("+", Timestamp, Unknown, "timestamp without time zone + interval"),
            ("-", Uuid, Uuid, "operator does not exist: uuid - uuid"),
        ] {
            assert_eq!(operator(name, left, right), expected, "{left:?} {name} {right:?}");
        }
        let prefix = |right| resolve_operator("-", None, right, ExtensionSet::default());
        assert_eq!(prefix(Int4).unwrap().result, Int4);
        assert_eq!(prefix(Unknown).unwrap_err().message, "operator is not unique: - unknown");
        assert_eq!(prefix(Text).unwrap_err().message, "operator does not exist: - text");
    }

    #[test]
    fn functions() {
        let resolve = |name: &str, args: &[SqlType]| match resolve_function(
            name,
            args,
            ExtensionSet::default(),
        ) {
            Ok(f) => format!("{} {}", signature(&f.name, &f.args), f.result.name()),
            Err(error) => error.message,
        };
        for (name, args, expected) in [
            ("abs", &[Unknown][..], "abs(double precision) float8"),
            ("abs", &[Int2], "abs(smallint) int2"),
            ("round", &[Int4], "round(double precision) float8"),
            ("round", &[Numeric], "round(numeric) numeric"),
            ("round", &[Float8, Int4], "function round(double precision, integer) does not exist"),
            ("length", &[Unknown], "length(text) int4"),
            ("length", &[Varchar], "length(text) int4"),
            ("lower", &[Int4], "function lower(integer) does not exist"),
            ("substr", &[Unknown, Unknown], "substr(text, integer) text"),
            ("mod", &[Int4, Int8], "mod(bigint, bigint) int8"),
            ("power", &[Int4, Int4], "power(double precision, double precision) float8"),
            (
                "date_trunc",
                &[Unknown, Date],
                "date_trunc(text, timestamp with time zone) timestamptz",
            ),
            ("concat", &[Unknown, Int4, Bool], "concat(unknown) text"),
            ("now", &[], "now() timestamptz"),
            ("nosuch", &[Int4, Unknown], "function nosuch(integer, unknown) does not exist"),
        ] {
            assert_eq!(resolve(name, args), expected, "{name} {args:?}");
        }
    }

    #[test]
    fn common_types() {
        let common = |types: &[SqlType]| match common_type("CASE", types) {
            Ok(ty) => ty.name().into_owned(),
            Err(error) => error.message,
        };
        assert_eq!(common(&[Int4, Unknown]), "int4");
        assert_eq!(common(&[Int4, Int8, Numeric]), "numeric");
        assert_eq!(common(&[Numeric, Int4]), "numeric");
        assert_eq!(common(&[Numeric, Float8]), "float8");
        assert_eq!(common(&[Unknown, Unknown]), "text");
        assert_eq!(common(&[Varchar, Text]), "varchar");
        assert_eq!(common(&[Text, Varchar]), "text");
        assert_eq!(common(&[Date, Timestamp]), "timestamp");
        assert_eq!(common(&[Int4, Text]), "CASE types integer and text cannot be matched");
    }
}
