//! Rewriting of a definition, by its [`Resolution`], to the tree that the catalog stores.
//!
//! | written | stored |
//! |---|---|
//! | a relation, or a user-defined function, type or collation | its OID |
//! | a column `a` | `t.a`, with the identifier of the column |
//! | a field, parameter or constraint | its identifier or number |
//! | `FROM t`, `FROM f()`, `SELECT f()` | `t AS t`, `f() AS f (f)`, `f() AS f` |
//! | `*`, `(row).*`, `INSERT INTO t` | the list of columns |
//! | `NATURAL JOIN u` | `JOIN u USING (a, b)` |
//! | `(t JOIN u ON …) j (x, y)` | `(SELECT t.a, u.b FROM t JOIN u ON …) j (x, y)` |
//! | `nextval('s')`, `'state'::regtype` | `'16390'::regclass`, `'16388'::regtype` |
//! | a string that is an enum or composite value | that value |
//! | `GROUP BY name`, for an output column | `GROUP BY 1` |
//! | an argument or operand of another type | its [implicit cast](super::implicit_casts) |
//! | a user-defined operator | a call of its function |
//! | an operator of an extension | a [reference](super::extension_references) |
//! | a date or time, such as `'01/02/2020'` or `'today'` | `'2020-02-01'` |
//!
//! [`basalt_catalog::stored_tree`] converts the result back to plain SQL.

use std::collections::{BTreeMap, BTreeSet};

use basalt_ast::{
    Access, Assignment, AssignmentTarget, ColumnAlias, ConflictTarget, Definition, Expr, Ident,
    Insert, Join, JoinConstraint, MergeAction, Node, NodeMut, QualifiedName, Query, Referent,
    ResolvedValue, Select, SelectItem, SetExpr, Span, Star, Statement, TableAlias, TableFactor,
    TableSource, TableWithJoins, TargetTable, Value, Visit,
};
use basalt_base::{IndexId, SqlError, SqlResult, TableId};
use basalt_catalog::canonical_form::enclose_operands;
use basalt_catalog::ddl::dependency_on_name;
use basalt_catalog::stored_tree::constant;
use basalt_catalog::unique_aliases::unused_name;
use basalt_expr::typecheck::tracked_literals::TrackedLiteral;
use basalt_parser::parse_name;
use basalt_plan::catalog::Relation;
use basalt_types::extension::Extension;
use basalt_types::schema::{TableDef, TableRef};
use basalt_types::stored_name::{self, ObjectLiteral};
use basalt_types::stored_tree::Dependency;
use basalt_types::{SqlType, binary_format};

use super::Binder;
use super::implicit_casts::CastWriter;
use super::query::select::column_name;
use super::resolution::{
    Qualifier, Reference, Resolution, StarItem, column_referent, field_referent,
};

/// The stored form of a string.
enum Literal {
    Value(Value),
    /// Input of an OID alias type, or of an array of one.
    Objects(String, SqlType),
}

