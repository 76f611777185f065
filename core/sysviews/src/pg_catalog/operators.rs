//! The rows of `pg_operator` and `pg_aggregate`. The OIDs of operators differ from PostgreSQL's.

use std::sync::LazyLock;

use basalt_catalog::roles::ADMIN;
use basalt_expr::CompareOp;
use basalt_expr::aggregate::AGGREGATES;
use basalt_expr::operator::{self, Operator, OperatorAction};
use basalt_types::extension::Extension;
use basalt_types::{Datum, SqlType};

use super::PG_CATALOG_OID;
use crate::virtual_table::{VirtualTableContext, letter, small, text};

/// The OID of the first operator. The others follow consecutively.
const FIRST_OID: u32 = 10_000;

static OPERATORS: LazyLock<Vec<Operator>> =
    LazyLock::new(|| operator::all(Extension::ALL.into_iter().collect()).collect());

fn all() -> impl Iterator<Item = (u32, &'static Operator)> {
    (FIRST_OID..).zip(OPERATORS.iter())
}

fn operand_oid(ty: Option<SqlType>) -> u32 {
    ty.map_or(0, |ty| ty.info().oid)
}

/// Returns the OID of the operator `name` for operands with these type OIDs. `left` is 0 for a prefix
/// operator.
pub(super) fn find(name: &str, left: u32, right: u32) -> Option<u32> {
    let is_wanted = |of: &Operator| {
        of.name == name && operand_oid(of.left) == left && of.right.info().oid == right
    };
    all().find(|(_, of)| is_wanted(of)).map(|(oid, _)| oid)
}

/// Returns the text form of a `regoperator`, such as `+(integer,integer)`.
pub(super) fn signature(oid: u32) -> Option<String> {
    let of = OPERATORS.get(oid.checked_sub(FIRST_OID)? as usize)?;
    Some(format!(
        "{}({},{})",
        of.name,
        of.left.map_or("NONE", |ty| ty.info().sql_name),
        of.right.info().sql_name
    ))
}

fn function(oid: u32, name: &str) -> Datum {
    Datum::Object { oid, name: name.into() }
}

/// Returns the rows of `pg_operator`. A comparison has no implementing function.
pub(super) fn operators(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let row = |(oid, of): (u32, &Operator)| {
        let is_equality = Datum::Bool(of.action == OperatorAction::Compare(CompareOp::Eq));
        vec![
            Datum::Oid(oid),
            text(of.name),
            Datum::Oid(PG_CATALOG_OID),
            Datum::Oid(ADMIN.0),
            letter(if of.left.is_some() { 'b' } else { 'l' }),
            is_equality.clone(),
            is_equality,
            Datum::Oid(operand_oid(of.left)),
            Datum::Oid(of.right.info().oid),
            Datum::Oid(of.result.info().oid),
            Datum::Oid(0),
            Datum::Oid(0),
            match of.action {
                OperatorAction::Call(called) => function(called.oid, called.name),
                _ => function(0, "-"),
            },
            function(0, "-"),
            function(0, "-"),
        ]
    };
    let installed = view.ring.catalog.installed_extensions();
    let exists = |(_, of): &(u32, &Operator)| {
        let function = if let OperatorAction::Call(called) = of.action { called.oid } else { 0 };
        [function, operand_oid(of.left)].into_iter().all(|oid| installed.provides(oid))
    };
    all().filter(exists).map(row).collect()
}

/// Returns the rows of `pg_aggregate`. Aggregates have no support functions or state types.
pub(super) fn aggregates(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let installed = view.ring.catalog.installed_extensions();
    let rows = AGGREGATES.iter().filter(|of| installed.provides(of.oid)).map(|of| {
        let direct = if of.is_ordered_set() { of.args.len().saturating_sub(1) } else { 0 };
        let mut row = vec![
            function(of.oid, of.name),
            letter(if of.is_ordered_set() { 'o' } else { 'n' }),
            small(direct),
        ];
        row.resize(11, function(0, "-"));
        row.extend([
            Datum::Bool(false),
            Datum::Bool(false),
            letter('r'),
            letter('r'),
            Datum::Oid(0),
        ]);
        row.extend([
            Datum::Oid(0),
            Datum::Int4(0),
            Datum::Oid(0),
            Datum::Int4(0),
            Datum::Null,
            Datum::Null,
        ]);
        row
    });
    rows.collect()
}
