//! The effects of altering an enum, a composite type, a collation or the row type of a relation on
//! the objects that use it.
//!
//! A type embeds its definition, so that rows and plans can be read without the catalog. After
//! every schema change, the copies in other types, tables and function signatures are therefore
//! replaced. No row is rewritten, because stored values refer to labels and fields by ID. Changes
//! that would make stored values, keys or stored trees invalid are refused.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::Expr;
use basalt_types::composite::{CompositeDef, CompositeType};
use basalt_types::function_def::{DomainRef, FunctionDef};
use basalt_types::schema::{CheckDef, ColumnDef, ColumnIndex, TableDef};
use basalt_types::stored_tree::{Dependency, StoredTree};
use basalt_types::user_type::{DomainDef, TypeDef, TypeKind};
use basalt_types::{Datum, SqlType, binary_format};
use bytes::Bytes;

use super::definitions::find_owner;
use super::{Resolver, SchemaOp};
use crate::catalog::Catalog;

/// Returns `ty` with the definition that `current` has: a user-defined type or a collation.
pub(super) fn with_definition(ty: SqlType, current: SqlType) -> SqlType {
    match ty {
        SqlType::Collated(_) => ty.collated_like(current),
        SqlType::EnumArray(_) | SqlType::CompositeArray(_) | SqlType::RangeArray(_) => {
            current.array().unwrap_or(ty)
        }
        _ => current,
    }
}

/// Returns the encoded expressions of a table's generated columns, indexes and `CHECK` constraints.
fn stored_expressions(table: &TableDef) -> impl Iterator<Item = Expr> {
    let generated = table.columns.iter().filter_map(|column| column.generated.clone());
    generated
        .filter_map(|bytes| Expr::from_bytes(bytes).ok())
        .chain(conditions(&table.constraints.checks))
}

fn conditions(checks: &[CheckDef]) -> impl Iterator<Item = Expr> {
    checks.iter().filter_map(|check| Expr::from_bytes(check.condition.clone()).ok())
}

/// Returns the first type of a node of `expr` that `is_wanted` accepts.
fn find_type(expr: &Expr, is_wanted: impl Fn(SqlType) -> bool) -> Option<SqlType> {
    let mut found = None;
    expr.walk(&mut |node| found = found.or(Some(node.ty()).filter(|ty| is_wanted(*ty))));
    found
}

/// The new definitions of the types that a schema change alters, by OID. Those of composite types
/// may still embed old definitions.
struct AlteredTypes(BTreeMap<u32, TypeKind>);

impl Resolver<'_> {
    /// Adds to `op` the updates of all objects that use a type that it alters.
    pub(super) fn with_type_dependents(&self, op: SchemaOp) -> SqlResult<SchemaOp> {
        let (catalog, version) = (self.catalog, self.version);
        let op = self.with_renamed_domains(op);
        let altered = AlteredTypes::by(&op, catalog)?;
        if altered.0.is_empty() {
            return Ok(op);
        }
        let mut ops = op.ops().to_vec();
        let written: BTreeSet<u32> = ops.iter().filter_map(object_oid).collect();
        let is_other = |oid: u32| !written.contains(&oid);
        let is_affected = |def: &TypeDef| match def.domain() {
            Some(domain) => altered.affect_domain(domain),
            None => altered.affect(def.ty()),
        };
        for def in catalog.types.iter().filter(|def| is_other(def.oid()) && is_affected(def)) {
            ops.push(SchemaOp::PutType(Arc::new(TypeDef { version, ..TypeDef::clone(def) })));
        }
        let tables = catalog
            .tables
            .referrers(altered.0.keys().copied())
            .filter(|table| is_other(table.id.0));
        ops.extend(
            tables.filter(|table| altered.affect_table(table)).cloned().map(SchemaOp::AlterTable),
        );
        for def in catalog.functions.iter().filter(|def| is_other(def.oid)) {
            if def.signature_types().any(|ty| altered.affect(ty)) {
                let def = altered.function(FunctionDef { version, ..FunctionDef::clone(def) })?;
                ops.push(SchemaOp::PutFunction(def.into()));
            }
        }
        for op in &mut ops {
            if let SchemaOp::PutType(def) = op {
                altered.update_type(Arc::make_mut(def))?;
            } else if let Some(table) = op.new_definition().filter(|of| altered.affect_table(of)) {
                let updated = Arc::new(altered.table(table)?);
                op.change_definitions(&|table| *table = updated.clone());
            }
        }
        Ok(SchemaOp::batch(ops).unwrap_or(op))
    }

    /// Adds to `op` the updates of the functions whose signatures name a domain that it renames.
    fn with_renamed_domains(&self, op: SchemaOp) -> SchemaOp {
        let mut updates = Vec::new();
        for change in op.ops() {
            let SchemaOp::PutType(new) = change else { continue };
            let is_outdated = |of: &DomainRef| of.oid == new.oid() && of.name != new.name();
            for def in self.catalog.functions.iter().filter(|def| def.domains().any(is_outdated)) {
                let mut def = FunctionDef { version: self.version, ..FunctionDef::clone(def) };
                let parameters = def.parameters.iter_mut().map(|parameter| &mut parameter.domain);
                let domains = parameters.chain(&mut def.returns.domains).flatten();
                for domain in domains.filter(|domain| domain.oid == new.oid()) {
                    new.name().clone_into(&mut domain.name);
                }
                updates.push(SchemaOp::PutFunction(def.into()));
            }
        }
        if updates.is_empty() {
            return op;
        }
        SchemaOp::batch([op.ops(), &updates].concat()).unwrap_or(op)
    }
}

