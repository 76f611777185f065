//! Generation of the queries and DML of a program.

use super::builder::Builder;
use super::model::{Column, ObjectKind, Relation};
use super::{Comparison, Kind, Statement};
use crate::dml::Change;
use crate::schema::{STATEFUL_ID_MAX, Table};
use crate::tree;
use crate::tree::{Role, Tree};
use crate::types::{self, Type};

/// The maximum number of rows that one statement loads into a table that is not large.
const LOADED_ROWS_MAX: usize = 24;
/// The sizes of large tables. The server changes its methods at up to 1,000 rows.
const LARGE_SIZES: [usize; 3] = [70, 300, 1_100];
/// The types of primary keys, each with a value that is distinct for each integer `g`.
#[rustfmt::skip]
pub(super) const KEY_TYPES: [(Type, &str); 9] = [
    ("text", "'k' || g"), ("varchar", "'k' || g"), ("int8", "g + 100"), ("numeric", "g + 10.00"),
    ("float8", "g + 10.25"), ("uuid", "md5(g::text)::uuid"), ("bytea", "sha224(g::text::bytea)"),
    ("date", "date '2020-01-01' + g"), ("timestamptz", "to_timestamp(g)"),
];

impl Builder {
    /// Generates the statements of a `kind` of query or DML. Returns `None` if there is no suitable
    /// relation.
    pub fn read_or_write(&mut self, kind: Kind) -> Option<Vec<Statement>> {
        let statement = match kind {
            Kind::Query | Kind::WholeRows => self.query(kind),
            Kind::Scalar => self.scalar(),
            Kind::Lookup => self.lookup()?,
            Kind::LockingRead => self.locking_read()?,
            Kind::CallFunction => {
                let function = self.pick_object(ObjectKind::Function)?.name;
                let table = self.pick_table_name()?;
                Statement::new(
                    kind,
                    format!("select x.id, {function}(x.id::int4) from {table} as x"),
                )
            }
            Kind::CopyTo => {
                let format = *self.rng.pick(&["", " (format csv)"]);
                let text = format!("copy ({}) to stdout{format}", self.ordered_scan()?);
                Statement::new(kind, text).compared(Comparison::Ordered)
            }
            Kind::Cursor | Kind::HeldCursor => return self.cursor(kind),
            Kind::Refill => {
                let at = self.pick_table()?;
                self.load(kind, at)
            }
            Kind::Touch => {
                let (table, divisor) = (self.pick_table_name()?, self.rng.between(1, 4));
                Statement::new(kind, format!("update {table} set id = id where id % {divisor} = 0"))
            }
            Kind::Insert => self.change(kind, Change::Insert)?,
            Kind::Upsert => self.change(kind, Change::Upsert)?,
            Kind::Update => self.change(kind, Change::Update)?,
            Kind::Delete => self.change(kind, Change::Delete)?,
            Kind::Merge => self.change(kind, Change::Merge)?,
            Kind::ModifyingCte => self.change(kind, Change::InCte)?,
            Kind::CopyFrom => self.copy_from()?,
            Kind::ViewDml => {
                let at = self.pick_relation(|relation| relation.is_updatable_view)?;
                let changes = [Change::Insert, Change::Upsert, Change::Update, Change::Delete];
                let change = *self.rng.pick(&changes);
                self.change_relation(kind, change, at)?
            }
            _ => unreachable!("{kind:?} is not chosen as a query or DML"),
        };
        Some(vec![statement])
    }

    fn query(&mut self, kind: Kind) -> Statement {
        let tables: Vec<Table> = self.model.relations.iter().map(Relation::to_table).collect();
        let scans_max = if self.rng.percent(15) { 3 } else { 2 };
        let tree = self.bounded(&tables, scans_max, |generator| match kind {
            Kind::WholeRows => generator.whole_rows(),
            _ => generator.statement(),
        });
        Statement::from_tree(kind, tree)
    }

