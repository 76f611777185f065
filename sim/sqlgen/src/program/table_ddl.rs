//! Generation of the DDL for tables, columns, constraints and indexes.

use super::builder::Builder;
use super::model::{Column, ObjectKind, PrimaryKey, Relation, RelationKind, split_name};
use super::reads_and_writes::KEY_TYPES;
use super::request::REDISTRIBUTIONS;
use super::{Kind, SERIAL_PREFIX, Statement};
use crate::schema::{COLD_ENGINE, DOMAIN};
use crate::types::{self, TYPES, Type};

const TABLES_MAX: usize = 5;
const COLUMNS_MAX: usize = 8;
const DEFERRED: &str = " deferrable initially deferred";

/// A change of a column's type that succeeds for all values.
struct Conversion {
    /// The old type, or `None` for any.
    from: Option<Type>,
    to: Type,
    /// The text after `TYPE`, in which `{}` stands for the column.
    clause: &'static str,
    /// Whether defaults, constraints and index expressions are also valid for the new type.
    keeps_rules: bool,
    /// Whether distinct values stay distinct.
    is_injective: bool,
}

#[rustfmt::skip]
const CONVERSIONS: &[Conversion] = &[
    Conversion { from: Some("int2"), to: "int4", clause: "int4", keeps_rules: true, is_injective: true },
    Conversion { from: Some("int4"), to: "int8", clause: "int8", keeps_rules: true, is_injective: true },
    Conversion { from: Some("int4"), to: "numeric", clause: "numeric(12,2)", keeps_rules: false, is_injective: true },
    Conversion { from: Some("varchar"), to: "text", clause: "text using {}::text", keeps_rules: true, is_injective: true },
    Conversion { from: Some("text"), to: "varchar", clause: "varchar", keeps_rules: true, is_injective: true },
    Conversion { from: Some("text"), to: "text", clause: "text collate \"en-x-icu\"", keeps_rules: true, is_injective: true },
    Conversion { from: Some("text"), to: "int4", clause: "int4 using length({})", keeps_rules: false, is_injective: false },
    Conversion { from: Some("date"), to: "timestamptz", clause: "timestamptz", keeps_rules: true, is_injective: true },
    Conversion { from: Some("timestamp"), to: "timestamptz", clause: "timestamptz", keeps_rules: true, is_injective: true },
    Conversion { from: Some("timestamptz"), to: "timestamp", clause: "timestamp", keeps_rules: true, is_injective: true },
    Conversion { from: None, to: "text", clause: "text using {}::text", keeps_rules: false, is_injective: true },
];

/// Conditions on the key, each followed by others that imply it.
const PREDICATES: [&[&str]; 3] = [
    &["id in (1, 2, 3, 5, 8)", "id = any (array[1, 2, 3, 5, 8])", "id = 3", "id = 1 or id = 2"],
    &["id > 3", "3 < id", "not id <= 3", "(id > 3) = true", "id between 5 and 40"],
    &["id % 2 = 0", "0 = id % 2", "id % 2 = 0 and id > 1", "(id % 2 = 0) <> false"],
];

/// The ways to partition a table, each with the bounds of one partition and of the other rows.
const STRATEGIES: [(&str, &str, &str); 3] = [
    ("range", "from (-3) to (9)", "default"),
    ("list", "in (1, 2, -3, 5, 8, 30)", "default"),
    ("hash", "with (modulus 2, remainder 0)", "for values with (modulus 2, remainder 1)"),
];

const REFERENTIAL_ACTIONS: [&str; 7] = [
    " on delete cascade",
    " on delete cascade on update cascade",
    " on delete set null",
    " on delete set null on update set null",
    " on delete set default",
    " on delete restrict",
    " on update cascade",
];

