//! Generation of the DDL for views, types, schemas, sequences, functions and comments.

use super::Kind;
use super::Statement;
use super::builder::Builder;
use super::model::{Column, Object, ObjectKind, Relation, RelationKind, words};
use crate::schema::Table;
use crate::tree::Tree;
use crate::types::{self, Type};

/// The maximum number of relations, which keeps queries on the tables that change.
const RELATIONS_MAX: usize = 9;

impl Builder {
    /// Generates a statement of a `kind` of DDL that concerns no single table. Returns `None` if
    /// there is no suitable object.
    pub fn schema_object(&mut self, kind: Kind) -> Option<String> {
        match kind {
            Kind::CreateTableAs => self.derived_relation(RelationKind::Snapshot),
            Kind::CreateView => self.derived_relation(RelationKind::View),
            Kind::MaterializedView => self.derived_relation(RelationKind::MaterializedView),
            Kind::ReplaceView => {
                let at = self.pick_relation(|view| view.projection.is_some())?;
                let (view, divisor) = (&self.model.relations[at], self.rng.between(2, 5));
                let (name, projection) = (&view.name, view.projection.as_ref()?);
                Some(format!(
                    "create or replace view {name} as {projection} where x.id % {divisor} > 0"
                ))
            }
            Kind::DropView => {
                let kinds = [RelationKind::View, RelationKind::MaterializedView];
                let at = self.pick_relation(|view| kinds.contains(&view.kind))?;
                let view = self.model.relations[at].clone();
                self.model.remove(&view.name);
                Some(format!("drop {} {} cascade", keyword(view.kind), view.name))
            }
            Kind::Refresh => {
                let at = self.pick_relation(|view| view.kind == RelationKind::MaterializedView)?;
                Some(format!("refresh materialized view {}", self.model.relations[at].name))
            }
            Kind::Enum => self.enum_ddl(),
            Kind::Domain => self.domain_ddl(),
            Kind::Collation => Some(match self.rng.percent(50) {
                true => "create collation if not exists copied from nocase".to_owned(),
                false => "drop collation if exists copied".to_owned(),
            }),
            Kind::Schema => self.schema_ddl(),
            Kind::Sequence => Some(self.sequence_ddl()),
            Kind::Function => self.function_ddl(),
            Kind::Comment => {
                let (table, number) = (self.pick_table_name()?, self.rng.below(100));
                Some(match self.rng.percent(50) {
                    true => format!("comment on table {table} is 'note {number}'"),
                    false => format!("comment on column {table}.id is 'note {number}'"),
                })
            }
            _ => unreachable!("{kind:?} is DDL on a table"),
        }
    }

    /// Generates a view, materialized view or table that is defined by a query. The query returns
    /// no more rows than its source, so that nested views stay small.
    fn derived_relation(&mut self, kind: RelationKind) -> Option<String> {
        if self.model.relations.len() >= RELATIONS_MAX {
            return None;
        }
        let at = self.pick_relation(|_| true)?;
        let source = self.model.relations[at].clone();
        let ordered = source.columns.iter().filter(|column| types::is_ordered(column.ty));
        let (key, column) = (&source.columns[0], self.rng.choose(ordered)?);
        let (is_grouped, is_plain) = (self.rng.percent(25), self.rng.percent(45));
        let (from, id) = (&source.name, &key.name);
        let (projection, rest, ty) = if is_grouped {
            let select = format!("select x.{id} % 3 as a1, count(*) as a2 from {from} as x");
            (select, " group by 1".to_owned(), "int8")
        } else {
            let value = match is_plain {
                true => format!("x.{}", column.name),
                // PostgreSQL would give a table the modifier of the simplified expression.
                false => format!("({})::{}", self.expression_over(&source, column.ty), column.ty),
            };
            let select = format!("select x.{id} as a1, {value} as a2 from {from} as x");
            let condition = self.rng.percent(50).then(|| self.expression_over(&source, "bool"));
            (select, condition.map_or(String::new(), |c| format!(" where {c}")), column.ty)
        };
        let query = format!("{projection}{rest}");
        let prefix = match kind {
            RelationKind::View => "view",
            RelationKind::MaterializedView => "mat",
            RelationKind::Table | RelationKind::Snapshot => "snap",
        };
        let name = self.model.fresh_name(prefix);
        let columns = vec![Column::new("a1".into(), key.ty), Column::new("a2".into(), ty)];
        let mut relation = Relation::new(name.clone(), kind, columns);
        if kind != RelationKind::Snapshot {
            let names = source.columns.iter().map(|column| column.name.clone());
            let used = names.filter(|name| words(&query).any(|word| word == name));
            relation.uses = used.chain([from.clone()]).collect();
        }
        let is_over_table = kind == RelationKind::View && source.is_table() && !is_grouped;
        relation.properties = source.properties.clone();
        relation.projection = is_over_table.then_some(projection);
        self.model.relations.push(relation);
        Some(format!("create {} {name} as {query}", keyword(kind)))
    }

