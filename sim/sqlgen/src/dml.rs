//! Generation of DML transactions: `INSERT`, `UPDATE`, `DELETE` and `MERGE` with savepoints,
//! followed by queries that read back all tables.

use crate::expression::{Generator, Scope, Source};
use crate::schema::{Table, TableColumn};
use crate::tree;
use crate::tree::{Role, Tree};

/// A form of statement that changes rows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Change {
    Insert,
    /// `INSERT` with `ON CONFLICT`.
    Upsert,
    Update,
    Delete,
    Merge,
    /// A data-modifying statement in `WITH`.
    InCte,
}

impl Generator<'_> {
    /// Generates the statements of a transaction, without `BEGIN` and `ROLLBACK`.
    pub fn transaction(&mut self) -> Tree {
        let mut statements = Vec::new();
        let has_savepoint = self.rng.percent(40);
        statements.push(self.dml_statement());
        if has_savepoint {
            statements.push("savepoint one".into());
            statements.push(self.dml_statement());
            statements.push("rollback to one".into());
        }
        if self.rng.percent(50) {
            statements.push(self.dml_statement());
        }
        statements.extend(self.tables.iter().map(|table| format!("table {}", table.name).into()));
        statements.push("set constraints all immediate".into());
        Tree::list(";\n", statements)
    }

    fn dml_statement(&mut self) -> Tree {
        use Change::{Delete, InCte, Insert, Merge, Update, Upsert};
        const MIX: [Change; 12] = [
            Insert, Upsert, Upsert, Upsert, Update, Update, Update, Delete, Delete, Merge, Merge,
            InCte,
        ];
        let tables = self.tables;
        let (table, change) = (self.rng.pick(tables), *self.rng.pick(&MIX));
        self.change(change, table)
    }

    /// Generates a statement that changes the rows of `table`. All of the generator's tables must
    /// have a key.
    pub fn change(&mut self, change: Change, table: &Table) -> Tree {
        let statement = self.change_without_returning(change, table);
        match change {
            Change::Merge | Change::InCte => statement,
            _ => tree![statement, self.returning(table, "x")],
        }
    }

    fn change_without_returning(&mut self, change: Change, table: &Table) -> Tree {
        match change {
            Change::Insert => self.insert(table),
            Change::Upsert => tree![self.insert(table), self.on_conflict(table).optional()],
            Change::Update => self.update(table),
            Change::Delete => self.delete(table),
            Change::Merge => self.merge(table),
            Change::InCte => {
                let inner = *self.rng.pick(&[Change::Upsert, Change::Update, Change::Delete]);
                tree![
                    "with changed as (",
                    self.change_without_returning(inner, table),
                    " returning 1 as one) select ",
                    *self.rng.pick(&[
                        "count(*), sum(one) from changed",
                        "* from changed",
                        "where false"
                    ])
                ]
            }
        }
    }

    /// Calls `write` with the columns of `sources` in scope.
    pub fn with_scope<T>(&mut self, sources: Vec<Source>, write: impl FnOnce(&mut Self) -> T) -> T {
        self.scopes.push(Scope { sources, ..Scope::default() });
        let written = write(self);
        self.scopes.pop();
        written
    }

    fn returning(&mut self, table: &Table, alias: &str) -> Tree {
        if !self.rng.percent(40) {
            return Tree::empty();
        }
        let ty = self.any_type();
        let value = self.with_scope(vec![table.source(alias)], |generator| generator.value(ty, 1));
        tree![format!(" returning {alias}.id, "), value].optional()
    }

    fn insert(&mut self, table: &Table) -> Tree {
        let mut columns: Vec<TableColumn> = vec![table.columns[0].clone()];
        columns.extend(table.columns[1..].iter().filter(|_| self.rng.percent(80)).cloned());
        let names: Vec<&str> = columns.iter().map(|column| column.name.as_str()).collect();
        let names = names.join(", ");
        let rows = if self.rng.percent(25) {
            let values =
                columns[1..].iter().map(|column| tree![", ", self.value(column.ty, 1)]).collect();
            let start = self.rng.between(1, 30);
            tree![
                format!("select g + {start}"),
                Tree::Node(Role::Plain, values),
                " from generate_series(1, 3) as g"
            ]
        } else if self.rng.percent(20) {
            let (tables, start) = (self.tables, self.rng.between(1, 24));
            let other = self.rng.pick(tables);
            let values = self.with_scope(vec![other.source("x")], |generator| {
                let value = |column: &TableColumn| tree![", ", generator.value(column.ty, 1)];
                Tree::Node(Role::Plain, columns[1..].iter().map(value).collect())
            });
            // Copy at most one row, because the outcome for several could depend on their order.
            let operator = self.rng.pick(&["", " + 0"]);
            let key = format!("x.id{operator} = {}", self.rng.between(1, 12));
            let source = format!(" from {} as x where {key}", other.name);
            tree![format!("select x.id + {start}"), values, source]
        } else {
            let rows =
                (0..self.rng.between(1, 3)).map(|_| table.row(&columns, self).into()).collect();
            tree!["values ", Tree::list(", ", rows)]
        };
        tree![format!("insert into {} as x ({names}) ", table.name), rows]
    }

    fn on_conflict(&mut self, table: &Table) -> Tree {
        let other = self.rng.choose(&table.conflict_targets).filter(|_| self.rng.percent(75));
        let target = format!(" on conflict {}", other.map_or("(id)", String::as_str));
        match self.rng.below(4) {
            0 => " on conflict do nothing".into(),
            1 => tree![target, " do nothing"],
            _ => {
                let sources =
                    vec![table.source("x"), Source { has_key: false, ..table.source("excluded") }];
                let (set, condition) = self.with_scope(sources, |generator| {
                    (generator.assignments(table, true), generator.condition())
                });
                tree![target, " do update set ", set, condition]
            }
        }
    }

    /// Generates a condition on the key of `x`, which lets a distributed database route the
    /// statement to some of its shards.
    pub fn key_condition(&mut self) -> String {
        let (first, second) = (self.rng.between(1, 16), self.rng.between(1, 24));
        match self.rng.below(6) {
            0..3 if self.parameter == Some("int4") => "x.id = $1".to_owned(),
            0 => format!("x.id = {}", self.hot_key),
            1..3 => format!("x.id = {first}"),
            3 => format!("x.id in ({first}, {second})"),
            4 => format!("x.id between {first} and {}", first + 3),
            _ => format!("x.id % 5 = {}", first % 5),
        }
    }

    /// Generates the condition that selects the rows of `x` to update or delete.
    fn target_condition(&mut self) -> Tree {
        if self.rng.percent(45) { self.key_condition().into() } else { self.value("bool", 2) }
    }

    fn condition(&mut self) -> Tree {
        if self.rng.percent(60) {
            tree![" where ", self.value("bool", 2)].optional()
        } else {
            Tree::empty()
        }
    }

    /// Generates the list after `SET`. It gives `id` a new value only if `changes_key` is set.
    fn assignments(&mut self, table: &Table, changes_key: bool) -> Tree {
        let count = self.rng.between(1, 2);
        let first = self.rng.below(table.columns.len());
        let chosen = (0..count.min(table.columns.len()))
            .map(|at| &table.columns[(first + at) % table.columns.len()]);
        let chosen: Vec<TableColumn> = chosen.cloned().collect();
        let assignment = |column: &TableColumn| {
            let value = match column.name.as_str() {
                "id" if !changes_key => "x.id".into(),
                // Negation keeps the set of possible keys small, and with it the table.
                "id" if self.is_stateful => "-x.id".into(),
                "id" => "x.id + 100".into(),
                _ if self.rng.percent(5) => "default".into(),
                _ => self.value(column.ty, 2),
            };
            tree![format!("{} = ", column.name), value]
        };
        Tree::list(", ", chosen.iter().map(assignment).collect())
    }

    /// Sometimes picks an integer column of `source` that is not its key, by which to join it.
    fn reference_in(&mut self, source: &Table) -> Option<String> {
        let columns = source.columns[1..].iter().filter(|column| column.ty == "int4");
        self.rng.choose(columns).filter(|_| self.rng.percent(40)).map(|column| column.name.clone())
    }

    fn update(&mut self, table: &Table) -> Tree {
        let tables = self.tables;
        let other = self.rng.percent(40).then(|| self.rng.pick(tables));
        // If several source rows can match, the new values must not depend on them.
        let reference = other.and_then(|other| self.reference_in(other));
        let mut sources = vec![table.source("x")];
        sources.extend(other.filter(|_| reference.is_none()).map(|other| other.source("y")));
        let (set, condition) = self.with_scope(sources, |generator| {
            (generator.assignments(table, true), generator.target_condition())
        });
        let from = other.map_or(Tree::empty(), |other| format!(" from {} as y", other.name).into());
        let key = reference.as_deref().unwrap_or("id");
        let join = other.map_or(String::new(), |_| format!("x.id = y.{key} and "));
        tree![format!("update {} as x set ", table.name), set, from, " where ", join, condition]
    }

    fn delete(&mut self, table: &Table) -> Tree {
        let tables = self.tables;
        let other = self.rng.percent(40).then(|| self.rng.pick(tables));
        let mut sources = vec![table.source("x")];
        sources.extend(other.map(|other| other.source("y")));
        let condition = self.with_scope(sources, Generator::target_condition);
        let using =
            other.map_or(Tree::empty(), |other| format!(" using {} as y", other.name).into());
        tree![format!("delete from {} as x", table.name), using, " where ", condition]
    }

    fn merge(&mut self, table: &Table) -> Tree {
        let tables = self.tables;
        let other = self.rng.pick(tables);
        let source = Source { has_key: false, ..other.source("y") };
        let both = vec![table.source("x"), source.clone()];
        let (set, matched, join) = self.with_scope(both, |generator| {
            // MERGE checks uniqueness after each row, so a new key may or may not be free yet.
            let changes_key = !generator.is_stateful;
            let join = match generator.rng.below(6) {
                0 => tree![" and ", generator.value("bool", 1)],
                1 => tree![" and ", generator.subquery_value("bool", 1)],
                _ => Tree::empty(),
            };
            (generator.assignments(table, changes_key), generator.value("bool", 1), join.optional())
        });
        let (missing, values) = self.with_scope(vec![source], |generator| {
            let values = table.columns[1..]
                .iter()
                .map(|column| tree![", ", generator.value(column.ty, 1)])
                .collect();
            (generator.value("bool", 1), Tree::Node(Role::Plain, values))
        });
        let matched = tree![" when matched and ", matched, " then update set ", set].optional();
        let deleted = if self.rng.percent(30) { " when matched then delete" } else { "" };
        let names: Vec<&str> = table.columns.iter().map(|column| column.name.as_str()).collect();
        let insert = format!(" then insert ({}) values (y.id", names.join(", "));
        let missing = tree![" when not matched and ", missing, insert, values, ")"].optional();
        let using = match self.rng.percent(30) {
            true => format!("(select * from {} as x where {})", other.name, self.key_condition()),
            false => other.name.clone(),
        };
        let start = format!("merge into {} as x using {using} as y on x.id = y.id", table.name);
        tree![start, join, matched, tree![deleted].optional(), missing]
    }
}