impl Builder {
    /// Generates the statements of a `kind` of DDL. Returns `None` if there is no suitable object.
    pub fn ddl(&mut self, kind: Kind) -> Option<Vec<Statement>> {
        let text = match kind {
            Kind::CreateTable => {
                return (self.model.table_count() < TABLES_MAX).then(|| self.create_table());
            }
            Kind::DropTable => self.drop_table()?,
            Kind::DropRestricted => {
                let table = self.pick_table_name().filter(|t| self.model.is_used_by_view(t))?;
                format!("drop table {table} restrict")
            }
            Kind::RenameTable => {
                let (old, new) = (self.pick_table_name()?, self.model.fresh_name("tab"));
                self.model.rename(&old, &format!("{}{new}", split_name(&old).0));
                format!("alter table {old} rename to {new}")
            }
            Kind::SetSchema => {
                let schema = self.pick_object(ObjectKind::Schema)?.name;
                let old = self.pick_table_name().filter(|name| !name.contains('.'))?;
                self.model.rename(&old, &format!("{schema}.{old}"));
                format!("alter table {old} set schema {schema}")
            }
            Kind::Truncate => return self.truncate(),
            Kind::UpdatableView => return self.updatable_view(),
            Kind::Composite => return Some(self.composite_ddl()),
            Kind::CreateIndex | Kind::UniqueIndex | Kind::ExpressionIndex | Kind::PartialIndex => {
                self.create_index(kind)?
            }
            Kind::ArbiterIndex => self.create_arbiter_index()?,
            Kind::InvertedIndex => self.create_inverted_index()?,
            Kind::DropIndex | Kind::RenameIndex => self.change_index(kind)?,
            Kind::ValidateConstraint | Kind::DropConstraint => self.change_constraint(kind)?,
            Kind::CreateTableAs
            | Kind::CreateView
            | Kind::ReplaceView
            | Kind::DropView
            | Kind::MaterializedView
            | Kind::Refresh
            | Kind::Enum
            | Kind::Domain
            | Kind::Collation
            | Kind::Schema
            | Kind::Sequence
            | Kind::Function
            | Kind::Comment => self.schema_object(kind)?,
            _ => {
                let table = self.pick_table_name()?;
                let excludes_partitions = matches!(
                    kind,
                    Kind::AddSerialColumn | Kind::AddUniqueColumn | Kind::Redistribute
                );
                if excludes_partitions && self.table_mut(&table).is_partitioned() {
                    return None;
                }
                let text = format!("alter table {table} {}", self.alter_action(kind, &table)?);
                let set_engine = self.set_engine(&table);
                return Some(set_engine.into_iter().chain([Statement::new(kind, text)]).collect());
            }
        };
        Some(vec![Statement::new(kind, text)])
    }

    /// Sometimes generates a statement that moves `table` to an engine.
    fn set_engine(&mut self, table: &str) -> Option<Statement> {
        let method = if self.sometimes(Kind::ColdTable, 60) { "vinyl" } else { "heap" };
        let text = format!("alter table {table} set access method {method}");
        if !self.sometimes(Kind::SetEngine, 25) || self.table_mut(table).is_partitioned() {
            return None;
        }
        let properties = &mut self.table_mut(table).properties;
        properties.remove(&Kind::ColdTable);
        properties.extend((method == "vinyl").then_some(Kind::ColdTable));
        Some(Statement::new(Kind::SetEngine, text))
    }

    /// Returns the model of the table called `name`, which must exist.
    pub fn table_mut(&mut self, name: &str) -> &mut Relation {
        let mut relations = self.model.relations.iter_mut();
        relations.find(|relation| relation.name == name).expect("the table is in the model")
    }