impl Binder<'_> {
    /// Rewrites `definition`, which this binder has bound, and returns its dependencies.
    pub(super) fn rewrite_definition(
        &self,
        definition: &mut Definition,
        mut resolution: Resolution,
    ) -> SqlResult<Vec<Dependency>> {
        if !resolution.operators.is_empty() {
            definition.visit(&mut |node| replace_operator(node, &resolution.operators));
        }
        if !resolution.configurations.is_empty() {
            definition.visit(&mut |node| replace_configuration(node, &resolution.configurations));
        }
        let mut literals = BTreeMap::new();
        for tracked in self.exprs.tracked_literals() {
            let needs = &mut resolution.dependencies;
            let stored = match tracked.object_type {
                Some(ty) => self.stored_objects(&tracked.text, ty, needs),
                None => stored_value(tracked, needs)?,
            };
            literals.extend(stored.map(|stored| (tracked.positions.start, stored)));
        }
        let objects = literals.iter().filter(|(_, of)| matches!(of, Literal::Objects(..)));
        let objects = objects.map(|(token, _)| *token).collect();
        let types = std::mem::take(&mut resolution.types);
        let is_qualified = |column: &Reference| {
            column.qualifier.is_some()
                || column.has_no_alias && matches!(column.referent, Some(Referent::Column { .. }))
        };
        let columns = resolution.references.iter().filter(|(_, column)| is_qualified(column));
        let columns = columns.map(|(token, _)| *token).collect();
        let mut casts = CastWriter::new(types, self.exprs.installed, objects, columns);
        // The output of a statement in a body gets its types from the table or the routine.
        let types_outputs = !matches!(definition, Definition::Body(_));
        let mut rewriter = Rewriter::new(definition, resolution, literals);
        definition.visit(&mut |mut node| {
            match &mut node {
                NodeMut::Expr(expr) => casts.expr_with_references(expr),
                NodeMut::Query(query) if types_outputs => casts.outputs(&mut query.body),
                NodeMut::Statement(Statement::Call(call)) => casts.function(call, None),
                NodeMut::Table(table) => {
                    if let TableSource::Function { name, args, .. } = &mut table.source {
                        casts.qualify_function(name, args);
                        casts.arguments(name, args);
                    }
                }
                _ => {}
            }
            rewriter.rewrite(node);
        });
        definition.visit(&mut enclose_operands);
        if rewriter.has_inexact_star {
            let feature = "storing the columns of JOIN USING over duplicate column names";
            return Err(SqlError::unsupported(feature).with_hint("Give the columns unique names."));
        }
        Ok(rewriter.into_dependencies())
    }

    /// Returns `text`, input of the OID alias type `ty`, with OIDs in place of its names. Returns
    /// `None` if it names no user-defined object.
    fn stored_objects(
        &self,
        text: &str,
        ty: SqlType,
        dependencies: &mut Vec<Dependency>,
    ) -> Option<Literal> {
        // The name is that of an index, or of a table that does not exist yet.
        let has_no_oid = |name: QualifiedName| self.find_relation(&name).is_none();
        if ty == SqlType::Regclass
            && text.parse::<u32>().is_err()
            && parse_name(text).is_ok_and(has_no_oid)
        {
            dependencies.push(dependency_on_name(text));
            return Some(Literal::Objects(text.to_owned(), ty));
        }
        let literal = ObjectLiteral::new(text, ty)?;
        let element = literal.ty;
        let stored = literal.replace(|name| {
            let base = name.trim().strip_suffix("[]").filter(|_| element == SqlType::Regtype);
            let oid = self.literal_object(base.unwrap_or(name), element)?;
            Some(format!("{oid}{}", base.map_or("", |_| "[]")))
        })?;
        // As in PostgreSQL, an array constant creates no dependency.
        let oid = stored_name::literal_oid(&stored).map(|(oid, _)| TableId(oid));
        dependencies.extend(oid.map(Dependency::Object));
        Some(Literal::Objects(stored, ty))
    }
}

/// Replaces `node` with a call if it applies one of the user-defined `operators`.
fn replace_operator(node: NodeMut<'_>, operators: &BTreeMap<u32, QualifiedName>) {
    if let NodeMut::Expr(expr) = node
        && let Expr::BinaryOp { left, right, .. } = &mut *expr
        && let Some(name) = operators.get(&right.span().start)
    {
        let call = basalt_ast::Function::new(name.clone(), vec![left.take(), right.take()]);
        *expr = Expr::Function(Box::new(call));
    }
}

/// Replaces the first argument of the call `node` with a call without arguments if it names one of
/// the text search `configurations`.
fn replace_configuration(node: NodeMut<'_>, configurations: &BTreeMap<u32, QualifiedName>) {
    let args = match node {
        NodeMut::Expr(Expr::Function(call)) => &mut call.args.exprs,
        NodeMut::Table(TableFactor { source: TableSource::Function { args, .. }, .. }) => {
            &mut args.exprs
        }
        _ => return,
    };
    if let Some(first) = args.first_mut()
        && !first.span().is_empty()
        && let Some(name) = configurations.get(&first.span().start)
    {
        *first = Expr::Function(Box::new(basalt_ast::Function::new(name.clone(), Vec::new())));
    }
}

