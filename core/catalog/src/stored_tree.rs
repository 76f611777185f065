//! Conversion of a [`StoredTree`] to the SQL that it means now.
//!
//! The binder starts from [`current`], and `pg_get_viewdef` from [`printable`]. Both put the
//! current names of objects in place of the resolved ones. The result must mean the same under any
//! names, so the tree has an alias for every `FROM` item and output column, and qualifies every
//! column:
//!
//! ```text
//!   CREATE VIEW v AS SELECT a FROM t     SELECT t.a FROM public.t
//!   ALTER TABLE t RENAME a TO b          SELECT t.b AS a FROM public.t
//!   ALTER TABLE t RENAME TO u            SELECT t.b AS a FROM public.u AS t
//! ```
//!
//! Some names, such as those in `USING`, cannot be qualified. The relations in such a tree keep the
//! column names that they had when it was stored, and get an alias list if those differ:
//!
//! ```text
//!   SELECT t.b AS a FROM public.t JOIN public.s USING (k)        after t.k is renamed, becomes
//!   SELECT t.b AS a FROM public.t AS t (k) JOIN public.s USING (k)
//! ```
//!
//! PostgreSQL's `ruleutils.c` solves the same problem in the same way. Functions, types and the
//! operators of extensions stay [references](basalt_types::stored_name), whose display depends on
//! the search path.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use basalt_ast::{
    ColumnAlias, Definition, Expr, Function, Ident, NodeMut, QualifiedName, Query, Referent,
    ResolvedValue, SelectItem, SetExpr, Span, Star, Statement, TableAlias, TableFactor,
    TableSource, TypeName, Value, Visit,
};
use basalt_base::codec::{Reader, Writer};
use basalt_base::{SqlError, SqlResult, SqlState, TableId, Wire};
use basalt_types::function_def::{FunctionBody, FunctionDef};
use basalt_types::schema::{TableDef, TableRef};
use basalt_types::stored_tree::{Dependency, StoredTree};
use basalt_types::user_type::{TypeDef, TypeKind};
use basalt_types::{SqlType, binary_format, quote_identifier, stored_name, text_format};

use crate::canonical_form::{Style, column_name, output_name};
use crate::catalog::Catalog;
use crate::unique_aliases::{self, unused_name};

/// The objects whose names a tree needs.
pub trait Objects {
    fn relation(&self, id: TableId) -> Option<TableRef>;
    fn user_type(&self, oid: u32) -> Option<Arc<TypeDef>>;
}

impl Objects for Catalog {
    fn relation(&self, id: TableId) -> Option<TableRef> {
        self.by_id(id).cloned()
    }

    fn user_type(&self, oid: u32) -> Option<Arc<TypeDef>> {
        self.types.by_oid(oid).cloned()
    }
}

/// Encodes `definition`, and removes the duplicates from its `dependencies`.
pub fn encode(definition: &Definition, mut dependencies: Vec<Dependency>) -> StoredTree {
    let (mut w, mut seen) = (Writer::new(), BTreeSet::new());
    definition.write(&mut w);
    dependencies.retain(|dependency| seen.insert(dependency.clone()));
    StoredTree { encoded: w.into_bytes(), dependencies }
}

/// Decodes `tree` without changing its names.
///
/// # Errors
/// `XX001` if it is malformed or nested too deeply, and `0A000` if it is a text of release 0.1.
pub fn decode(tree: &StoredTree) -> SqlResult<Definition> {
    if tree.text_of_release_0_1().is_some() {
        let message = "a definition from release 0.1 could not be converted";
        let error = SqlError::new(SqlState::FeatureNotSupported, message);
        return Err(error.with_hint("Drop the object that has it, and create it again."));
    }
    basalt_fiber::preemption::charge(4 * tree.encoded.len());
    let mut r = Reader::new(tree.encoded.clone(), "stored definition");
    let decoded = Definition::read(&mut r).and_then(|decoded| r.finish().map(|()| decoded));
    decoded.map_err(|error| SqlError::new(SqlState::DataCorrupted, error.to_string()))
}

