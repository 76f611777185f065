//! The check that a new definition uses no object that was dropped after its statement was bound.
//!
//! Functions, types and sequences have no locks, and `DROP` sees only committed dependents. The
//! dependent's request must therefore fail when it is resolved again.

use std::collections::BTreeSet;
use std::sync::Arc;

use basalt_base::codec::Writer;
use basalt_base::{NamespaceId, SqlError, SqlResult, SqlState, TableId, Wire};
use basalt_expr::Expr;
use basalt_types::enum_type::EnumDef;
use basalt_types::function_def::FunctionDef;
use basalt_types::schema::{CheckDef, TableDef};
use basalt_types::stored_tree::{Dependency, StoredTree};
use basalt_types::user_type::{TypeDef, TypeKind};
use basalt_types::{SqlType, stored_name};
use bytes::Bytes;

use super::SchemaOp;
use super::definitions::trees_of;
use super::type_dependents::object_oid;
use crate::catalog::Catalog;

/// Checks the references that `ops` add to the definitions in `catalog`.
///
/// # Errors
/// `42704` if an object is gone, or [`SqlError::table_changed`] if an enum has other labels or a
/// column is gone.
pub(super) fn check_references(catalog: &Catalog, ops: &[SchemaOp]) -> SqlResult<()> {
    let (old, new) = old_and_new_references(catalog, ops);
    let written: BTreeSet<u32> = ops.iter().filter_map(object_oid).collect();
    let is_dropped = |oid: u32| {
        (TableId::FIRST_USER.0..catalog.next_oid).contains(&oid)
            && !written.contains(&oid)
            && catalog.tables.get(TableId(oid)).is_none()
            && catalog.functions.by_oid(oid).is_none()
            && catalog.types.by_oid(oid).is_none()
            && catalog.namespaces.by_id(NamespaceId(oid)).is_none()
    };
    if let Some(oid) = new.oids.difference(&old.oids).find(|oid| is_dropped(**oid)) {
        let message = format!("object with OID {oid} does not exist");
        return Err(SqlError::new(SqlState::UndefinedObject, message));
    }
    for (relation, id) in new.trees.difference(&old.trees).flat_map(StoredTree::columns) {
        let has_column = |table: &TableDef| {
            table
                .column_ids()
                .zip(&table.columns)
                .any(|(own, column)| own == id && !column.is_dropped)
        };
        if catalog.tables.get(relation).is_some_and(|table| !has_column(table)) {
            return Err(SqlError::table_changed());
        }
    }
    for used in new.enums.difference(&old.enums).filter(|used| !written.contains(&used.oid)) {
        let current = catalog.types.by_oid(used.oid).map(|def| &def.kind);
        if matches!(current, Some(TypeKind::Enum(current)) if current.labels != used.labels) {
            return Err(SqlError::table_changed());
        }
    }
    Ok(())
}

/// Encodes the columns, fields and labels to which the new stored trees in `ops` were bound. The
/// resolver does not bind the trees, so they are valid only while this encoding stays the same.
pub fn write_bindings(catalog: &Catalog, ops: &[SchemaOp], w: &mut Writer) {
    let (old, new) = old_and_new_references(catalog, ops);
    let mut oids: BTreeSet<u32> = BTreeSet::new();
    for tree in new.trees.difference(&old.trees) {
        oids.extend(tree.dependencies.iter().filter_map(Dependency::oid).map(|id| id.0));
    }
    for oid in oids {
        if let Some(table) = catalog.tables.get(TableId(oid)) {
            table.schema.write(w);
            table.name.write(w);
            table.columns.write(w);
        } else if let Some(def) = catalog.types.by_oid(oid) {
            def.ty().write(w);
        } else if let Some(def) = catalog.functions.by_oid(oid) {
            def.signature_types().for_each(|ty| ty.write(w));
        }
    }
}