/// Returns the OID of the relation, type or function that `op` creates, alters or drops.
pub(super) fn object_oid(op: &SchemaOp) -> Option<u32> {
    match op {
        SchemaOp::PutType(def) => Some(def.oid()),
        SchemaOp::PutFunction(def) => Some(def.oid),
        SchemaOp::DropType(oid) | SchemaOp::DropFunction(oid) => Some(*oid),
        op => op.relation().map(|id| id.0),
    }
}

impl AlteredTypes {
    /// Finds the types that `op` alters, and checks that their users permit it.
    fn by(op: &SchemaOp, catalog: &Catalog) -> SqlResult<AlteredTypes> {
        let mut altered = BTreeMap::new();
        for op in op.ops() {
            let table = op.new_definition().map(|table| &**table);
            let (old, new) = match (op, table.and_then(|table| catalog.tables.get(table.id)), table)
            {
                (SchemaOp::PutType(def), ..) if def.domain().is_none() => {
                    let Some(old) = catalog.types.by_oid(def.oid()) else { continue };
                    (old.kind.clone(), def.kind.clone())
                }
                (_, Some(old), Some(new)) => (
                    TypeKind::Composite(old.row_type_def()),
                    TypeKind::Composite(new.row_type_def()),
                ),
                _ => continue,
            };
            if let (TypeKind::Composite(old), TypeKind::Composite(new)) = (&old, &new) {
                ShapeChange { old, new, table }.check(catalog)?;
            }
            if let (Some(oid), true) = (object_oid(op), old != new) {
                altered.insert(oid, new);
            }
        }
        Ok(AlteredTypes(altered))
    }

    fn affect(&self, ty: SqlType) -> bool {
        ty.contains(&|ty| ty.definition_oid().is_some_and(|oid| self.0.contains_key(&oid)))
    }

    fn affect_table(&self, table: &TableDef) -> bool {
        let mut domains = table.columns.iter().filter_map(|column| column.domain.as_ref());
        table.columns.iter().any(|column| self.affect(column.ty))
            || domains.any(|domain| self.affect_domain(domain))
            || self.affect_labels(stored_expressions(table))
    }

    fn affect_domain(&self, domain: &DomainDef) -> bool {
        self.affect(domain.ty) || self.affect_labels(conditions(&domain.checks))
    }

    /// Returns whether one of `expressions` uses an altered enum, which a cast can do even though
    /// no column has that type.
    fn affect_labels(&self, mut expressions: impl Iterator<Item = Expr>) -> bool {
        self.0.values().any(|kind| matches!(kind, TypeKind::Enum(_)))
            && expressions.any(|expr| find_type(&expr, |ty| self.affect(ty)).is_some())
    }

    fn ty(&self, ty: SqlType) -> SqlResult<SqlType> {
        self.nested_type(ty, &mut Vec::new())
    }

    /// Returns `ty` with all new definitions. `outer` has the OIDs of the types that contain it.
    fn nested_type(&self, ty: SqlType, outer: &mut Vec<u32>) -> SqlResult<SqlType> {
        if !self.affect(ty) {
            return Ok(ty);
        }
        let mut def = match (ty.definition_oid().and_then(|oid| self.0.get(&oid)), ty) {
            (Some(TypeKind::Composite(def)), _) => def.clone(),
            (Some(kind), _) => return Ok(with_definition(ty, kind.ty())),
            (None, SqlType::Composite(row) | SqlType::CompositeArray(row)) => row.to_def(),
            (None, _) => return Ok(ty),
        };
        if def.relation_oid != 0 && outer.contains(&def.oid) {
            let message = format!("composite type {} cannot be made a member of itself", def.name);
            return Err(SqlError::new(SqlState::InvalidTableDefinition, message));
        }
        outer.push(def.oid);
        for field in Arc::make_mut(&mut def.fields) {
            field.ty = self.nested_type(field.ty, outer)?;
        }
        outer.pop();
        def.check_size()?;
        Ok(with_definition(ty, SqlType::Composite(CompositeType::intern(def))))
    }

