//! Resolution of the names in a definition that the catalog stores: a view, a default, a condition
//! or an SQL-standard body.
//!
//! A definition is bound again at each use, under other search paths and settings, and after the
//! objects in it have been renamed. When it is created, its tokens are therefore numbered, and the
//! binder records the meaning of each in a [`Resolution`]. The [rewriter](super::resolved_tree)
//! then builds the tree to store.
//!
//! The methods that record something do nothing unless a definition is being resolved.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use basalt_ast::{self as ast, Definition, Ident, Node, QualifiedName, Referent, Span};
use basalt_base::{SqlError, SqlResult, SqlState, TableId};
use basalt_catalog::stored_tree::{self, Objects};
use basalt_expr::{CastContext, Expr};
use basalt_plan::catalog::{Catalog, Relation};
use basalt_types::SqlType;
use basalt_types::composite::CompositeType;
use basalt_types::function_def::FunctionDef;
use basalt_types::schema::{TableDef, TableRef};
use basalt_types::stored_name;
use basalt_types::stored_tree::{Dependency, StoredTree};
use basalt_types::user_type::TypeDef;

use super::dml::without_position;
use super::implicit_casts::{ExprTypes, Target, ValueType};
use super::scope::{ColumnLookup, Scope, ScopeTable};
use super::{Binder, ExprBinder};

/// The meanings of the tokens of one definition. The maps are keyed by the number of a token.
#[derive(Default)]
pub(super) struct Resolution {
    /// The OID of each function, type and collation that is not built in.
    pub objects: BTreeMap<u32, u32>,
    pub relations: BTreeMap<u32, Relation>,
    /// The function of each user-defined operator, by the first token of its right operand.
    pub operators: BTreeMap<u32, QualifiedName>,
    /// The stored name of each user-defined text search configuration, by its first token.
    pub configurations: BTreeMap<u32, QualifiedName>,
    /// The columns and parameters, by the first part of their names.
    pub references: BTreeMap<u32, Reference>,
    /// The `FROM` items that are used as a whole row.
    pub rows: BTreeMap<u32, Qualifier>,
    pub fields: BTreeMap<u32, Referent>,
    /// The expansion of each `*` in a select list, and the columns of each join by its alias.
    pub stars: BTreeMap<u32, Vec<StarItem>>,
    /// The dependencies that listing the columns of a join would add, by its alias.
    pub join_reads: BTreeMap<u32, Vec<Dependency>>,
    /// The keys of the `stars` whose items would not yield the same columns in the same order.
    pub inexact_stars: BTreeSet<u32>,
    /// The fields that each `(row).*` selects.
    pub star_fields: BTreeMap<u32, Vec<Ident>>,
    /// The columns that each natural join matches, by the first token of its right operand.
    pub natural_joins: BTreeMap<u32, Vec<String>>,
    /// The number of values of each `INSERT` without a column list, by the name of its table.
    pub insert_widths: BTreeMap<u32, usize>,
    /// The name and the columns of each function in `FROM`, by its first token.
    pub function_aliases: BTreeMap<u32, (String, Vec<Ident>)>,
    /// The rows that the function being bound in `FROM` expands, each with its first column.
    expanded_rows: Vec<(usize, CompositeType)>,
    /// The zero-based position of the output column that each name in `GROUP BY` means.
    pub grouped_outputs: BTreeMap<u32, usize>,
    pub types: ExprTypes,
    /// The names of all columns that are read.
    pub read_names: BTreeSet<String>,
    /// Whether a name that is not a parameter or a whole row has to stay unqualified.
    pub has_unqualified_name: bool,
    /// The names of the DML targets whose columns a subquery reads although it hides their names.
    pub hidden_targets: BTreeSet<String>,
    /// The schemas and names of the relations whose schema qualifies a column.
    pub qualified_relations: BTreeSet<(String, String)>,
    /// The dependencies that the tree does not show. Some may be on columns of relations that only
    /// the body of a called function reads.
    pub dependencies: Vec<Dependency>,
}

