//! The objects that each relation, function and type needs, which must not be dropped before it.
//!
//! Stored trees list their dependencies. This module adds those of column types, signatures, keys
//! and encoded expressions, so that `DROP` can search one list for every kind of object.

use basalt_base::{ConstraintId, IndexId, TableId};
use basalt_expr::Expr;
use basalt_types::extension::Extension;
use basalt_types::function_def::FunctionDef;
use basalt_types::schema::{CheckDef, ColumnDef, IndexMethod, TableDef};
use basalt_types::stored_tree::StoredTree;
use basalt_types::user_type::{DomainDef, TypeDef, TypeKind};
use basalt_types::{SqlType, stored_name};
use bytes::Bytes;

use super::constraints::literal_objects;
use super::functions::bound_objects;
use crate::catalog::Catalog;

/// An object that a definition needs.
#[derive(Clone, Copy)]
pub(super) enum Need {
    /// A relation, function, type, collation, schema or member of an extension.
    Object(TableId),
    /// The type of a value, which has a definition or a collation, or belongs to an extension.
    Type(SqlType),
    /// The domain of a value, or of its elements.
    Domain { oid: TableId, is_array: bool },
    /// The row type of a relation.
    RowType(TableId),
}

impl Need {
    /// Returns the OID of the object. All members of an extension have that of its first.
    pub fn oid(self) -> TableId {
        let oid = match self {
            Need::Object(oid) | Need::Domain { oid, .. } | Need::RowType(oid) => oid.0,
            Need::Type(ty) => ty.definition_oid().unwrap_or(ty.info().oid),
        };
        TableId(Extension::of_oid(oid).map_or(oid, Extension::first_oid))
    }

    fn object(oid: u32) -> Need {
        Need::Object(TableId(oid))
    }

    fn of_value(ty: SqlType, domain: Option<&DomainDef>) -> Vec<Need> {
        let domain =
            domain.map(|def| Need::Domain { oid: TableId(def.oid), is_array: def.is_array });
        domain.into_iter().chain([Need::Type(ty)]).collect()
    }
}

/// A part of a relation or type that has its own dependencies.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Part {
    /// The type of the column, or of the field of a composite type, at this position.
    Column(usize),
    /// The generation expression of the column at this position.
    Generation(usize),
    /// The default of the column at this position.
    Default(usize),
    PartitionKey,
    ForeignKey(ConstraintId),
    Check(ConstraintId),
    /// The trigger with this OID.
    Trigger(u32),
    Index(IndexId),
    /// The policy with this OID.
    Policy(u32),
}

/// Returns the parts of `table` and their needs. The query of a view is not one of them.
pub(super) fn of_table(table: &TableDef) -> Vec<(Part, Vec<Need>)> {
    let mut parts = Vec::new();
    let keys = table.partition_columns().iter().map(|at| &table.columns[usize::from(*at)]);
    parts.push((Part::PartitionKey, keys.filter(|key| key.hidden).flat_map(computed).collect()));
    let visible = || table.columns.iter().enumerate().filter(|(_, column)| !column.hidden);
    for (at, column) in visible() {
        parts.push((Part::Generation(at), computed(column)));
        parts.push((Part::Default(at), column.default.iter().flat_map(of_tree).collect()));
    }
    let constraints = &table.constraints;
    for key in &constraints.foreign_keys {
        parts.push((Part::ForeignKey(key.id), vec![Need::Object(key.references)]));
    }
    // As in PostgreSQL, objects are reported in the order of their creation.
    let mut checks = Vec::from_iter(&constraints.checks);
    checks.sort_unstable_by_key(|check| check.id);
    parts.extend(checks.into_iter().map(|check| (Part::Check(check.id), of_check(check))));
    let mut triggers = Vec::from_iter(&constraints.triggers);
    triggers.sort_unstable_by_key(|trigger| trigger.oid);
    for trigger in triggers {
        let condition = trigger.condition.iter().flat_map(|when| of_tree(&when.tree));
        let needs = [Need::object(trigger.function)].into_iter().chain(condition);
        parts.push((Part::Trigger(trigger.oid), needs.collect()));
    }
    for index in &table.indexes {
        let keys = index.columns.iter().map(|key| &table.columns[usize::from(key.column)]);
        let mut needs = Vec::from_iter(keys.filter(|key| key.hidden).flat_map(computed));
        if let IndexMethod::Inverted(inverted) = index.method {
            let providers = inverted.classes().filter_map(|of| of.extension(inverted.method));
            needs.extend(providers.map(|extension| Need::object(extension.first_oid())));
        }
        parts.push((Part::Index(index.id), needs));
    }
    for policy in &table.security.policies {
        parts.push((Part::Policy(policy.oid), policy.sources().map(Need::Object).collect()));
    }
    let column = |(at, column): (usize, &ColumnDef)| {
        (Part::Column(at), Need::of_value(column.ty, column.domain.as_deref()))
    };
    parts.extend(visible().map(column));
    parts
}

