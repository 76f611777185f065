//! Conversion of the SQL text in a backup of release 0.1 to resolved trees.
//!
//! Binding one definition expands the views and functions that it uses, so all texts are parsed
//! first, and the trees are then resolved in any order. A backup must always restore. A definition
//! that does not bind, such as one of a cycle of views, therefore keeps its names as written, and
//! one that does not parse keeps its text. Both report an error when they are used, as they did
//! before.

use std::sync::Arc;

use basalt_ast::{Definition, Statement};
use basalt_base::{CatalogVersion, IndexId, SqlError, SqlResult, TableId, UserId};
use basalt_catalog::catalog::Catalog;
use basalt_catalog::ddl::{TreeKind, namespaces};
use basalt_catalog::roles::ADMIN;
use basalt_catalog::stored_tree;
use basalt_parser::{Source, parse_expression};
use basalt_plan::catalog::Relation;
use basalt_plan::selectivity::TableProfile;
use basalt_types::collation::DatabaseLocale;
use basalt_types::extension::ExtensionDef;
use basalt_types::function_def::FunctionDef;
use basalt_types::schema::TableRef;
use basalt_types::stored_tree::{Dependency, StoredTree};
use basalt_types::user_type::TypeDef;
use basalt_types::{FormatSettings, stored_name};

use super::dml::procedure::parse_body;
use super::resolution::store;
use super::{BindContext, Binder, DEFAULT_SCHEMA, DdlBinder};

/// Replaces the texts in `catalog`, which was decoded from format 1, with resolved trees.
pub fn convert_release_0_1(catalog: &mut Catalog) -> SqlResult<()> {
    catalog.replace_trees(&|_, kind, old| Ok(parse(kind, old).unwrap_or_else(|_| old.clone())))?;
    catalog.replace_trees(&|database, kind, old| {
        Ok(resolve(database, kind, old).unwrap_or_else(|_| old.clone()))
    })
}

fn parse(kind: TreeKind<'_>, old: &StoredTree) -> SqlResult<StoredTree> {
    let invalid = || SqlError::internal("invalid definition in a backup of release 0.1");
    let text = old.text_of_release_0_1().ok_or_else(invalid)?;
    let definition = match kind {
        TreeKind::View => match parse_body(text)?.pop() {
            Some(Statement::Query(query)) => Definition::Query(query),
            _ => return Err(invalid()),
        },
        TreeKind::Body(_) => Definition::Body(parse_body(text)?),
        _ => Definition::Expr(parse_expression(text)?),
    };
    let named = stored_name::referenced_oids(text).map(|oid| Dependency::Object(TableId(oid)));
    store(&definition, old.dependencies.iter().cloned().chain(named).collect())
}

fn resolve(database: &Catalog, kind: TreeKind<'_>, old: &StoredTree) -> SqlResult<StoredTree> {
    let context = BindContext {
        catalog: &ImportedDatabase(database),
        search_path: &[DEFAULT_SCHEMA.to_owned()],
        user: ADMIN,
        style: &FormatSettings::default(),
        checks_function_bodies: false,
        definition: None,
    };
    let source = Source::new("");
    let mut binder = Binder::new(context, &source, Vec::new());
    binder.in_resolved_text = true;
    let mut resolver = binder.resolver();
    match (kind, stored_tree::decode(old)?) {
        (TreeKind::View, Definition::Query(query)) => resolver.resolve_query(query),
        (TreeKind::Default(ty), Definition::Expr(expr)) => resolver.resolve_default(expr, ty),
        (TreeKind::Policy(table), Definition::Expr(expr)) => {
            DdlBinder(&mut resolver).resolve_policy(table, expr)
        }
        (TreeKind::Trigger(table), Definition::Expr(expr)) => {
            DdlBinder(&mut resolver).resolve_when(table, expr)
        }
        (TreeKind::Body(def), Definition::Body(statements)) => binder.resolve_body(def, statements),
        _ => Ok(old.clone()),
    }
}

/// The objects of one database of a catalog that no cluster has installed yet.
struct ImportedDatabase<'a>(&'a Catalog);

impl basalt_plan::catalog::Catalog for ImportedDatabase<'_> {
    fn version(&self) -> CatalogVersion {
        self.0.version
    }
    fn database_name(&self) -> &str {
        self.0.database_name()
    }
    fn locale(&self) -> DatabaseLocale {
        self.0.locale()
    }
    fn relation(&self, schema: &str, name: &str) -> Option<Relation> {
        let table = self.0.lookup(Some(schema), name).cloned().map(Relation::Table);
        table.or_else(|| crate::system_relation::built_in_relation(schema, name))
    }
    fn user_type(&self, schema: &str, name: &str) -> Option<Arc<TypeDef>> {
        self.0.types.get(schema, name).cloned()
    }
    fn collation(&self, schema: &str, name: &str) -> Option<Arc<TypeDef>> {
        self.0.types.collation(schema, name).cloned()
    }
    fn extensions(&self) -> &[ExtensionDef] {
        &self.0.extensions
    }
    fn functions(&self, schema: &str, name: &str) -> Vec<Arc<FunctionDef>> {
        self.0.functions.named(schema, name).cloned().collect()
    }
    fn user_type_by_oid(&self, oid: u32) -> Option<Arc<TypeDef>> {
        self.0.types.by_oid(oid).cloned()
    }
    fn function_by_oid(&self, oid: u32) -> Option<Arc<FunctionDef>> {
        self.0.functions.callable(oid).cloned()
    }
    fn table(&self, id: TableId) -> Option<TableRef> {
        self.0.by_id(id).cloned()
    }
    fn applies_policies(&self, _: UserId, _: &TableRef) -> bool {
        false
    }
    fn index(&self, schema: &str, name: &str) -> Option<(TableRef, IndexId)> {
        self.0.index(Some(schema), name).map(|(table, index)| (table.clone(), index))
    }
    fn has_schema(&self, name: &str) -> bool {
        namespaces::is_built_in(name) || self.0.namespaces.get(name).is_some()
    }
    fn has_tier(&self, _: &str) -> bool {
        false
    }
    fn user(&self, name: &str) -> Option<UserId> {
        self.0.users.by_name(name).map(|user| user.id)
    }
    fn table_profile(&self, _: TableId) -> Option<TableProfile> {
        None
    }
    fn is_distributed(&self) -> bool {
        false
    }
}