    /// Generates a query of one table in a shape that a key or an index can serve.
    fn lookup(&mut self) -> Option<Statement> {
        let at = self.pick_table()?;
        let table = self.model.relations[at].clone();
        let ordered = table.columns.iter().filter(|column| types::is_ordered(column.ty));
        let column = self.rng.choose(ordered)?;
        let name = &column.name;
        let value =
            if self.parameter == Some(column.ty) { "$1".into() } else { self.literal(column.ty) };
        let select = format!("select {} from {} as x", table.column_list(), table.name);
        let condition = match self.rng.below(8) {
            0..3 => self.key_condition(),
            3 | 4 => format!("{name} = {value}"),
            5 => format!("{name} >= {value} and id > 4"),
            6 => format!("id % 5 = 2 or {name} is null"),
            _ => {
                let direction = *self.rng.pick(&["", " desc"]);
                let text = format!("{select} order by {name}{direction}, id limit 4");
                return Some(Statement::new(Kind::Lookup, text).compared(Comparison::Ordered));
            }
        };
        Some(Statement::new(Kind::Lookup, format!("{select} where {condition}")))
    }

    fn locking_read(&mut self) -> Option<Statement> {
        const LOCKS: [&str; 4] = ["update", "share", "no key update", "key share"];
        let (table, condition) = (self.pick_table_name()?, self.key_condition());
        // `SKIP LOCKED` is left out, because a lost session can hold its locks for a while.
        let lock = *self.rng.pick(&LOCKS);
        let text = format!("select id from {table} as x where {condition} order by id for {lock}");
        Some(Statement::new(Kind::LockingRead, text).compared(Comparison::Ordered))
    }

    /// Generates a condition on the key of the table `x`.
    pub fn key_condition(&mut self) -> String {
        self.bounded(&[], 0, |generator| generator.key_condition().into()).to_string()
    }

    /// Generates a query that returns all rows of a table in the order of its key.
    fn ordered_scan(&mut self) -> Option<String> {
        let at = self.pick_table()?;
        let (table, direction) = (&self.model.relations[at], *self.rng.pick(&["", " desc"]));
        Some(format!("select {} from {} order by id{direction}", table.column_list(), table.name))
    }

    /// Generates the statements that open, read and close a cursor. They are consecutive, because
    /// rolling back to a savepoint does not restore a cursor's position.
    fn cursor(&mut self, kind: Kind) -> Option<Vec<Statement>> {
        let hold = if kind == Kind::HeldCursor { " with hold" } else { "" };
        let declare = format!("declare scan cursor{hold} for {}", self.ordered_scan()?);
        let fetch = |text: String| Statement::new(kind, text).compared(Comparison::Ordered);
        let mut statements = vec![Statement::new(kind, declare)];
        statements.push(fetch(format!("fetch forward {} from scan", self.rng.between(1, 6))));
        // The cursor must not see a change that follows its declaration.
        if kind == Kind::Cursor && self.sometimes(Kind::Update, 40) {
            statements.extend(self.change(Kind::Update, Change::Update));
        }
        statements.push(fetch("fetch all from scan".to_owned()));
        statements.push(Statement::new(kind, "close scan"));
        Some(statements)
    }

    fn change(&mut self, kind: Kind, change: Change) -> Option<Statement> {
        // MERGE checks uniqueness after each row, so its success can depend on the order of rows.
        let is_safe = |table: &Relation| change != Change::Merge || !table.has_other_unique_key;
        let at = self.pick_relation(|table| table.is_table() && is_safe(table))?;
        self.change_relation(kind, change, at)
    }

    /// Generates a `change` of the relation at index `at`. Returns `None` if all tables are large.
    fn change_relation(&mut self, kind: Kind, change: Change, at: usize) -> Option<Statement> {
        let target = self.model.relations[at].to_table();
        let small =
            self.model.relations.iter().filter(|table| table.is_table() && !table.is_large());
        let tables: Vec<Table> = small.map(Relation::to_table).collect();
        if tables.is_empty() {
            return None;
        }
        let tree = self.bounded(&tables, 1, |generator| generator.change(change, &target));
        Some(Statement::from_tree(kind, tree))
    }