/// Returns the expression `'value'::type_name`, for a built-in type.
pub fn constant(value: &str, type_name: &str) -> Expr {
    let expr = Box::new(Expr::Value(Value::String(value.to_owned()), Span::EMPTY));
    Expr::Cast { expr, data_type: Box::new(TypeName::new(QualifiedName::plain(type_name))) }
}

/// Returns the default `'value'::text`.
pub fn text_default(value: &str) -> StoredTree {
    encode(&Definition::Expr(constant(value, "text")), Vec::new())
}

/// Returns `tree` with the names that `objects` have now.
///
/// # Errors
/// `XX001` if it is malformed or refers to a column, field or label that does not exist.
pub fn current(tree: &StoredTree, objects: &dyn Objects) -> SqlResult<Definition> {
    let mut definition = with_current_names(decode(tree)?, tree, objects, Purpose::Binding)?;
    definition.number_tokens();
    Ok(definition)
}

/// Like [`current`], but returns the tree to print, which has the implicit casts.
pub fn printable(tree: &StoredTree, objects: &dyn Objects, style: Style) -> SqlResult<Definition> {
    let mut definition = decode(tree)?;
    if let Definition::Query(query) = &mut definition {
        unique_aliases::assign(query);
    }
    let mut definition = with_current_names(definition, tree, objects, Purpose::Printing)?;
    style.apply(&mut definition);
    definition.visit(&mut remove_implied_names);
    Ok(definition)
}

/// The use to which a stored tree is put.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Binding,
    Printing,
}

/// Gives `definition`, the decoded form of `tree`, the names that `objects` have now.
fn with_current_names(
    mut definition: Definition,
    tree: &StoredTree,
    objects: &dyn Objects,
    purpose: Purpose,
) -> SqlResult<Definition> {
    let mut naming = Naming::new(&mut definition, tree, objects, purpose);
    definition.visit(&mut |node| naming.rename(node));
    if naming.is_incomplete {
        let message = "stored definition refers to an object that does not exist";
        return Err(SqlError::new(SqlState::DataCorrupted, message));
    }
    if purpose == Purpose::Binding {
        definition.visit(&mut remove_implied_names);
    }
    Ok(definition)
}

/// Prints `tree` as [stored text](stored_name), in the plain style of a dump.
pub fn text(tree: &StoredTree, objects: &dyn Objects) -> String {
    styled_text(tree, objects, Style::Plain)
}

/// Like [`text`], in the given `style`.
pub fn styled_text(tree: &StoredTree, objects: &dyn Objects, style: Style) -> String {
    let printed = printable(tree, objects, style).map(|tree| tree.indented());
    printed.unwrap_or_else(|_| invalid_text(Some(tree)))
}

/// Returns the text to show for a tree that cannot be decoded.
fn invalid_text(tree: Option<&StoredTree>) -> String {
    // Restoring a dump that contains the placeholder fails.
    tree.and_then(StoredTree::text_of_release_0_1).unwrap_or("<invalid definition>").to_owned()
}

/// Like [`styled_text`], for the query of `view`, whose output gets the names of its columns.
pub fn view_text(view: &TableDef, objects: &dyn Objects, style: Style) -> String {
    let Some(Ok(mut definition)) = view.query().map(|def| printable(&def.query, objects, style))
    else {
        return invalid_text(view.query().map(|def| &def.query));
    };
    let columns = view.columns.iter().filter(|column| !column.hidden);
    let names: Vec<&str> = columns.map(|column| column.name.as_str()).collect();
    let mut unqualified = BTreeSet::new();
    definition.visit(&mut |node| {
        if let NodeMut::Expr(Expr::Identifier(name)) = node {
            unqualified.insert(name.value.clone());
        }
    });
    if let Definition::Query(query) = &mut definition
        && name_outputs(&mut query.body, &names, &unqualified)
    {
        return definition.indented();
    }
    let names: Vec<String> = names.into_iter().map(quote_identifier).collect();
    let columns: Vec<String> = names.iter().map(|name| format!("named.{name}")).collect();
    let (columns, query, names) =
        (columns.join(",\n    "), definition.indented(), names.join(", "));
    format!(" SELECT {columns}\n   FROM ({query}) named({names})")
}