/// Returns the stored form of `literal`, or `None` if its text means the same in every session.
fn stored_value(
    literal: &TrackedLiteral,
    dependencies: &mut Vec<Dependency>,
) -> SqlResult<Option<Literal>> {
    let Some((ty, value, text)) = literal.value() else { return Ok(None) };
    let Some(type_oid) = ty.definition_oid().filter(|oid| *oid >= TableId::FIRST_USER.0) else {
        return Ok(Some(Literal::Value(Value::String(text))));
    };
    dependencies.push(Dependency::Object(TableId(type_oid)));
    add_fields(ty, dependencies);
    let mut bytes = Vec::new();
    binary_format::encode(ty, value, &mut bytes)?;
    let value = ResolvedValue { type_oid, is_array: ty.element().is_some(), bytes, text };
    Ok(Some(Literal::Value(Value::Resolved(Box::new(value)))))
}

/// Adds the fields of `ty`, at any depth, to `dependencies`.
fn add_fields(ty: SqlType, dependencies: &mut Vec<Dependency>) {
    let (SqlType::Composite(row) | SqlType::CompositeArray(row)) = ty else { return };
    for (field, id) in row.shape().fields.iter().zip(row.shape().field_ids.iter()) {
        dependencies.push(Dependency::Field { owner: TableId(row.oid()), id: *id });
        add_fields(field.ty, dependencies);
    }
}

/// The state of rewriting one definition. The nodes that it creates have no token numbers, so the
/// traversal does not rewrite them again.
struct Rewriter {
    resolution: Resolution,
    literals: BTreeMap<u32, Literal>,
    /// Whether the columns of all `FROM` items keep their present names, because some name is not
    /// qualified with the alias of a relation.
    fixes_names: bool,
    /// The alias of each relation whose own name is not unique, by its schema and name.
    relation_aliases: BTreeMap<(String, String), String>,
    /// The new names of the `FROM` items that would hide a DML target, by their old names.
    displaced_aliases: BTreeMap<String, String>,
    /// The dependencies that the tree shows.
    dependencies: Vec<Dependency>,
    /// Whether one of [`Resolution::inexact_stars`] has been expanded.
    has_inexact_star: bool,
}

impl Rewriter {
    fn new(
        definition: &mut Definition,
        resolution: Resolution,
        literals: BTreeMap<u32, Literal>,
    ) -> Rewriter {
        let (mut names, mut aliases, mut relations) =
            (BTreeSet::new(), BTreeSet::new(), Vec::new());
        let mut fixes_names = resolution.has_unqualified_name;
        let mut add_item = |name: Option<&QualifiedName>, alias: &Option<TableAlias>| {
            let relation = name.and_then(|name| resolution.relations.get(&name.span.start));
            match (alias, relation) {
                (Some(alias), _) => aliases.extend([alias.name.value.clone()]),
                (None, Some(relation)) => relations.push(full_name(relation)),
                (None, None) => aliases.extend(name.map(|name| name.name.clone())),
            }
        };
        definition.visit(&mut |node| match node {
            NodeMut::Ident(Ident { value: name, .. })
            | NodeMut::Name(QualifiedName { name, .. }) => {
                names.insert(name.clone());
            }
            NodeMut::Join(join) => {
                fixes_names |=
                    matches!(join.constraint, JoinConstraint::Using(_) | JoinConstraint::Natural);
            }
            NodeMut::Target(target) => add_item(Some(&target.name), &target.alias),
            NodeMut::Table(TableFactor { source: TableSource::Table { name, .. }, alias }) => {
                add_item(Some(name), alias);
            }
            NodeMut::Table(TableFactor { source, alias }) => {
                fixes_names |= alias.is_some() && matches!(source, TableSource::Join(_));
                add_item(None, alias);
            }
            _ => {}
        });
        let (mut relation_aliases, mut schemas) = (BTreeMap::new(), BTreeMap::new());
        for relation in relations {
            let (schema, name) = &relation;
            let is_shared = schemas.entry(name.clone()).or_insert_with(|| schema.clone()) != schema
                || aliases.contains(name) && resolution.qualified_relations.contains(&relation);
            if is_shared && !relation_aliases.contains_key(&relation) {
                relation_aliases.insert(relation.clone(), unused_name(name, &mut names));
            }
        }
        let hidden = resolution.hidden_targets.iter();
        let displaced_aliases = hidden.map(|name| (name.clone(), unused_name(name, &mut names)));
        Rewriter {
            displaced_aliases: displaced_aliases.collect(),
            resolution,
            literals,
            fixes_names,
            relation_aliases,
            dependencies: Vec::new(),
            has_inexact_star: false,
        }
    }

