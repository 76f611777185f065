//! The generator's expectation of the catalog, from which it takes the names and types for the next
//! statement.
//!
//! The model is never used to judge a result. If it is wrong, statements fail on both databases,
//! which only wastes them.

use std::collections::BTreeSet;

use super::Kind;
use crate::schema::{Table, TableColumn};
use crate::types::Type;

/// A column that expressions may read.
#[derive(Clone, PartialEq, Debug)]
pub struct Column {
    /// The name, which is `id` for a table's key and otherwise unique among all tables.
    pub name: String,
    pub ty: Type,
    /// Whether the column may be `NOT NULL`.
    pub is_required: bool,
    /// Whether generated rows have distinct values in this column, so that it can be a unique key.
    pub is_distinct: bool,
    /// Whether a default, constraint or index expression may depend on the column's type.
    pub is_constrained: bool,
    /// Whether the column is part of a key that never changes, and so is never dropped or altered.
    pub is_key: bool,
    /// Whether the column was declared with a domain.
    pub has_domain: bool,
    /// The table that the column may reference: its [`Relation::part`] if `is_key` is set, and
    /// otherwise its `id`.
    pub parent: Option<String>,
}

impl Column {
    pub fn new(name: String, ty: Type) -> Column {
        Column {
            name,
            ty,
            is_required: false,
            is_distinct: false,
            is_constrained: false,
            is_key: false,
            has_domain: false,
            parent: None,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RelationKind {
    /// A table whose first column, `id`, is unique and not null at all times.
    Table,
    /// A table that `CREATE TABLE AS` created. It has no key and is only read.
    Snapshot,
    View,
    MaterializedView,
}

/// The primary key of a table.
#[derive(Clone, PartialEq, Debug)]
pub enum PrimaryKey {
    Missing,
    /// A constraint on `id` with this name.
    Named(String),
    /// A key on which the table's distribution depends.
    Fixed,
}

/// A table or view. Its first column has an integer type.
#[derive(Clone, PartialEq, Debug)]
pub struct Relation {
    /// The name, qualified unless the relation is in the program's main schema.
    pub name: String,
    pub kind: RelationKind,
    pub columns: Vec<Column>,
    /// The relations and columns that a view's definition names.
    pub uses: Vec<String>,
    /// A view's `SELECT` without its `WHERE` clause, as long as the names in it are valid.
    pub projection: Option<String>,
    /// Whether the relation is a view that selects all columns of a table.
    pub is_updatable_view: bool,
    /// The [properties](Kind::PROPERTIES) that the table, or the source of the view, was given.
    pub properties: BTreeSet<Kind>,
    /// Whether the table has ever had a column whose values come from a sequence.
    pub has_serial_column: bool,
    pub primary_key: PrimaryKey,
    /// A column that is unique together with `id`, and that usually distributes the rows.
    pub part: Option<Column>,
    /// Whether the table may have a deferrable key, in which case `ON CONFLICT` needs a target.
    pub has_deferrable_key: bool,
    /// Whether `id` has a unique constraint in addition to any primary key.
    pub has_unique_id: bool,
    /// Whether the table may have a unique key that does not include `id`.
    pub has_other_unique_key: bool,
    /// Whether the table may have a foreign key. It gets at most one, because the outcome of
    /// several referential actions on one row depends on their order.
    pub has_foreign_key: bool,
    /// The targets of `ON CONFLICT` that name a unique index other than the key.
    pub conflict_targets: Vec<String>,
}

impl Relation {
    pub fn new(name: String, kind: RelationKind, columns: Vec<Column>) -> Relation {
        Relation {
            name,
            kind,
            columns,
            uses: Vec::new(),
            projection: None,
            is_updatable_view: false,
            properties: BTreeSet::new(),
            has_serial_column: false,
            primary_key: PrimaryKey::Missing,
            part: None,
            has_deferrable_key: false,
            has_unique_id: false,
            has_other_unique_key: false,
            has_foreign_key: false,
            conflict_targets: Vec::new(),
        }
    }

    pub fn is_table(&self) -> bool {
        self.kind == RelationKind::Table
    }

    pub fn is_large(&self) -> bool {
        self.properties.contains(&Kind::LargeTable)
    }

    pub fn is_partitioned(&self) -> bool {
        self.properties.contains(&Kind::Partitions)
    }

    /// Returns the relation in the form that the generators of queries and DML take.
    pub fn to_table(&self) -> Table {
        let column = |column: &Column| TableColumn { name: column.name.clone(), ty: column.ty };
        Table {
            name: self.name.clone(),
            columns: self.columns.iter().map(column).collect(),
            has_key: self.is_table(),
            has_whole_row: !self.has_serial_column,
            conflict_targets: self.conflict_targets.clone(),
            definition: Vec::new(),
        }
    }

    /// Returns the names of the columns, separated by commas.
    pub fn column_list(&self) -> String {
        self.columns.iter().map(|column| column.name.as_str()).collect::<Vec<_>>().join(", ")
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ObjectKind {
    Index,
    Constraint,
    /// A constraint that was added as `NOT VALID`.
    UnvalidatedConstraint,
    /// A column that only audits read.
    HiddenColumn,
    Sequence,
    Function,
    Enum,
    Domain,
    Schema,
    Role,
    PreparedStatement,
    /// A function around one generated statement.
    Routine,
    /// A label that was added to the type `mood`.
    Label,
}

/// A named object other than a relation.
#[derive(Clone, PartialEq, Debug)]
pub struct Object {
    pub kind: ObjectKind,
    pub name: String,
    /// The table that the object belongs to, reads or is used by, if any.
    pub table: Option<String>,
}

/// The objects that are expected to exist.
#[derive(Clone, Default, PartialEq, Debug)]
pub struct Model {
    pub relations: Vec<Relation>,
    pub objects: Vec<Object>,
    /// Whether a deferrable constraint was ever created.
    pub has_deferred_keys: bool,
    /// The number of names generated. A rollback restores it, so that later objects reuse the names
    /// of objects that were never committed.
    names: usize,
}

impl Model {
    /// Returns an unused name that starts with `prefix`.
    pub fn fresh_name(&mut self, prefix: &str) -> String {
        self.names += 1;
        format!("{prefix}{}", self.names)
    }

    /// Adds an object with an unused name that starts with `prefix`, and returns the name.
    pub fn add_object(&mut self, kind: ObjectKind, prefix: &str, table: Option<&str>) -> String {
        let name = self.fresh_name(prefix);
        self.objects.push(Object { kind, name: name.clone(), table: table.map(str::to_owned) });
        name
    }

    pub fn table_count(&self) -> usize {
        self.relations.iter().filter(|relation| relation.is_table()).count()
    }

    /// Returns the relation that `word` names without a schema, if any.
    pub fn relation_named(&self, word: &str) -> Option<&Relation> {
        self.relations.iter().find(|relation| split_name(&relation.name).1 == word)
    }

    /// Describes the objects that the SQL `text` names, as far as the generator has relied on them.
    pub fn definitions(&self, text: &str) -> Vec<String> {
        let named: BTreeSet<&str> = words(text).collect();
        let mut definitions = Vec::new();
        for table in named.iter().filter_map(|word| self.relation_named(word)) {
            let risks =
                [table.has_other_unique_key, table.has_foreign_key, table.has_serial_column];
            definitions.push(format!("{} {risks:?}", table.name));
            let columns = table.columns.iter().filter(|column| named.contains(&*column.name));
            definitions.extend(columns.map(|column| format!("{} {}", column.name, column.ty)));
        }
        let objects = self.objects.iter().filter(|object| named.contains(&*object.name));
        definitions.extend(objects.map(|object| object.name.clone()));
        definitions
    }

    /// Returns whether a view depends on the relation or column `name`.
    pub fn is_used_by_view(&self, name: &str) -> bool {
        self.relations.iter().any(|relation| relation.uses.iter().any(|used| used == name))
    }

    /// Removes the relation, column or object `name` and its dependents, as `CASCADE` does.
    pub fn remove(&mut self, name: &str) {
        self.objects.retain(|object| object.name != name && object.table.as_deref() != Some(name));
        self.relations.retain(|relation| relation.name != name);
        for relation in &mut self.relations {
            relation.columns.retain(|column| column.name != name);
            for column in &mut relation.columns {
                column.parent.take_if(|parent| parent == name);
            }
        }
        let uses_name = |relation: &&Relation| relation.uses.iter().any(|used| used == name);
        while let Some(view) = self.relations.iter().find(uses_name).map(|view| view.name.clone()) {
            self.remove(&view);
        }
    }

    /// Renames the relation or column `old`.
    pub fn rename(&mut self, old: &str, new: &str) {
        // A function's body is stored as text, so it keeps the old name.
        self.objects.retain(|object| {
            object.kind != ObjectKind::Function || object.table.as_deref() != Some(old)
        });
        let rename = |name: &mut String| {
            if name == old {
                new.clone_into(name);
            }
        };
        self.objects.iter_mut().flat_map(|object| &mut object.table).for_each(rename);
        for relation in &mut self.relations {
            relation.projection = None;
            rename(&mut relation.name);
            relation.uses.iter_mut().for_each(rename);
            // A view keeps the names of its own columns.
            let is_table = relation.is_table();
            for column in relation.columns.iter_mut().filter(|_| is_table) {
                rename(&mut column.name);
                column.parent.iter_mut().for_each(rename);
            }
        }
    }
}

/// Returns the identifiers, keywords and numbers in the SQL `text`.
pub fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|letter: char| !letter.is_alphanumeric() && letter != '_')
}

/// Splits a relation's name into its schema prefix, which is empty or ends with a dot, and the
/// rest.
pub fn split_name(name: &str) -> (&str, &str) {
    name.split_at(name.find('.').map_or(0, |dot| dot + 1))
}
