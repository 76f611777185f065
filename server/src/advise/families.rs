//! Key families: the sets of columns that identify the same kind of entity, such as a warehouse.
//!
//! Two columns are in one family if their values hash alike, and a foreign key or a join equates
//! them. Many schemas declare no foreign keys, so conventional names link columns too:
//!
//! | column | is linked to |
//! |---|---|
//! | `tenant_id` | every other `tenant_id` |
//! | `tenant_id` | the primary key `id` of the table `tenant` or `tenants` |
//! | `d_w_id` | the primary key `w_id` |

use std::collections::BTreeMap;

use super::schema::{ColumnRef, Table, Workload};

/// A partition of all columns into families. A family is identified by its lowest column.
pub struct Families(Vec<Vec<ColumnRef>>);

impl Families {
    pub fn find(tables: &[Table], workload: &Workload) -> Families {
        let own = |(table, def): (usize, &Table)| {
            (0..def.columns.len()).map(|column| ColumnRef { table, column }).collect()
        };
        let mut families = Families(tables.iter().enumerate().map(own).collect());
        let joins = workload.statements.iter().flat_map(|statement| statement.joins.clone());
        let hash_type = |of: ColumnRef| &tables[of.table].columns[of.column].hash_type;
        for [a, b] in foreign_key_links(tables).into_iter().chain(joins).chain(name_links(tables)) {
            if hash_type(a) == hash_type(b) {
                let (a, b) = (families.of(a), families.of(b));
                let higher = a.max(b);
                families.0[higher.table][higher.column] = a.min(b);
            }
        }
        families
    }

    /// Returns the family of `column`.
    pub fn of(&self, mut column: ColumnRef) -> ColumnRef {
        while self.0[column.table][column.column] != column {
            column = self.0[column.table][column.column];
        }
        column
    }

    /// Returns the columns of each family.
    pub fn members(&self) -> BTreeMap<ColumnRef, Vec<ColumnRef>> {
        let mut members: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (table, columns) in self.0.iter().enumerate() {
            for column in (0..columns.len()).map(|column| ColumnRef { table, column }) {
                members.entry(self.of(column)).or_default().push(column);
            }
        }
        members
    }
}

fn foreign_key_links(tables: &[Table]) -> Vec<[ColumnRef; 2]> {
    let mut links = Vec::new();
    for (table, def) in tables.iter().enumerate() {
        for key in &def.foreign_keys {
            links.extend(key.columns.iter().zip(&key.referenced).map(|(&column, &referenced)| {
                [ColumnRef { table, column }, ColumnRef { table: key.parent, column: referenced }]
            }));
        }
    }
    links
}

fn name_links(tables: &[Table]) -> Vec<[ColumnRef; 2]> {
    // The primary keys, by the names that a reference to them would have.
    let mut keys: BTreeMap<String, ColumnRef> = BTreeMap::new();
    for (table, def) in tables.iter().enumerate() {
        let [column] = def.primary_key[..] else { continue };
        let (name, owner) = (&def.columns[column].name, &def.root().name);
        let singular = match owner.strip_suffix("ies") {
            Some(stem) => format!("{stem}y"),
            None => owner.strip_suffix('s').unwrap_or(owner).to_owned(),
        };
        let names = match name.ends_with("_id") {
            true => vec![name.clone()],
            false => vec![format!("{owner}_{name}"), format!("{singular}_{name}")],
        };
        keys.extend(names.into_iter().map(|name| (name, ColumnRef { table, column })));
    }
    let (mut links, mut first_with_name) = (Vec::new(), BTreeMap::new());
    for (table, def) in tables.iter().enumerate() {
        for (column, of) in def.columns.iter().enumerate() {
            let (own, name) = (ColumnRef { table, column }, &*of.name);
            if !name.ends_with("_id") || !["integer", "text", "uuid"].contains(&&*of.hash_type) {
                continue;
            }
            let suffixes = name.match_indices('_').map(|(at, _)| &name[at + 1..]);
            let key = [name].into_iter().chain(suffixes).find_map(|suffix| keys.get(suffix));
            links.push([own, *key.unwrap_or(first_with_name.entry(name).or_insert(own))]);
        }
    }
    links
}