    fn into_dependencies(mut self) -> Vec<Dependency> {
        let is_needed = |dependency: &Dependency| match dependency {
            Dependency::Column { relation, .. } | Dependency::PrimaryKey(relation) => {
                let mut named = self.resolution.relations.values();
                *relation >= TableId::FIRST_USER && named.any(|named| named.id() == *relation)
            }
            _ => true,
        };
        let recorded = self.resolution.dependencies.iter().filter(|of| is_needed(of));
        self.dependencies.extend(recorded.cloned());
        self.dependencies
    }

    fn rewrite(&mut self, node: NodeMut<'_>) {
        match node {
            NodeMut::Statement(statement) => self.statement(statement),
            NodeMut::Target(TargetTable { name, alias, .. }) => {
                drop(self.relation(name, alias, true))
            }
            NodeMut::Query(query) => {
                for name in query.locks.iter_mut().filter_map(|lock| lock.of.as_mut()) {
                    *name = self.displaced_aliases.get(name).unwrap_or(name).clone();
                }
            }
            NodeMut::Select(select) => self.select_list(&mut select.projection),
            NodeMut::Join(join) => self.join(join),
            NodeMut::Table(table) => self.table(table),
            NodeMut::Expr(expr) => {
                if let Some(new) = self.expr(expr) {
                    *expr = new;
                }
            }
            NodeMut::Star(star) => {
                let last = star.qualifier.last().map_or(0, |table| table.span.start);
                if let Some(table) = self.resolution.rows.get(&last) {
                    (star.qualifier, star.is_parenthesized) = (vec![self.alias(table)], false);
                }
            }
            NodeMut::Name(name) => {
                // A database can be renamed or copied.
                name.database = None;
                if let Some(oid) = self.resolution.objects.get(&name.span.start) {
                    *name = QualifiedName::resolved(*oid, &name.name);
                }
                self.dependencies.extend(name.oid().map(|oid| Dependency::Object(TableId(oid))));
            }
            NodeMut::Ident(ident) => {
                if let Some(field) = self.resolution.fields.get(&ident.span.start).copied() {
                    self.set_field(ident, field);
                }
                if !ident.is_quoted {
                    ident.quote_as_needed();
                }
            }
            NodeMut::Operator(_) | NodeMut::Span(_) => {}
        }
    }

    fn set_field(&mut self, ident: &mut Ident, field: Referent) {
        if let Referent::Column { owner, id } = field {
            self.dependencies.push(Dependency::Field { owner: TableId(owner), id });
        }
        ident.referent = Some(field);
    }

    fn set_column(&mut self, ident: &mut Ident, column: Option<Referent>) {
        if let Some(Referent::Column { owner, id }) = column {
            self.dependencies.push(Dependency::Column { relation: TableId(owner), id });
        }
        ident.referent = column;
    }

    /// Returns the stored name of the `FROM` item `table`.
    fn alias(&self, table: &Qualifier) -> Ident {
        if let Some(oid) = table.policy_table {
            return Ident {
                referent: Some(Referent::Relation(oid)),
                ..Ident::printable(&table.name)
            };
        }
        let relation = table.schema.clone().map(|schema| (schema, table.name.clone()));
        let unique = relation.and_then(|relation| self.relation_aliases.get(&relation));
        let displaced = self.displaced_aliases.get(&table.name).filter(|_| !table.is_target);
        Ident::printable(unique.or(displaced).unwrap_or(&table.name))
    }