/// The `FROM` item, DML target or row of a policy or trigger that has a column.
#[derive(Clone)]
pub(super) struct Qualifier {
    pub name: String,
    /// The schema of a relation without an alias.
    pub schema: Option<String>,
    pub is_target: bool,
    /// The OID of the table, if this is the row that its policy tests.
    pub policy_table: Option<u32>,
}

impl Qualifier {
    fn new(table: &ScopeTable) -> Qualifier {
        let policy_table = table.relation.filter(|_| table.is_policy_row).map(|id| id.0);
        let (name, schema) = (table.name.clone(), table.schema.clone());
        Qualifier { name, schema, is_target: table.is_target, policy_table }
    }
}

/// The meaning of a possibly qualified name in an expression.
#[derive(Clone)]
pub(super) struct Reference {
    /// The number of parts of the name. Any that follow are fields.
    pub parts: usize,
    pub qualifier: Option<Qualifier>,
    pub name: String,
    pub referent: Option<Referent>,
    /// Whether the column's relation cannot have an alias list, so that only its current name finds
    /// it.
    pub has_no_alias: bool,
}

/// A part of the expansion of `*`.
#[derive(Clone)]
pub(super) enum StarItem {
    Column(Reference),
    /// All columns of a subquery, some of which have the same name.
    Table(Qualifier),
}

/// The objects of a catalog, as a source of names.
struct CatalogObjects<'a>(&'a dyn Catalog);

impl Objects for CatalogObjects<'_> {
    fn relation(&self, id: TableId) -> Option<TableRef> {
        self.0.table(id)
    }

    fn user_type(&self, oid: u32) -> Option<Arc<TypeDef>> {
        self.0.user_type_by_oid(oid)
    }
}

/// Encodes a resolved `definition`. Fails with `54001` if it is too deep to be decoded again.
pub(super) fn store(definition: &Definition, needs: Vec<Dependency>) -> SqlResult<StoredTree> {
    let tree = stored_tree::encode(definition, needs);
    match stored_tree::decode(&tree) {
        Ok(_) => Ok(tree),
        Err(error) => {
            Err(SqlError::new(SqlState::StatementTooComplex, "stack depth limit exceeded")
                .with_detail(error.message))
        }
    }
}

/// Returns the referent of the visible column `name` of `table`, if there is one.
pub(super) fn column_referent(table: &TableDef, name: &str) -> Option<Referent> {
    let at = table.column(name).filter(|at| !table.columns[usize::from(*at)].hidden)?;
    Some(Referent::Column { owner: table.id.0, id: table.column_id(at) })
}

/// Returns the referent of the field `name` of `ty`, or `None` if that is not a named composite
/// type.
pub(super) fn field_referent(ty: SqlType, name: &str) -> Option<Referent> {
    let SqlType::Composite(row) = ty else { return None };
    let at = row.shape().fields.iter().position(|field| field.name == name)?;
    let (owner, id) = (row.oid(), row.shape().field_ids[at]);
    (!row.is_anonymous()).then_some(Referent::Column { owner, id })
}

fn wrong_kind() -> SqlError {
    SqlError::new(SqlState::DataCorrupted, "stored definition is of the wrong kind")
}

impl<'a> Binder<'a> {
    /// Returns a binder with which to resolve one definition in the statement.
    pub(super) fn resolver(&self) -> Binder<'a> {
        let mut binder = Binder::new(self.context, self.source, Vec::new());
        (binder.in_resolved_text, binder.only_defines) = (self.in_resolved_text, true);
        binder.new_table.clone_from(&self.new_table);
        binder
    }
}

