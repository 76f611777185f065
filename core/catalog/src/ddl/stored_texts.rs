//! The stored SQL texts that can depend on the labels of an enum, the fields of a row type, or the
//! name of an index or a schema.
//!
//! Views, policies, trigger conditions, defaults and SQL-standard function bodies are bound again
//! at each use, and refer to all of these by name. After a rename they would fail, or silently
//! change their meaning once the old name is reused. The catalog cannot bind them, so it searches
//! their text and refuses a change that seems to affect one.

use std::collections::BTreeSet;

use basalt_base::{SqlError, SqlResult, TableId};
use basalt_expr::Expr;
use basalt_types::function_def::FunctionDef;
use basalt_types::schema::{CheckDef, TableDef, TableRef};
use basalt_types::{Datum, SqlType, stored_name};

use super::constraints::check_condition;
use super::drop::{describe_policy, describe_trigger};
use crate::catalog::Catalog;

/// The built-in functions, or parts of their names, that expand a row argument in `FROM`.
const EXPANDING_FUNCTIONS: [&str; 2] = ["unnest", "populate_record"];

/// A stored text in which values of a certain type can occur.
pub(super) struct StoredText {
    /// The kind of the object that has the text, such as `policy`.
    pub kind: &'static str,
    /// The description of that object in a message, such as `policy p on table t`.
    pub object: String,
    pub text: String,
    /// Whether a function in `FROM` may turn the type's fields into columns.
    may_expand: bool,
}

impl StoredText {
    /// Returns whether the text seems to select the field `name`.
    pub fn selects(&self, name: &str) -> bool {
        let (text, name) = (self.text.to_lowercase(), name.to_lowercase());
        text.match_indices('.').any(|(period, _)| {
            let field = text[period + 1..].trim_start().trim_start_matches('"');
            let is_end = |rest: &str| !rest.starts_with(|c: char| c.is_alphanumeric() || c == '_');
            (self.may_expand || text[..period].trim_end().ends_with([')', ']']))
                && field.strip_prefix(&name).is_some_and(is_end)
        })
    }

    /// Returns the hint for a change that is refused because of this text.
    pub fn hint(&self) -> String {
        format!("Drop the {} first, and recreate it afterward.", self.kind)
    }
}

/// Returns the texts that name the type `oid`, or a relation, function or type that contains it.
/// The defaults of columns that contain the type are not included.
pub(super) fn texts_with_type(catalog: &Catalog, oid: u32) -> Vec<StoredText> {
    let mut search = TextSearch { catalog, oid, found: Vec::new() };
    let users = catalog.tables.referrers([oid]).map(|table| table.id.0);
    let functions = catalog.functions.iter().map(|def| def.oid);
    let objects = users.chain(functions).chain(catalog.types.iter().map(|def| def.oid()));
    let containers = Vec::from_iter(objects.filter(|object| search.is_in_object(*object)));
    let tables = catalog.tables.referrers(containers.into_iter().chain([oid]));
    visit_texts(catalog, tables, &mut |text| search.add(text));
    search.found
}

/// Fails with 0A000 if a stored text or a `CHECK` constraint has a literal of the OID alias type
/// `ty` that seems to name the relation or schema `name`. `schema` is that of a relation.
pub(super) fn check_not_in_literals(
    catalog: &Catalog,
    ty: SqlType,
    schema: Option<&str>,
    name: &str,
) -> SqlResult<()> {
    let qualified = schema.map_or_else(|| name.to_owned(), |schema| format!("{schema}.{name}"));
    let names = [name, &qualified].map(str::to_ascii_lowercase);
    let tables = || names.iter().flat_map(|name| catalog.tables.with_literal(name));
    let mut found = None;
    visit_texts(catalog, tables(), &mut |text| {
        if names_in_text(text.text, ty).any(|name| names.contains(&name)) {
            found = Some((text.kind, (text.object)()));
        }
    });
    for table in tables() {
        for check in &table.constraints.checks {
            if names_in_check(check, ty).iter().any(|name| names.contains(name)) {
                let object = format!("constraint \"{}\" on table {}", check.name, table.name);
                found = Some(("constraint", object));
            }
        }
    }
    let Some((kind, object)) = found else { return Ok(()) };
    Err(SqlError::unsupported(format_args!("renaming \"{name}\" while {object} names it"))
        .with_hint(format!("Drop the {kind} first, and recreate it afterward.")))
}

/// Returns the names, in lowercase and without quotes, that [`check_not_in_literals`] can find in
/// `table`.
pub(super) fn names_in_literals(table: &TableDef) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for ty in [SqlType::Regclass, SqlType::Regnamespace] {
        visit_table_texts(table, &mut |text| names.extend(names_in_text(text.text, ty)));
        names.extend(table.constraints.checks.iter().flat_map(|check| names_in_check(check, ty)));
    }
    names
}

fn names_in_text(text: &str, ty: SqlType) -> impl Iterator<Item = String> {
    stored_name::literals_of_type(text, ty).map(|literal| fold_name(&literal))
}

