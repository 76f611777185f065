//! The catalog's relations, indexed by ID, by name and by the objects that they refer to.
//!
//! All maps are persistent: a copy shares their nodes, and a change copies one path. A schema
//! change therefore copies nothing of the other relations.

use std::collections::BTreeSet;

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{IndexId, TableId, Wire};
use basalt_fiber::preemption::Charging;
use basalt_types::policy::PolicyDef;
use basalt_types::schema::{RelationKind, TableDef, TableRef};
use imbl::ordmap::DiffItem;
use imbl::{OrdMap, OrdSet};

use super::named_literals::names_in_literals;
use super::references::referenced_objects;

/// The object that a relation name refers to. Tables and indexes share one namespace per schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    Table(TableId),
    /// A secondary index or a primary key index.
    Index(TableId, IndexId),
}

/// All user-defined tables, views and sequences.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tables {
    by_id: OrdMap<TableId, TableRef>,
    /// An index over `by_id`, keyed by schema and then by name. Names are unique among a schema's
    /// tables and indexes.
    by_name: OrdMap<String, OrdMap<String, Relation>>,
    /// The indexes and primary keys of the tables in `by_id`, each with its table.
    by_index: OrdSet<(IndexId, TableId)>,
    /// The OIDs of the checks, foreign keys and triggers of the tables in `by_id`, each with its
    /// table.
    by_constraint: OrdSet<(u32, TableId)>,
    /// The hidden tables of the global indexes of the tables in `by_id`.
    index_tables: OrdMap<TableId, TableRef>,
    /// The OID of each object that a relation refers to, with that relation.
    referrers: OrdSet<(u32, TableId)>,
    /// The names of all constraints, each with its table.
    constraint_names: OrdSet<(String, TableId)>,
    /// The [names in literals](names_in_literals), each with its relation.
    literals: OrdSet<(String, TableId)>,
    /// The [stored](Tables::stored) relations that are in the database's home, and the others.
    at_home: OrdSet<TableId>,
    not_at_home: OrdSet<TableId>,
}

impl Tables {
    /// The [evaluation steps](basalt_fiber::preemption) for visiting one relation.
    pub const RELATION_STEPS: usize = 100;

    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Iterates over all relations in ID order, and charges evaluation steps for each.
    pub fn iter(&self) -> impl Iterator<Item = &TableRef> {
        self.by_id.values().charging(Tables::RELATION_STEPS)
    }

    pub fn get(&self, id: TableId) -> Option<&TableRef> {
        self.by_id.get(&id)
    }

    /// Returns the table that has the index or primary key `id`.
    pub fn by_index(&self, id: IndexId) -> Option<&TableRef> {
        let (index, table) = self.by_index.range((id, TableId(0))..).next()?;
        self.get(*table).filter(|_| *index == id)
    }

    /// Returns the table that has the check, foreign key or trigger `oid`.
    pub fn by_constraint(&self, oid: u32) -> Option<&TableRef> {
        let (found, table) = self.by_constraint.range((oid, TableId(0))..).next()?;
        self.get(*table).filter(|_| *found == oid)
    }

    /// Returns the hidden tables of global indexes, which the other methods omit, by ID.
    pub fn index_tables(&self) -> &OrdMap<TableId, TableRef> {
        &self.index_tables
    }

    /// Returns the table or index table `id`.
    pub fn with_index_tables(&self, id: TableId) -> Option<&TableRef> {
        self.get(id).or_else(|| self.index_tables.get(&id))
    }

    /// Iterates over the relations that replica sets store, including index tables.
    pub fn stored(&self) -> impl Iterator<Item = &TableRef> {
        self.iter().chain(self.index_tables.values()).filter(|table| table.has_storage())
    }

    /// Looks up a table or index by name.
    pub fn relation(&self, schema: &str, name: &str) -> Option<Relation> {
        self.by_name.get(schema)?.get(name).copied()
    }

    /// Looks up a table by name. Returns `None` if the name refers to an index.
    pub fn by_name(&self, schema: &str, name: &str) -> Option<&TableRef> {
        match self.relation(schema, name)? {
            Relation::Table(id) => self.get(id),
            Relation::Index(..) => None,
        }
    }

    /// Returns the relations in any schema that have this `name`, or an index that has it.
    pub fn owners_of_name(&self, name: &str) -> impl Iterator<Item = TableId> {
        let relations = self.by_name.values().filter_map(move |schema| schema.get(name));
        relations.map(|(Relation::Table(id) | Relation::Index(id, _))| *id)
    }

    /// Iterates over the tables of a schema in name order.
    pub fn in_schema(&self, schema: &str) -> impl Iterator<Item = &TableRef> {
        let relations = self.by_name.get(schema).into_iter().flat_map(OrdMap::values);
        relations.filter_map(|relation| match relation {
            Relation::Table(id) => self.get(*id),
            Relation::Index(..) => None,
        })
    }