impl Binder<'_> {
    /// Calls `bind` with `definition`, and returns its resolved form and its dependencies. Errors
    /// have no position. This binder must not have bound anything else.
    pub(super) fn resolve(
        &mut self,
        mut definition: Definition,
        bind: &mut dyn FnMut(&mut Self, &Definition) -> SqlResult<()>,
    ) -> SqlResult<(Definition, Vec<Dependency>)> {
        definition.number_tokens();
        self.resolution = Some(Box::default());
        let bound = bind(self, &definition);
        let resolution = self.resolution.take().expect("nested definitions restore the resolution");
        bound.map_err(without_position)?;
        let dependencies = self.rewrite_definition(&mut definition, *resolution)?;
        Ok((definition, dependencies))
    }

    /// Like [`Binder::resolve`], for an expression. Returns the tree to store.
    pub(super) fn resolve_expr(
        &mut self,
        expr: ast::Expr,
        bind: &mut dyn FnMut(&mut Self, &ast::Expr) -> SqlResult<()>,
    ) -> SqlResult<StoredTree> {
        let mut bind = |binder: &mut Self, definition: &Definition| match definition {
            Definition::Expr(expr) => bind(binder, expr),
            _ => Err(wrong_kind()),
        };
        let (definition, dependencies) = self.resolve(Definition::Expr(expr), &mut bind)?;
        store(&definition, dependencies)
    }

    /// Resolves the query of a view, and returns the tree to store.
    pub(super) fn resolve_query(&mut self, query: Box<ast::Query>) -> SqlResult<StoredTree> {
        let mut bind = |binder: &mut Self, definition: &Definition| {
            let Definition::Query(query) = definition else { return Err(wrong_kind()) };
            binder.query(query)?;
            binder.record_indirect_dependencies();
            Ok(())
        };
        let (definition, dependencies) = self.resolve(Definition::Query(query), &mut bind)?;
        store(&definition, dependencies)
    }

    /// Returns the expression in `tree`, with the current names of its objects.
    pub(super) fn current_expr(&self, tree: &StoredTree) -> SqlResult<ast::Expr> {
        match stored_tree::current(tree, &CatalogObjects(self.context.catalog))? {
            Definition::Expr(expr) => Ok(expr),
            _ => Err(wrong_kind()),
        }
    }

    /// Returns the query in `tree`, with the current names of its objects.
    pub(super) fn current_query(&self, tree: &StoredTree) -> SqlResult<Box<ast::Query>> {
        match stored_tree::current(tree, &CatalogObjects(self.context.catalog))? {
            Definition::Query(query) => Ok(query),
            _ => Err(wrong_kind()),
        }
    }

    /// Returns the text of `tree` as a dump has it, but with references in place of names.
    pub(super) fn dumped_text(&self, tree: &StoredTree) -> String {
        stored_tree::text(tree, &CatalogObjects(self.context.catalog))
    }

    /// Returns `def` with the current text of its SQL-standard body, if it has one.
    pub(super) fn with_body_text(&self, def: Arc<FunctionDef>) -> SqlResult<Arc<FunctionDef>> {
        stored_tree::with_body_text(def, &CatalogObjects(self.context.catalog))
    }

    /// Runs `bind` on a query or expression that the statement stores without evaluating it.
    pub(super) fn in_definition<T>(&mut self, bind: impl FnOnce(&mut Self) -> T) -> T {
        let saved = std::mem::replace(&mut self.only_defines, true);
        let bound = bind(self);
        self.only_defines = saved;
        bound
    }

    /// Returns whether a definition is being bound under the settings of a restored dump. Names
    /// that are resolved at run time may then be missing from the search path, or not exist yet.
    pub(super) fn is_restoring(&self) -> bool {
        self.only_defines && !self.context.checks_function_bodies
    }

    /// Fails with 42939 if the table alias `name` in a definition could be mistaken for an OID.
    pub(super) fn check_stored_alias(&self, name: &str) -> SqlResult<()> {
        if self.resolution.is_some() && stored_name::qualifier_oid(name).is_some() {
            let message = format!("alias \"{name}\" is reserved in stored definitions");
            return Err(SqlError::new(SqlState::ReservedName, message));
        }
        Ok(())
    }

    /// Returns the resolution if the token at `span` is one of the definition being resolved, and
    /// not one that the binder has generated.
    fn resolution_at(&mut self, span: Span) -> Option<&mut Resolution> {
        self.resolution.as_deref_mut().filter(|_| !span.is_empty())
    }

    /// Records the functions and extensions that the definition has used so far without naming
    /// them.
    pub(super) fn record_indirect_dependencies(&mut self) {
        let Some(resolution) = &mut self.resolution else { return };
        let extensions = self.exprs.used.iter().map(|used| used.first_oid());
        let oids = self.access.relations.calls.iter().copied().chain(extensions);
        resolution.dependencies.extend(oids.map(|oid| Dependency::Object(TableId(oid))));
    }

    pub(super) fn record_dependency(&mut self, dependency: Dependency) {
        if let Some(resolution) = &mut self.resolution {
            resolution.dependencies.push(dependency);
        }
    }

    /// Records that the operator before the operand `right` calls `function`.
    pub(super) fn record_operator(
        &mut self,
        right: &ast::Expr,
        function: &QualifiedName,
    ) -> SqlResult<()> {
        let Some(resolution) = &mut self.resolution else { return Ok(()) };
        let span = right.span();
        if span.is_empty() {
            return Err(SqlError::unsupported("storing this operand of a user-defined operator"));
        }
        resolution.operators.insert(span.start, function.clone());
        Ok(())
    }

    pub(super) fn record_relation(&mut self, name: &QualifiedName, relation: &Relation) {
        if let Some(resolution) = self.resolution_at(name.span) {
            resolution.relations.insert(name.span.start, relation.clone());
        }
    }

    /// Records that `name` is that of the function, type or collation `oid`.
    pub(super) fn record_reference(&mut self, name: &QualifiedName, oid: u32) {
        if let Some(resolution) = self.resolution_at(name.span) {
            resolution.objects.insert(name.span.start, oid);
        }
    }

    /// Records that the definition reads the column `index` of `scope`.
    pub(super) fn record_read(&mut self, scope: &Scope, index: usize) {
        let Some(resolution) = &mut self.resolution else { return };
        let column = &scope.columns[index];
        resolution.read_names.insert(column.name.clone());
        // The columns of a view that is a DML target have the numbers of its base table.
        if let Some((relation, number)) = column.origin
            && !scope.table_at(index).is_some_and(|table| table.is_target)
        {
            let id = number.unsigned_abs().into();
            resolution.dependencies.push(Dependency::Column { relation, id });
        }
    }

    /// Records a read of the column `index` of `scope`, and returns a reference to it.
    fn column_reference(&mut self, scope: &Scope, index: usize) -> Reference {
        self.record_read(scope, index);
        let (column, table) = (&scope.columns[index], scope.table_at(index));
        let is_direct = table.is_some_and(|table| table.relation.is_some() || table.is_target);
        let relation = column.origin.filter(|_| is_direct).map(|(relation, _)| relation);
        let relation = relation.and_then(|id| self.context.catalog.table(id));
        let is_unique = |table: &&ScopeTable| {
            !table.name.is_empty()
                && scope.column_of(table, &column.name) == ColumnLookup::Column(index)
        };
        Reference {
            parts: 1,
            qualifier: table.filter(is_unique).map(Qualifier::new),
            name: column.name.clone(),
            referent: relation.and_then(|relation| column_referent(&relation, &column.name)),
            has_no_alias: table.is_some_and(|table| table.is_target || table.is_policy_row),
        }
    }

    /// Records that `parts` name the column `index` of `scope`. `is_hidden` tells whether a
    /// subquery that contains the name has a `FROM` item with the name of the column's table.
    pub(super) fn record_column(
        &mut self,
        parts: &[Ident],
        scope: &Scope,
        index: usize,
        is_hidden: bool,
    ) {
        if self.resolution.is_none() {
            return;
        }
        let mut reference = self.column_reference(scope, index);
        if is_hidden && parts.len() == 1 && !reference.has_no_alias {
            reference.qualifier = None;
        }
        if let Some(resolution) = &mut self.resolution {
            resolution.has_unqualified_name |= reference.qualifier.is_none();
            let target = reference.qualifier.as_ref().filter(|table| is_hidden && table.is_target);
            resolution.hidden_targets.extend(target.map(|target| target.name.clone()));
        }
        // As in PostgreSQL, a policy qualifies its own columns only in subqueries.
        reference.qualifier.take_if(|table| table.policy_table.is_some() && self.outer.is_empty());
        self.insert_reference(parts, reference);
    }

    /// Records that `parts` name a system column of `table`.
    pub(super) fn record_system_column(&mut self, parts: &[Ident], table: &ScopeTable) {
        let (Some(_), Some(name)) = (&self.resolution, parts.last()) else { return };
        let (qualifier, name) = (Some(Qualifier::new(table)), name.value.clone());
        let reference = Reference { parts: 1, qualifier, name, referent: None, has_no_alias: true };
        self.insert_reference(parts, reference);
    }

    /// Records that `parts` name the parameter at the zero-based `position` of the routine whose
    /// body is being resolved.
    pub(super) fn record_parameter(&mut self, parts: &[Ident], position: usize) {
        let (true, Some(name)) = (self.stores_body, parts.last()) else { return };
        let referent = Some(Referent::Parameter(position as u32 + 1));
        let name = name.value.clone();
        let reference = Reference { parts: 1, qualifier: None, name, referent, has_no_alias: true };
        self.insert_reference(parts, reference);
    }

    fn insert_reference(&mut self, parts: &[Ident], reference: Reference) {
        let ([first, ..], [.., last]) = (parts, parts) else { return };
        let Some(resolution) = self.resolution_at(last.span) else { return };
        if let (3.., Some(Qualifier { name, schema: Some(schema), .. })) =
            (parts.len(), &reference.qualifier)
        {
            resolution.qualified_relations.insert((schema.clone(), name.clone()));
        }
        resolution
            .references
            .insert(first.span.start, Reference { parts: parts.len(), ..reference });
    }

    /// Records that `name` in `GROUP BY` means the output column at the zero-based `position`.
    pub(super) fn record_output_name(&mut self, name: &Ident, position: usize) {
        if let Some(resolution) = self.resolution_at(name.span) {
            resolution.grouped_outputs.insert(name.span.start, position);
        }
    }

    /// Records the type of `expr`, which was bound to `value` in the clause `at`.
    pub(super) fn record_type(&mut self, expr: &ast::Expr, value: &Expr, at: &ExprBinder<'_>) {
        if self.resolution.is_none() || matches!(expr, ast::Expr::Nested(_)) {
            return;
        }
        let ty = ValueType {
            ty: value.ty().uncollated(),
            typmod: value.typmod(),
            domain: self.domain_of(expr, value, at),
            is_volatile: value.is_volatile(),
        };
        if let Some(resolution) = &mut self.resolution {
            resolution.types.insert(expr, ty);
        }
    }

    /// Records that the first column of the subquery `query` has the type `ty`.
    pub(super) fn record_subquery_type(&mut self, query: &ast::Query, ty: SqlType) {
        if let Some(resolution) = &mut self.resolution {
            resolution.types.insert_subquery(query, ty.uncollated());
        }
    }

    /// Records that the sort key `expr` of a `DISTINCT` aggregate is its argument at `position`.
    pub(super) fn record_sorted_argument(&mut self, expr: &ast::Expr, position: usize) {
        if let Some(resolution) = &mut self.resolution {
            resolution.types.insert_sort_key(expr, position);
        }
    }

    /// Records the parameters to which the call of the routine `name` passes its arguments.
    pub(super) fn record_targets(
        &mut self,
        name: &QualifiedName,
        targets: impl Iterator<Item = Target>,
    ) {
        if let Some(resolution) = self.resolution_at(name.span) {
            resolution.types.calls.insert(name.span.start, targets.collect());
        }
    }

    /// Records that the name at `span` means the whole row of `table`.
    pub(super) fn record_row(&mut self, span: Span, table: &ScopeTable) {
        if let Some(resolution) = self.resolution_at(span) {
            resolution.rows.insert(span.start, Qualifier::new(table));
        }
    }

    /// Records that `name` selects a field of a value of type `ty`.
    pub(super) fn record_field(&mut self, name: &Ident, ty: SqlType) {
        if let Some(resolution) = self.resolution_at(name.span) {
            let field = field_referent(ty, &name.value);
            resolution.fields.extend(field.map(|referent| (name.span.start, referent)));
        }
    }

    /// Records that the `*` at `star` stands for `columns`, which are indexes into `scope`.
    pub(super) fn record_star_expansion(&mut self, star: Span, scope: &Scope, columns: &[usize]) {
        if self.resolution.is_none() {
            return;
        }
        let references = Vec::from_iter(columns.iter().map(|at| self.column_reference(scope, *at)));
        let first_column = |at: usize| scope.table_at(at).map(|table| table.first);
        let unnamed =
            columns.iter().zip(&references).filter(|(_, column)| column.qualifier.is_none());
        let starred = Vec::from_iter(unnamed.filter_map(|(at, _)| first_column(*at)));
        let (mut items, mut listed) = (Vec::with_capacity(columns.len()), BTreeSet::new());
        let mut yielded: Vec<usize> = Vec::with_capacity(columns.len());
        for (at, reference) in columns.iter().zip(references) {
            match scope.table_at(*at).filter(|table| starred.contains(&table.first)) {
                Some(table) if listed.insert(table.first) => {
                    items.push(StarItem::Table(Qualifier::new(table)));
                    yielded.extend(scope.expand_star(table));
                }
                Some(_) => {}
                None => {
                    items.push(StarItem::Column(reference));
                    yielded.push(*at);
                }
            }
        }
        if let Some(resolution) = self.resolution_at(star) {
            resolution.stars.insert(star.start, items);
            if yielded.as_slice() != columns {
                resolution.inexact_stars.insert(star.start);
            }
        }
    }

    /// Records the columns in `scope` of the join whose alias is at `span`.
    pub(super) fn record_join_columns(&mut self, span: Span, scope: &Scope) {
        let Some(earlier) =
            self.resolution_at(span).map(|resolution| resolution.dependencies.len())
        else {
            return;
        };
        self.record_star_expansion(span, scope, &scope.star);
        if let Some(resolution) = &mut self.resolution {
            let reads = resolution.dependencies.split_off(earlier);
            resolution.join_reads.insert(span.start, reads);
        }
    }

    /// Records that the `(row).*` at `span` selects the fields of `ty`.
    pub(super) fn record_field_expansion(&mut self, span: Span, ty: SqlType) {
        let (Some(resolution), SqlType::Composite(row)) = (self.resolution_at(span), ty) else {
            return;
        };
        let shape = row.shape();
        let fields = shape.fields.iter().map(|field| Ident {
            referent: field_referent(ty, &field.name),
            ..Ident::printable(&field.name)
        });
        resolution.star_fields.insert(span.start, fields.collect());
    }

    /// Records the column `names` that the natural `join` matches now, so that it ignores columns
    /// that are added later.
    pub(super) fn record_natural_join(&mut self, join: &ast::Join, names: &[String]) {
        if let Some(resolution) = &mut self.resolution {
            resolution
                .natural_joins
                .insert(Node::Table(&join.relation).span().start, names.to_vec());
        }
    }

    /// Records that `insert` fills the first `width` columns of its table.
    pub(super) fn record_insert_width(&mut self, insert: &ast::Insert, width: usize) {
        if let Some(resolution) = self.resolution_at(insert.table.name.span) {
            resolution.insert_widths.insert(insert.table.name.span.start, width);
        }
    }

    /// Records that the columns of the function being bound in `FROM` are, from the zero-based
    /// `first` on, the fields of `ty`. Does nothing if that is not a named composite type.
    pub(super) fn record_expanded_row(&mut self, first: usize, ty: SqlType) {
        if let (Some(resolution), SqlType::Composite(row)) = (&mut self.resolution, ty)
            && !row.is_anonymous()
        {
            resolution.expanded_rows.push((first, row));
        }
    }

    /// Records the names in `scope`, the result of binding `factor`, if that is a function. They
    /// can come from the name of the function or from the fields of its result.
    pub(super) fn record_function_alias(&mut self, factor: &ast::TableFactor, scope: &Scope) {
        use ast::TableSource::{Function, RowsFrom};
        let (Some(resolution), Function { .. } | RowsFrom { .. }, [table]) =
            (&mut self.resolution, &factor.source, &scope.tables[..])
        else {
            return;
        };
        let mut names =
            Vec::from_iter(scope.columns.iter().map(|column| Ident::printable(&column.name)));
        for (first, row) in std::mem::take(&mut resolution.expanded_rows) {
            for (name, id) in names.iter_mut().skip(first).zip(row.shape().field_ids.iter()) {
                name.referent = Some(Referent::AliasedColumn { owner: row.oid(), id: *id });
            }
        }
        let key = Node::Table(factor).span().start;
        resolution.function_aliases.insert(key, (table.name.clone(), names));
    }

    /// Starts tracking the string `literal` at `span`, in order to store its value.
    pub(super) fn record_string_literal(&mut self, literal: &Expr, span: Span) {
        if self.resolution_at(span).is_some() {
            self.exprs.track_literal(literal, span.start..span.end);
        }
    }

    /// Records that `expr` is converted to `ty`. If it is an array or row constructor, its strings
    /// are then values of the element or field types, although the constructor took them for text.
    pub(super) fn record_conversion(&mut self, expr: &ast::Expr, ty: SqlType) {
        if self.resolution.is_none() || !ty.contains(&|part| part.is_enum() || part.is_row()) {
            return;
        }
        match (expr.without_parens(), ty) {
            (ast::Expr::Value(ast::Value::String(text), span), _) => {
                let literal = Expr::literal(text);
                self.record_string_literal(&literal, *span);
                // An invalid string fails when the conversion is evaluated.
                self.exprs.coerce(literal, ty, -1, CastContext::Explicit).ok();
            }
            (ast::Expr::Array(elements), _) => {
                for element in elements {
                    // The canonical form of `ARRAY['a']::e[]` is `(ARRAY['a'::text])::e[]`.
                    let element = match element {
                        ast::Expr::Cast { expr, data_type } if data_type.name.name == "text" => {
                            expr
                        }
                        element => element,
                    };
                    let is_nested = matches!(element, ast::Expr::Array(_));
                    self.record_conversion(
                        element,
                        ty.element().filter(|_| !is_nested).unwrap_or(ty),
                    );
                }
            }
            (ast::Expr::Row(values, _), SqlType::Composite(row)) if !row.is_anonymous() => {
                self.record_dependency(Dependency::Shape(TableId(row.oid())));
                for (value, field) in values.iter().zip(row.shape().fields.iter()) {
                    self.record_conversion(value, field.ty);
                }
            }
            (ast::Expr::Case { conditions, else_result, .. }, _) => {
                let results =
                    conditions.iter().map(|arm| &arm.result).chain(else_result.as_deref());
                let rows = results.filter(|result| matches!(result, ast::Expr::Row(..)));
                rows.for_each(|row| self.record_conversion(row, ty));
            }
            _ => {}
        }
    }
}