    fn update_type(&self, def: &mut TypeDef) -> SqlResult<()> {
        let ty = self.ty(def.ty())?;
        match (&mut def.kind, ty) {
            (TypeKind::Domain(domain), _) => self.update_domain(domain)?,
            (TypeKind::Composite(def), SqlType::Composite(row)) => *def = row.to_def(),
            _ => {}
        }
        Ok(())
    }

    fn update_domain(&self, domain: &mut Arc<DomainDef>) -> SqlResult<()> {
        if !self.affect_domain(domain) {
            return Ok(());
        }
        let (ty, domain) = (self.ty(domain.ty)?, Arc::make_mut(domain));
        domain.ty = ty;
        self.update_checks(&mut domain.checks)
    }

    fn update_checks(&self, checks: &mut [CheckDef]) -> SqlResult<()> {
        checks.iter_mut().try_for_each(|check| self.update_expression(&mut check.condition))
    }

    fn table(&self, table: &TableDef) -> SqlResult<TableDef> {
        let mut table = table.clone();
        self.update_partitioning(&mut table)?;
        for column in &mut table.columns {
            column.ty = self.ty(column.ty)?;
            column.domain.iter_mut().try_for_each(|domain| self.update_domain(domain))?;
            column.generated.iter_mut().try_for_each(|value| self.update_expression(value))?;
        }
        self.update_checks(&mut table.constraints.checks)?;
        Ok(table)
    }

    /// Updates the bounds and the partition constraint of `table`, whose columns have the old
    /// types.
    fn update_partitioning(&self, table: &mut TableDef) -> SqlResult<()> {
        let key = table.partitioning.key.iter().flat_map(|key| &key.columns);
        let types: Vec<SqlType> = key.map(|at| table.columns[usize::from(*at)].ty).collect();
        for partition in &mut table.partitioning.partitions {
            for (position, value) in partition.bound.values_mut() {
                let old = types[position];
                if self.affect(old) && !value.0.is_null() {
                    value.0 = converted(&value.0, old, self.ty(old)?)?;
                }
            }
        }
        table.partitioning.constraint.iter_mut().try_for_each(|of| self.update_expression(of))
    }

    fn function(&self, mut def: FunctionDef) -> SqlResult<FunctionDef> {
        let parameters = def.parameters.iter_mut().map(|parameter| &mut parameter.ty);
        let columns = def.returns.columns.iter_mut().map(|(_, ty)| ty);
        let state = def.aggregate.as_mut().map(|aggregate| &mut aggregate.state);
        for ty in parameters.chain(&mut def.returns.ty).chain(columns).chain(state) {
            *ty = self.ty(*ty)?;
        }
        Ok(def)
    }

    fn update_expression(&self, encoded: &mut Bytes) -> SqlResult<()> {
        let Ok(mut expr) = Expr::from_bytes(encoded.clone()) else { return Ok(()) };
        let mut result = Ok(());
        expr.rewrite(&mut |node| {
            if result.is_ok() {
                result = self.update_node(node);
            }
        });
        *encoded = expr.to_bytes();
        result
    }

    fn update_node(&self, node: &mut Expr) -> SqlResult<()> {
        let old = node.ty();
        if !self.affect(old) {
            return Ok(());
        }
        let new = self.ty(old)?;
        match (&mut *node, new) {
            (Expr::Constant { value, .. }, _) if !value.is_null() => {
                *value = converted(value, old, new)?
            }
            (Expr::Row { fields, ty }, SqlType::Composite(row)) => {
                let shape = row.shape();
                let wanted = shape.field_ids.iter().zip(shape.fields.iter());
                let values = wanted.map(|(id, field)| match ty.shape().position(*id) {
                    Some(at) => fields[at].clone(),
                    None => Expr::constant(Datum::Null, field.ty),
                });
                (*fields, *ty) = (values.collect(), row);
            }
            _ => {}
        }
        node.ty_mut().into_iter().for_each(|ty| *ty = new);
        Ok(())
    }
}

/// Converts `value` between two definitions of a type, which have the same stored format.
fn converted(value: &Datum, old: SqlType, new: SqlType) -> SqlResult<Datum> {
    let mut bytes = Vec::new();
    binary_format::encode(old, value, &mut bytes)?;
    binary_format::decode(new, &bytes)
}

/// A change of the fields of a composite type, or of the columns of a relation.
struct ShapeChange<'a> {
    old: &'a CompositeDef,
    new: &'a CompositeDef,
    /// The new definition of the relation, if the type is its row type.
    table: Option<&'a TableDef>,
}

