//! The names that stored definitions keep, and that a rename must therefore rewrite.
//!
//! A `regclass` literal keeps a name instead of an OID if it names an index, a temporary table, or
//! the table whose `CREATE TABLE` statement contains it. A `CHECK` constraint from release 0.1 can
//! also name a schema in a `regnamespace` literal. Such a name is looked up at each use.
//!
//! A bound expression calls a function by its OID, but has its name too, because replica sets and
//! plans print the expression without a catalog.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use basalt_ast::{self as ast, NodeMut, Value, Visit};
use basalt_base::{SqlError, SqlResult, TableId};
use basalt_expr::expansion::ExpansionKind;
use basalt_expr::function::Body;
use basalt_expr::{Expr, user_function};
use basalt_types::function_def::FunctionDef;
use basalt_types::identifier::split_name;
use basalt_types::schema::{CheckDef, TableDef};
use basalt_types::stored_tree::{Dependency, StoredTree};
use basalt_types::user_type::{DomainDef, TypeDef, TypeKind};
use basalt_types::{Datum, SqlType, quote_identifier};
use bytes::Bytes;

use super::constraints::check_condition;
use super::definitions::{trees_of, trees_of_mut};
use super::namespaces::TEMPORARY_PREFIX;
use super::type_dependents::object_oid;
use super::{ObjectName, PUBLIC_SCHEMA, Resolver, SchemaOp};
use crate::catalog::Catalog;
use crate::stored_tree;

/// The types of the literals that can keep a name.
const LITERAL_TYPES: [SqlType; 3] = [SqlType::Regclass, SqlType::Regtype, SqlType::Regnamespace];

/// Returns the dependency of a tree that has the `literal` of type `regclass`.
pub fn dependency_on_name(literal: &str) -> Dependency {
    Dependency::RelationName(fold_name(literal))
}

impl Resolver<'_> {
    /// Adds to `op` the updates of the literals and calls that name an object that it renames or
    /// moves.
    ///
    /// # Errors
    /// `0A000` if a literal without a schema could mean that object or another one.
    pub(super) fn with_renamed_literals(&self, op: SchemaOp) -> SqlResult<SchemaOp> {
        let (catalog, version) = (self.catalog, self.version);
        let renames = Renames::by(&op, catalog);
        if renames.relations.is_empty()
            && renames.schemas.is_empty()
            && renames.functions.is_empty()
        {
            return Ok(op);
        }
        // Each definition that may have such a literal, and whether `op` changes it anyway.
        let mut ops = Vec::from_iter(op.ops().iter().map(|op| (op.clone(), true)));
        let mut listed: BTreeSet<u32> = op.ops().iter().filter_map(object_oid).collect();
        let types = catalog.types.iter().filter(|def| def.domain().is_some()).cloned();
        let functions = catalog.functions.iter().filter(|def| def.trees().next().is_some());
        let functions = functions.cloned().map(SchemaOp::PutFunction);
        let others = types.map(SchemaOp::PutType).chain(functions);
        let is_new = |op: &SchemaOp| object_oid(op).is_some_and(|oid| listed.insert(oid));
        ops.extend(others.filter(is_new).map(|op| (op, false)));
        let mut domains = BTreeMap::new();
        for (op, is_changed) in &mut ops {
            if let SchemaOp::PutType(def) = op
                && let Some(domain) = renames.in_domain(def)?
            {
                domains.insert(domain.oid, domain.clone());
                let kind = TypeKind::Domain(domain);
                (*def, *is_changed) =
                    (Arc::new(TypeDef { kind, version, ..TypeDef::clone(def) }), true);
            } else if let SchemaOp::PutFunction(def) = op
                && let Some(new) = renames.in_function(def)?
            {
                (*def, *is_changed) = (Arc::new(FunctionDef { version, ..new }), true);
            }
        }
        let names = renames.old_names();
        let tables = names.iter().flat_map(|name| catalog.tables.with_literal(name));
        let used = Vec::from_iter(domains.keys().chain(renames.functions.keys()).copied());
        let tables = tables.chain(catalog.tables.referrers(used));
        let tables = tables.filter(|table| listed.insert(table.id.0));
        ops.extend(tables.map(|table| (SchemaOp::AlterTable(table.clone()), false)));
        for (op, is_changed) in &mut ops {
            let Some(old) = op.new_definition() else { continue };
            let new = Arc::new(renames.in_table(old, &domains)?);
            *is_changed |= new != *old;
            op.change_definitions(&|table| *table = new.clone());
        }
        let changed = ops.into_iter().filter_map(|(op, is_changed)| is_changed.then_some(op));
        Ok(SchemaOp::batch(changed.collect()).unwrap_or(op))
    }
}

