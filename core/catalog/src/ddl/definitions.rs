//! The [stored trees](StoredTree) of all kinds of objects: views, policies, trigger conditions,
//! defaults and SQL-standard bodies.

use std::sync::Arc;

use basalt_base::SqlResult;
use basalt_types::SqlType;
use basalt_types::function_def::FunctionDef;
use basalt_types::schema::{TableDef, TableRef};
use basalt_types::stored_tree::StoredTree;
use basalt_types::user_type::{DomainDef, TypeDef, TypeKind};

use super::drop::{describe_policy, describe_trigger};
use crate::catalog::Catalog;
use crate::databases::DatabaseObjects;

/// The place of a tree in the catalog, which determines the names that are in its scope.
#[derive(Clone, Copy)]
pub enum TreeKind<'a> {
    View,
    /// The default of a column, domain or parameter of this type.
    Default(SqlType),
    Policy(&'a TableRef),
    Trigger(&'a TableRef),
    Body(&'a FunctionDef),
}

/// An object that has a tree.
pub(super) struct TreeOwner {
    /// The kind of the object, such as `policy`.
    kind: &'static str,
    /// The description of the object in a message, such as `policy p on table t`.
    pub description: String,
}

impl TreeOwner {
    pub fn new(kind: &'static str, description: String) -> TreeOwner {
        TreeOwner { kind, description }
    }

    /// Returns the hint for a change that is refused because of this object.
    pub fn hint(&self) -> String {
        format!("Drop the {} first, and recreate it afterward.", self.kind)
    }
}

/// Iterates over the trees of `table`. Those of its columns' domains belong to the domains.
pub(super) fn trees_of(table: &TableDef) -> impl Iterator<Item = &StoredTree> {
    let policies = table.security.policies.iter().flat_map(|policy| policy.conditions());
    let triggers = table.constraints.triggers.iter().flat_map(|trigger| &trigger.condition);
    (table.query().map(|view| &view.query).into_iter())
        .chain(policies.map(|condition| &condition.tree))
        .chain(triggers.map(|condition| &condition.tree))
        .chain(table.columns.iter().flat_map(|column| &column.default))
}

/// Like [`trees_of`], for changing the trees.
pub(super) fn trees_of_mut(table: &mut TableDef) -> impl Iterator<Item = &mut StoredTree> {
    let policies = table.security.policies.iter_mut();
    let policies =
        policies.flat_map(|policy| policy.using.iter_mut().chain(&mut policy.with_check));
    let triggers = table.constraints.triggers.iter_mut().flat_map(|trigger| &mut trigger.condition);
    (table.kind.query_mut().map(|view| &mut view.query).into_iter())
        .chain(policies.map(|condition| &mut condition.tree))
        .chain(triggers.map(|condition| &mut condition.tree))
        .chain(table.columns.iter_mut().flat_map(|column| &mut column.default))
}

/// Returns the first object in `tables`, or else the first function or domain in `catalog`, that
/// has a tree that `is_wanted` accepts.
pub(super) fn find_owner<'a>(
    catalog: &Catalog,
    mut tables: impl Iterator<Item = &'a TableRef>,
    is_wanted: &dyn Fn(&StoredTree) -> bool,
) -> Option<TreeOwner> {
    let in_function = || {
        let def = catalog.functions.iter().find(|def| def.trees().any(is_wanted))?;
        Some(TreeOwner::new(def.noun(), format!("{} {}", def.noun(), def.signature())))
    };
    let in_domain = || {
        let mut domains = catalog.types.iter().filter_map(|def| def.domain());
        let domain = domains.find(|domain| domain.default.iter().any(is_wanted))?;
        Some(TreeOwner::new("default", format!("the default of domain {}", domain.name)))
    };
    tables.find_map(|table| find_in_table(table, is_wanted)).or_else(in_function).or_else(in_domain)
}

fn find_in_table(table: &TableDef, is_wanted: &dyn Fn(&StoredTree) -> bool) -> Option<TreeOwner> {
    if table.query().is_some_and(|view| is_wanted(&view.query)) {
        return Some(TreeOwner::new("view", format!("view \"{}\"", table.name)));
    }
    let mut policies = table.security.policies.iter();
    if let Some(policy) = policies.find(|def| def.conditions().any(|of| is_wanted(&of.tree))) {
        return Some(TreeOwner::new("policy", describe_policy(table, policy)));
    }
    let mut triggers = table.constraints.triggers.iter();
    if let Some(trigger) = triggers.find(|def| def.condition.iter().any(|of| is_wanted(&of.tree))) {
        return Some(TreeOwner::new("trigger", describe_trigger(table, trigger)));
    }
    let column = table.columns.iter().find(|column| column.default.iter().any(is_wanted))?;
    Some(TreeOwner::new("default", format!("the default of \"{}.{}\"", table.name, column.name)))
}

/// A function that returns the replacement for a tree.
type Replacer<'a> = dyn FnMut(TreeKind<'_>, &StoredTree) -> SqlResult<StoredTree> + 'a;