    /// Generates a `CREATE TABLE` with its surroundings, and usually the `INSERT` that loads it.
    pub fn create_table(&mut self) -> Vec<Statement> {
        let schema = self.pick_object(ObjectKind::Schema).filter(|_| self.rng.percent(50));
        let prefix = schema.map_or(String::new(), |schema| format!("{}.", schema.name));
        let name = format!("{prefix}{}", self.model.fresh_name("tab"));
        let id = Column { is_key: true, is_required: true, ..Column::new("id".into(), "int4") };
        let (at, mut table) = (
            self.model.relations.len(),
            Relation::new(name.clone(), RelationKind::Table, vec![id]),
        );
        for (kind, chance) in [(Kind::Partitions, 25), (Kind::ColdTable, 60), (Kind::LargeTable, 8)]
        {
            table.properties.extend(self.sometimes(kind, chance).then_some(kind));
        }
        let is_partitioned = table.is_partitioned();
        // The type of a partition key cannot change.
        table.columns[0].is_constrained = is_partitioned;
        let engine = if table.properties.contains(&Kind::ColdTable) { COLD_ENGINE } else { "" };
        let mut parts = vec!["id int4 not null".to_owned()];
        self.model.relations.push(table);
        for _ in 0..self.rng.between(1, 4) {
            parts.push(self.new_column(&name, true));
        }
        if self.sometimes(Kind::ForeignKey, 50) {
            parts.extend(self.referencing_columns(&name).unwrap_or_default());
        }
        if self.sometimes(Kind::AddSerialColumn, 15) && !is_partitioned {
            parts.push(self.serial_column(&name));
        }
        let (keys, distribution) = self.keys_and_distribution(&name);
        let (strategy, bound, rest) = *self.rng.pick(&STRATEGIES);
        let storage =
            if is_partitioned { format!(" partition by {strategy} (id)") } else { engine.into() };
        let text =
            format!("create table {name} ({}, {keys}){storage}{distribution}", parts.join(", "));
        let mut statements = vec![Statement::new(Kind::CreateTable, text)];
        if is_partitioned {
            // Moving the column `id` would drop a check that names it.
            let may_move_id = !parts.iter().any(|part| part.contains(" or id < "));
            let layout = Some(Kind::AttachedPartition)
                .filter(|kind| may_move_id && self.sometimes(*kind, 50));
            self.table_mut(&name).properties.extend(layout);
            let facts = [strategy, layout.map_or("", Kind::name)];
            let bindings = vec![
                ("TABLE", name.clone().into()),
                ("NEW", self.model.fresh_name("").into()),
                ("NUMBER", self.rng.between(1, 12).to_string().into()),
                ("ENGINE", engine.into()),
                ("BOUND", bound.into()),
                ("REST", rest.into()),
            ];
            let partitions = self.expand(Kind::Partitions, &facts, &bindings).into_iter();
            statements.extend(partitions.map(|tree| Statement::from_tree(Kind::CreateTable, tree)));
        }
        let load = self.sometimes(Kind::Load, 95).then(|| self.load(Kind::Load, at));
        let surroundings = self.surroundings(&name);
        // Statistics need rows, but PostgreSQL cannot alter a table that has checks pending.
        let (after, before): (Vec<_>, Vec<_>) = surroundings.into_iter().partition(|statement| {
            statement.kind == Kind::Analyze || statement.kind == Kind::UniqueIndex
        });
        statements.into_iter().chain(before).chain(load).chain(after).collect()
    }

    /// Generates the constraints that make `id` unique in the new table `name`, and its
    /// distribution clause, which may be empty.
    fn keys_and_distribution(&mut self, name: &str) -> (String, String) {
        let is_explicit = self.sometimes(Kind::Distribution, 75);
        let (may_be_keyless, may_be_global) =
            (self.allows(Kind::Keyless), self.allows(Kind::GlobalTable));
        let (choice, fresh) = (self.rng.below(10), self.model.fresh_name(""));
        if is_explicit && (2..5).contains(&choice) {
            return self.keys_with_part(name, format!("col{fresh}"));
        }
        let table = self.table_mut(name);
        match choice {
            0 | 1 if may_be_keyless => {
                table.has_unique_id = true;
                table.properties.insert(Kind::Keyless);
                (format!("constraint keyless{fresh} unique (id)"), String::new())
            }
            _ => {
                table.primary_key = PrimaryKey::Named(format!("pk{fresh}"));
                let is_global = is_explicit && may_be_global && (5..7).contains(&choice);
                table.properties.extend(is_global.then_some(Kind::GlobalTable));
                let distribution = if is_global { " distributed globally" } else { "" };
                (format!("constraint pk{fresh} primary key (id)"), distribution.to_owned())
            }
        }
    }

