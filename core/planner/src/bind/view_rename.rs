//! Rewriting of stored views, policies and functions when a relation or column that they read is renamed.
//!
//! ```text
//!   (original)                        SELECT t.a, u.c FROM public.t, public.u
//!   ALTER TABLE t RENAME a TO b       SELECT t.b AS a, u.c FROM public.t, public.u
//!   ALTER TABLE t RENAME TO s         SELECT t.a, u.c FROM public.s AS t, public.u
//! ```
//!
//! The new text is bound against the altered relation and must yield the same plan as the old text.
//! If it does not, for example because the column appears in `USING`, the rename is rejected. The
//! same comparison determines whether a view depends on a column that is dropped or changes type.
//!
//! The SQL-standard body of a function can change data, so its plans are not compared. Its stored text
//! qualifies every column, and keeps its meaning if normalizing it again changes nothing.

use std::sync::Arc;

use basalt_ast::{self as ast, Ident, QualifiedName, Span, Statement};
use basalt_base::{CatalogVersion, IndexId, SqlError, SqlResult, SqlState, TableId, UserId};
use basalt_catalog::ddl::{
    AlterTableRequest, DependentPolicy, DependentView, TableAlteration, TablePart,
    dependent_generated_columns,
};
use basalt_parser::{Source, Stmt, parse_cached};
use basalt_plan::Logical;
use basalt_plan::catalog::{Catalog, Relation};
use basalt_types::function_def::FunctionDef;
use basalt_types::policy::{PolicyCondition, PolicyDef};
use basalt_types::schema::{ColumnDef, RelationKind, TableDef, TableRef, ViewDef};
use basalt_types::user_type::TypeDef;
use basalt_types::{quote_identifier, stored_name};

use super::procedure::stored_statements;
use super::scope::{ColumnLookup, Scope, ScopeColumn, ScopeTable};
use super::{BindContext, Binder, SubqueryBody};

/// The new names that an `ALTER` statement gives to a relation and its columns.
#[derive(Clone)]
pub(super) struct RelationRename {
    table: TableId,
    /// The `attnum` and new name of each renamed column.
    columns: Vec<(i16, String)>,
    /// The relation's new schema-qualified and quoted name, or `None` if it is unchanged.
    relation: Option<String>,
    /// The relation's unqualified name after the statement.
    name: String,
}

impl RelationRename {
    fn column(&self, table: &ScopeTable, column: &ScopeColumn) -> Option<&str> {
        let (origin, number) = column.origin?;
        let is_renamed_table = table.relation == Some(self.table) && origin == self.table;
        let renamed =
            self.columns.iter().find(|(renamed, _)| is_renamed_table && *renamed == number);
        renamed.map(|(_, to)| to.as_str())
    }
}

/// A catalog overlay that replaces the definitions of some relations.
struct CatalogOverlay<'a> {
    catalog: &'a dyn Catalog,
    relations: Vec<TableRef>,
}

impl CatalogOverlay<'_> {
    fn replacement(&self, id: TableId) -> Option<&TableRef> {
        self.relations.iter().find(|relation| relation.id == id)
    }
}

impl Catalog for CatalogOverlay<'_> {
    fn version(&self) -> CatalogVersion {
        self.catalog.version()
    }
    fn relation(&self, schema: &str, name: &str) -> Option<Relation> {
        let matches = |relation: &&TableRef| relation.schema == schema && relation.name == name;
        if let Some(relation) = self.relations.iter().find(matches) {
            return Some(Relation::Table(relation.clone()));
        }
        // A renamed relation must not be found under its old name.
        let existing = self.catalog.relation(schema, name);
        existing.filter(|existing| self.replacement(existing.id()).is_none())
    }
    fn user_type(&self, schema: &str, name: &str) -> Option<Arc<TypeDef>> {
        self.catalog.user_type(schema, name)
    }
    fn collation(&self, schema: &str, name: &str) -> Option<Arc<TypeDef>> {
        self.catalog.collation(schema, name)
    }
    fn extensions(&self) -> &[basalt_types::extension::ExtensionDef] {
        self.catalog.extensions()
    }
    fn functions(&self, schema: &str, name: &str) -> Vec<Arc<FunctionDef>> {
        self.catalog.functions(schema, name)
    }
    fn user_type_by_oid(&self, oid: u32) -> Option<Arc<TypeDef>> {
        self.catalog.user_type_by_oid(oid)
    }
    fn function_by_oid(&self, oid: u32) -> Option<Arc<FunctionDef>> {
        self.catalog.function_by_oid(oid)
    }
    fn table(&self, id: TableId) -> Option<TableRef> {
        self.replacement(id).cloned().or_else(|| self.catalog.table(id))
    }
    fn index(&self, schema: &str, name: &str) -> Option<(TableRef, IndexId)> {
        self.catalog.index(schema, name)
    }
    fn has_schema(&self, name: &str) -> bool {
        self.catalog.has_schema(name)
    }
    fn has_tier(&self, name: &str) -> bool {
        self.catalog.has_tier(name)
    }
    fn user(&self, name: &str) -> Option<UserId> {
        self.catalog.user(name)
    }
    fn table_profile(&self, id: TableId) -> Option<basalt_plan::selectivity::TableProfile> {
        self.catalog.table_profile(id)
    }
    fn is_distributed(&self) -> bool {
        self.catalog.is_distributed()
    }
}