/// Gives the output columns of `body` the `names`. Returns false if the first select list has no
/// aliases, or one of the `unqualified` names in the query, as in `ORDER BY`, would be affected.
fn name_outputs(body: &mut SetExpr, names: &[&str], unqualified: &BTreeSet<String>) -> bool {
    let items = match body {
        SetExpr::Select(select) => &mut select.projection,
        SetExpr::Query(inner) => return name_outputs(&mut inner.body, names, unqualified),
        SetExpr::SetOperation { left, right, .. } => {
            // The names in the right operand have no effect, but PostgreSQL prints them too.
            name_outputs(right, names, unqualified);
            return name_outputs(left, names, unqualified);
        }
        SetExpr::Values(_) | SetExpr::Dml(_) => {
            return (1..).zip(names).all(|(number, name)| *name == format!("column{number}"));
        }
    };
    let may_rename = |(item, new): (&SelectItem, &&str)| {
        output_name(item).is_some_and(|old| {
            old == *new || !unqualified.contains(old) && !unqualified.contains(*new)
        })
    };
    if items.len() != names.len() || !items.iter().zip(names).all(may_rename) {
        return false;
    }
    for (item, name) in items.iter_mut().zip(names) {
        if let SelectItem::Expr { alias, .. } = item {
            *alias = Some(Ident::printable(*name));
        }
    }
    remove_implied_aliases(items);
    true
}

/// Returns `def` with the text to run for its SQL-standard body in [`FunctionDef::query`], or
/// unchanged if it has another body. Fails like [`current`].
pub fn with_body_text(def: Arc<FunctionDef>, objects: &dyn Objects) -> SqlResult<Arc<FunctionDef>> {
    let Some(tree) = &def.tree else { return Ok(def) };
    Ok(Arc::new(with_body(&def, current(tree, objects)?)))
}

/// Like [`with_body_text`], but with the text to show.
pub fn with_printed_body(def: &FunctionDef, objects: &dyn Objects) -> SqlResult<FunctionDef> {
    let Some(tree) = &def.tree else { return Ok(def.clone()) };
    Ok(with_body(def, printable(tree, objects, Style::Plain)?))
}

fn with_body(def: &FunctionDef, mut body: Definition) -> FunctionDef {
    // `RETURN value` is stored as `SELECT value`, but has no place for an alias.
    if let (FunctionBody::Return, Definition::Body(statements)) = (def.body, &mut body)
        && let [Statement::Query(query)] = &mut statements[..]
        && let SetExpr::Select(select) = &mut query.body
        && let [SelectItem::Expr { alias, .. }] = &mut select.projection[..]
    {
        *alias = None;
    }
    FunctionDef { query: body.to_string(), ..def.clone() }
}

/// Returns the current names of the [columns](StoredTree::columns) that `tree` needs.
pub fn column_names<'c>(tree: &StoredTree, catalog: &'c Catalog) -> Vec<&'c str> {
    let name = |(relation, id): (TableId, u32)| {
        let table = catalog.by_id(relation)?;
        Some(table.columns[table.position_of_attnum(i32::try_from(id).ok()?)?].name.as_str())
    };
    tree.columns().filter_map(name).collect()
}