    /// Returns the first name of the table or its indexes that is already used by another relation
    /// or occurs twice in the table.
    pub(crate) fn conflicting_name<'t>(&self, table: &'t TableDef) -> Option<&'t str> {
        let mut own = BTreeSet::new();
        let mut names = names(table);
        let is_taken = |name: &str| {
            let other = self.relation(&table.schema, name);
            other.is_some_and(|(Relation::Table(id) | Relation::Index(id, _))| id != table.id)
        };
        names.find(|(name, _)| !own.insert(*name) || is_taken(name)).map(|(name, _)| name)
    }

    /// Returns the relations whose definitions refer to one of the objects `oids`, in ID order.
    pub fn referrers<I: IntoIterator<Item = u32>>(
        &self,
        oids: I,
    ) -> impl Iterator<Item = &TableRef> + use<'_, I> {
        let of_object = |oid| self.referrers.range((oid, TableId(0))..=(oid, TableId(u32::MAX)));
        let ids: BTreeSet<TableId> =
            oids.into_iter().flat_map(of_object).map(|(_, id)| *id).collect();
        ids.into_iter().filter_map(|id| self.get(id))
    }

    /// Returns the tables in any schema that have a constraint with this `name`.
    pub fn with_constraint(&self, name: &str) -> impl Iterator<Item = &TableRef> {
        let range = (name.to_owned(), TableId(0))..=(name.to_owned(), TableId(u32::MAX));
        self.constraint_names.range(range).filter_map(|(_, id)| self.get(*id))
    }

    /// Returns the relations that have `name` among their [`names_in_literals`].
    pub(super) fn with_literal(&self, name: &str) -> impl Iterator<Item = &TableRef> {
        let range = (name.to_owned(), TableId(0))..=(name.to_owned(), TableId(u32::MAX));
        self.literals.range(range).filter_map(|(_, id)| self.get(*id))
    }

    /// Returns a stored relation that is in the database's home, if there is one.
    pub fn any_at_home(&self) -> Option<&TableRef> {
        self.with_index_tables(*self.at_home.get_min()?)
    }

    /// Returns whether all stored relations are in the database's home.
    pub fn are_all_at_home(&self) -> bool {
        self.not_at_home.is_empty()
    }

    /// Adds to `changed` the relations and index tables whose definitions differ from those in
    /// `old`, or that only one of the two has. The parts that both share are not examined.
    pub(crate) fn add_changes_since(&self, old: &Tables, changed: &mut BTreeSet<TableId>) {
        let items = old.by_id.diff(&self.by_id).chain(old.index_tables.diff(&self.index_tables));
        changed.extend(items.map(|item| match item {
            DiffItem::Add(id, _) | DiffItem::Remove(id, _) => *id,
            DiffItem::Update { new: (id, _), .. } => *id,
        }));
    }

    /// Returns the views whose queries reference `relation`.
    pub fn dependent_views(&self, relation: TableId) -> impl Iterator<Item = &TableRef> {
        let references_relation = move |view: &&TableRef| {
            view.query().is_some_and(|view| view.query.objects().any(|id| id == relation))
        };
        self.referrers([relation.0]).filter(references_relation)
    }

    /// Returns the policies that can refer to the columns of `relation`, each with its table: the
    /// relation's own, and those that read it in a subquery.
    pub fn dependent_policies(
        &self,
        relation: TableId,
    ) -> impl Iterator<Item = (&TableRef, &PolicyDef)> {
        let mut tables: Vec<&TableRef> =
            self.referrers([relation.0]).chain(self.get(relation)).collect();
        tables.sort_by_key(|table| table.id);
        tables.dedup_by_key(|table| table.id);
        let all =
            tables.into_iter().flat_map(|of| of.security.policies.iter().map(move |p| (of, p)));
        all.filter(move |(of, policy)| {
            of.id == relation || policy.sources().any(|id| id == relation)
        })
    }

    /// Returns whether the index `oid` of `table` has been validated, and all descendants have a
    /// copy of it. They may not after the index was created with `ONLY`.
    pub fn is_valid_index(&self, table: &TableDef, oid: u32) -> bool {
        if table.invalid_index(IndexId(oid)).is_some() {
            return false;
        }
        table.partitioning.partitions.iter().filter_map(|of| self.get(of.table)).all(|partition| {
            let copy = partition.partitioning.copy_of(oid);
            // The partitions of a statement's own table get their copies after its keys are added.
            let is_new = self
                .get(table.id)
                .is_none_or(|old| old.primary_key_id.0 != oid && !old.has_index(IndexId(oid)));
            is_new || copy.is_some_and(|copy| self.is_valid_index(partition, copy))
        })
    }

    /// Returns whether DML can modify a relation: it is a table, or a chain of updatable views that
    /// ends in a table.
    pub fn is_updatable(&self, relation: &TableDef) -> bool {
        /// Bounds the traversal, because views can reference each other cyclically.
        const DEPTH_MAX: usize = 100;
        let bases = std::iter::successors(Some(relation), |view| {
            self.get(view.view()?.base?).map(|base| &**base)
        });
        bases.take(DEPTH_MAX).any(|base| base.kind == RelationKind::Table)
    }

    /// Returns whether DML can assign to the column of `relation` with the one-based `number`.
    pub fn is_column_updatable(&self, relation: &TableDef, number: u32) -> bool {
        let mut shown = std::iter::successors(Some((relation, number)), |(relation, number)| {
            let view = relation.view()?;
            Some((
                &**self.get(view.base?)?,
                *view.base_columns.get(number.checked_sub(1)? as usize)?,
            ))
        });
        self.is_updatable(relation) && shown.all(|(_, number)| number > 0)
    }

    /// Adds a table or replaces its definition. Panics if one of its names is used by another
    /// relation.
    pub fn put(&mut self, mut table: TableRef) {
        TableDef::pin_types(&mut table);
        self.remove(table.id);
        let taken = self.by_name.entry(table.schema.clone()).or_default();
        for (name, relation) in names(&table) {
            let other = taken.insert(name.to_owned(), relation);
            assert!(
                other.is_none(),
                "relation name {name} is used by both {relation:?} and {other:?}"
            );
        }
        self.index_tables.extend(table.index_tables().map(|hidden| (hidden.id, hidden.clone())));
        self.by_index.extend(index_ids(&table).map(|index| (index, table.id)));
        self.by_constraint.extend(constraint_oids(&table).map(|oid| (oid, table.id)));
        self.referrers.extend(referenced_objects(&table).into_iter().map(|oid| (oid, table.id)));
        self.constraint_names
            .extend(table.constraint_names().map(|name| (name.to_owned(), table.id)));
        self.literals.extend(names_in_literals(&table).into_iter().map(|name| (name, table.id)));
        for stored in table.index_tables().chain([&table]).filter(|table| table.has_storage()) {
            let ids = if stored.is_at_home() { &mut self.at_home } else { &mut self.not_at_home };
            ids.insert(stored.id);
        }
        self.by_id.insert(table.id, table);
    }

    /// Removes a table and its index names. Does nothing if the table does not exist.
    pub fn remove(&mut self, id: TableId) {
        let Some(table) = self.by_id.remove(&id) else { return };
        table.index_tables().for_each(|hidden| drop(self.index_tables.remove(&hidden.id)));
        for index in index_ids(&table) {
            self.by_index.remove(&(index, id));
        }
        for oid in constraint_oids(&table) {
            self.by_constraint.remove(&(oid, id));
        }
        for oid in referenced_objects(&table) {
            self.referrers.remove(&(oid, id));
        }
        for name in table.constraint_names() {
            self.constraint_names.remove(&(name.to_owned(), id));
        }
        for name in names_in_literals(&table) {
            self.literals.remove(&(name, id));
        }
        for stored in table.index_tables().chain([&table]) {
            self.at_home.remove(&stored.id);
            self.not_at_home.remove(&stored.id);
        }
        let Some(taken) = self.by_name.get_mut(&table.schema) else { return };
        for (name, _) in names(&table) {
            taken.remove(name);
        }
        if taken.is_empty() {
            self.by_name.remove(&table.schema);
        }
    }
}