    /// Generates a view of all columns and some rows of a table, through which DML can change it.
    pub fn updatable_view(&mut self) -> Option<Vec<Statement>> {
        let at = self.pick_table()?;
        let (table, name) = (self.model.relations[at].clone(), self.model.fresh_name("via"));
        let mut view = Relation::new(name.clone(), RelationKind::View, table.columns.clone());
        let columns = table.columns.iter().map(|column| column.name.clone());
        view.uses = columns.chain([table.name.clone()]).collect();
        (view.is_updatable_view, view.properties) = (true, table.properties.clone());
        view.properties.insert(Kind::UpdatableView);
        self.model.relations.push(view);
        let mut options = *self.rng.pick(&["", "", " with (security_barrier)"]);
        // Policies apply only with security_invoker, because the view's owner bypasses them.
        if self.rng.percent(if table.properties.contains(&Kind::Policy) { 90 } else { 10 }) {
            options = " with (security_invoker)";
        }
        let check = *self.rng.pick(&["", "", " with check option"]);
        let select = format!("select {} from {}", table.column_list(), table.name);
        let create = format!("create view {name}{options} as {select} where id % 3 <> 0{check}");
        let grant = self.rng.percent(70).then(|| format!("grant all on {name} to public"));
        let texts = [create].into_iter().chain(grant);
        Some(texts.map(|text| Statement::new(Kind::UpdatableView, text)).collect())
    }

    /// Generates an expression of type `ty`, without subqueries, over `source` under the alias `x`.
    pub fn expression_over(&mut self, source: &Relation, ty: Type) -> Tree {
        // A view of a whole row would also show the serial columns that are added later.
        let tables = [Table { has_whole_row: false, ..source.to_table() }];
        self.bounded(&tables, 0, |generator| {
            generator.with_scope(vec![tables[0].source("x")], |generator| generator.value(ty, 1))
        })
    }

    /// Picks an object of `kind` to change, or returns `None` if a new one should be created.
    fn existing(&mut self, kind: ObjectKind) -> Option<Object> {
        self.pick_object(kind).filter(|_| self.rng.percent(80))
    }

    /// Generates the addition of a column of the type `user_type`, with the given `default`, to a
    /// table. Expressions do not read the column.
    fn use_type(&mut self, user_type: &str, default: &str) -> Option<String> {
        let table = self.pick_table_name()?;
        let column = self.model.add_object(ObjectKind::HiddenColumn, "typed", Some(&table));
        let object = self.model.objects.iter_mut().find(|object| object.name == user_type)?;
        object.table = Some(table.clone());
        Some(format!("alter table {table} add column {column} {user_type} default {default}"))
    }

    /// Generates the addition of a label to `mood`, or the renaming of an added one. Only arguments
    /// use these labels, because PostgreSQL keeps a renamed constant in its cached plans.
    pub fn change_labels(&mut self) -> String {
        let old = self.pick_object(ObjectKind::Label).filter(|_| self.rng.percent(40));
        let label = self.model.add_object(ObjectKind::Label, "label", None);
        let Some(Object { name: old, .. }) = old else {
            return format!("alter type mood add value '{label}' before 'ok'");
        };
        self.model.remove(&old);
        format!("alter type mood rename value '{old}' to '{label}'")
    }

    fn enum_ddl(&mut self) -> Option<String> {
        if self.rng.percent(40) {
            return Some(self.change_labels());
        }
        let Some(Object { name, table, .. }) = self.existing(ObjectKind::Enum) else {
            let name = self.model.add_object(ObjectKind::Enum, "color", None);
            return Some(format!("create type {name} as enum ('red', 'green')"));
        };
        let label = self.model.fresh_name("label");
        match self.rng.below(6) {
            0 | 1 if table.is_none() => self.use_type(&name, "'green'"),
            2 if table.is_none() => {
                self.model.remove(&name);
                Some(format!("drop type {name}"))
            }
            _ => Some(format!("alter type {name} add value '{label}' after 'red'")),
        }
    }