/// Returns `tree` with `new(oid)` in place of each OID in its encoding. Fails like [`decode`].
pub(crate) fn with_oids(tree: &StoredTree, new: &dyn Fn(u32) -> u32) -> SqlResult<StoredTree> {
    let mut definition = decode(tree)?;
    definition.visit(&mut |node| match node {
        NodeMut::Name(name) => {
            if let Some(oid) = name.oid() {
                *name = QualifiedName::resolved(new(oid), &name.name);
            }
        }
        NodeMut::Ident(Ident { referent: Some(referent), .. }) => match referent {
            Referent::Column { owner, .. }
            | Referent::AliasedColumn { owner, .. }
            | Referent::Relation(owner) => *owner = new(*owner),
            Referent::Constraint { table, id } => (*table, *id) = (new(*table), new(*id)),
            Referent::Row | Referent::Parameter(_) => {}
        },
        NodeMut::Expr(Expr::Value(Value::Resolved(value), _)) => {
            value.type_oid = new(value.type_oid);
        }
        NodeMut::Expr(Expr::Cast { expr, data_type }) => {
            let is_named = |ty: &SqlType| data_type.name.is_plain(&ty.name());
            let ty = [SqlType::Regclass, SqlType::Regtype].into_iter().find(is_named);
            let ty = ty.and_then(|ty| if data_type.is_array { ty.array() } else { Some(ty) });
            if let (Expr::Value(Value::String(text), _), Some(ty)) = (&mut **expr, ty)
                && let Some(literal) = stored_name::ObjectLiteral::new(text, ty)
                && let Some(moved) = literal.replace_oids(|oid| Some(new(oid).to_string()))
            {
                *text = moved;
            }
        }
        _ => {}
    });
    Ok(encode(&definition, tree.dependencies.clone()))
}

/// The state of giving one tree its current names.
struct Naming<'a> {
    objects: &'a dyn Objects,
    /// The identifier and current name of each column or field, in order, by the OID of its owner.
    columns: BTreeMap<u32, Vec<(u32, String)>>,
    /// All unqualified names and parts of column references in the stored tree.
    names: BTreeSet<String>,
    /// The names of the columns that could be mistaken for a parameter or a whole row. It is empty
    /// if the tree has neither.
    column_names: BTreeSet<String>,
    /// The current name of a policy's table, and the alias for the `FROM` items that would hide it.
    displaced_alias: Option<(String, String)>,
    /// The names of the `WITH` queries if relations stay references, as they do in a body and in
    /// printed text.
    ctes: Option<BTreeSet<String>>,
    purpose: Purpose,
    /// Whether an object that the tree needs is missing.
    is_incomplete: bool,
}