impl Catalog {
    /// Replaces every tree in every database. `new` also gets the view of the tree's database
    /// before any replacement.
    pub fn replace_trees(
        &mut self,
        new: &dyn Fn(&Catalog, TreeKind<'_>, &StoredTree) -> SqlResult<StoredTree>,
    ) -> SqlResult<()> {
        for id in Vec::from_iter(self.databases.iter().map(|def| def.id)) {
            let view = self.in_database(id);
            self.databases
                .objects_mut(id)
                .replace_trees(&mut |kind, tree| new(&view, kind, tree))?;
        }
        Ok(())
    }
}

impl DatabaseObjects {
    /// Replaces every tree of these objects.
    pub(super) fn replace_trees(&mut self, new: &mut Replacer<'_>) -> SqlResult<()> {
        for old in Vec::from_iter(self.tables.iter().cloned()) {
            let mut table = TableDef::clone(&old);
            replace(table.kind.query_mut().map(|view| &mut view.query), TreeKind::View, new)?;
            for policy in &mut table.security.policies {
                for condition in policy.using.iter_mut().chain(&mut policy.with_check) {
                    replace(Some(&mut condition.tree), TreeKind::Policy(&old), new)?;
                }
            }
            for trigger in &mut table.constraints.triggers {
                let condition = trigger.condition.as_mut().map(|condition| &mut condition.tree);
                replace(condition, TreeKind::Trigger(&old), new)?;
            }
            for column in &mut table.columns {
                replace(column.default.as_mut(), TreeKind::Default(column.ty), new)?;
                column.domain.iter_mut().try_for_each(|domain| replace_in_domain(domain, new))?;
            }
            self.tables.put(Arc::new(table));
        }
        for mut def in Vec::from_iter(self.types.iter().map(|def| TypeDef::clone(def))) {
            if let TypeKind::Domain(domain) = &mut def.kind {
                replace_in_domain(domain, new)?;
                self.types.put(Arc::new(def));
            }
        }
        for old in Vec::from_iter(self.functions.iter().cloned()) {
            let mut def = FunctionDef::clone(&old);
            for parameter in &mut def.parameters {
                replace(parameter.default.as_mut(), TreeKind::Default(parameter.ty), new)?;
            }
            // Release 0.1 kept every kind of body in `query`.
            if def.has_standard_body() && def.tree.is_none() {
                let text = std::mem::take(&mut def.query);
                def.tree = Some(StoredTree::from_release_0_1(&text, Vec::new()));
            }
            replace(def.tree.as_mut(), TreeKind::Body(&old), new)?;
            self.functions.put(Arc::new(def));
        }
        Ok(())
    }
}

fn replace_in_domain(domain: &mut Arc<DomainDef>, new: &mut Replacer<'_>) -> SqlResult<()> {
    let domain = Arc::make_mut(domain);
    replace(domain.default.as_mut(), TreeKind::Default(domain.ty), new)
}

fn replace(
    tree: Option<&mut StoredTree>,
    kind: TreeKind<'_>,
    new: &mut Replacer<'_>,
) -> SqlResult<()> {
    if let Some(tree) = tree {
        *tree = new(kind, tree)?;
    }
    Ok(())
}
