//! Normalization of the SQL text that the catalog stores: views, defaults and SQL-standard function
//! bodies.
//!
//! Such text is bound again at each use and when a dump is restored, in sessions with other search
//! paths and settings. While it is bound for the first time, the binder therefore records edits
//! that fix its meaning:
//!
//! | written | stored |
//! |---|---|
//! | a relation `t` | `public.t`, or a reference by OID in a function's body |
//! | `shop.public.t` | `public.t`, because a database can be renamed or copied |
//! | a user-defined function or type | a reference by OID, see [`stored_name`] |
//! | `SELECT f()`, `FROM f()`, `SELECT 1::d` | `f() AS f`, `1::d AS d`, because they can be renamed |
//! | the parameter `f.a` in the body of `f` | `$1`, for the same reason |
//! | `nextval('s')`, `'s'::regclass` | `'16390'::regclass` |
//! | `'state'::regtype` | `'16388'::regtype`, and likewise for functions and in arrays |
//! | `*`, `TABLE t` | the list of columns |
//! | `NATURAL JOIN u` | `JOIN u USING (a, b)` |
//! | a date or time, such as `'01/02/2020'` or `'today'` | `'2020-02-01'` |
//!
//! The methods that record an edit do nothing unless such a text is being bound.

use std::collections::BTreeSet;
use std::ops::Range;

use basalt_ast::{self as ast, Node, QualifiedName, Span};
use basalt_base::{SqlError, SqlResult, SqlState, TableId};
use basalt_expr::{CastContext, Expr};
use basalt_parser::{
    Source, append_tokens, locate_from_item, locate_natural_join, locate_select_item,
    parse_expression, parse_name, period_offsets, portable_text,
};
use basalt_plan::catalog::Relation;
use basalt_types::extension::Extension;
use basalt_types::stored_name::ObjectLiteral;
use basalt_types::{SqlType, quote_identifier, stored_name};

use super::object_literals::StoredAs;
use super::scope::{ColumnLookup, Scope};
use super::select::{column_name, has_own_name};
use super::{Binder, ExprBinder};

/// A replacement for a byte range of the statement text, applied before the text is stored.
#[derive(Debug)]
pub struct TextEdit {
    pub range: Range<usize>,
    pub text: String,
}

impl<'a> Binder<'a> {
    /// Returns a binder that records the edits to `source`, a text that is about to be stored.
    pub(super) fn for_stored_text<'s>(&self, source: &'s Source<'s>) -> Binder<'s>
    where
        'a: 's,
    {
        let mut binder = Binder::new(self.context, source, Vec::new());
        (binder.edits, binder.only_defines) = (Some(Vec::new()), true);
        binder.in_resolved_text = self.in_resolved_text;
        binder.new_table.clone_from(&self.new_table);
        binder
    }
}