impl ShapeChange<'_> {
    fn check(&self, catalog: &Catalog) -> SqlResult<()> {
        if self.old.fields == self.new.fields && self.old.field_ids == self.new.field_ids {
            return Ok(());
        }
        for user in catalog.tables.referrers([self.old.oid]) {
            for (position, column) in (0..).zip(&user.columns) {
                let is_unused = column.hidden && column.generated.is_none();
                if user.has_rows() && !is_unused && self.is_in(column.ty) {
                    self.check_column(user, position, column)?;
                }
            }
            if user.columns.iter().any(|column| self.is_in(column.ty)) {
                stored_expressions(user)
                    .try_for_each(|expr| self.check_expression(&expr, &user.name))?;
            }
        }
        let users = catalog.tables.referrers([self.old.oid]);
        if let Some(owner) = find_owner(catalog, users, &|tree| self.breaks(tree)) {
            return Err(self.refusal(&owner.description).with_hint(owner.hint()));
        }
        for domain in
            catalog.types.iter().filter_map(|def| def.domain()).filter(|of| self.is_in(of.ty))
        {
            conditions(&domain.checks)
                .try_for_each(|check| self.check_expression(&check, &domain.name))?;
        }
        Ok(())
    }

    fn is_in(&self, ty: SqlType) -> bool {
        ty.contains(&|ty| ty.definition_oid() == Some(self.old.oid))
    }

    fn is_dropped(&self, id: u32) -> bool {
        self.new.position(id).is_none()
    }

    fn is_retyped(&self, id: u32) -> bool {
        self.old.position(id).zip(self.new.position(id)).is_some_and(|(old, new)| {
            let (old, new) = (&self.old.fields[old], &self.new.fields[new]);
            (old.ty, old.typmod) != (new.ty, new.typmod)
        })
    }

    /// Returns the 0A000 error for a change that is not possible because of `user`.
    fn refusal(&self, user: &str) -> SqlError {
        let name = &self.old.name;
        let message = match self.table {
            Some(_) => format!("cannot alter table \"{name}\" because {user} uses its row type"),
            None => format!("cannot alter type \"{name}\" because {user} uses it"),
        };
        SqlError::new(SqlState::FeatureNotSupported, message)
    }

    /// Checks that the stored values, the keys and the default of a column stay valid.
    fn check_column(
        &self,
        user: &TableDef,
        position: ColumnIndex,
        column: &ColumnDef,
    ) -> SqlResult<()> {
        let refusal = || self.refusal(&format!("column \"{}.{}\"", user.name, column.name));
        let old_ids = || self.old.field_ids.iter().copied();
        let columns =
            self.table.iter().flat_map(|table| table.columns.iter().zip(table.column_ids()));
        let mut added = columns.filter(|(of, id)| !of.hidden && self.old.position(*id).is_none());
        if old_ids().any(|id| self.is_retyped(id))
            || added.any(|(of, _)| of.default.is_some() || of.generated.is_some())
        {
            return Err(refusal());
        }
        if column.default.as_ref().is_some_and(|default| self.breaks(default)) {
            return Err(refusal().with_hint("Drop the default of the column first."));
        }
        let Some(last_dropped) = old_ids().rfind(|id| self.is_dropped(*id)) else { return Ok(()) };
        let mut keys = user.indexes.iter().flat_map(|index| &index.columns).map(|key| key.column);
        if user.primary_key.contains(&position) || keys.any(|key| key == position) {
            return Err(refusal().with_hint("Drop the indexes on the column first."));
        }
        // The next new column would get the same ID, and with it the old values.
        if self.table.is_some_and(|table| table.column_ids().all(|id| id < last_dropped)) {
            return Err(refusal().with_detail("Its last column cannot be dropped."));
        }
        Ok(())
    }

    /// Checks that a stored expression of the object `owner` reads no field that is lost.
    fn check_expression(&self, expr: &Expr, owner: &str) -> SqlResult<()> {
        let mut is_broken = false;
        expr.walk(&mut |node| {
            is_broken |= matches!(node, Expr::Field { input, id, .. }
                if input.ty().definition_oid() == Some(self.old.oid)
                    && (self.is_dropped(*id) || self.is_retyped(*id)));
        });
        if is_broken { Err(self.refusal(&format!("an expression of \"{owner}\""))) } else { Ok(()) }
    }

    /// Returns whether `tree` reads a field that is lost, or constructs a value with the old
    /// fields.
    fn breaks(&self, tree: &StoredTree) -> bool {
        tree.dependencies.iter().any(|dependency| match dependency {
            Dependency::Field { owner, id } => {
                owner.0 == self.old.oid && (self.is_dropped(*id) || self.is_retyped(*id))
            }
            Dependency::Shape(owner) => {
                owner.0 == self.old.oid && self.old.field_ids != self.new.field_ids
            }
            _ => false,
        })
    }
}