fn index_ids(table: &TableDef) -> impl Iterator<Item = IndexId> {
    table.declared_indexes().iter().map(|index| index.id).chain([table.primary_key_id])
}

fn constraint_oids(table: &TableDef) -> impl Iterator<Item = u32> {
    let checks = table.constraints.checks.iter().map(|check| check.id.0);
    let keys = table.constraints.foreign_keys.iter().map(|key| key.id.0);
    checks.chain(keys).chain(table.constraints.triggers.iter().map(|trigger| trigger.oid))
}

pub(super) fn names(table: &TableDef) -> impl Iterator<Item = (&str, Relation)> {
    let secondary = table
        .declared_indexes()
        .iter()
        .map(|index| (index.name.as_str(), Relation::Index(table.id, index.id)));
    let primary = (&*table.primary_key_name, Relation::Index(table.id, table.primary_key_id));
    // A hidden key, and that of a view or sequence, is internal and does not occupy a name.
    let primary = (table.kind == RelationKind::Table && table.has_primary_key()).then_some(primary);
    [(table.name.as_str(), Relation::Table(table.id))].into_iter().chain(primary).chain(secondary)
}

impl Wire for Tables {
    fn write(&self, w: &mut Writer) {
        w.varint(self.by_id.len() as u64);
        for table in self.by_id.values() {
            table.write(w);
        }
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        let mut tables = Tables::default();
        for table in r.list(TableRef::read)? {
            if names(&table).any(|(name, _)| tables.relation(&table.schema, name).is_some()) {
                return r.invalid("duplicate relation name");
            }
            let mut own: Vec<&str> = names(&table).map(|(name, _)| name).collect();
            own.sort_unstable();
            if own.array_windows().any(|[a, b]| a == b) {
                return r.invalid("duplicate relation name within a table");
            }
            tables.put(table);
        }
        Ok(tables)
    }
}