/// The logical plans that a view's text binds to. Two texts are considered equivalent if these are
/// equal.
#[derive(PartialEq)]
struct ViewPlans {
    plan: Logical,
    subqueries: Vec<Logical>,
}

impl ViewPlans {
    /// Returns the plans with `table` as the definition in all of its scans.
    fn with_definition(mut self, table: &TableRef) -> ViewPlans {
        for plan in self.subqueries.iter_mut().chain([&mut self.plan]) {
            replace_table_def(plan, table);
        }
        self
    }
}

/// The renames and removals of one `ALTER TABLE`.
#[derive(Clone, Copy)]
struct TableChange<'a> {
    table: &'a TableRef,
    renaming: &'a RelationRename,
    /// The catalog after the renames.
    overlay: &'a dyn Catalog,
    /// The parts that are dropped or change their type.
    removed: &'a [TablePart],
}

/// The result of binding a view's text.
struct BoundText {
    plans: ViewPlans,
    columns: Vec<String>,
    /// The view's query text with the replacements recorded during binding, such as renamed
    /// columns.
    text: String,
}

impl Binder<'_> {
    /// Builds the catalog request that applies `alterations` to `table`. The request includes the
    /// rewritten text and the column dependencies of each affected view. `if_exists` is the
    /// statement's `IF EXISTS` flag.
    pub(super) fn alter_request(
        &self,
        table: &TableRef,
        if_exists: bool,
        alterations: Vec<TableAlteration>,
    ) -> AlterTableRequest {
        let (views, policies) = self.dependents_after(table, &alterations);
        AlterTableRequest {
            schema: table.schema.clone(),
            name: table.name.clone(),
            if_exists,
            expected_version: (!views.is_empty()).then_some(table.version),
            alterations,
            views,
            policies,
            is_only: false,
            partitions: Vec::new(),
        }
    }

    /// Fails with 0A000 if a name in a stored definition would come to mean `column` once that is
    /// added to `table`. Such a name now means a parameter, an alias or a column of an outer query.
    pub(super) fn check_no_capture(&self, table: &TableDef, column: &ColumnDef) -> SqlResult<()> {
        if table.column(&column.name).is_some() {
            return Ok(());
        }
        // With two such columns, every reference to the name is reported as ambiguous.
        let (mut doubled, catalog) = (table.clone(), self.context.catalog);
        let plain = ColumnDef::plain(&column.name, column.ty, column.typmod);
        // A view's query would not produce the additional columns.
        doubled.kind = RelationKind::Table;
        doubled.columns.extend([plain.clone(), plain]);
        let overlay = CatalogOverlay { catalog, relations: vec![Arc::new(doubled)] };
        let written = column.name.replace('"', "\"\"").to_lowercase();
        let mentions = |text: &str| text.to_lowercase().contains(&written);
        let check = |error: Option<SqlError>, kind: &str, name: &str| {
            if error.is_none_or(|error| error.state != SqlState::AmbiguousColumn) {
                return Ok(());
            }
            let message =
                format!("column \"{}\" would change the meaning of {kind} {name}", column.name);
            Err(SqlError::new(SqlState::FeatureNotSupported, message)
                .with_hint(format!("Qualify or change that name in the {kind} first.")))
        };
        for view in catalog.dependent_views(table.id) {
            if let Some(def) = view.query().filter(|def| mentions(&def.query)) {
                check(self.bound_text(&overlay, &def.query, None).err(), "view", &view.name)?;
            }
        }
        let context = BindContext { catalog: &overlay, ..self.context };
        for def in catalog.dependent_functions(table.id) {
            if def.has_standard_body() && mentions(&def.query) {
                check(stored_statements(context, &def, None).err(), def.noun(), &def.signature())?;
            }
        }
        for owner in catalog.tables_with_dependent_policies(table.id) {
            let owner = overlay.replacement(owner.id).unwrap_or(&owner);
            for policy in &owner.security.policies {
                for condition in policy.conditions().filter(|of| mentions(&of.text)) {
                    let source = Source::new(&condition.text);
                    let mut binder = self.rebinder(&overlay, &source, None);
                    check(
                        binder.policy_plan(owner, &condition.text).err(),
                        "policy",
                        &policy.name,
                    )?;
                }
            }
        }
        Ok(())
    }

    /// Fails with 0A000 if a view's `query` no longer binds in its stored form, because such a view
    /// could be neither read nor restored.
    pub(super) fn check_stored_query(&self, query: &str) -> SqlResult<()> {
        self.bound_text(self.context.catalog, query, None).map(drop).map_err(|error| {
            SqlError::unsupported("this form of query in a view")
                .with_detail(format!("With its names qualified, it fails: {}.", error.message))
        })
    }

    fn dependents_after(
        &self,
        table: &TableRef,
        alterations: &[TableAlteration],
    ) -> (Vec<DependentView>, Vec<DependentPolicy>) {
        let mut after = TableDef::clone(table);
        let (mut columns, mut removed) = (Vec::new(), Vec::new());
        for alteration in alterations {
            match alteration {
                TableAlteration::RenameTo(to) => after.name.clone_from(to),
                TableAlteration::SetSchema(to) => after.schema.clone_from(to),
                TableAlteration::RenameColumn { from, to } => {
                    let Some(at) = table.column(from) else { continue };
                    after.columns[usize::from(at)].name.clone_from(to);
                    columns.push((table.attnum(at), to.clone()));
                }
                TableAlteration::DropColumn { column, .. } => {
                    removed.push(TablePart::Column(column.clone()))
                }
                TableAlteration::SetType(new) => {
                    removed.push(TablePart::Column(new.column.clone()))
                }
                other if other.drops_primary_key(table) => removed.push(TablePart::PrimaryKey),
                _ => {}
            }
        }
        let is_moved = (&after.schema, &after.name) != (&table.schema, &table.name);
        if !is_moved && columns.is_empty() && removed.is_empty() {
            return (Vec::new(), Vec::new());
        }
        let full_name =
            || format!("{}.{}", quote_identifier(&after.schema), quote_identifier(&after.name));
        let relation = is_moved.then(full_name);
        let renaming =
            RelationRename { table: table.id, columns, relation, name: after.name.clone() };
        let catalog = self.context.catalog;
        let views = catalog.dependent_views(table.id);
        let new_text = |view: &TableRef| {
            let bound = self.bound_text(catalog, &view.query()?.query, Some(&renaming));
            Some(with_query(view, bound.ok()?.text))
        };
        let new: Vec<Option<TableRef>> = views.iter().map(new_text).collect();
        let relations = new.iter().flatten().cloned().chain([Arc::new(after)]).collect();
        let overlay = CatalogOverlay { catalog, relations };
        let after = |(view, new): (&TableRef, Option<TableRef>)| {
            let before = view.query().map(|view| self.bound_text(catalog, &view.query, None));
            let before = before.and_then(Result::ok).map(|bound| bound.plans);
            let reads = |part: &&TablePart| {
                let without = CatalogOverlay { catalog, relations: vec![hide_part(table, part)] };
                is_required(part, before.as_ref(), self.view_plans(&without, table, view).as_ref())
            };
            let required = removed.iter().filter(reads).cloned().collect();
            let new = new
                .filter(|new| before.is_some() && self.view_plans(&overlay, table, new) == before);
            let query = new.and_then(|new| self.named_text(&overlay, &new));
            DependentView { id: view.id, version: view.version, query, required }
        };
        let change =
            TableChange { table, renaming: &renaming, overlay: &overlay, removed: &removed };
        let functions = catalog.dependent_functions(table.id);
        let functions = functions.iter().map(|def| self.function_after(def, change));
        (views.iter().zip(new).map(after).chain(functions).collect(), self.policies_after(change))
    }

    /// Returns the effect of `change` on a function that refers to the table.
    fn function_after(&self, def: &FunctionDef, change: TableChange<'_>) -> DependentView {
        let (TableChange { table, renaming, overlay, removed }, catalog) =
            (change, self.context.catalog);
        let normalized = |catalog: &dyn Catalog, query: &str, renaming| {
            let def = FunctionDef { query: query.to_owned(), ..def.clone() };
            stored_statements(BindContext { catalog, ..self.context }, &def, renaming).ok()
        };
        let (query, required) = match def.has_standard_body() {
            true => {
                let before = normalized(catalog, &def.query, None);
                let reads = |part: &&TablePart| {
                    let relations = vec![hide_part(table, part)];
                    normalized(&CatalogOverlay { catalog, relations }, &def.query, None) != before
                };
                let renamed = normalized(catalog, &def.query, Some(renaming));
                (
                    renamed.filter(|new| normalized(overlay, new, None).as_ref() == Some(new)),
                    removed.iter().filter(reads).cloned().collect(),
                )
            }
            // Only a parameter's default refers to the table.
            false => (Some(def.query.clone()), Vec::new()),
        };
        DependentView { id: TableId(def.oid), version: def.version, query, required }
    }

    /// Returns the effect of `change` on each policy that can refer to the table's columns.
    fn policies_after(&self, change: TableChange<'_>) -> Vec<DependentPolicy> {
        let mut policies = Vec::new();
        for owner in self.context.catalog.tables_with_dependent_policies(change.table.id) {
            let is_dependent = |policy: &&PolicyDef| {
                owner.id == change.table.id || policy.sources().any(|id| id == change.table.id)
            };
            let dependent = owner.security.policies.iter().filter(is_dependent);
            policies.extend(dependent.map(|policy| self.policy_after(&owner, policy, change)));
        }
        policies
    }

    fn policy_after(
        &self,
        owner: &TableRef,
        policy: &PolicyDef,
        change: TableChange<'_>,
    ) -> DependentPolicy {
        let (TableChange { table, renaming, overlay, removed }, catalog) =
            (change, self.context.catalog);
        let bind = |catalog: &dyn Catalog, text: &str, renaming: Option<&RelationRename>| {
            let source = Source::new(text);
            let mut binder = self.rebinder(catalog, &source, renaming);
            let plan = binder.policy_plan(&catalog.table(owner.id)?, text).ok()?;
            let text = binder.apply_edits(0..text.len());
            Some((binder.into_plans(plan).with_definition(table), text))
        };
        let plans = |catalog: &dyn Catalog, text: &str| Some(bind(catalog, text, None)?.0);
        let rewritten = |condition: &PolicyCondition| {
            let (before, text) = bind(catalog, &condition.text, Some(renaming))?;
            (plans(overlay, &text)? == before).then_some(text)
        };
        let reads = |part: &&TablePart| {
            let without = CatalogOverlay { catalog, relations: vec![hide_part(table, part)] };
            policy
                .conditions()
                .any(|of| is_required(part, plans(catalog, &of.text), plans(&without, &of.text)))
        };
        DependentPolicy {
            oid: policy.oid,
            table: owner.id,
            version: owner.version,
            conditions: policy.conditions().map(rewritten).collect(),
            required: removed.iter().filter(reads).cloned().collect(),
        }
    }

    /// Returns a binder for the stored text `source` that records the edits for `renaming`.
    fn rebinder<'s>(
        &'s self,
        catalog: &'s dyn Catalog,
        source: &'s Source<'s>,
        renaming: Option<&RelationRename>,
    ) -> Binder<'s> {
        let mut binder = Binder::new(BindContext { catalog, ..self.context }, source, Vec::new());
        (binder.renaming, binder.in_resolved_text) = (renaming.cloned(), true);
        (binder.edits, binder.only_defines) = (renaming.map(|_| Vec::new()), true);
        binder
    }

    /// Returns `plan` together with the subqueries that were bound for it.
    fn into_plans(self, plan: Logical) -> ViewPlans {
        let subqueries = self.subqueries.into_iter().filter_map(|subquery| match subquery.body {
            SubqueryBody::Query(plan) => Some(plan),
            SubqueryBody::Dml { .. } => None,
        });
        ViewPlans { plan, subqueries: subqueries.collect() }
    }

    /// Binds `view` against `catalog` and returns its plans, or `None` if binding fails. Scans of
    /// `table` are reset to its original definition, so that the plans can be compared across
    /// catalogs.
    fn view_plans(
        &self,
        catalog: &dyn Catalog,
        table: &TableRef,
        view: &TableDef,
    ) -> Option<ViewPlans> {
        Some(
            self.bound_text(catalog, &view.query()?.query, None).ok()?.plans.with_definition(table),
        )
    }

    /// Returns a view's text, rewritten if necessary so that its output columns keep their declared
    /// names. Returns `None` if it does not bind against `catalog`.
    fn named_text(&self, catalog: &dyn Catalog, view: &TableDef) -> Option<String> {
        let text = &view.query()?.query;
        let found = self.bound_text(catalog, text, None).ok()?.columns;
        let declared = view.columns.iter().filter(|column| !column.hidden);
        let declared: Vec<&str> = declared.map(|column| column.name.as_str()).collect();
        Some(ViewDef::rename_columns(text.clone(), &found, &declared))
    }

    fn bound_text(
        &self,
        catalog: &dyn Catalog,
        text: &str,
        renaming: Option<&RelationRename>,
    ) -> SqlResult<BoundText> {
        let parsed = parse_cached(text)?;
        let parsed = parsed.ok_or_else(|| SqlError::internal("a view without a query"))?;
        let Stmt::Sql(statement) = &parsed.stmt else { return Err(no_query()) };
        let Statement::Query(query) = &**statement else { return Err(no_query()) };
        let source = parsed.source(text);
        let mut binder = self.rebinder(catalog, &source, renaming);
        let bound = binder.query(query)?;
        let text = binder.apply_edits(0..source.text().len());
        let plans = binder.into_plans(bound.plan);
        let columns = bound.columns.into_iter().map(|column| column.name).collect();
        Ok(BoundText { plans, columns, text })
    }

    /// Records an edit that rewrites a column reference in a view's text as `table.column`, using
    /// the new name if the column is being renamed. `parts` is the reference as written, and
    /// resolves to column `index` of `scope`. The qualifier keeps the reference unambiguous if
    /// another table later gains a column of the same name.
    pub(super) fn qualify_column_name(&mut self, parts: &[Ident], scope: &Scope, index: usize) {
        let (Some(first), Some(last)) = (parts.first(), parts.last()) else { return };
        let Some(table) = scope.table_at(index) else { return };
        let column = &scope.columns[index];
        let renamed = self.renaming.as_ref().and_then(|renaming| renaming.column(table, column));
        if self.edits.is_none() || (renamed.is_none() && parts.len() == 2 && !table.is_policy_row) {
            return;
        }
        let resolves_back = scope.column_of(table, &column.name) == ColumnLookup::Column(index);
        if resolves_back && !first.span.is_empty() {
            let name = quote_identifier(renamed.unwrap_or(&column.name));
            let is_renamed =
                |of: &&RelationRename| table.is_policy_row && table.relation == Some(of.table);
            let qualifier = self
                .renaming
                .as_ref()
                .filter(is_renamed)
                .map_or_else(|| scope.qualifier(table), |of| quote_identifier(&of.name));
            let text = match table.is_policy_row && self.outer.is_empty() {
                true => name,
                false => format!("{qualifier}.{name}"),
            };
            // In `(t).a`, the replaced text includes the closing parenthesis.
            let between = self.source.slice(Span { start: first.span.end, end: last.span.end });
            let text = if between.trim_start().starts_with(')') { text + ")" } else { text };
            self.record_edit(Span { start: first.span.start, end: last.span.end }, text);
        }
    }

    /// Records an edit that adds `AS old_name` after the select list item `expr` if the column that
    /// it reads, `index` in `scope`, is being renamed. This keeps the view's output name unchanged.
    pub(super) fn keep_output_name(&mut self, expr: &ast::Expr, scope: &Scope, index: usize) {
        let Some(renaming) = &self.renaming else { return };
        let last = match expr {
            ast::Expr::Identifier(ident) => Some(ident),
            ast::Expr::CompoundIdentifier(parts) => parts.last(),
            _ => None,
        };
        let table = scope.table_at(index);
        let is_renamed = |table| renaming.column(table, &scope.columns[index]).is_some();
        if let Some(last) = last.filter(|_| table.is_some_and(is_renamed)) {
            let name = format!(" AS {}", quote_identifier(&scope.columns[index].name));
            self.record_edit(Span { start: last.span.end, end: last.span.end }, name);
        }
    }

    /// Records an edit to a view's text that replaces the `FROM` item `name` with the relation's
    /// new name, if `name` is schema-qualified and refers to the relation being renamed. The old
    /// name becomes the alias unless the item already has one.
    pub(super) fn rename_in_from(&mut self, name: &QualifiedName, has_alias: bool) {
        let Some(renaming) = &self.renaming else { return };
        let found = self.find_relation(name);
        let found = found.filter(|found| found.id() == renaming.table && name.schema.is_some());
        let (Some(relation), Some(new)) = (found, &renaming.relation) else { return };
        let (new, keeps_name) = match self.stores_body {
            true => (
                stored_name::reference(renaming.table.0, &renaming.name),
                renaming.name == relation.name(),
            ),
            false => (new.clone(), false),
        };
        let text = match has_alias || keeps_name {
            true => new,
            false => format!("{new} AS {}", quote_identifier(relation.name())),
        };
        self.record_edit(name.span, text);
    }

    /// Records an edit that replaces `ident`, a column of `table` that a statement assigns to, if that
    /// column is being renamed.
    pub(super) fn rename_target_column(&mut self, table: &TableDef, ident: &Ident) {
        let Some(renaming) = self.renaming.as_ref().filter(|of| of.table == table.id) else {
            return;
        };
        let Some(table) = self.context.catalog.table(table.id) else { return };
        let number = table.column(&ident.value).map(|at| table.attnum(at));
        if let Some((_, to)) = renaming.columns.iter().find(|(of, _)| Some(*of) == number) {
            self.record_edit(ident.span, quote_identifier(to));
        }
    }
}