    /// Generates statements that rename an attribute of `pair` and restore its name, or that change
    /// the attributes of a new type. Those of `pair` cannot be dropped while an index uses it.
    pub fn composite_ddl(&mut self) -> Vec<Statement> {
        let texts = if self.rng.percent(50) {
            vec![
                "alter type pair rename attribute s to label".to_owned(),
                "select to_jsonb('(1,a)'::pair)".to_owned(),
                "alter type pair rename attribute label to s".to_owned(),
            ]
        } else {
            let name = self.model.fresh_name("shape");
            vec![
                format!("create type {name} as (n int4, p pair)"),
                format!("alter type {name} add attribute m mood, drop attribute n"),
                format!("select to_jsonb('(,ok)'::{name})"),
            ]
        };
        let mut statements: Vec<Statement> =
            texts.into_iter().map(|text| Statement::new(Kind::Composite, text)).collect();
        if self.allows(Kind::Repeat) {
            statements.splice(2..2, self.repeat().unwrap_or_default());
        }
        statements
    }

    fn domain_ddl(&mut self) -> Option<String> {
        let Some(Object { name, table, .. }) = self.existing(ObjectKind::Domain) else {
            let name = self.model.add_object(ObjectKind::Domain, "amount", None);
            return Some(format!("create domain {name} as int4 check (value >= 0)"));
        };
        let (rule, number) = (self.model.fresh_name("rule"), self.rng.between(10, 99));
        match self.rng.below(6) {
            0 | 1 if table.is_none() => self.use_type(&name, "3"),
            2 if table.is_none() => {
                self.model.remove(&name);
                Some(format!("drop domain {name}"))
            }
            3 => Some(format!("alter domain {name} set default {number}")),
            _ => {
                Some(format!("alter domain {name} add constraint {rule} check (value < {number})"))
            }
        }
    }

    fn schema_ddl(&mut self) -> Option<String> {
        let Some(schema) = self.existing(ObjectKind::Schema).filter(|_| self.rng.percent(50))
        else {
            let name = self.model.add_object(ObjectKind::Schema, "app_schema", None);
            return Some(format!("create schema {name}"));
        };
        let prefix = format!("{}.", schema.name);
        let names = self.model.relations.iter().map(|relation| relation.name.clone());
        let tables: Vec<String> = names.filter(|name| name.starts_with(&prefix)).collect();
        if tables.len() == self.model.table_count() {
            return None;
        }
        tables.iter().chain([&schema.name]).for_each(|name| self.model.remove(name));
        Some(format!("drop schema {} cascade", schema.name))
    }

    fn sequence_ddl(&mut self) -> String {
        let step = self.rng.between(1, 3);
        let Some(Object { name, .. }) = self.existing(ObjectKind::Sequence) else {
            let name = self.model.add_object(ObjectKind::Sequence, "seq", None);
            return format!("create sequence {name} increment by {step}");
        };
        match self.rng.below(5) {
            0 => {
                self.model.remove(&name);
                format!("drop sequence {name}")
            }
            1 => {
                self.model.remove(&name);
                let new = self.model.add_object(ObjectKind::Sequence, "seq", None);
                format!("alter sequence {name} rename to {new}")
            }
            2 => format!("alter sequence {name} restart with {}", step * 100),
            _ => format!("alter sequence {name} increment by {step}"),
        }
    }

    fn function_ddl(&mut self) -> Option<String> {
        let old = self.existing(ObjectKind::Function).map(|function| function.name);
        if let Some(name) = &old {
            self.model.remove(name);
            if self.rng.percent(30) {
                return Some(format!("drop function {name}(int4)"));
            }
        }
        let table = self.pick_table_name().filter(|_| self.rng.percent(50));
        let number = self.rng.between(2, 9);
        let definition = match &table {
            Some(table) => {
                format!("stable as 'select count(*)::int4 from {table} where id < n + {number}'")
            }
            None => format!("immutable as 'select n % {number}'"),
        };
        let name = old.unwrap_or_else(|| self.model.fresh_name("func"));
        self.model.objects.push(Object { kind: ObjectKind::Function, name: name.clone(), table });
        let signature = format!("{name}(n int4) returns int4");
        Some(format!("create or replace function {signature} language sql {definition}"))
    }
}

/// Returns the words that name a `kind` of relation in `CREATE` and `DROP`.
fn keyword(kind: RelationKind) -> &'static str {
    match kind {
        RelationKind::Table | RelationKind::Snapshot => "table",
        RelationKind::View => "view",
        RelationKind::MaterializedView => "materialized view",
    }
}
