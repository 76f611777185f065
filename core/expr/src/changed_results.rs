//! The immutable results that a release has changed, and the indexes that this makes outdated.
//!
//! Rows store the values of [index expressions](crate::index_expression). If a release corrects a
//! function, such an index has the old results, and a query that used it would miss rows. A table
//! therefore records the [format](TableDef::expression_format) in which its values were computed.
//! An expression is *outdated* if it may depend on one of the [`CHANGES`] after that format. The
//! planner ignores it until the table has been rebuilt.

use basalt_base::format::FormatVersion;
use basalt_types::schema::{ColumnIndex, TableDef};
use basalt_types::{Datum, SqlType};

use crate::function::{Body, Function};
use crate::operator::OperatorAction;
use crate::tree::Expr;

/// The first format in which tables record the format of their values.
const RECORDED_SINCE: FormatVersion = FormatVersion(5);

/// The corrections of immutable results in one release.
struct Change {
    format: FormatVersion,
    /// Returns whether the operation of one node, without its children, may have changed.
    affects: fn(&Expr) -> bool,
}

/// The changes of all releases. An entry must never be removed, because old backups need it.
static CHANGES: [Change; 2] = [
    Change { format: FormatVersion(4), affects: is_changed_in_format_4 },
    Change { format: FormatVersion(5), affects: is_changed_in_format_5 },
];

/// The text of IPv6 addresses, `tsvector ||` at the last position, and cast rows in `IN`.
fn is_changed_in_format_4(node: &Expr) -> bool {
    let takes = |ty: SqlType| node.children().iter().any(|child| child.ty() == ty);
    match node {
        Expr::Cast { .. } => takes(SqlType::Inet) || takes(SqlType::Cidr),
        Expr::Call { .. } if takes(SqlType::Inet) || takes(SqlType::Cidr) => true,
        Expr::Call { function, .. } => function.name == "tsvector_concat",
        Expr::InList { input, .. } => matches!(input.ty(), SqlType::Composite(_)),
        _ => false,
    }
}

/// `right` with the smallest integer as its length, and the case of `İ` and of Greek letters with
/// an iota subscript.
fn is_changed_in_format_5(node: &Expr) -> bool {
    if uses_simple_case_mappings(node) {
        return true;
    }
    let Expr::Call { function, args } = node else { return false };
    // A constant length shows whether the index is affected. It is usually a positive literal.
    let is_other_length = |length: &Expr| matches!(length, Expr::Constant { value: Datum::Int4(n), .. } if *n != i32::MIN);
    function.name == "right" && !args.last().is_some_and(is_other_length)
}

/// Returns whether the result of `node` may depend on the case of a letter outside ASCII, in a
/// collation without case mappings of its own.
fn uses_simple_case_mappings(node: &Expr) -> bool {
    /// The OIDs of `lower`, `upper` and `initcap` for such a collation.
    const CONVERSIONS: [u32; 3] = [870, 871, 872];
    // A regular expression compares the case only of its own letters, which an escape can denote,
    // and of the text that a back reference repeats.
    let is_ascii_pattern = |pattern: &Expr| {
        let Some(Datum::Text(pattern)) = pattern.as_constant() else { return false };
        let is_code =
            |rest: &str| rest.starts_with(|c: char| c.is_ascii_digit() || "uUx".contains(c));
        pattern.is_ascii() && !pattern.split('\\').skip(1).any(is_code)
    };
    let matches_pattern = |function: &Function| {
        let is_substring =
            function.name == "substring" && function.args.get(1) == Some(&SqlType::Text);
        is_substring || function.name.contains("regex")
    };
    let is_label_query = |child: &&Expr| {
        matches!(child.ty().element().unwrap_or(child.ty()), SqlType::Lquery | SqlType::Ltxtquery)
    };
    match node {
        Expr::Like { input, case_insensitive: true, .. }
        | Expr::AnyArray {
            left: input,
            op: OperatorAction::Like { case_insensitive: true, .. },
            ..
        } => input.ty().collation().is_none(),
        Expr::Call { function, args } => {
            CONVERSIONS.contains(&function.oid)
                || matches_pattern(function) && !args.get(1).is_some_and(is_ascii_pattern)
                || node.children().iter().any(is_label_query)
        }
        Expr::AnyArray { op: OperatorAction::Call(function), .. } => {
            matches_pattern(function) || node.children().iter().any(is_label_query)
        }
        _ => false,
    }
}

/// Returns the [`TableDef::expression_format`] of values that a cluster in `format` computes.
pub fn recorded_format(format: FormatVersion) -> FormatVersion {
    if format >= RECORDED_SINCE { format } else { FormatVersion::default() }
}

/// Returns whether rows of `table` may store results of an earlier release for the index expression
/// `value`. The body of a routine that is not inlined is unknown, so any change may affect it.
pub fn is_outdated(table: &TableDef, value: &Expr) -> bool {
    let mut is_affected = false;
    for change in CHANGES.iter().filter(|change| change.format > table.expression_format) {
        value.walk(&mut |node| {
            is_affected |= (change.affects)(node)
                || matches!(node, Expr::Call { function, .. } if matches!(function.body, Body::User(_)));
        });
    }
    is_affected
}

/// Iterates over the hidden columns of the indexes of `table` that are [outdated](is_outdated).
pub fn outdated_columns(table: &TableDef) -> impl Iterator<Item = ColumnIndex> {
    let is_old = CHANGES.iter().any(|change| change.format > table.expression_format);
    let indexes = table.indexes.iter().filter(move |_| is_old);
    let keys = indexes.flat_map(|index| &index.columns).map(|key| key.column);
    keys.filter(|at| table.is_expression(*at)).filter(|at| {
        let encoded = table.columns[usize::from(*at)].generated.clone();
        let value = encoded.and_then(|encoded| Expr::from_bytes(encoded).ok());
        value.is_some_and(|value| is_outdated(table, &value))
    })
}