    /// Resolves the `name` of a relation or `WITH` query and gives it an `alias`. Returns the
    /// relation if it is user-defined.
    fn relation(
        &mut self,
        name: &mut QualifiedName,
        alias: &mut Option<TableAlias>,
        is_target: bool,
    ) -> Option<TableRef> {
        let relation = self.resolution.relations.get(&name.span.start);
        let (schema, own_name) = relation.map(full_name).unzip();
        let own_name = own_name.unwrap_or_else(|| name.name.clone());
        let item = Qualifier {
            name: alias.as_ref().map_or(&own_name, |alias| &alias.name.value).clone(),
            schema: schema.clone().filter(|_| alias.is_none()),
            is_target,
            policy_table: None,
        };
        let columns = alias.take().map(|alias| alias.columns).unwrap_or_default();
        *alias = Some(TableAlias { name: self.alias(&item), columns });
        let relation = relation?;
        *name = match relation {
            Relation::Virtual(table) if Extension::of_oid(table.id.0).is_none() => {
                QualifiedName { schema, ..QualifiedName::plain(&own_name) }
            }
            _ => QualifiedName::resolved(relation.id().0, &own_name),
        };
        if let Relation::Table(table) = relation { Some(table.clone()) } else { None }
    }

    fn table(&mut self, table: &mut TableFactor) {
        if let TableSource::Table { name, .. } = &mut table.source {
            let relation = self.relation(name, &mut table.alias, false);
            if let (Some(relation), Some(alias)) = (relation, &mut table.alias)
                && (self.fixes_names || !alias.columns.is_empty())
            {
                alias.columns = alias_list(&relation, &alias.columns);
            }
            return;
        }
        self.fix_join_columns(table);
        let is_function =
            matches!(table.source, TableSource::Function { .. } | TableSource::RowsFrom { .. });
        let has_types = |alias: &TableAlias| alias.columns.iter().any(|of| of.data_type.is_some());
        if is_function
            && !table.alias.as_ref().is_some_and(has_types)
            && let key = Node::Table(table).span().start
            && let Some((name, columns)) = self.resolution.function_aliases.get(&key)
        {
            for column in columns.iter().filter(|of| self.resolution.read_names.contains(&of.value))
            {
                if let Some(Referent::AliasedColumn { owner, id }) = column.referent {
                    self.dependencies.push(Dependency::Field { owner: TableId(owner), id });
                }
            }
            let columns =
                columns.iter().map(|name| ColumnAlias { name: name.clone(), data_type: None });
            table.alias =
                Some(TableAlias { name: Ident::printable(name), columns: columns.collect() });
        }
        if let Some(alias) = &mut table.alias
            && let Some(new) = self.displaced_aliases.get(&alias.name.value)
        {
            alias.name = Ident::printable(new);
        }
    }

    /// Turns `table` into a subquery if it is a join whose columns are used by position: through an
    /// alias list, as a whole row or as `*`. They would shift when an operand gains or loses one.
    fn fix_join_columns(&mut self, table: &mut TableFactor) {
        let (TableSource::Join(join), Some(alias)) = (&table.source, &table.alias) else { return };
        let (name, span) = (&alias.name.value, alias.name.span);
        let is_starred = |item: &StarItem| matches!(item, StarItem::Table(of) if of.name == *name);
        let is_positional = !alias.columns.is_empty()
            || self.resolution.rows.values().any(|of| of.name == *name)
            || self.resolution.stars.values().flatten().any(is_starred);
        if !is_positional {
            return;
        }
        let Some(reads) = self.resolution.join_reads.remove(&span.start) else { return };
        self.resolution.dependencies.extend(reads);
        let is_lateral = has_lateral_item(join);
        // The traversal expands this `*` next.
        let star = Star { qualifier: Vec::new(), is_parenthesized: false, span };
        let select = Select {
            distinct: None,
            projection: vec![SelectItem::Star(star)],
            from: vec![TableWithJoins::clone(join)],
            selection: None,
            group_by: Vec::new(),
            has_distinct_groups: false,
            having: None,
            windows: Vec::new(),
            span: Span::EMPTY,
        };
        let query = Query::new(SetExpr::Select(Box::new(select)));
        table.source = TableSource::Subquery { query: Box::new(query), is_lateral };
    }