fn no_query() -> SqlError {
    SqlError::internal("view definition is not a query")
}

fn with_query(view: &TableRef, query: String) -> TableRef {
    let mut view = TableDef::clone(view);
    if let Some(def) = view.kind.query_mut() {
        def.query = query;
    }
    Arc::new(view)
}

/// Returns whether a query needs `part`, given its plans `with` and `without` it. `None` stands for a
/// query that does not bind.
fn is_required<T: PartialEq>(part: &TablePart, with: Option<T>, without: Option<T>) -> bool {
    match part {
        TablePart::Column(_) => with.is_none() || with != without,
        // Some plans use whichever key the table has, and a hidden key replaces the dropped one.
        TablePart::PrimaryKey => with.is_some() && without.is_none(),
    }
}

/// Returns a copy of `table` in which `part` and the columns generated from it cannot be used.
fn hide_part(table: &TableRef, part: &TablePart) -> TableRef {
    let mut without = TableDef::clone(table);
    let TablePart::Column(name) = part else {
        let key = ColumnDef::plain("\0", basalt_types::SqlType::Uuid, -1);
        without.reduce_to_declared_key();
        without.primary_key.push(table.columns.len() as u16);
        without.columns.push(ColumnDef { hidden: true, ..key });
        return Arc::new(without);
    };
    let Some(column) = table.column(name) else { return table.clone() };
    for at in [column].into_iter().chain(dependent_generated_columns(table, column)) {
        let column = &mut without.columns[usize::from(at)];
        column.name = format!("\0{at}");
        column.hidden = true;
    }
    Arc::new(without)
}

/// Replaces the table definition in every scan of `table` in `plan`.
fn replace_table_def(plan: &mut Logical, table: &TableRef) {
    if let Logical::Scan(scan) = plan
        && scan.relation.id() == table.id
    {
        scan.relation = Relation::Table(table.clone());
    }
    for input in plan.inputs_mut() {
        replace_table_def(input, table);
    }
}