/// The new literals for the objects that one schema change renames, by their old names.
struct Renames<'a> {
    /// The catalog before the change.
    catalog: &'a Catalog,
    relations: BTreeMap<ObjectName, String>,
    schemas: BTreeMap<String, String>,
    /// The new definitions of the renamed or moved functions, by OID.
    functions: BTreeMap<u32, Arc<FunctionDef>>,
}

impl<'a> Renames<'a> {
    fn by(op: &SchemaOp, catalog: &'a Catalog) -> Renames<'a> {
        let mut renames = Renames {
            catalog,
            relations: BTreeMap::new(),
            schemas: BTreeMap::new(),
            functions: BTreeMap::new(),
        };
        for op in op.ops() {
            if let SchemaOp::PutNamespace(new) = op
                && let Some(old) = catalog.namespaces.by_id(new.id)
                && old.name != new.name
            {
                renames.schemas.insert(old.name.clone(), new.id.0.to_string());
            }
            if let SchemaOp::PutFunction(new) = op
                && let Some(old) = catalog.functions.by_oid(new.oid)
                && (old.name != new.name || old.schema != new.schema)
            {
                renames.functions.insert(new.oid, new.clone());
            }
            let Some(new) = op.new_definition() else { continue };
            let Some(old) = catalog.tables.get(new.id) else { continue };
            let new_names: BTreeMap<u32, &String> = relation_names(new).collect();
            for (oid, name) in relation_names(old) {
                let is_changed = |to: &&&String| **to != name || new.schema != old.schema;
                if let Some(to) = new_names.get(&oid).filter(is_changed) {
                    // Only a permanent table can have dependents, which an OID requires.
                    let literal = match oid == new.id.0 && !new.schema.starts_with(TEMPORARY_PREFIX)
                    {
                        true => oid.to_string(),
                        false => {
                            format!("{}.{}", quote_identifier(&new.schema), quote_identifier(to))
                        }
                    };
                    let name = ObjectName { schema: old.schema.clone(), name: name.clone() };
                    renames.relations.insert(name, literal);
                }
            }
        }
        renames
    }

    /// Returns the old names in the forms that [`names_in_literals`] returns.
    fn old_names(&self) -> BTreeSet<String> {
        let qualified = self.relations.keys().map(|old| format!("{}.{}", old.schema, old.name));
        let plain = self.relations.keys().map(|old| &old.name).chain(self.schemas.keys());
        qualified.chain(plain.cloned()).map(|name| fold_name(&name)).collect()
    }

    /// Returns the new text for a `literal` of type `ty` in a definition that is in `schema`, or
    /// `None` if it stays the same.
    fn literal(&self, literal: &str, ty: SqlType, schema: &str) -> SqlResult<Option<String>> {
        let parts = split_name(literal).unwrap_or_default();
        let Some((name, qualifiers)) = parts.split_last() else { return Ok(None) };
        if ty == SqlType::Regnamespace {
            return Ok(self.schemas.get(name).cloned());
        }
        let is_type = |of: &SqlType| [of.name(), of.sql_name()].contains(&name.into());
        if ty == SqlType::Regtype && qualifiers.is_empty() && SqlType::ALL.iter().any(is_type) {
            return Ok(None);
        }
        let old_schema = match qualifiers.last() {
            Some(alias) if alias == "pg_temp" && schema.starts_with(TEMPORARY_PREFIX) => {
                Some(schema)
            }
            Some(qualifier) => Some(qualifier.as_str()),
            None => self.schema_of(name, schema)?,
        };
        let old = old_schema.map(|schema| ObjectName { schema: schema.into(), name: name.clone() });
        Ok(old.and_then(|old| self.relations.get(&old)).cloned())
    }

    /// Returns the schema of the relation that a definition in `own` means by the unqualified
    /// `name`, or `None` if no such relation is renamed.
    fn schema_of<'s>(&'s self, name: &str, own: &'s str) -> SqlResult<Option<&'s str>> {
        let tables = &self.catalog.tables;
        let has_name = |schema: &&str| tables.relation(schema, name).is_some();
        if let Some(schema) = [own, PUBLIC_SCHEMA].into_iter().find(has_name) {
            return Ok(Some(schema));
        }
        let Some(old) = self.relations.keys().find(|old| old.name == name) else { return Ok(None) };
        if tables.owners_of_name(name).count() > 1 {
            let feature = format!("renaming \"{name}\" while a literal names it ambiguously");
            return Err(SqlError::unsupported(feature).with_hint(format!(
                "Add a schema to the regclass literal in the definition in schema {own}."
            )));
        }
        Ok(Some(&old.schema))
    }

    /// Rewrites the literals and calls in `table`, and gives its columns the rewritten `domains`.
    fn in_table(
        &self,
        table: &TableDef,
        domains: &BTreeMap<u32, Arc<DomainDef>>,
    ) -> SqlResult<TableDef> {
        let schema = self.catalog.tables.get(table.id).map_or(&table.schema, |old| &old.schema);
        let mut new = table.clone();
        trees_of_mut(&mut new).try_for_each(|tree| self.in_tree(tree, schema))?;
        self.in_checks(&mut new.constraints.checks, schema)?;
        let generated = new.columns.iter_mut().flat_map(|column| &mut column.generated);
        generated.chain(&mut new.partitioning.constraint).for_each(|value| self.in_calls(value));
        for copy in new.columns.iter_mut().flat_map(|column| &mut column.domain) {
            if let Some(domain) = domains.get(&copy.oid) {
                let copy = Arc::make_mut(copy);
                (copy.default, copy.checks) = (domain.default.clone(), domain.checks.clone());
            }
        }
        Ok(new)
    }

    /// Returns the rewritten domain of `def`, or `None` if there is nothing to rewrite.
    fn in_domain(&self, def: &TypeDef) -> SqlResult<Option<Arc<DomainDef>>> {
        let Some(domain) = def.domain() else { return Ok(None) };
        let schema = self.catalog.types.by_oid(domain.oid).map_or(&def.schema, |old| &old.schema);
        let mut new = DomainDef::clone(domain);
        new.default.iter_mut().try_for_each(|tree| self.in_tree(tree, schema))?;
        self.in_checks(&mut new.checks, schema)?;
        Ok((new != **domain).then(|| Arc::new(new)))
    }

    /// Like [`Renames::in_domain`], for a function.
    fn in_function(&self, def: &FunctionDef) -> SqlResult<Option<FunctionDef>> {
        let schema = self.catalog.functions.by_oid(def.oid).map_or(&def.schema, |old| &old.schema);
        let mut new = def.clone();
        let defaults = new.parameters.iter_mut().flat_map(|parameter| &mut parameter.default);
        defaults.chain(&mut new.tree).try_for_each(|tree| self.in_tree(tree, schema))?;
        Ok((new != *def).then_some(new))
    }

    fn in_tree(&self, tree: &mut StoredTree, schema: &str) -> SqlResult<()> {
        if !tree.dependencies.iter().any(|of| matches!(of, Dependency::RelationName(_))) {
            return Ok(());
        }
        // A definition of release 0.1 that could not be converted is never evaluated.
        let Ok(mut definition) = stored_tree::decode(tree) else { return Ok(()) };
        let (mut dependencies, mut result) = (tree.dependencies.clone(), Ok(()));
        definition.visit(&mut |node| {
            let NodeMut::Expr(ast::Expr::Cast { expr, data_type }) = node else { return };
            let ast::Expr::Value(Value::String(text), _) = &mut **expr else { return };
            if data_type.is_array || !data_type.name.is_plain("regclass") {
                return;
            }
            match self.literal(text, SqlType::Regclass, schema) {
                Ok(Some(new)) => {
                    let old = dependency_on_name(text);
                    dependencies.retain(|dependency| *dependency != old);
                    let object = new.parse().map(|oid| Dependency::Object(TableId(oid)));
                    dependencies.push(object.unwrap_or_else(|_| dependency_on_name(&new)));
                    *text = new;
                }
                Ok(None) => {}
                Err(error) => result = Err(error),
            }
        });
        *tree = stored_tree::encode(&definition, dependencies);
        result
    }

    fn in_checks(&self, checks: &mut [CheckDef], schema: &str) -> SqlResult<()> {
        for check in checks {
            let (mut condition, mut is_changed) = (check_condition(check)?, Ok(false));
            condition.rewrite(&mut |node| {
                let Some((text, ty)) = named_literal(node) else { return };
                match (self.literal(text, ty, schema), node, &mut is_changed) {
                    (Ok(Some(new)), Expr::Call { args, .. }, Ok(is_changed)) => {
                        (args[0], *is_changed) =
                            (Expr::constant(Datum::text(new), SqlType::Text), true);
                    }
                    (Err(error), _, result) => *result = Err(error),
                    _ => {}
                }
            });
            if is_changed? {
                check.condition = condition.to_bytes();
            }
            self.in_calls(&mut check.condition);
        }
        Ok(())
    }

    /// Gives the calls in the bound expression `encoded` the new names of their functions.
    fn in_calls(&self, encoded: &mut Bytes) {
        if self.functions.is_empty() {
            return;
        }
        let Ok(mut value) = Expr::from_bytes(encoded.clone()) else { return };
        let mut is_changed = false;
        value.rewrite(&mut |node| {
            if let Some(renamed) = self.renamed_call(node) {
                (*node, is_changed) = (renamed, true);
            }
        });
        if is_changed {
            *encoded = value.to_bytes();
        }
    }

    /// Returns `node` with the new name if it is a call, inlined or not, of a renamed function.
    fn renamed_call(&self, node: &Expr) -> Option<Expr> {
        match node {
            Expr::Call { function, args } => {
                let Body::User(body) = function.body else { return None };
                let def = self.functions.get(&function.oid)?;
                let name =
                    format!("{}.{}", quote_identifier(&def.schema), quote_identifier(&def.name));
                Some(user_function::call(def.oid, name, args.clone(), body))
            }
            Expr::Case { arms, .. } => {
                let mut mark = node.as_expansion().filter(|of| of.kind == ExpansionKind::Call)?;
                mark.name = &self.functions.get(&mark.oid)?.name;
                Some(mark.mark(arms[0].then.clone()))
            }
            _ => None,
        }
    }
}

/// Iterates over the OIDs and names of `table` and its indexes.
fn relation_names(table: &TableDef) -> impl Iterator<Item = (u32, &String)> {
    let key = table.has_primary_key().then_some((table.primary_key_id.0, &table.primary_key_name));
    let indexes = table.declared_indexes().iter().map(|index| (index.id.0, &index.name));
    [(table.id.0, &table.name)].into_iter().chain(key).chain(indexes)
}

/// Returns the text and type of `node` if it is a name of one of the [`LITERAL_TYPES`].
fn named_literal(node: &Expr) -> Option<(&str, SqlType)> {
    let Expr::Call { function, args } = node else { return None };
    let [Expr::Constant { value: Datum::Text(literal), .. }] = &args[..] else { return None };
    let is_input = |ty: &SqlType| function.name.strip_suffix("in") == Some(&*ty.name());
    let ty = LITERAL_TYPES.into_iter().find(is_input)?;
    node.object_literal().is_none().then_some((literal, ty))
}

/// Returns the names, in lowercase and without quotes, that the literals of `table` have kept.
pub(super) fn names_in_literals(table: &TableDef) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for dependency in trees_of(table).flat_map(|tree| &tree.dependencies) {
        if let Dependency::RelationName(name) = dependency {
            names.insert(name.clone());
        }
    }
    for condition in table.constraints.checks.iter().flat_map(check_condition) {
        condition.walk(&mut |node| names.extend(named_literal(node).map(|(of, _)| fold_name(of))));
    }
    names
}

fn fold_name(literal: &str) -> String {
    literal.trim().replace('"', "").to_ascii_lowercase()
}
