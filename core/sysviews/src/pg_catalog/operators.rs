//! The rows of `pg_operator`, `pg_cast` and `pg_aggregate`. The OIDs of operators and casts differ
//! from PostgreSQL's.

use std::sync::LazyLock;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::roles::ADMIN;
use basalt_expr::aggregate::AGGREGATES;
use basalt_expr::operator::{self, Operator, OperatorAction};
use basalt_expr::{CastContext, CompareOp, cast};
use basalt_types::extension::Extension;
use basalt_types::function_def::{AggregateDef, Alias, AliasKind, FunctionDef, Parameter};
use basalt_types::{Datum, SqlType, quote_identifier};

use super::PG_CATALOG_OID;
use crate::virtual_table::{VirtualTableContext, letter, small, text, text_or_null};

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

/// Returns the OID of the operator `name` for operands with these type OIDs. `left` is 0 for a
/// prefix operator.
pub(super) fn find(name: &str, left: u32, right: u32) -> Option<u32> {
    let is_wanted = |of: &Operator| {
        of.name == name && operand_oid(of.left) == left && of.right.info().oid == right
    };
    all().find(|(_, of)| is_wanted(of)).map(|(oid, _)| oid)
}

/// Returns the OID of the only operator called `name`, which is the input of a `regoper`.
pub(super) fn find_by_name(name: &str) -> SqlResult<u32> {
    let unqualified = name.trim().trim_start_matches("pg_catalog.");
    let mut found = all().filter(|(_, of)| of.name == unqualified);
    let (state, message) = match (found.next(), found.next()) {
        (Some((oid, _)), None) => return Ok(oid),
        (Some(_), _) => {
            (SqlState::AmbiguousFunction, format!("more than one operator named {name}"))
        }
        (None, _) => (SqlState::UndefinedFunction, format!("operator does not exist: {name}")),
    };
    Err(SqlError::new(state, message))
}

/// Returns the text form of a `regoper`, which is qualified if the name is overloaded.
pub(super) fn name(oid: u32) -> Option<String> {
    let name = OPERATORS.get(oid.checked_sub(FIRST_OID)? as usize)?.name;
    Some(find_by_name(name).map_or_else(|_| format!("pg_catalog.{name}"), |_| name.to_owned()))
}

