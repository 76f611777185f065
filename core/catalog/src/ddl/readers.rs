//! The views, functions and policies that need a part of a table, and so prevent dropping the part
//! or changing its type.

use std::collections::BTreeSet;
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState, TableId};
use basalt_types::function_def::FunctionDef;
use basalt_types::policy::PolicyDef;
use basalt_types::schema::{ColumnIndex, TableRef};
use basalt_types::stored_tree::{Dependency, StoredTree};

use super::drop::{describe_policy, describe_relation};
use super::table_builder::TableBuilder;
use super::{Resolver, SchemaOp, dependent_generated_columns};

/// A part of a table on which a stored tree can depend.
#[derive(Clone, Copy)]
pub(super) enum TablePart {
    /// A column, together with the columns that are generated from it.
    Column(ColumnIndex),
    PrimaryKey,
}

/// The objects that need a [`TablePart`].
struct Readers<'a> {
    views: Vec<&'a TableRef>,
    functions: Vec<&'a Arc<FunctionDef>>,
    /// The policies, each with its table.
    policies: Vec<(&'a TableRef, &'a PolicyDef)>,
}

impl<'a> Resolver<'a> {
    /// Returns the objects that need `part`, except those that an earlier action has dropped.
    fn readers(&self, builder: &TableBuilder, part: TablePart) -> Readers<'a> {
        let (catalog, table) = (self.catalog, &builder.table);
        let parts: Vec<Dependency> = match part {
            TablePart::Column(position) => (dependent_generated_columns(table, position)
                .into_iter())
            .chain([position])
            .map(|at| Dependency::Column { relation: table.id, id: table.column_id(at) })
            .collect(),
            TablePart::PrimaryKey => vec![Dependency::PrimaryKey(table.id)],
        };
        let reads = |tree: &StoredTree| parts.iter().any(|part| tree.needs(part));
        let is_reading_view = |view: &&TableRef| {
            view.query().is_some_and(|def| reads(&def.query))
                && !builder.related_ops.contains(&SchemaOp::DropTable(view.id))
        };
        let is_reading_policy = |(owner, policy): &(&TableRef, &PolicyDef)| {
            let current = match owner.id == table.id {
                true => table,
                false => builder.related_table(owner.id).unwrap_or(owner),
            };
            policy.conditions().any(|condition| reads(&condition.tree))
                && current.security.policies.iter().any(|kept| kept.oid == policy.oid)
        };
        Readers {
            views: catalog.tables.dependent_views(table.id).filter(is_reading_view).collect(),
            functions: catalog.functions.iter().filter(|def| def.trees().any(reads)).collect(),
            policies: catalog
                .tables
                .dependent_policies(table.id)
                .filter(is_reading_policy)
                .collect(),
        }
    }

    /// Drops the views and policies that need `part`, or fails with 2BP01 without `cascade`.
    pub(super) fn drop_readers(
        &mut self,
        builder: &mut TableBuilder,
        part: TablePart,
        cascade: bool,
    ) -> SqlResult<()> {
        let (table, relation) = (&builder.table, describe_relation(&builder.table));
        let description = match part {
            TablePart::Column(at) => {
                format!("column {} of {relation}", table.columns[usize::from(at)].name)
            }
            TablePart::PrimaryKey => format!("constraint {} on {relation}", table.primary_key_name),
        };
        let Readers { views, functions, policies } = self.readers(builder, part);
        let functions = functions.iter().map(|def| TableId(def.oid));
        let readers: Vec<TableId> = views.iter().map(|view| view.id).chain(functions).collect();
        let dropped = self.drop_dependent_views(&readers, part, &description, cascade)?;
        let objects =
            policies.iter().map(|(table, policy)| describe_policy(table, policy)).collect();
        self.drop_described(&description, objects, cascade)?;
        for (table, policy) in policies {
            self.edit_policies(builder, table.id, |all| all.retain(|kept| kept.oid != policy.oid));
        }
        self.drop_policies_of_views(builder, &dropped);
        // A view on two dropped views can be reached again by a later action.
        let earlier = BTreeSet::from_iter(builder.related_ops.iter().filter_map(|op| match op {
            SchemaOp::DropTable(id) => Some(*id),
            _ => None,
        }));
        let is_new = |op: &SchemaOp| op.relation().is_none_or(|id| !earlier.contains(&id));
        builder.related_ops.extend(dropped.into_iter().filter(is_new));
        Ok(())
    }

    /// Fails with `0A000` if an object needs the column at `position`, whose type is about to
    /// change.
    pub(super) fn check_type_is_unread(
        &self,
        builder: &TableBuilder,
        position: ColumnIndex,
    ) -> SqlResult<()> {
        let readers = self.readers(builder, TablePart::Column(position));
        let (usage, reader) = if let Some((table, policy)) = readers.policies.first() {
            ("in a policy definition", describe_policy(table, policy))
        } else if let Some(view) = readers.views.first() {
            ("by a view or rule", format!("rule _RETURN on {}", describe_relation(view)))
        } else if let Some(def) = readers.functions.first() {
            ("by a function or procedure", format!("function {}", def.signature()))
        } else {
            return Ok(());
        };
        let column = &builder.table.columns[usize::from(position)].name;
        let message = format!("cannot alter type of a column used {usage}");
        Err(SqlError::new(SqlState::FeatureNotSupported, message)
            .with_detail(format!("{reader} depends on column \"{column}\"")))
    }
}