impl Binder<'_> {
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

    /// Returns whether a literal has been bound whose value can depend on the format settings.
    pub fn has_styled_literal(&self) -> bool {
        self.exprs.has_styled_literal
    }

    /// Binds `statement`, and returns its text with only its date and time literals normalized.
    pub fn with_canonical_literals(mut self, statement: &ast::Statement) -> SqlResult<String> {
        self.edits = Some(Vec::new());
        self.statement(statement)?;
        self.edits = Some(Vec::new());
        self.record_canonical_literals();
        Ok(self.spliced_text(0..self.source.text().len()))
    }

    /// Returns the text to store for the default expression `text` of a value of type `ty`.
    pub(super) fn stored_default(&self, text: &str, ty: SqlType) -> SqlResult<String> {
        let (source, scope) = (Source::new(text), Scope::default());
        let mut binder = self.for_stored_text(&source);
        let parsed = parse_expression(text)?;
        let value = binder.expr(&parsed, &mut ExprBinder::new(&scope, "DEFAULT"))?;
        binder.exprs.coerce(value, ty, -1, CastContext::Assignment)?;
        self.reject_temporary_calls(binder.access.relations.calls.iter().copied())?;
        binder.check_object_literals(StoredAs::Text)?;
        Ok(binder.apply_edits(0..text.len()))
    }

    /// Records an edit that adds the schema of `relation` to its unqualified `name`.
    pub(super) fn qualify_relation_name(&mut self, name: &QualifiedName, relation: &Relation) {
        if Extension::of_oid(relation.id().0).is_some() {
            return self.record_reference(name, relation.id().0);
        }
        if let (true, Relation::Table(table)) = (self.stores_body, relation) {
            return self.record_reference(name, table.id.0);
        }
        self.remove_database(name);
        if self.edits.is_none() || name.schema.is_some() || name.span.is_empty() {
            return;
        }
        let schema = match relation {
            Relation::Table(table) => &table.schema,
            Relation::Virtual(table) => &table.schema,
        };
        let text = format!("{}.{}", quote_identifier(schema), quote_identifier(relation.name()));
        self.record_edit(name.span, text);
    }

    /// Records an edit that removes the database from `name`, if it has one.
    fn remove_database(&mut self, name: &QualifiedName) {
        if self.edits.is_none() || name.database.is_none() || name.span.is_empty() {
            return;
        }
        let whole = self.source.bytes(name.span);
        if let Some(period) = period_offsets(self.source.part(whole.clone())).next() {
            self.push_edit(whole.start..whole.start + period + 1, String::new());
        }
    }

    /// Records an edit that turns `name` into a reference to the object `oid`.
    pub(super) fn record_reference(&mut self, name: &QualifiedName, oid: u32) {
        if self.edits.is_none() || name.span.is_empty() {
            return;
        }
        // The span covers only the first part of a qualified name, which may be the database.
        self.remove_database(name);
        if name.schema.is_none() {
            return self.record_edit(name.span, stored_name::reference(oid, &name.name));
        }
        let whole = self.source.bytes(name.span);
        let periods = period_offsets(self.source.part(whole.clone())).map(|at| whole.start + at);
        let schema = match periods.collect::<Vec<usize>>()[..] {
            [after] => whole.start..after,
            [before, after] => before + 1..after,
            _ => return,
        };
        self.push_edit(schema, stored_name::qualifier(oid));
    }

    /// Records an edit that spells out the implied alias of the call of `name` in `FROM`.
    pub(super) fn record_function_alias(&mut self, name: &QualifiedName) {
        if self.edits.is_some()
            && let Some(end) = locate_from_item(self.source, name.span.start)
        {
            self.insert_alias(end.offset, &name.name);
        }
    }

    /// Records an edit that spells out the column name of the bound select list item `expr`, if
    /// that comes from a name that is stored as an OID or as a parameter number.
    pub(super) fn record_output_alias(&mut self, expr: &ast::Expr) {
        let Some(edits) = &self.edits else { return };
        let of_type = || Some((naming_type(expr)?, stored_name::PREFIX));
        let Some((name, prefix)) = of_type().or_else(|| naming_part(expr)) else { return };
        let range = self.source.bytes(name);
        if !edits.iter().any(|of| range.contains(&of.range.start) && of.text.starts_with(prefix)) {
            return;
        }
        let Some(end) = locate_select_item(self.source, name.start) else { return };
        // `RETURN f()` is stored as `SELECT f()`, but cannot have an alias.
        if !(self.stores_body && end.ends_text) {
            self.insert_alias(end.offset, &column_name(expr));
        }
    }

    fn insert_alias(&mut self, at: usize, alias: &str) {
        self.push_edit(at..at, format!(" AS {}", quote_identifier(alias)));
    }

    /// Records an edit that replaces `parts` with the number of the parameter at the zero-based
    /// `position`, if it is qualified with the name of the function whose body is being stored.
    pub(super) fn record_parameter(&mut self, parts: &[ast::Ident], position: usize) {
        let (true, [function, parameter]) = (self.stores_body, parts) else { return };
        if function.span.is_empty() || parameter.span.is_empty() {
            return;
        }
        let range = self.source.bytes(Span { start: function.span.start, end: parameter.span.end });
        let following = self.source.part(range.end..self.source.text().len()).trim_start();
        // The parser does not accept `$1.*`.
        if following.strip_prefix('.').is_none_or(|rest| !rest.trim_start().starts_with('*')) {
            self.push_edit(range, format!("${}", position + 1));
        }
    }

    /// Fails with 42939 if the table alias `name` in a stored definition could be mistaken for an
    /// OID reference.
    pub(super) fn check_stored_alias(&self, name: &str) -> SqlResult<()> {
        if self.edits.is_some() && stored_name::qualifier_oid(name).is_some() {
            let message = format!("alias \"{name}\" is reserved in stored definitions");
            return Err(SqlError::new(SqlState::ReservedName, message));
        }
        Ok(())
    }

    /// Returns the OID in the qualifier of `name`, if it is a stored reference.
    pub(super) fn referenced_oid(name: &QualifiedName) -> Option<u32> {
        stored_name::qualifier_oid(name.schema.as_deref()?)
    }

    /// Records an edit that replaces the names in the literal `text` at `range`, which is input of
    /// type `ty`, with OIDs. A name that is cast to `text` is looked up at each use.
    fn record_object_literal(&mut self, mut range: Range<usize>, text: &str, ty: SqlType) {
        let is_kept =
            |name: QualifiedName| self.is_index(&name) || self.find_relation(&name).is_none();
        if ty == SqlType::Regnamespace
            || ty == SqlType::Regclass
                && text.parse::<u32>().is_err()
                && parse_name(text).is_ok_and(is_kept)
        {
            // The name stays in the text. By its cast, a rename of the object can find it.
            let cast = format!("::{}", ty.info().name);
            if self.source.part(range.end..range.end + cast.len()).eq_ignore_ascii_case(&cast) {
                return self.push_edit(range.end..range.end + cast.len(), cast);
            }
            return self.push_edit(range.end..range.end, cast);
        }
        let Some(literal) = ObjectLiteral::new(text, ty) else { return };
        let (cast, ty) = (literal.cast(), literal.ty);
        let stored = literal.replace(|name| {
            let element = name.trim().strip_suffix("[]").filter(|_| ty == SqlType::Regtype);
            let oid = self.literal_object(element.unwrap_or(name), ty)?;
            Some(format!("{oid}{}", element.map_or("", |_| "[]")))
        });
        let Some(stored) = stored else { return };
        if self.source.part(range.end..range.end + cast.len()).eq_ignore_ascii_case(&cast) {
            range.end += cast.len();
        }
        self.push_edit(range, stored + &cast);
    }

    /// Returns the OID of the user-defined relation, type or function that `name` means as input of
    /// the OID alias type `ty`. Returns `None` for any other object, including an index.
    pub(super) fn literal_object(&self, name: &str, ty: SqlType) -> Option<u32> {
        let catalog = self.context.catalog;
        let oid = match name.parse() {
            Ok(oid) => oid,
            // The input function also accepts names that a statement would have to quote.
            Err(_) => match parse_name(name).ok().filter(|_| ty == SqlType::Regclass) {
                Some(parsed) => self.find_relation(&parsed)?.id().0,
                None => self.named_object(name, ty)?.ok()?,
            },
        };
        let is_table = || catalog.table(TableId(oid)).is_some();
        let exists = match ty {
            SqlType::Regclass => is_table(),
            SqlType::Regtype => {
                catalog.user_type_by_oid(oid).is_some_and(|def| def.oid() == oid) || is_table()
            }
            SqlType::Regproc | SqlType::Regprocedure => catalog.function_by_oid(oid).is_some(),
            _ => false,
        };
        (exists && oid >= TableId::FIRST_USER.0).then_some(oid)
    }

    /// Arranges for the string `literal` at `span` to be stored in its canonical form.
    pub(super) fn record_string_literal(&mut self, literal: &Expr, span: Span) {
        if self.edits.is_some() && self.source.slice(span).ends_with(['\'', '$']) {
            self.exprs.track_literal(literal, self.source.bytes(span));
        }
    }

    /// Records an edit that replaces the `*` at `star` with the names of `columns`, which are
    /// indexes into `scope`.
    pub(super) fn record_star_expansion(&mut self, star: Span, scope: &Scope, columns: &[usize]) {
        if self.edits.is_none() {
            return;
        }
        let names = star_items(scope, columns).join(", ");
        // The parser also generates stars, which have the span of some other token. Except in
        // `TABLE t`, they expand to columns that cannot change.
        match self.source.slice(star) {
            written if written.ends_with('*') => self.record_edit(star, names),
            written if written.eq_ignore_ascii_case("table") => {
                self.record_edit(star, format!("SELECT {names} FROM"));
            }
            _ => {}
        }
    }

    /// Records an edit that replaces the `(row).*` at `span` with a selection of each of `fields`.
    pub(super) fn record_field_expansion<'n>(
        &mut self,
        span: Span,
        fields: impl Iterator<Item = &'n str>,
    ) {
        if self.edits.is_none() {
            return;
        }
        let whole = self.source.bytes(span);
        let star = whole.end - 1..whole.end;
        let separator = format!(", {}", self.edited_text(whole.start..star.start));
        self.push_edit(star, fields.map(quote_identifier).collect::<Vec<_>>().join(&separator));
    }

    /// Records edits that make the natural `join` list the column `names` that it matches now, so
    /// that it ignores columns that are added later.
    pub(super) fn record_natural_join(&mut self, join: &ast::Join, names: &[String]) {
        if self.edits.is_none() {
            return;
        }
        let Some(text) = locate_natural_join(self.source, Node::Table(&join.relation).span().start)
        else {
            return;
        };
        let names: Vec<String> = names.iter().map(|name| quote_identifier(name)).collect();
        let condition = match names.is_empty() {
            true => " ON true".to_owned(),
            false => format!(" USING ({})", names.join(", ")),
        };
        self.push_edit(text.keyword, String::new());
        self.push_edit(text.end..text.end, condition);
    }

    /// Records an edit that lists the `columns` that an `INSERT` without a column list fills, so that
    /// they do not shift when another one is dropped. The list follows the text at `after`.
    pub(super) fn record_insert_columns<'n>(
        &mut self,
        after: Span,
        columns: impl Iterator<Item = &'n str>,
    ) {
        if self.edits.is_none() || after.is_empty() {
            return;
        }
        let names: Vec<String> = columns.map(quote_identifier).collect();
        let end = self.source.bytes(after).end;
        if !names.is_empty() {
            self.push_edit(end..end, format!(" ({})", names.join(", ")));
        }
    }

    pub(super) fn record_edit(&mut self, span: Span, text: String) {
        self.push_edit(self.source.bytes(span), text);
    }

    fn push_edit(&mut self, range: Range<usize>, text: String) {
        if let Some(edits) = &mut self.edits {
            edits.push(TextEdit { range, text });
        }
    }

    /// Returns the text to store: the byte range `part` of the statement, with the recorded edits.
    /// Stops recording edits.
    pub(super) fn apply_edits(&mut self, part: Range<usize>) -> String {
        let text = self.edited_text(part);
        self.edits = None;
        text
    }

    /// Returns the byte range `part` of the statement, with the edits that have been recorded so far.
    fn edited_text(&mut self, part: Range<usize>) -> String {
        for (range, text, ty) in self.exprs.object_literals() {
            self.record_object_literal(range, &text, ty);
        }
        self.record_canonical_literals();
        portable_text(&self.spliced_text(part))
    }

    fn record_canonical_literals(&mut self) {
        for (range, text) in self.exprs.take_canonical_literals() {
            self.push_edit(range, format!("'{}'", text.replace('\'', "''")));
        }
    }

    /// Returns the byte range `part` of the statement, with the replacements in `self.edits`.
    fn spliced_text(&self, part: Range<usize>) -> String {
        let mut edits: Vec<&TextEdit> = self.edits.iter().flatten().collect();
        edits.sort_by_key(|edit| edit.range.start);
        // A clause that is bound twice repeats its edits, but different insertions can also share
        // a position.
        let mut seen = BTreeSet::new();
        edits.retain(|edit| seen.insert((edit.range.start, edit.text.clone())));
        let (mut result, mut from) = (String::new(), part.start);
        for TextEdit { range, text } in edits {
            if range.start < from || range.end > part.end {
                continue;
            }
            append_tokens(&mut result, self.source.part(from..range.start));
            append_tokens(&mut result, text);
            from = range.end;
        }
        append_tokens(&mut result, self.source.part(from..part.end));
        result
    }
}