    /// Adds the column `part` to the new table `name`, as a distribution column, the whole primary
    /// key or a part of it. Returns as [`Builder::keys_and_distribution`] does.
    fn keys_with_part(&mut self, name: &str, part: String) -> (String, String) {
        let (key_type, _) = *self.rng.pick(&KEY_TYPES);
        let ty = *self.rng.pick(&["text", key_type, key_type]);
        let ty = if self.sometimes(Kind::TypedKey, 60) { ty } else { "int4" };
        // The primary key of a partitioned table must include the partition key.
        let is_distinct = self.rng.percent(35) && !self.table_mut(name).is_partitioned();
        let (keys, distribution) = match self.rng.below(5) {
            _ if is_distinct => ("primary key ($), unique (id), unique ($, id)", "$"),
            0 | 1 => ("primary key (id), unique ($, id)", "$"),
            _ => ("primary key ($, id), unique (id)", *self.rng.pick(&["$", "id, $", "$, id"])),
        };
        let declared = self.rng.pick(types::find(ty).expect("the type is known").columns);
        let definition = format!("{part} {declared} not null default {}", self.literal(ty));
        let (keys, distribution) = (keys.replace('$', &part), distribution.replace('$', &part));
        let (table, column) = (self.table_mut(name), Column::new(part, ty));
        table.part = Some(Column { is_key: true, is_required: true, is_distinct, ..column });
        table.columns.extend(table.part.clone());
        table.primary_key = PrimaryKey::Fixed;
        table.has_other_unique_key |= is_distinct;
        table.properties.insert(Kind::Distribution);
        (format!("{definition}, {keys}"), format!(" distributed by ({distribution})"))
    }

    /// Generates a `UNIQUE` constraint of `table` with its options. `columns` is the parenthesized
    /// key after a space, or empty in the definition of a column.
    fn unique_constraint(&mut self, table: &str, columns: &str) -> String {
        let nulls =
            if self.sometimes(Kind::NullsNotDistinct, 25) { " nulls not distinct" } else { "" };
        let mut text = format!("unique{nulls}{columns}");
        if self.sometimes(Kind::DeferredKey, 30) {
            (self.model.has_deferred_keys, self.table_mut(table).has_deferrable_key) = (true, true);
            text.push_str(self.rng.pick::<&str>(&[" deferrable", DEFERRED]));
        }
        text
    }

    /// Adds a column to the model of `table`, and returns its definition. Unless the table
    /// `is_new`, the definition is valid for any existing rows.
    fn new_column(&mut self, table: &str, is_new: bool) -> String {
        let common = ["int4", "int4", "text", "text", "timestamp", "timestamptz", "mood"];
        // Most tables have a second integer column, by which they can be joined and grouped.
        let is_second = self.table_mut(table).columns.len() == 1 && self.rng.percent(70);
        let common = if is_second { &common[..1] } else { &common };
        let info = match is_second || self.rng.percent(55) {
            true => types::find(self.rng.pick::<Type>(common)).expect("the type is known"),
            false => self.rng.pick(TYPES),
        };
        let mut column = Column::new(self.model.fresh_name("col"), info.name);
        let mut text = format!("{} {}", column.name, self.rng.pick(info.columns));
        column.has_domain = text.ends_with(DOMAIN);
        column.is_distinct = ["int4", "text"].contains(&column.ty) && self.rng.percent(35);
        match self.rng.below(10) {
            0..5 if column.is_distinct && is_new && !self.table_mut(table).is_partitioned() => {
                self.table_mut(table).has_other_unique_key = true;
                text = format!("{text} {}", self.unique_constraint(table, ""));
                let target = (!text.contains("deferrable")).then(|| format!("({})", column.name));
                self.table_mut(table).conflict_targets.extend(target);
            }
            _ if column.is_distinct => {}
            0..4 => {
                (column.is_constrained, column.is_required) = (true, self.rng.percent(35));
                let required = if column.is_required { " not null" } else { "" };
                text.push_str(&format!("{required} default {}", self.literal(column.ty)));
            }
            4 if is_new || column.ty == "int4" => {
                column.is_constrained = true;
                text.push_str(&format!(" check ({})", lenient_condition(&column)));
            }
            _ => {}
        }
        self.table_mut(table).columns.push(column);
        text
    }

    /// Adds the one or two columns of a foreign key to the model of `table`, and returns the
    /// definitions of the columns and of the key.
    fn referencing_columns(&mut self, table: &str) -> Option<Vec<String>> {
        let (parent, clause) = self.references(table)?;
        let part = self.table_mut(&parent).part.clone().filter(|_| parent != table);
        let (name, parent) = (self.model.fresh_name("col"), Some(parent));
        let column = Column { is_constrained: true, parent, ..Column::new(name.clone(), "int4") };
        self.table_mut(table).columns.push(column.clone());
        let Some(part) = part.filter(|_| self.sometimes(Kind::CompositeReference, 80)) else {
            return Some(vec![format!("{name} int4 {clause}")]);
        };
        let (first, ty) = (self.model.fresh_name("col"), part.ty);
        let key = format!("({}, id) match {}", part.name, self.rng.pick(&["simple", "full"]));
        let key = format!("foreign key ({first}, {name}) {}", clause.replace("(id)", &key));
        let parts = vec![format!("{name} int4"), format!("{first} {ty}"), key];
        self.table_mut(table).columns.push(Column { name: first, ty, is_key: true, ..column });
        Some(parts)
    }