impl<'a> Naming<'a> {
    fn new(
        definition: &mut Definition,
        tree: &StoredTree,
        objects: &'a dyn Objects,
        purpose: Purpose,
    ) -> Naming<'a> {
        let (mut names, mut ctes) = (BTreeSet::new(), BTreeSet::new());
        let (mut owners, mut own_table, mut has_unqualified) = (BTreeSet::new(), None, false);
        definition.visit(&mut |node| match node {
            NodeMut::Ident(ident) => {
                if !names.contains(&ident.value) {
                    names.insert(ident.value.clone());
                }
                match ident.referent {
                    Some(Referent::Relation(oid)) => {
                        (own_table, has_unqualified) = (objects.relation(TableId(oid)), true);
                        owners.insert(oid);
                    }
                    Some(Referent::AliasedColumn { owner, .. }) => drop(owners.insert(owner)),
                    Some(Referent::Row | Referent::Parameter(_)) => has_unqualified = true,
                    _ => {}
                }
            }
            NodeMut::Query(Query { with: Some(with), .. }) => {
                ctes.extend(with.ctes.iter().map(|cte| cte.alias.name.value.clone()));
            }
            _ => {}
        });
        let displaced_alias = own_table.map(|table| {
            names.insert(table.name.clone());
            (table.name.clone(), unused_name(&table.name, &mut names))
        });
        let keeps_references =
            purpose == Purpose::Printing || matches!(definition, Definition::Body(_));
        let mut naming = Naming {
            objects,
            columns: BTreeMap::new(),
            names,
            column_names: BTreeSet::new(),
            displaced_alias,
            ctes: keeps_references.then_some(ctes),
            purpose,
            is_incomplete: false,
        };
        if has_unqualified {
            owners.extend(
                tree.dependencies.iter().filter_map(|dependency| Some(dependency.oid()?.0)),
            );
            for owner in owners {
                let columns = naming.columns(owner).to_vec();
                naming.column_names.extend(columns.into_iter().map(|(_, name)| name));
            }
        }
        naming
    }

    /// Returns the columns of the relation or composite type `owner`, or none for any other object.
    fn columns(&mut self, owner: u32) -> &[(u32, String)] {
        self.columns.entry(owner).or_insert_with(|| {
            let row = self.objects.relation(TableId(owner)).map(|table| table.row_type_def());
            let row = row.or_else(|| match &self.objects.user_type(owner)?.kind {
                TypeKind::Composite(def) => Some(def.clone()),
                _ => None,
            });
            let Some(row) = row else { return Vec::new() };
            row.field_ids
                .iter()
                .copied()
                .zip(row.fields.iter().map(|field| field.name.clone()))
                .collect()
        })
    }

    fn rename(&mut self, node: NodeMut<'_>) {
        match node {
            NodeMut::Ident(ident) => self.rename_ident(ident),
            NodeMut::Expr(expr) => self.rename_expr(expr),
            NodeMut::Star(Star { qualifier, .. }) => {
                if let [table] = &mut qualifier[..] {
                    self.displace(table);
                }
            }
            NodeMut::Table(table) => self.rename_table(table),
            NodeMut::Target(target) => self.rename_relation(&mut target.name),
            NodeMut::Query(query) => {
                let locked = query.locks.iter_mut().filter_map(|lock| lock.of.as_mut());
                for name in locked {
                    if let Some((_, new)) =
                        self.displaced_alias.as_ref().filter(|(old, _)| *old == *name)
                    {
                        name.clone_from(new);
                    }
                }
            }
            _ => {}
        }
    }

    fn rename_ident(&mut self, ident: &mut Ident) {
        let name = match ident.referent {
            Some(Referent::Column { owner, id }) => {
                let columns = self.columns(owner);
                let at = columns.binary_search_by_key(&id, |(id, _)| *id);
                at.ok().map(|at| columns[at].1.clone())
            }
            Some(Referent::Relation(oid)) => {
                self.objects.relation(TableId(oid)).map(|table| table.name.clone())
            }
            Some(Referent::Constraint { table, id }) => {
                self.objects.relation(TableId(table)).and_then(|table| {
                    let index = table.indexes.iter().find(|index| index.id.0 == id);
                    let key = (table.primary_key_id.0 == id).then_some(&table.primary_key_name);
                    key.or(index.map(|index| &index.name)).cloned()
                })
            }
            _ => return,
        };
        match name {
            Some(name) => *ident = Ident::printable(name),
            None => self.is_incomplete = true,
        }
    }

    fn rename_expr(&mut self, expr: &mut Expr) {
        // The binder applies these casts again, and knows that they are implicit.
        while let (Purpose::Binding, Expr::ImplicitCast { expr: inner, .. }) =
            (self.purpose, &mut *expr)
        {
            *expr = inner.take();
        }
        match expr {
            Expr::Identifier(name) => match name.referent {
                Some(Referent::Parameter(number)) if self.column_names.contains(&name.value) => {
                    *expr = Expr::Value(Value::Parameter(format!("${number}")), Span::EMPTY);
                }
                Some(Referent::Row | Referent::Relation(_)) => {
                    self.displace(name);
                    let mut current = name.clone();
                    self.rename_ident(&mut current);
                    if self.column_names.contains(&current.value) {
                        // In a select list, `t.*` alone would stand for the columns.
                        let (qualifier, span) = (vec![name.clone()], Span::EMPTY);
                        let row = Expr::Star(Star { qualifier, is_parenthesized: false, span });
                        let call = Function::new(QualifiedName::plain("coalesce"), vec![row]);
                        *expr = Expr::Function(Box::new(call));
                    }
                }
                _ => {}
            },
            Expr::CompoundIdentifier(parts) => self.displace(&mut parts[0]),
            Expr::Value(value, _) => {
                if let Value::Resolved(resolved) = value {
                    let text = self.value_text(resolved);
                    self.is_incomplete |= text.is_none();
                    *value = Value::String(text.unwrap_or_default());
                }
            }
            _ => {}
        }
    }

    fn value_text(&self, value: &ResolvedValue) -> Option<String> {
        let row = || self.objects.relation(TableId(value.type_oid));
        let ty = self.objects.user_type(value.type_oid).map(|def| def.ty());
        let ty = ty.or_else(|| Some(SqlType::Composite(row()?.row_type())))?;
        let ty = if value.is_array { ty.array()? } else { ty };
        Some(text_format::to_string(ty, &binary_format::decode(ty, &value.bytes).ok()?))
    }

    /// Renames `alias`, the name of a `FROM` item, if it would hide the table of a policy.
    fn displace(&self, alias: &mut Ident) {
        if let Some((old, new)) = &self.displaced_alias
            && alias.value == *old
            && !matches!(alias.referent, Some(Referent::Relation(_)))
        {
            *alias = Ident::printable(new);
        }
    }

    fn rename_table(&mut self, table: &mut TableFactor) {
        if let TableSource::Table { name, .. } = &mut table.source {
            self.rename_relation(name);
        }
        if let Some(alias) = &mut table.alias {
            self.displace(&mut alias.name);
            alias.columns = self.alias_list(&alias.columns);
        }
    }

    fn rename_relation(&self, name: &mut QualifiedName) {
        // The view of an extension is not in the catalog, and stays a reference.
        let Some(table) = name.oid().and_then(|oid| self.objects.relation(TableId(oid))) else {
            return;
        };
        name.name.clone_from(&table.name);
        // A reference is displayed without its schema, and could then mean a `WITH` query.
        if self.ctes.as_ref().is_none_or(|ctes| ctes.contains(&table.name)) {
            name.schema = Some(table.schema.clone());
        }
    }

    /// Returns the shortest alias list under which the current columns have their `stored` names,
    /// and no newer column has a name that the tree uses.
    fn alias_list(&mut self, stored: &[ColumnAlias]) -> Vec<ColumnAlias> {
        let column = |alias: &ColumnAlias| match alias.name.referent {
            Some(Referent::AliasedColumn { owner, id }) => Some((owner, id)),
            _ => None,
        };
        let has_same_row = |a: &ColumnAlias, b: &ColumnAlias| {
            column(a).zip(column(b)).is_some_and(|(a, b)| a.0 == b.0 && a.1 < b.1)
        };
        let (mut list, mut length) = (Vec::new(), 0);
        for row in stored.chunk_by(has_same_row) {
            let Some((owner, _)) = column(&row[0]) else {
                list.extend_from_slice(row);
                length = list.len();
                continue;
            };
            for (id, current) in self.columns(owner).to_vec() {
                let name = match row.binary_search_by_key(&Some((owner, id)), column) {
                    Ok(at) => row[at].name.value.clone(),
                    Err(_) => unused_name(&current, &mut self.names),
                };
                if name != current {
                    length = list.len() + 1;
                }
                list.push(ColumnAlias { name: Ident::printable(name), data_type: None });
            }
        }
        list.truncate(length);
        list
    }
}

/// Removes the aliases in `node` that repeat the name that a relation or column has anyway.
fn remove_implied_names(node: NodeMut<'_>) {
    let remove = |name: &QualifiedName, alias: &mut Option<TableAlias>| {
        alias.take_if(|alias| alias.name.value == name.name && alias.columns.is_empty());
    };
    match node {
        NodeMut::Table(TableFactor { source: TableSource::Table { name, .. }, alias }) => {
            remove(name, alias);
        }
        NodeMut::Target(target) => remove(&target.name, &mut target.alias),
        NodeMut::Select(select) => remove_implied_aliases(&mut select.projection),
        NodeMut::Statement(statement) => {
            remove_implied_aliases(statement.returning_mut().map_or(&mut [], |items| items));
        }
        _ => {}
    }
}

fn remove_implied_aliases(items: &mut [SelectItem]) {
    for item in items {
        if let SelectItem::Expr { expr, alias } = item {
            alias.take_if(|alias| column_name(expr).is_some_and(|own| own.value == alias.value));
        }
    }
}