/// Returns the text form of a `regoperator`, such as `+(integer,integer)`.
pub(super) fn signature(oid: u32) -> Option<String> {
    let of = OPERATORS.get(oid.checked_sub(FIRST_OID)? as usize)?;
    Some(format!(
        "{}({},{})",
        of.name,
        of.left.map_or("NONE".into(), SqlType::sql_name),
        of.right.sql_name()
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
                OperatorAction::Call(called) => function(called.oid, &called.name),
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
    let own = view.ring.catalog.functions.aliases().filter(|def| def.is_operator());
    all().filter(exists).map(row).chain(own.map(|def| user_operator_row(view, def))).collect()
}

/// Returns the OIDs of the two types of the operator or cast `def`.
fn alias_types(def: &FunctionDef) -> [u32; 2] {
    [0, 1].map(|at| def.parameters.get(at).map_or(0, Parameter::type_oid))
}

fn user_operator_row(view: &VirtualTableContext<'_>, def: &FunctionDef) -> Vec<Datum> {
    let [left, right] = alias_types(def);
    let mut row = vec![
        Datum::Oid(def.oid),
        text(def.name.as_str()),
        Datum::Oid(super::schema_oid(&view.ring.catalog, &def.schema)),
        Datum::Oid(def.owner.0),
        letter('b'),
        Datum::Bool(false),
        Datum::Bool(false),
    ];
    row.extend([left, right, operand_oid(def.returns.ty), 0, 0].map(Datum::Oid));
    row.push(named_function(view, def.alias.and_then(|alias| alias.function)));
    row.extend([function(0, "-"), function(0, "-")]);
    row
}

/// Returns the rows of `pg_cast`. No built-in cast is implemented by a function that SQL can call.
pub(super) fn casts(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let (installed, mut rows) = (view.ring.catalog.installed_extensions(), Vec::new());
    for (oid, (from, to, context)) in (FIRST_OID..).zip(cast::declared()) {
        let (source, target) = (from.info().oid, to.info().oid);
        let context = match context {
            CastContext::Implicit => 'i',
            CastContext::Assignment => 'a',
            CastContext::Explicit => 'e',
        };
        let method = if cast::is_relabel(from, to) { 'b' } else { 'f' };
        if installed.provides(source) && installed.provides(target) {
            rows.push(
                [&[oid, source, target, 0].map(Datum::Oid)[..], &[context, method].map(letter)]
                    .concat(),
            );
        }
    }
    for def in view.ring.catalog.functions.aliases() {
        let (context, called) = match def.alias {
            Some(Alias { kind: AliasKind::ImplicitCast, function }) => ('i', function),
            Some(Alias { kind: AliasKind::AssignmentCast, function }) => ('a', function),
            Some(Alias { kind: AliasKind::ExplicitCast, function }) => ('e', function),
            _ => continue,
        };
        let ([source, target], method) = (alias_types(def), called.map_or('i', |_| 'f'));
        let mut row = Vec::from([def.oid, source, target, called.unwrap_or(0)].map(Datum::Oid));
        row.extend([context, method].map(letter));
        rows.push(row);
    }
    rows
}

/// Returns the rows of `pg_aggregate`. Built-in aggregates have no support functions or state
/// types.
pub(super) fn aggregates(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let catalog = &view.ring.catalog;
    let installed = catalog.installed_extensions();
    let built_in = AGGREGATES.iter().filter(|of| installed.provides(of.oid)).map(|of| {
        let direct = of.is_ordered_set().then(|| of.args.len().saturating_sub(1));
        aggregate_row(view, function(of.oid, of.name), direct, None)
    });
    let own = catalog.functions.iter().filter_map(|def| {
        let aggregate = def.aggregate.as_ref()?;
        Some(aggregate_row(view, named_function(view, Some(def.oid)), None, Some(aggregate)))
    });
    built_in.chain(own).collect()
}

/// Returns the row of the aggregate `own`. `direct` is the number of direct arguments if it is an
/// ordered-set aggregate.
fn aggregate_row(
    view: &VirtualTableContext<'_>,
    own: Datum,
    direct: Option<usize>,
    def: Option<&AggregateDef>,
) -> Vec<Datum> {
    let mut row = vec![own, letter(direct.map_or('n', |_| 'o')), small(direct.unwrap_or(0))];
    let support = def.iter().flat_map(|def| [Some(def.transition), def.finalizer, def.combiner]);
    row.extend(support.map(|oid| named_function(view, oid)));
    row.resize(11, function(0, "-"));
    row.extend([
        Datum::Bool(def.is_some_and(|def| def.has_extra_arguments)),
        Datum::Bool(false),
        letter('r'),
        letter('r'),
        Datum::Oid(0),
        Datum::Oid(def.map_or(0, |def| def.state.info().oid)),
        Datum::Int4(0),
        Datum::Oid(0),
        Datum::Int4(0),
        text_or_null(def.and_then(|def| def.initial.as_deref())),
        Datum::Null,
    ]);
    row
}

/// Returns the function `oid` as a `regproc`. The search path is unknown, so any name outside
/// `pg_catalog` is qualified.
fn named_function(view: &VirtualTableContext<'_>, oid: Option<u32>) -> Datum {
    let catalog = &view.ring.catalog;
    let name = |oid| {
        let qualified =
            |schema, name| format!("{}.{}", quote_identifier(schema), quote_identifier(name));
        if let Some(def) = catalog.functions.by_oid(oid) {
            return Some(qualified(&def.schema, &def.name));
        }
        let name = &*basalt_expr::function::by_oid(oid)?.name;
        Some(
            catalog
                .extension_of(oid)
                .map_or_else(|| quote_identifier(name), |def| qualified(&def.schema, name)),
        )
    };
    function(oid.unwrap_or(0), oid.and_then(name).as_deref().unwrap_or("-"))
}