    fn copy_from(&mut self) -> Option<Statement> {
        let at = self.pick_table()?;
        let table = self.model.relations[at].clone();
        let first = self.rng.between(LOADED_ROWS_MAX / 2, STATEFUL_ID_MAX - 4);
        let mut data = String::new();
        for id in first..first + self.rng.between(1, 4) {
            data.push_str(&id.to_string());
            for column in &table.columns[1..] {
                data.push(',');
                if column.is_required || !column.is_distinct && self.rng.percent(85) {
                    let value = self.rng.pick(types::plain_values(column.ty));
                    data.push_str(&format!("\"{}\"", value.replace('"', "\"\"")));
                }
            }
            data.push('\n');
        }
        let text = format!("copy {} ({}) from stdin (format csv)", table.name, table.column_list());
        Some(Statement { copy_data: Some(data), ..Statement::new(Kind::CopyFrom, text) })
    }

    /// Generates an `INSERT` of the missing rows with small keys into the table at index `at`. The
    /// rows satisfy the constraints with which tables are created.
    pub fn load(&mut self, kind: Kind, at: usize) -> Statement {
        let rows = if self.model.relations[at].is_large() {
            *self.rng.pick(&LARGE_SIZES)
        } else {
            self.rng.between(6, LOADED_ROWS_MAX)
        };
        self.load_rows(kind, at, rows)
    }

    /// Generates a [load](Builder::load) of the keys from 1 to `rows`.
    pub fn load_rows(&mut self, kind: Kind, at: usize, rows: usize) -> Statement {
        let table = self.model.relations[at].clone();
        let value = |column: &Column| {
            let value = Tree::from(self.loaded_value(&table, column));
            tree![", ", value.with_role(Role::Value(column.ty))]
        };
        let values = Tree::Node(Role::Plain, table.columns[1..].iter().map(value).collect());
        let insert = format!("insert into {} ({}) select g", table.name, table.column_list());
        let conflict = match kind {
            Kind::Refill if table.has_deferrable_key => " on conflict (id) do nothing",
            Kind::Refill => " on conflict do nothing",
            _ => "",
        };
        let from = format!(" from generate_series(1, {rows}) as g{conflict}");
        Statement::from_tree(kind, tree![insert, values, from])
    }

    /// Generates the value of `column` of `table` in the row whose key is `g`.
    fn loaded_value(&mut self, table: &Relation, column: &Column) -> String {
        let distinct =
            KEY_TYPES.iter().find(|key| key.0 == column.ty).map_or("g + 10", |key| key.1);
        match (&column.parent, column.ty) {
            (Some(parent), _) if *parent == table.name => "nullif(g / 2, 0)".to_owned(),
            (Some(parent), _) if column.is_key => {
                // The model lacks the ledger while a write is generated.
                let found = self.model.relations.iter().find(|other| other.name == *parent);
                let part = found.and_then(|other| other.part.as_ref());
                let part = part.map_or(format!("null::{}", column.ty), |part| part.name.clone());
                format!("(select {part} from {parent} where id >= g % 9 order by id limit 1)")
            }
            (Some(parent), _) => format!("(select min(id) from {parent} where id >= g % 9)"),
            // One row has an ordinary value, so that lookups by the primary key can find it.
            (None, ty) if column.is_distinct && column.is_key => {
                format!("case g when 2 then {} else {distinct} end", self.literal(ty))
            }
            (None, _) if column.is_distinct => distinct.to_owned(),
            (None, ty) => {
                let (first, second) = (self.literal(ty), self.literal(ty));
                let last = if column.is_required || self.rng.percent(40) {
                    format!(" else {}", self.literal(ty))
                } else {
                    String::new()
                };
                let period = self.rng.between(3, 4);
                format!("case g % {period} when 0 then {first} when 1 then {second}{last} end")
            }
        }
    }

    /// Generates an ordinary constant of type `ty` that is not NULL.
    pub fn literal(&mut self, ty: Type) -> String {
        let value = self.rng.pick(types::plain_values(ty));
        if ty == "int4" { (*value).to_owned() } else { format!("'{value}'::{ty}") }
    }
}