/// Returns the references of the definitions that `ops` replace, and of those that they install.
fn old_and_new_references(catalog: &Catalog, ops: &[SchemaOp]) -> (References, References) {
    let (mut old, mut new) = (References::default(), References::default());
    for op in ops {
        if let Some(table) = op.new_definition() {
            new.add_table(table);
            catalog.tables.get(table.id).into_iter().for_each(|table| old.add_table(table));
        } else if let SchemaOp::PutFunction(def) = op {
            new.add_function(def);
            catalog.functions.by_oid(def.oid).into_iter().for_each(|def| old.add_function(def));
        } else if let SchemaOp::PutType(def) = op {
            new.add_domain(def);
            catalog.types.by_oid(def.oid()).into_iter().for_each(|def| old.add_domain(def));
        }
    }
    (old, new)
}

/// Returns the OIDs of the relations, types and functions on which `table` may depend, and of the
/// tables at the other ends of its foreign keys.
pub(super) fn referenced_objects(table: &TableDef) -> BTreeSet<u32> {
    let mut references = References::default();
    references.add_table(table);
    for column in &table.columns {
        references.add_type(column.ty);
        if let Some(domain) = &column.domain {
            references.oids.insert(domain.oid);
            references.add_type(domain.ty);
            references.add_checks(&domain.checks);
        }
    }
    let References { mut oids, field_types, .. } = references;
    oids.extend(field_types);
    oids.extend(table.constraints.triggers.iter().map(|trigger| trigger.function));
    let constraints = &table.constraints;
    let parents = constraints.foreign_keys.iter().map(|key| key.references);
    let owner = table.sequence().and_then(|sequence| sequence.owner).map(|owner| owner.table);
    let related = parents.chain(constraints.referenced_by.iter().copied()).chain(owner);
    oids.extend(related.map(|id| id.0));
    oids
}

/// The objects that definitions use in their stored trees, expressions and signatures.
#[derive(Default)]
struct References {
    oids: BTreeSet<u32>,
    /// The OIDs of the types and collations that the composite types contain, at any depth.
    field_types: BTreeSet<u32>,
    /// The definitions of enums that the expressions and signatures embed.
    enums: BTreeSet<Arc<EnumDef>>,
    trees: BTreeSet<StoredTree>,
}

impl References {
    fn add_table(&mut self, table: &TableDef) {
        trees_of(table).for_each(|tree| self.add_tree(tree));
        for column in &table.columns {
            self.oids.extend(&column.calls);
            column.generated.iter().for_each(|value| self.add_expression(value));
        }
        self.add_checks(&table.constraints.checks);
    }

    fn add_function(&mut self, def: &FunctionDef) {
        def.signature_types().for_each(|ty| self.add_type(ty));
        self.oids.extend(def.domains().map(|domain| domain.oid));
        self.oids.extend(def.support_functions());
        def.trees().for_each(|tree| self.add_tree(tree));
        self.oids
            .extend(def.returns.relation.iter().flat_map(|of| stored_name::referenced_oids(of)));
    }

    fn add_domain(&mut self, def: &TypeDef) {
        let Some(domain) = def.domain() else { return };
        domain.default.iter().for_each(|tree| self.add_tree(tree));
        self.add_checks(&domain.checks);
    }

    fn add_checks(&mut self, checks: &[CheckDef]) {
        for check in checks {
            self.oids.extend(&check.calls);
            self.oids.extend(super::literal_objects(check));
            self.add_expression(&check.condition);
        }
    }

    fn add_expression(&mut self, encoded: &Bytes) {
        if let Ok(expr) = Expr::from_bytes(encoded.clone()) {
            expr.walk(&mut |node| self.add_type(node.ty()));
        }
    }

    fn add_type(&mut self, ty: SqlType) {
        self.oids.extend(ty.definition_oid());
        self.add_field_types(ty);
        if let SqlType::Enum(of) | SqlType::EnumArray(of) = ty {
            self.enums.insert(of.def());
        }
    }

    fn add_field_types(&mut self, ty: SqlType) {
        let (SqlType::Composite(row) | SqlType::CompositeArray(row)) = ty else { return };
        for field in row.shape().fields.iter() {
            if field.ty.definition_oid().is_none_or(|oid| self.field_types.insert(oid)) {
                self.add_field_types(field.ty);
            }
        }
    }

    fn add_tree(&mut self, tree: &StoredTree) {
        self.trees.insert(tree.clone());
        self.oids.extend(tree.dependencies.iter().filter_map(Dependency::oid).map(|id| id.0));
    }
}