    /// Picks a parent for `table`, and returns its name and a `REFERENCES` clause. Returns `None`
    /// if there is none, or if the table may have a foreign key already.
    fn references(&mut self, table: &str) -> Option<(String, String)> {
        if !self.allows(Kind::ForeignKey) || self.table_mut(table).has_foreign_key {
            return None;
        }
        let parent = if self.sometimes(Kind::SelfReference, 25) {
            table.to_owned()
        } else {
            let others = self.model.relations.iter().filter(|t| t.is_table() && t.name != table);
            self.rng.choose(others)?.name.clone()
        };
        self.table_mut(table).has_foreign_key = true;
        self.table_mut(table).properties.insert(Kind::ForeignKey);
        let mut clause = format!("references {parent} (id)");
        if self.sometimes(Kind::ReferentialAction, 70) {
            clause.push_str(self.rng.pick::<&str>(&REFERENTIAL_ACTIONS));
        }
        if self.sometimes(Kind::DeferredKey, 25) {
            self.model.has_deferred_keys = true;
            clause.push_str(DEFERRED);
        }
        Some((parent, clause))
    }

    fn serial_column(&mut self, table: &str) -> String {
        const FORMS: [&str; 4] =
            ["serial", "bigserial", "serial unique", "int8 generated by default as identity"];
        self.table_mut(table).has_serial_column = true;
        let name = self.model.add_object(ObjectKind::HiddenColumn, SERIAL_PREFIX, Some(table));
        format!("{name} {}", self.rng.pick(&FORMS))
    }

    fn drop_table(&mut self) -> Option<String> {
        // Keep a table at all times, because most statements need one.
        let has_spare = self.model.table_count() > 1;
        let fits = |t: &Relation| t.kind == RelationKind::Snapshot || t.is_table() && has_spare;
        let at = self.pick_relation(fits)?;
        let name = self.model.relations[at].name.clone();
        self.model.remove(&name);
        Some(format!("drop table {name} cascade"))
    }

    fn truncate(&mut self) -> Option<Vec<Statement>> {
        let at = self.pick_table()?;
        let restart = *self.rng.pick(&["", " restart identity"]);
        let text = format!("truncate {}{restart} cascade", self.model.relations[at].name);
        let mut statements = vec![Statement::new(Kind::Truncate, text)];
        if self.sometimes(Kind::Refill, 70) {
            statements.push(self.load(Kind::Refill, at));
        }
        Some(statements)
    }

    /// Generates the actions of an `ALTER TABLE` of `kind` on `table`.
    fn alter_action(&mut self, kind: Kind, table: &str) -> Option<String> {
        match kind {
            Kind::AddColumn => self.add_column(table),
            Kind::AddSerialColumn => Some(format!("add column {}", self.serial_column(table))),
            Kind::AddGeneratedColumn => {
                self.table_mut(table).columns[0].is_constrained = true;
                let name = self.model.add_object(ObjectKind::HiddenColumn, "twice", Some(table));
                Some(format!("add column {name} int8 generated always as (id * 2) stored"))
            }
            Kind::AddConstrainedColumn => Some(self.add_constrained_column(table)),
            Kind::AddUniqueColumn => {
                let column = Column::new(self.model.fresh_name("col"), "int4");
                let action = format!("add column {} int4 unique", column.name);
                self.table_mut(table).columns.push(Column { is_distinct: true, ..column });
                self.table_mut(table).has_other_unique_key = true;
                Some(action)
            }
            Kind::DropColumn => self.drop_column(table),
            Kind::RenameColumn => {
                let old = self.pick_column(table, |_| true)?.name.clone();
                let new = self.model.fresh_name("col");
                self.model.rename(&old, &new);
                Some(format!("rename column {old} to {new}"))
            }
            Kind::SetDefault | Kind::SetNotNull => self.alter_column(kind, table),
            Kind::AlterType => self.alter_type(table),
            Kind::RewriteColumn => self.rewrite_column(table),
            Kind::AlterSeveral => {
                let first = match self.rng.percent(50) {
                    true => self.drop_column(table)?,
                    false => self.alter_type(table)?,
                };
                Some(format!("{first}, add column {}", self.new_column(table, false)))
            }
            Kind::PrimaryKey => self.change_primary_key(table),
            Kind::Redistribute => Some(self.rng.pick(&REDISTRIBUTIONS).0.to_owned()),
            Kind::AddUnique | Kind::AddCheck | Kind::AddForeignKey => {
                self.add_constraint(kind, table)
            }
            _ => unreachable!("{kind:?} is not an action of ALTER TABLE"),
        }
    }