/// Returns the needs of the signature, the defaults and the SQL-standard body of `def`.
pub(super) fn of_function(def: &FunctionDef) -> impl Iterator<Item = Need> {
    let types = def.signature_types().map(|ty| match ty.extension() {
        Some(extension) => Need::object(extension.first_oid()),
        None => Need::Type(ty),
    });
    let returned = def.returns.relation.iter().flat_map(|text| stored_name::referenced_oids(text));
    let returned = returned.map(|oid| Need::RowType(TableId(oid)));
    types.chain(returned).chain(bound_objects(def).map(Need::object))
}

/// Returns the needs without which the type `def` cannot exist. Only a domain has any.
pub(super) fn of_type(def: &TypeDef) -> Vec<Need> {
    let Some(domain) = def.domain() else { return Vec::new() };
    let mut needs = match domain.ty.extension() {
        Some(extension) => vec![Need::object(extension.first_oid())],
        None => vec![Need::Type(domain.ty)],
    };
    needs.extend(domain.base.map(|base| Need::object(base.oid)));
    needs.extend(domain.default.iter().flat_map(of_tree));
    for check in &domain.checks {
        needs.extend(check.calls.iter().copied().map(Need::object));
        let is_provided = |need: &Need| Extension::of_oid(need.oid().0).is_some();
        needs.extend(of_expression(&check.condition).into_iter().filter(is_provided));
    }
    needs
}

/// Returns the checks of the domain `def`, or the fields of the composite type, and their needs.
pub(super) fn of_type_parts(def: &TypeDef, catalog: &Catalog) -> Vec<(Part, Vec<Need>)> {
    match &def.kind {
        TypeKind::Domain(domain) => domain
            .own_checks()
            .iter()
            .map(|check| (Part::Check(check.id), of_check(check)))
            .collect(),
        TypeKind::Composite(row) => {
            let mut parts = Vec::new();
            for (at, (field, id)) in row.fields.iter().zip(row.field_ids.iter()).enumerate() {
                let domain = def.field_domains.get(id).and_then(|oid| catalog.types.domain(*oid));
                parts.push((Part::Column(at), Need::of_value(field.ty, domain.as_deref())));
            }
            parts
        }
        _ => Vec::new(),
    }
}

fn of_tree(tree: &StoredTree) -> impl Iterator<Item = Need> {
    tree.objects().map(Need::Object)
}

fn of_check(check: &CheckDef) -> Vec<Need> {
    let named = check.calls.iter().copied().chain(literal_objects(check));
    named.map(Need::object).chain(of_expression(&check.condition)).collect()
}

/// Returns the needs of the expression that computes `column`, if it has one.
fn computed(column: &ColumnDef) -> Vec<Need> {
    let calls = column.calls.iter().copied().map(Need::object);
    calls.chain(column.generated.iter().flat_map(of_expression)).collect()
}

/// Returns the types, collations and extensions that an encoded expression uses.
fn of_expression(encoded: &Bytes) -> Vec<Need> {
    let mut needs = Vec::new();
    let Ok(expr) = Expr::from_bytes(encoded.clone()) else { return needs };
    expr.walk(&mut |node| {
        let function = match node {
            Expr::Call { function, .. } => Extension::of_oid(function.listed_oid()),
            _ => None,
        };
        match function.or(node.ty().extension()) {
            Some(extension) => needs.push(Need::object(extension.first_oid())),
            None if node.ty().definition_oid().is_some() => needs.push(Need::Type(node.ty())),
            None => {}
        }
    });
    needs
}