/// Returns the span of the name from which `expr` can take its column name, and the prefix of the
/// stored form of that name if it refers to a user-defined function or to a parameter.
fn naming_part(expr: &ast::Expr) -> Option<(Span, &'static str)> {
    use ast::Expr as E;
    match expr {
        E::Function(call) => Some((call.name.span, stored_name::PREFIX)),
        E::Identifier(name) => Some((name.span, "$")),
        E::CompoundIdentifier(parts) => Some((parts.first()?.span, "$")),
        E::Nested(inner)
        | E::Collate { expr: inner, .. }
        | E::Cast { expr: inner, .. }
        | E::Case { else_result: Some(inner), .. }
        | E::Indirection { root: inner, .. } => naming_part(inner),
        _ => None,
    }
}

/// Returns the span of the name of the type that `expr` takes its column name from, if there is
/// one.
fn naming_type(expr: &ast::Expr) -> Option<Span> {
    use ast::Expr as E;
    match expr {
        E::Nested(inner) | E::Collate { expr: inner, .. } => naming_type(inner),
        E::Cast { expr, data_type } if !has_own_name(expr) => {
            Some(data_type.name.span).filter(|span| !span.is_empty())
        }
        _ => None,
    }
}

/// Returns the select list items for `columns`, which are indexes into `scope`. A subquery with
/// duplicate column names keeps its `*`, because those columns cannot be named.
fn star_items(scope: &Scope, columns: &[usize]) -> Vec<String> {
    let is_ambiguous = |at: &usize| {
        let lookup = |table| scope.column_of(table, &scope.columns[*at].name);
        scope.table_at(*at).map(lookup) == Some(ColumnLookup::Ambiguous)
    };
    let ambiguous = columns.iter().filter(|at| is_ambiguous(at));
    let starred: Vec<usize> = ambiguous.filter_map(|at| Some(scope.table_at(*at)?.first)).collect();
    let mut items = Vec::with_capacity(columns.len());
    for at in columns {
        let column = quote_identifier(&scope.columns[*at].name);
        match scope.table_at(*at) {
            None => items.push(column),
            Some(table) if !starred.contains(&table.first) => {
                items.push(format!("{}.{column}", scope.qualifier(table)));
            }
            Some(table) => {
                let star = format!("{}.*", scope.qualifier(table));
                if !items.contains(&star) {
                    items.push(star);
                }
            }
        }
    }
    items
}