    /// Picks a column of `table` that satisfies `fits` and is not part of a fixed key.
    fn pick_column(&mut self, table: &str, fits: impl Fn(&Column) -> bool) -> Option<&mut Column> {
        let table = self.model.relations.iter_mut().find(|relation| relation.name == table)?;
        self.rng.choose(table.columns.iter_mut().filter(|column| !column.is_key && fits(column)))
    }

    fn add_column(&mut self, table: &str) -> Option<String> {
        if self.table_mut(table).columns.len() >= COLUMNS_MAX {
            return None;
        }
        let referencing = self.rng.percent(20).then(|| self.referencing_columns(table)).flatten();
        let parts = referencing.unwrap_or_else(|| vec![self.new_column(table, false)]);
        Some(format!("add column {}", parts.join(", add ")))
    }

    /// Generates the addition of a column together with a constraint that the rows often violate,
    /// in which case the column must not remain.
    fn add_constrained_column(&mut self, table: &str) -> String {
        let name = self.model.add_object(ObjectKind::HiddenColumn, "extra", Some(table));
        let references = self.rng.percent(55).then(|| self.references(table)).flatten();
        let rest = match (references, self.rng.below(4)) {
            (Some((_, clause)), _) => format!("default {} {clause}", self.rng.pick(&[99, 99, 1])),
            (None, 0) => "default 1 unique".to_owned(),
            (None, 1) => format!("default 5 check ({name} < id + 5)"),
            (None, 2) => format!("default 5, add check ({name} <> id)"),
            (None, _) => format!("default 5, add unique ({name})"),
        };
        self.table_mut(table).has_other_unique_key |= rest.contains("unique");
        format!("add column {name} int4 {rest}")
    }

    fn drop_column(&mut self, table: &str) -> Option<String> {
        let hidden = self.pick_object(ObjectKind::HiddenColumn);
        let name = match hidden.filter(|column| column.table.as_deref() == Some(table)) {
            Some(column) => column.name,
            None => self.pick_column(table, |_| true)?.name.clone(),
        };
        self.model.remove(&name);
        Some(format!("drop column if exists {name} cascade"))
    }

    fn alter_column(&mut self, kind: Kind, table: &str) -> Option<String> {
        let drops = self.rng.percent(30);
        let column = self.pick_column(table, |column| column.parent.is_none())?;
        let (name, ty) = (column.name.clone(), column.ty);
        let action = match (kind, drops) {
            (Kind::SetNotNull, true) => "drop not null".to_owned(),
            (Kind::SetNotNull, false) => {
                column.is_required = true;
                "set not null".to_owned()
            }
            (_, true) => "drop default".to_owned(),
            (_, false) => {
                column.is_constrained = true;
                format!("set default {}", self.literal(ty))
            }
        };
        Some(format!("alter column {name} {action}"))
    }

    fn alter_type(&mut self, table: &str) -> Option<String> {
        let widens_key = self.rng.percent(15) && !self.model.is_used_by_view(table);
        let id = &mut self.table_mut(table).columns[0];
        if widens_key && id.ty == "int4" && !id.is_constrained {
            id.ty = "int8";
            return Some("alter column id type int8".to_owned());
        }
        let (model, choice) = (self.model.clone(), self.rng.below(CONVERSIONS.len()));
        let column = self.pick_column(table, |column| !model.is_used_by_view(&column.name))?;
        let fitting: Vec<&Conversion> = Vec::from_iter(CONVERSIONS.iter().filter(|conversion| {
            conversion.from.is_none_or(|ty| ty == column.ty)
                && (conversion.keeps_rules || !column.is_constrained)
                && (conversion.is_injective || !column.is_distinct)
        }));
        let conversion = fitting.get(choice % fitting.len().max(1))?;
        column.ty = conversion.to;
        let clause = conversion.clause.replace("{}", &column.name);
        Some(format!("alter column {} type {clause}", column.name))
    }