fn names_in_check(check: &CheckDef, ty: SqlType) -> Vec<String> {
    let mut names = Vec::new();
    let Ok(condition) = check_condition(check) else { return names };
    condition.walk(&mut |node| {
        if let Expr::Call { function, args } = node
            && let [Expr::Constant { value: Datum::Text(literal), .. }] = &args[..]
            && function.name.strip_suffix("in") == Some(ty.info().name)
        {
            names.push(fold_name(literal));
        }
    });
    names
}

fn fold_name(literal: &str) -> String {
    literal.trim().replace('"', "").to_ascii_lowercase()
}

/// A text in the catalog.
struct CatalogText<'a> {
    /// See [`StoredText::kind`].
    kind: &'static str,
    /// A function that returns [`StoredText::object`].
    object: &'a dyn Fn() -> String,
    text: &'a str,
    /// The objects that the text may read without naming their OIDs.
    sources: &'a [TableId],
    /// The type of the column, if the text is its default.
    column_type: Option<SqlType>,
}

/// Calls `visit` with each text of `tables` and of the functions in `catalog`.
fn visit_texts<'a>(
    catalog: &Catalog,
    tables: impl Iterator<Item = &'a TableRef>,
    visit: &mut dyn FnMut(CatalogText<'_>),
) {
    tables.for_each(|table| visit_table_texts(table, visit));
    for def in catalog.functions.iter() {
        let defaults = def.parameters.iter().filter_map(|parameter| parameter.default.as_ref());
        for text in defaults.chain(def.has_standard_body().then_some(&def.query)) {
            let (kind, sources) = (def.noun(), &[TableId(def.oid)]);
            let object = &|| format!("{kind} {}", def.signature());
            visit(CatalogText { kind, object, text, sources, column_type: None });
        }
    }
}

fn visit_table_texts(table: &TableDef, visit: &mut dyn FnMut(CatalogText<'_>)) {
    if let Some(view) = table.query() {
        let (object, sources) = (&|| format!("view \"{}\"", table.name), &view.sources);
        visit(CatalogText { kind: "view", object, text: &view.query, sources, column_type: None });
    }
    for policy in &table.security.policies {
        for condition in policy.conditions() {
            let (object, text) = (&|| describe_policy(table, policy), &condition.text);
            let sources = &[&condition.sources[..], &[table.id]].concat();
            visit(CatalogText { kind: "policy", object, text, sources, column_type: None });
        }
    }
    for trigger in &table.constraints.triggers {
        let Some(condition) = &trigger.condition else { continue };
        let (object, text) = (&|| describe_trigger(table, trigger), &condition.text());
        visit(CatalogText {
            kind: "trigger",
            object,
            text,
            sources: &[table.id],
            column_type: None,
        });
    }
    for column in &table.columns {
        let Some(text) = &column.default else { continue };
        let object = &|| format!("the default of \"{}.{}\"", table.name, column.name);
        let column_type = Some(column.ty);
        visit(CatalogText { kind: "default", object, text, sources: &[], column_type });
    }
}

/// The state of [`texts_with_type`].
struct TextSearch<'a> {
    catalog: &'a Catalog,
    oid: u32,
    found: Vec<StoredText>,
}

impl TextSearch<'_> {
    /// Adds a text if the type is reachable from its references or its sources.
    fn add(&mut self, CatalogText { kind, object, text, sources, column_type }: CatalogText<'_>) {
        if column_type.is_some_and(|ty| self.is_in(ty)) {
            return;
        }
        let references = || stored_name::referenced_oids(text);
        let mut objects = references().chain(sources.iter().map(|id| id.0));
        let is_named = references().any(|oid| oid == self.oid);
        if !is_named && !objects.any(|oid| self.is_in_object(oid)) {
            return;
        }
        // The binder rewrites the column references of a text that reads the relation itself.
        let is_rewritten = self.catalog.tables.get(TableId(self.oid)).is_some()
            && (is_named || sources.contains(&TableId(self.oid)));
        let lowercase = text.to_lowercase();
        let mut calls = references().filter_map(|oid| self.catalog.functions.by_oid(oid));
        let may_expand = !is_rewritten
            && (calls.any(|def| self.is_result_of(def))
                || EXPANDING_FUNCTIONS.iter().any(|name| lowercase.contains(name)));
        self.found.push(StoredText { kind, object: object(), text: text.to_owned(), may_expand });
    }

    fn is_in(&self, ty: SqlType) -> bool {
        ty.contains(&|ty| ty.definition_oid() == Some(self.oid))
    }

    /// Returns whether the relation, function or type `oid` contains the type.
    fn is_in_object(&self, oid: u32) -> bool {
        if let Some(table) = self.catalog.tables.get(TableId(oid)) {
            return table.columns.iter().any(|column| self.is_in(column.ty));
        }
        match self.catalog.functions.by_oid(oid) {
            Some(def) => self.is_result_of(def) || def.signature_types().any(|ty| self.is_in(ty)),
            None => self.catalog.types.by_oid(oid).is_some_and(|def| self.is_in(def.ty())),
        }
    }

    fn is_result_of(&self, def: &FunctionDef) -> bool {
        let relation = def.returns.relation.as_deref().unwrap_or_default();
        def.returns.ty.is_some_and(|ty| self.is_in(ty))
            || stored_name::referenced_oids(relation).any(|oid| oid == self.oid)
    }
}