    fn join(&self, join: &mut Join) {
        if join.constraint != JoinConstraint::Natural {
            return;
        }
        let key = Node::Table(&join.relation).span().start;
        join.constraint = match self.resolution.natural_joins.get(&key).map(Vec::as_slice) {
            Some([]) => JoinConstraint::On(Expr::Value(Value::Boolean(true), Span::EMPTY)),
            Some(names) => JoinConstraint::Using(names.iter().map(Ident::printable).collect()),
            None => JoinConstraint::Natural,
        };
    }

    /// Expands the stars in `items`, and gives an alias to each item that has a name.
    fn select_list(&mut self, items: &mut Vec<SelectItem>) {
        for item in std::mem::take(items) {
            match item {
                SelectItem::Expr { expr, alias: None } => {
                    let name = Some(column_name(&expr)).filter(|name| name != "?column?");
                    items.push(SelectItem::Expr { expr, alias: name.map(Ident::printable) });
                }
                SelectItem::Star(star) if self.resolution.stars.contains_key(&star.span.start) => {
                    self.has_inexact_star |=
                        self.resolution.inexact_stars.contains(&star.span.start);
                    for part in self.resolution.stars[&star.span.start].clone() {
                        items.push(self.star_item(&part));
                    }
                }
                SelectItem::Fields { row, span }
                    if self.resolution.star_fields.contains_key(&span.start) =>
                {
                    for mut field in self.resolution.star_fields[&span.start].clone() {
                        let alias = Some(Ident::printable(&field.value));
                        if let Some(referent) = field.referent {
                            self.set_field(&mut field, referent);
                        }
                        let (root, path) = (Box::new(row.clone()), vec![Access::Field(field)]);
                        items.push(SelectItem::Expr {
                            expr: Expr::Indirection { root, path },
                            alias,
                        });
                    }
                }
                item => items.push(item),
            }
        }
    }

    fn star_item(&mut self, item: &StarItem) -> SelectItem {
        match item {
            StarItem::Column(column) => {
                let alias = Some(Ident::printable(&column.name));
                SelectItem::Expr { expr: self.reference(column), alias }
            }
            StarItem::Table(table) => {
                let (qualifier, span) = (vec![self.alias(table)], Span::EMPTY);
                SelectItem::Star(Star { qualifier, is_parenthesized: false, span })
            }
        }
    }

    fn reference(&mut self, reference: &Reference) -> Expr {
        // The name of a routine can change, so it cannot qualify a parameter.
        if let (Some(Referent::Parameter(number)), 2..) = (reference.referent, reference.parts) {
            return Expr::Value(Value::Parameter(format!("${number}")), Span::EMPTY);
        }
        let mut name = Ident::printable(&reference.name);
        self.set_column(&mut name, reference.referent);
        name.referent.take_if(|_| self.fixes_names && !reference.has_no_alias);
        match &reference.qualifier {
            Some(table) => Expr::CompoundIdentifier(vec![self.alias(table), name]),
            None => Expr::Identifier(name),
        }
    }