    /// Generates a rewrite that keeps the column's type in the model, and fails for some rows.
    fn rewrite_column(&mut self, table: &str) -> Option<String> {
        let (choice, key) = (self.rng.below(3), self.rng.between(1, 40));
        let column = self.pick_column(table, |column| ["int4", "text"].contains(&column.ty))?;
        // Only PostgreSQL fails a prepared statement whose result loses a domain.
        let (name, integer) = (&column.name, if column.has_domain { DOMAIN } else { "int4" });
        let clause = match (column.ty, choice) {
            ("int4", 0) => format!("{integer} using {name} + 1"),
            ("int4", _) => format!("{integer} using 100 / (id - {key}) % 8"),
            (_, 0) => "varchar(3)".to_owned(),
            _ => format!("text using upper({name})"),
        };
        Some(format!("alter column {name} type {clause}"))
    }

    /// Generates the addition, removal or replacement of the primary key. Every form keeps `id`
    /// unique, because the results of many statements would otherwise depend on row order.
    fn change_primary_key(&mut self, table: &str) -> Option<String> {
        let (new, replaces) = (self.model.fresh_name("pk"), self.rng.percent(40));
        let table = self.table_mut(table);
        let add = format!("add constraint {new} primary key (id)");
        let (key, actions) = match &table.primary_key {
            PrimaryKey::Fixed => return None,
            PrimaryKey::Missing => (PrimaryKey::Named(new), add),
            PrimaryKey::Named(old) if replaces => {
                (PrimaryKey::Named(new), format!("drop constraint {old} cascade, {add}"))
            }
            PrimaryKey::Named(old) => {
                let unique = if table.has_unique_id { "" } else { ", add unique (id)" };
                (PrimaryKey::Missing, format!("drop constraint {old} cascade{unique}"))
            }
        };
        table.has_unique_id |= key == PrimaryKey::Missing;
        table.primary_key = key;
        Some(actions)
    }

    fn add_constraint(&mut self, kind: Kind, table: &str) -> Option<String> {
        let (is_strict, skips_rows) = (self.rng.percent(35), self.rng.percent(35));
        let definition = match kind {
            Kind::AddUnique => {
                let key = self.unique_key(table)?;
                self.unique_constraint(table, &format!(" ({key})"))
            }
            Kind::AddCheck => {
                let key = self.rng.between(1, 8);
                let column = self.pick_column(table, |_| true)?;
                column.is_constrained = true;
                // A strict check usually fails, and would reject most later loads if it were added.
                match is_strict && !skips_rows {
                    true => format!("check (id <> {key})"),
                    false => format!("check ({})", lenient_condition(column)),
                }
            }
            _ => {
                let fits = |column: &Column| column.ty == "int4" && !column.is_distinct;
                let name = self.pick_column(table, fits)?.name.clone();
                let (parent, clause) = self.references(table)?;
                let column = self.pick_column(table, |column| column.name == name)?;
                (column.is_constrained, column.parent) = (true, Some(parent));
                format!("foreign key ({name}) {clause}")
            }
        };
        let (object, suffix) = match kind != Kind::AddUnique && skips_rows {
            true => (ObjectKind::UnvalidatedConstraint, " not valid"),
            false => (ObjectKind::Constraint, ""),
        };
        let name = self.model.add_object(object, "rule", Some(table));
        Some(format!("add constraint {name} {definition}{suffix}"))
    }

    /// Generates the columns of a unique key of `table`, which the rows may violate.
    fn unique_key(&mut self, table: &str) -> Option<String> {
        let includes_id = self.rng.percent(40) || self.table_mut(table).is_partitioned();
        self.table_mut(table).has_other_unique_key |= !includes_id;
        let column = self.pick_column(table, |column| types::is_ordered(column.ty))?;
        column.is_constrained |= !column.is_distinct;
        Some(format!("{}{}", column.name, if includes_id { ", id" } else { "" }))
    }

