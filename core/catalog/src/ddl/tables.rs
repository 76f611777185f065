//! The tables there are, found by id and by name.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{IndexId, TableId, Wire};
use basalt_types::schema::{RelationKind, TableDef, TableRef};

use super::pending_drop::is_set_aside;

/// What a name in a schema stands for. Tables and indexes share their names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    Table(TableId),
    /// A secondary index, or the index of a primary key.
    Index(TableId, IndexId),
}

/// All tables of users.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tables {
    by_id: BTreeMap<TableId, TableRef>,
    /// Derived from `by_id`, by schema; names are unique among the tables and indexes of one.
    by_name: BTreeMap<String, BTreeMap<String, Relation>>,
}

impl Tables {
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = &TableRef> {
        self.by_id.values()
    }

    pub fn get(&self, id: TableId) -> Option<&TableRef> {
        self.by_id.get(&id)
    }

    /// What `name` stands for in a schema, operable or not.
    pub fn relation(&self, schema: &str, name: &str) -> Option<Relation> {
        self.by_name.get(schema)?.get(name).copied()
    }

    /// The table called `name` in a schema, operable or not.
    pub fn by_name(&self, schema: &str, name: &str) -> Option<&TableRef> {
        match self.relation(schema, name)? {
            Relation::Table(id) => self.get(id),
            Relation::Index(..) => None,
        }
    }

    /// The tables of a schema, in the order of their names.
    pub fn in_schema(&self, schema: &str) -> impl Iterator<Item = &TableRef> {
        let relations = self.by_name.get(schema).into_iter().flat_map(BTreeMap::values);
        relations.filter_map(|relation| match relation {
            Relation::Table(id) => self.get(*id),
            Relation::Index(..) => None,
        })
    }

    /// A name of the table, or of one of its indexes, that another relation has, or that it has twice.
    pub(crate) fn taken_name<'t>(&self, table: &'t TableDef) -> Option<&'t str> {
        let mut own = BTreeSet::new();
        let mut names = names(table);
        let is_taken = |name: &str| {
            let other = self.relation(&table.schema, name);
            other.is_some_and(|(Relation::Table(id) | Relation::Index(id, _))| id != table.id)
        };
        names.find(|(name, _)| !own.insert(*name) || is_taken(name)).map(|(name, _)| name)
    }

    /// The views whose queries name a relation, but for those that a transaction has dropped.
    pub fn views_of(&self, relation: TableId) -> impl Iterator<Item = &TableRef> {
        let names_it = move |view: &&TableRef| {
            view.query().is_some_and(|view| view.sources.contains(&relation)) && !is_set_aside(view)
        };
        self.iter().filter(names_it)
    }

    /// Whether statements can change the rows of a relation: it is a table, or a view that leads to one.
    pub fn is_updatable(&self, relation: &TableDef) -> bool {
        /// Views may refer to each other in a circle.
        const DEPTH_MAX: usize = 100;
        let bases = std::iter::successors(Some(relation), |view| {
            self.get(view.view()?.base?).map(|base| &**base)
        });
        bases.take(DEPTH_MAX).any(|base| base.kind == RelationKind::Table)
    }

    /// Adds a table, or replaces its definition.
    pub fn put(&mut self, table: TableRef) {
        self.remove(table.id);
        let taken = self.by_name.entry(table.schema.clone()).or_default();
        for (name, relation) in names(&table) {
            let other = taken.insert(name.to_owned(), relation);
            assert!(other.is_none(), "relation name {name} given to {relation:?} and {other:?}");
        }
        self.by_id.insert(table.id, table);
    }

    /// Takes a table away; nothing if there is none.
    pub fn remove(&mut self, id: TableId) {
        let Some(table) = self.by_id.remove(&id) else { return };
        let Some(taken) = self.by_name.get_mut(&table.schema) else { return };
        for (name, _) in names(&table) {
            taken.remove(name);
        }
        if taken.is_empty() {
            self.by_name.remove(&table.schema);
        }
    }

    /// Switches whether statements may use the table; nothing if there is none.
    pub fn set_operable(&mut self, id: TableId, operable: bool) {
        if let Some(table) = self.by_id.get_mut(&id) {
            Arc::make_mut(table).operable = operable;
        }
    }
}

pub(super) fn names(table: &TableDef) -> impl Iterator<Item = (&str, Relation)> {
    let secondary = table
        .indexes
        .iter()
        .map(|index| (index.name.as_str(), Relation::Index(table.id, index.id)));
    let primary = (&*table.primary_key_name, Relation::Index(table.id, table.primary_key_id));
    // Only tables have indexes that anybody sees.
    let primary = (table.kind == RelationKind::Table).then_some(primary);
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
                return r.invalid("one name for two relations");
            }
            let mut own: Vec<&str> = names(&table).map(|(name, _)| name).collect();
            own.sort_unstable();
            if own.windows(2).any(|pair| pair[0] == pair[1]) {
                return r.invalid("one name twice in a table");
            }
            tables.put(table);
        }
        Ok(tables)
    }
}