    /// Returns the replacement for `expr`, or `None` if at most its children change.
    fn expr(&mut self, expr: &Expr) -> Option<Expr> {
        if let Expr::Identifier(name) = expr
            && let Some(position) = self.resolution.grouped_outputs.get(&name.span.start)
        {
            return Some(Expr::Value(Value::Number((position + 1).to_string()), Span::EMPTY));
        }
        let (first, path): (&Ident, Vec<Access>) = match expr {
            Expr::Identifier(name) => match self.resolution.rows.get(&name.span.start) {
                Some(table) => {
                    let mut name = self.alias(table);
                    name.referent.get_or_insert(Referent::Row);
                    return Some(Expr::Identifier(name));
                }
                None => (name, Vec::new()),
            },
            Expr::CompoundIdentifier(parts) | Expr::Star(Star { qualifier: parts, .. }) => {
                let (first, rest) = parts.split_first()?;
                (first, rest.iter().cloned().map(Access::Field).collect())
            }
            // The binder takes the fields in `t.a[1]` and `(t).a` for parts of the name.
            Expr::Indirection { root, path } => match root.without_parens() {
                Expr::Identifier(first) => (first, path.clone()),
                _ => return None,
            },
            _ => return self.literal(expr),
        };
        let reference = self.resolution.references.get(&first.span.start)?.clone();
        let path = path.get(reference.parts - 1..)?.to_vec();
        let root = self.reference(&reference);
        Some(match path.first() {
            None => root,
            Some(Access::Field(_)) => {
                Expr::Indirection { root: Box::new(Expr::Nested(Box::new(root))), path }
            }
            Some(_) => Expr::Indirection { root: Box::new(root), path },
        })
    }

    /// Returns the replacement for `expr` if it is a string with a stored form, or a cast of one to
    /// its OID alias type.
    fn literal(&self, expr: &Expr) -> Option<Expr> {
        let (value, cast) = match expr {
            Expr::Cast { expr, data_type } => (&**expr, Some(data_type)),
            value => (value, None),
        };
        let Expr::Value(_, span) = value else { return None };
        match (self.literals.get(&span.start)?, cast) {
            (Literal::Value(value), None) => Some(Expr::Value(value.clone(), Span::EMPTY)),
            (Literal::Value(_), Some(_)) => None,
            (Literal::Objects(text, ty), _) => {
                let name = ty.element().unwrap_or(*ty).name();
                let mut stored = constant(text, &name);
                if let Expr::Cast { data_type, .. } = &mut stored {
                    data_type.is_array = ty.element().is_some();
                }
                cast.is_none_or(|cast| cast.name.name == name).then_some(stored)
            }
        }
    }

    /// Resolves the columns that `statement` assigns, and rewrites its `RETURNING` list.
    fn statement(&mut self, statement: &mut Statement) {
        if let Some(items) = statement.returning_mut() {
            self.select_list(items);
        }
        let target = match statement {
            Statement::Insert(insert) => &insert.table,
            Statement::Update(update) => &update.table,
            Statement::Merge(merge) => &merge.table,
            _ => return,
        };
        let key = target.name.span.start;
        let Some(Relation::Table(table)) = self.resolution.relations.get(&key).cloned() else {
            return;
        };
        match statement {
            Statement::Insert(insert) => {
                let width = self.resolution.insert_widths.get(&key).copied().unwrap_or(0);
                self.insert_columns(&table, &mut insert.columns, width);
                self.on_conflict(&table, insert);
            }
            Statement::Update(update) => self.assignments(&table, &mut update.assignments),
            Statement::Merge(merge) => {
                for clause in &mut merge.clauses {
                    match &mut clause.action {
                        MergeAction::Update(assignments) => self.assignments(&table, assignments),
                        MergeAction::Insert { columns, values }
                        | MergeAction::InsertOverriding { columns, values, .. } => {
                            self.insert_columns(&table, columns, values.len());
                        }
                        MergeAction::Nothing | MergeAction::Delete => {}
                    }
                }
            }
            _ => {}
        }
    }

    /// Resolves the `columns` of an insertion of `width` values. If there are none, lists those
    /// that it fills, so that they do not shift when another one is dropped.
    fn insert_columns(&mut self, table: &TableDef, columns: &mut Vec<Ident>, width: usize) {
        if columns.is_empty() {
            let visible = table.columns.iter().filter(|column| !column.hidden);
            columns.extend(visible.take(width).map(|column| Ident::printable(&column.name)));
        }
        for column in columns {
            self.set_column(column, column_referent(table, &column.value));
        }
    }