    fn change_constraint(&mut self, kind: Kind) -> Option<String> {
        let is_valid = kind == Kind::DropConstraint && self.rng.percent(65);
        let object =
            if is_valid { ObjectKind::Constraint } else { ObjectKind::UnvalidatedConstraint };
        let constraint = self.pick_object(object)?;
        let (name, table) = (constraint.name, constraint.table?);
        if kind == Kind::ValidateConstraint {
            return Some(format!("alter table {table} validate constraint {name}"));
        }
        self.model.remove(&name);
        Some(format!("alter table {table} drop constraint if exists {name}"))
    }

    fn create_index(&mut self, kind: Kind) -> Option<String> {
        let table = self.pick_table_name()?;
        let (choice, bound) = (self.rng.below(3), self.rng.below(10));
        let definition = if kind == Kind::UniqueIndex {
            let is_partial = choice == 0 && self.allows(Kind::PartialIndex);
            let predicate = if is_partial { " where id % 7 = 0" } else { "" };
            let nulls =
                if self.sometimes(Kind::NullsNotDistinct, 25) { " nulls not distinct" } else { "" };
            format!("({}){nulls}{predicate}", self.unique_key(&table)?)
        } else {
            let column = self.pick_column(&table, |column| types::is_ordered(column.ty))?;
            column.is_constrained |= kind != Kind::CreateIndex;
            let name = &column.name;
            match (kind, column.ty, choice) {
                (Kind::ExpressionIndex, "text", _) => format!("(lower({name}))"),
                (Kind::ExpressionIndex, "int4", 0 | 1) => format!("(({name} % 7), id)"),
                (Kind::ExpressionIndex, ..) => "((id % 5))".to_owned(),
                (Kind::PartialIndex, _, 0) => format!("(id) where {name} is null"),
                (Kind::PartialIndex, ..) => format!("({name}) where id > {bound}"),
                (.., 0) => format!("({name} desc, id)"),
                _ => format!("({name})"),
            }
        };
        let unique = if kind == Kind::UniqueIndex { "unique " } else { "" };
        let name = self.model.add_object(ObjectKind::Index, "idx", Some(&table));
        Some(format!("create {unique}index {name} on {table} {definition}"))
    }

    /// Generates a partial unique index that the key implies, and adds the ways in which
    /// `ON CONFLICT` can name it to the model.
    fn create_arbiter_index(&mut self) -> Option<String> {
        let at = self.pick_table()?;
        let (name, table) = (self.model.fresh_name("idx"), &mut self.model.relations[at]);
        // A unique index of a partitioned table cannot be on an expression.
        let key =
            if self.rng.percent(70) && !table.is_partitioned() { "((id + 1))" } else { "(id)" };
        let spellings = *self.rng.pick(&PREDICATES);
        table.columns[0].is_constrained = true;
        table.conflict_targets.extend(spellings.iter().map(|text| format!("{key} where {text}")));
        Some(format!("create unique index {name} on {} {key} where {}", table.name, spellings[0]))
    }

    fn create_inverted_index(&mut self) -> Option<String> {
        let table = self.pick_table_name()?;
        let types = ["text", "jsonb", "tsvector", "int4[]", "text[]"];
        let column = self.pick_column(&table, |column| types.contains(&column.ty))?;
        column.is_constrained = true;
        let class = if column.ty == "text" { " gin_trgm_ops" } else { "" };
        let key = format!("{}{class}", column.name);
        let name = self.model.add_object(ObjectKind::Index, "idx", Some(&table));
        Some(format!("create index {name} on {table} using gin ({key})"))
    }

    fn change_index(&mut self, kind: Kind) -> Option<String> {
        let index = self.pick_object(ObjectKind::Index)?;
        let table = index.table?;
        let qualified = format!("{}{}", split_name(&table).0, index.name);
        self.model.remove(&index.name);
        if kind == Kind::DropIndex {
            return Some(format!("drop index if exists {qualified}"));
        }
        let new = self.model.add_object(ObjectKind::Index, "idx", Some(&table));
        Some(format!("alter index {qualified} rename to {new}"))
    }
}

/// Returns a condition on `column` that all loaded rows satisfy, but that DML can violate.
fn lenient_condition(column: &Column) -> String {
    let name = &column.name;
    match column.ty {
        "int2" | "int4" | "int8" => format!("{name} < 45"),
        "text" | "varchar" => format!("length({name}) < 9"),
        _ => format!("{name} is not null or id < 30"),
    }
}