    fn assignments(&mut self, table: &TableDef, assignments: &mut [Assignment]) {
        for Assignment { target, .. } in assignments {
            let targets = match target {
                AssignmentTarget::Column(target) => std::slice::from_mut(target),
                AssignmentTarget::Row(targets) => targets,
            };
            for target in targets {
                let referent = column_referent(table, &target.column.value);
                self.set_column(&mut target.column, referent);
                if let [Access::Field(field)] = &mut target.path[..]
                    && let Some(at) = table.column(&target.column.value)
                    && let ty = table.columns[usize::from(at)].ty
                    && let Some(referent) = field_referent(ty, &field.value)
                {
                    self.set_field(field, referent);
                }
            }
        }
    }

    fn on_conflict(&mut self, table: &TableDef, insert: &mut Insert) {
        let Some(conflict) = &mut insert.on_conflict else { return };
        if let Some(update) = &mut conflict.update {
            self.assignments(table, &mut update.assignments);
        }
        match &mut conflict.target {
            Some(ConflictTarget::Constraint(name)) => {
                let index = table.indexes.iter().find(|index| index.name == name.value);
                let id: IndexId = index.map_or(table.primary_key_id, |index| index.id);
                name.referent = Some(Referent::Constraint { table: table.id.0, id: id.0 });
                self.dependencies.push(Dependency::Constraint { table: table.id, id });
            }
            Some(ConflictTarget::Index { keys, predicate }) => {
                for expr in keys.iter().chain(&*predicate) {
                    Node::Expr(expr).walk(&mut |node| self.index_column(table, node));
                }
            }
            None => {}
        }
    }

    /// Records the column of `table` that `node` names, if any, in the target of `ON CONFLICT`. The
    /// target sees no other table, and a plain key must not be qualified.
    fn index_column(&mut self, table: &TableDef, node: Node<'_>) {
        let parts = match node {
            Node::Expr(Expr::Identifier(name)) => std::slice::from_ref(name),
            Node::Expr(Expr::CompoundIdentifier(parts)) => parts,
            _ => return,
        };
        let ([first, ..], [.., last]) = (parts, parts) else { return };
        if let referent @ Some(_) = column_referent(table, &last.value) {
            let (parts, name) = (parts.len(), last.value.clone());
            let reference =
                Reference { parts, qualifier: None, name, referent, has_no_alias: true };
            self.resolution.references.insert(first.span.start, reference);
        }
    }
}

/// Returns whether an operand of `join` can refer to the `FROM` items that precede it.
fn has_lateral_item(join: &TableWithJoins) -> bool {
    let mut operands = join.joins.iter().map(|join| &join.relation).chain([&join.relation]);
    operands.any(|operand| match &operand.source {
        TableSource::Table { .. } => false,
        TableSource::Function { .. } | TableSource::RowsFrom { .. } | TableSource::JsonTable(_) => {
            true
        }
        TableSource::Subquery { is_lateral, .. } => *is_lateral,
        TableSource::Join(inner) => has_lateral_item(inner),
    })
}

/// Returns the schema and the name of `relation`.
fn full_name(relation: &Relation) -> (String, String) {
    let schema = match relation {
        Relation::Table(table) => &table.schema,
        Relation::Virtual(table) => &table.schema,
    };
    (schema.clone(), relation.name().to_owned())
}

/// Returns an alias list that fixes the names of all columns of `table`. It starts with `written`.
fn alias_list(table: &TableDef, written: &[ColumnAlias]) -> Vec<ColumnAlias> {
    let visible = table.columns.iter().zip(table.column_ids()).filter(|(column, _)| !column.hidden);
    let aliases = visible.enumerate().map(|(at, (column, id))| {
        let name = written.get(at).map_or(&column.name, |alias| &alias.name.value);
        let referent = Some(Referent::AliasedColumn { owner: table.id.0, id });
        ColumnAlias { name: Ident { referent, ..Ident::printable(name) }, data_type: None }
    });
    aliases.collect()
}
