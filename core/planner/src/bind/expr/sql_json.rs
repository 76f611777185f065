//! Binding of the SQL/JSON constructors, query functions, `IS JSON` and `JSON_TABLE` to calls of
//! internal functions. See the PostgreSQL 17 manual, section 9.16.
//!
//! ```text
//!   JSON_VALUE(doc, '$.a' RETURNING int)     sql_json_query(doc, '$.a', …)::int
//!
//!   JSON_TABLE(doc, '$[*]' COLUMNS (a int))  Project  JSON_VALUE(row -> 0 -> 1, '$.a' RETURNING int)
//!                                            └── ProjectSet  row = sql_json_rows(doc, '{$[*]}', …)
//! ```

use std::collections::BTreeSet;

use basalt_ast::{
    self as ast, Ident, JsonBehavior, JsonColumn, JsonExpr, JsonExtraction, JsonFunction,
    JsonInput, JsonKind, JsonOptions, JsonTable, JsonValue, JsonWrapper, NodeMut, Span, TableAlias,
    TypeName, Visit,
};
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::expansion::{Expansion, ExpansionKind, OPERAND};
use basalt_expr::{CastContext, DATETIME_VARIABLE, Expr, json_query_options as options};
use basalt_plan::logical::{ProjectSet, SetExpansion};
use basalt_plan::{Logical, ResultColumn};
use basalt_types::{Datum, SqlType};

use super::user_type::ResolvedType;
use crate::bind::{Binder, BoundQuery, ExprBinder, Scope};

/// The bound form of a [`JsonInput`].
struct PathInput {
    document: Expr,
    path: Expr,
    /// A `jsonb` object with the values after `PASSING`.
    variables: Expr,
    /// Whether one of those values is a date or time.
    passes_datetimes: bool,
}

/// The parts of a `JSON_TABLE` that have been bound so far.
#[derive(Default)]
struct TableParts {
    /// The text of each path that yields rows, and the index of the enclosing one or -1.
    paths: Vec<Expr>,
    parents: Vec<Expr>,
    columns: Vec<ResultColumn>,
    values: Vec<Expr>,
    /// See [`PathInput::passes_datetimes`].
    passes_datetimes: bool,
}

impl Binder<'_> {
    /// Binds `call` if it is an SQL/JSON function without clauses, which the parser takes for an
    /// ordinary call. A user-defined function of the same name takes precedence.
    pub(super) fn plain_json_call(
        &mut self,
        call: &ast::Function,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Option<Expr>> {
        let (name, arguments) = (&call.name, &call.args);
        let is_plain = name.schema.is_none() && arguments.names.is_empty() && !arguments.variadic;
        if !name.name.starts_with("json_") || !is_plain || self.has_user_overload(name) {
            return Ok(None);
        }
        let query = |function, document: &ast::Expr, path: &ast::Expr| JsonExpr::Query {
            input: JsonInput { document: document.clone(), path: path.clone(), variables: vec![] },
            extraction: JsonExtraction::new(function),
        };
        let json = match (name.name.as_str(), &arguments.exprs[..]) {
            ("json_exists", [document, path]) => query(JsonFunction::Exists, document, path),
            ("json_value", [document, path]) => query(JsonFunction::Value, document, path),
            ("json_query", [document, path]) => query(JsonFunction::Query, document, path),
            ("json_serialize", [value]) => {
                JsonExpr::Serialize { value: value.clone(), returning: None }
            }
            ("json_object", []) => {
                JsonExpr::Object { members: Vec::new(), options: JsonOptions::default() }
            }
            ("json_array", elements) => {
                let value =
                    |expr: &ast::Expr| JsonValue { expr: expr.clone(), is_formatted: false };
                let options = JsonOptions { omits_nulls: true, ..JsonOptions::default() };
                JsonExpr::Array { elements: elements.iter().map(value).collect(), options }
            }
            ("json_scalar", [value]) => {
                let value = self.json_operand(value, at)?;
                let body = self.exprs.json_scalar(value.clone())?;
                return self
                    .mark_syntax(|| format!("JSON_SCALAR({OPERAND})"), &[value], body)
                    .map(Some);
            }
            _ => return Ok(None),
        };
        self.json_expr(&json, at).map(Some)
    }

    pub(super) fn json_expr(
        &mut self,
        json: &JsonExpr,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let mut written = Vec::new();
        for operand in json.operands() {
            written.push(self.expr(operand, at)?);
        }
        let operands = &mut written.clone().into_iter();
        let body = match json {
            JsonExpr::Object { members, options } => {
                let mut args = Vec::with_capacity(2 * members.len());
                for member in members {
                    args.push(next(operands));
                    args.push(self.json_argument(&member.value, next(operands))?);
                }
                let has_jsonb = args.iter().any(|arg| arg.ty() == SqlType::Jsonb);
                let returns_jsonb = match &options.returning {
                    Some(name) => self.resolve_type(name)?.ty == SqlType::Jsonb,
                    None => has_jsonb,
                };
                if returns_jsonb && options.omits_nulls {
                    for value in args.iter_mut().skip(1).step_by(2) {
                        *value = self.exprs.without_json_null(value.clone())?;
                    }
                }
                let object =
                    self.exprs.json_object(args, options.omits_nulls, options.has_unique_keys)?;
                self.constructed(object, has_jsonb, options.returning.as_ref())?
            }
            JsonExpr::Array { elements, options } => {
                let mut args = Vec::with_capacity(elements.len());
                for element in elements {
                    args.push(self.json_argument(element, next(operands))?);
                }
                let has_jsonb = args.iter().any(|arg| arg.ty() == SqlType::Jsonb);
                let array = self.exprs.json_array(args, options.omits_nulls)?;
                self.constructed(array, has_jsonb, options.returning.as_ref())?
            }
            JsonExpr::Parse { has_unique_keys, .. } => {
                let value = self.json_document(next(operands), SqlType::Json)?;
                if *has_unique_keys {
                    self.exprs.call("sql_json_unique", vec![value])?
                } else {
                    value
                }
            }
            JsonExpr::Serialize { returning, .. } => {
                let value = self.json_document(next(operands), SqlType::Json)?;
                let text = self.converted(value, SqlType::Text)?;
                self.constructed(text, false, returning.as_ref())?
            }
            JsonExpr::Query { input, extraction } => {
                let input = self.path_input(input, operands)?;
                self.extracted(input, extraction, operands)?
            }
        };
        if !self.marks_expansions() {
            return Ok(body);
        }
        // The call is stored as text, which would not follow a type that is renamed or moved.
        if let Some(name) = json.returning()
            && let ResolvedType { ty, domain, .. } = self.resolve_type(name)?
            && (domain.is_some() || ty.definition_oid().is_some())
        {
            return Err(SqlError::unsupported(
                "RETURNING a user-defined type in a constraint, an index or a generated column",
            ));
        }
        self.mark_syntax(|| template(json), &written, body)
    }

    /// Binds `expr IS JSON kind`.
    pub(super) fn is_json(
        &mut self,
        expr: &ast::Expr,
        kind: JsonKind,
        has_unique_keys: bool,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let value = self.json_operand(expr, at)?;
        if !is_json_text(value.ty()) {
            let message = format!("cannot use type {} in IS JSON predicate", value.ty().sql_name());
            return Err(SqlError::new(SqlState::DatatypeMismatch, message));
        }
        let kind = match kind {
            JsonKind::Any => "",
            JsonKind::Scalar => "scalar",
            JsonKind::Array => "array",
            JsonKind::Object => "object",
        };
        let text = self.json_document(value.clone(), SqlType::Text)?;
        let args = vec![text, Expr::literal(kind), Expr::bool(has_unique_keys)];
        let body = self.exprs.call("sql_is_json", args)?;
        let written = || {
            let unique = if has_unique_keys { " WITH UNIQUE KEYS" } else { "" };
            format!("({OPERAND} IS {}{unique})", format!("JSON {kind}").trim().to_uppercase())
        };
        self.mark_syntax(written, &[value], body)
    }

    /// Binds `JSON_TABLE`, which sees the preceding `FROM` items as enclosing scopes.
    pub(in crate::bind) fn json_table(
        &mut self,
        table: &JsonTable,
        alias: Option<&TableAlias>,
    ) -> SqlResult<(Logical, Scope)> {
        let scope = Scope::default();
        let (mut at, mut operands) = (ExprBinder::new(&scope, "JSON_TABLE"), Vec::new());
        for operand in table.input.operands() {
            operands.push(self.expr(operand, &mut at)?);
        }
        let input = self.path_input(&table.input, &mut operands.into_iter())?;
        let mut exprs = vec![input.document, input.variables];
        let source = Box::new(at.attach_subplans(Logical::one_row(), &mut exprs));
        let mut at = ExprBinder::new(&scope, "JSON_TABLE");
        let mut parts =
            TableParts { passes_datetimes: input.passes_datetimes, ..TableParts::default() };
        self.table_columns(input.path, -1, &table.columns, &mut parts, &mut at)?;
        at.reject_marks()?;
        let has_datetimes = parts.passes_datetimes || parts.paths.iter().any(may_make_datetimes);
        let args = vec![
            Expr::column(0, SqlType::Jsonb),
            Expr::column(1, SqlType::Jsonb),
            Expr::Array { elements: parts.paths, ty: SqlType::TextArray },
            Expr::Array { elements: parts.parents, ty: SqlType::Int4Array },
            Expr::bool(table.raises_errors),
        ];
        let name = if has_datetimes { "sql_json_rows_tz" } else { "sql_json_rows" };
        let array = self.exprs.call(name, args)?;
        let input = Box::new(Logical::ProjectSet(ProjectSet {
            input: Box::new(Logical::Project { input: source, exprs }),
            sets: vec![SetExpansion { array, ty: SqlType::Jsonb }],
            with_ordinality: false,
            keeps_empty: false,
        }));
        let plan = Logical::Project { input, exprs: parts.values };
        self.aliased(BoundQuery { plan, columns: parts.columns }, "json_table", alias)
    }

    /// Adds to `parts` the `path`, which is nested in the path number `parent`, and its `columns`.
    /// Their values are over rows of the document, the variables and a result of `sql_json_rows`.
    fn table_columns(
        &mut self,
        path: Expr,
        parent: i32,
        columns: &[JsonColumn],
        parts: &mut TableParts,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<()> {
        let (own, path) = (parts.paths.len() as i32, self.converted(path, SqlType::Jsonpath)?);
        parts.paths.push(self.converted(path, SqlType::Text)?);
        parts.parents.push(integer(parent));
        let entry = self.exprs.binary("->", Expr::column(2, SqlType::Jsonb), integer(own))?;
        for column in columns {
            let (name, value, domain) = match column {
                JsonColumn::Ordinality(name) => {
                    let number = self.exprs.binary("->>", entry.clone(), integer(0))?;
                    (name, self.converted(number, SqlType::Int4)?, None)
                }
                JsonColumn::Value { name, path, extraction } => {
                    let input = PathInput {
                        document: self.exprs.binary("->", entry.clone(), integer(1))?,
                        path: self.converted(Expr::literal(path), SqlType::Jsonpath)?,
                        variables: Expr::column(1, SqlType::Jsonb),
                        passes_datetimes: parts.passes_datetimes,
                    };
                    let (value, domain) = self.table_column(input, extraction, at)?;
                    (name, value, domain)
                }
                JsonColumn::Nested { .. } => continue,
            };
            let name = name.value.clone();
            if parts.columns.iter().any(|column| column.name == name) {
                let message = format!("duplicate JSON_TABLE column or path name: {name}");
                return Err(SqlError::new(SqlState::DuplicateAlias, message));
            }
            let (ty, typmod) = (value.ty(), value.typmod());
            parts.columns.push(ResultColumn { name, ty, typmod, origin: None, domain });
            parts.values.push(value);
            crate::bind::query::check_target_count(parts.values.len())?;
        }
        // The columns of nested paths follow all others, wherever they are written.
        for column in columns {
            if let JsonColumn::Nested { path, columns } = column {
                self.table_columns(Expr::literal(path), own, columns, parts, at)?;
            }
        }
        Ok(())
    }

    /// Returns the value of a column of `JSON_TABLE`, and the OID of its domain if it has one.
    fn table_column(
        &mut self,
        input: PathInput,
        extraction: &JsonExtraction,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<(Expr, Option<u32>)> {
        let (mut extraction, mut defaults, mut domain) = (extraction.clone(), Vec::new(), None);
        for default in extraction.defaults() {
            defaults.push(self.expr(default, at)?);
        }
        if let Some(name) = &extraction.returning {
            let resolved = self.resolve_type(name)?;
            domain = resolved.domain.map(|domain| domain.type_oid());
            if resolved.ty.is_row() && extraction.function == JsonFunction::Value {
                extraction.function = JsonFunction::Query;
            }
        }
        Ok((self.extracted(input, &extraction, &mut defaults.into_iter())?, domain))
    }

    /// Converts the bound `operands` of `input`.
    fn path_input(
        &mut self,
        input: &JsonInput,
        operands: &mut impl Iterator<Item = Expr>,
    ) -> SqlResult<PathInput> {
        let document = self.json_document(next(operands), SqlType::Jsonb)?;
        let (path, mut members) = (self.converted(next(operands), SqlType::Jsonpath)?, Vec::new());
        let (mut names, mut passes_datetimes) = (BTreeSet::new(), false);
        for variable in &input.variables {
            let value = self.json_argument(&variable.value, next(operands))?;
            let mut name = variable.name.value.clone();
            // The first value of a name counts, whereas a `jsonb` object would keep the last.
            if !names.insert(name.clone()) {
                continue;
            }
            if value.ty().info().category == 'D' {
                name.insert(0, DATETIME_VARIABLE);
                passes_datetimes = true;
            }
            members.extend([Expr::literal(&name), value]);
        }
        let object = self.exprs.json_object(members, false, false)?;
        let variables = self.converted(object, SqlType::Jsonb)?;
        Ok(PathInput { document, path, variables, passes_datetimes })
    }

    /// Builds a call of a query function. `defaults` are its bound expressions after `DEFAULT`.
    fn extracted(
        &mut self,
        input: PathInput,
        extraction: &JsonExtraction,
        defaults: &mut impl Iterator<Item = Expr>,
    ) -> SqlResult<Expr> {
        let JsonExtraction { function, returning, on_empty, on_error, .. } = extraction;
        let has_datetimes = input.passes_datetimes || may_make_datetimes(&input.path);
        let mut args = vec![input.document, input.path, input.variables];
        if *function == JsonFunction::Exists {
            args.push(Expr::bool(*on_error == Some(JsonBehavior::Error)));
            args.push(match on_error {
                Some(JsonBehavior::Unknown) => Expr::null(SqlType::Bool),
                other => Expr::bool(*other == Some(JsonBehavior::True)),
            });
            let name = if has_datetimes { "sql_json_exists_tz" } else { "sql_json_exists" };
            let exists = self.exprs.call(name, args)?;
            return self.constructed(exists, false, returning.as_ref());
        }
        let (ty, typmod, domain) = match returning {
            Some(name) => self.resolve_type(name).map(|of| (of.ty, of.typmod, of.domain))?,
            None if *function == JsonFunction::Value => (SqlType::Text, -1, None),
            None => (SqlType::Jsonb, -1, None),
        };
        if ty == SqlType::Bytea || ty.is_oid_alias() {
            let feature = format!("returning {} from an SQL/JSON query function", ty.sql_name());
            return Err(SqlError::unsupported(feature));
        }
        args.push(integer(option_bits(extraction)));
        for behavior in [on_empty, on_error] {
            let value = match behavior {
                Some(JsonBehavior::Default(_)) => self.unquoted(next(defaults), extraction)?,
                Some(JsonBehavior::EmptyArray) if ty.element().is_some() => Expr::literal("{}"),
                Some(JsonBehavior::EmptyArray) => Expr::literal("[]"),
                Some(JsonBehavior::EmptyObject) => Expr::literal("{}"),
                _ => Expr::null(ty),
            };
            // An explicit cast would cut off a value that is too long.
            let value = self.coerce(value, ty, -1, CastContext::Explicit)?;
            let value = self.exprs.coerce(value, ty, typmod, CastContext::Assignment)?;
            args.push(self.converted(value, SqlType::Text)?);
        }
        let otherwise = args.last().cloned().map(Box::new);
        let mut text = self.exprs.json_query(args, ty, typmod, has_datetimes)?;
        // `ON ERROR` also applies to a value that violates the domain.
        if let Some(domain) = domain.filter(|domain| domain.has_constraints())
            && *on_error != Some(JsonBehavior::Error)
        {
            let value = self.exprs.coerce(text.clone(), ty, typmod, CastContext::Explicit)?;
            let when = self.satisfies_domain(&value, &domain)?;
            let arms = vec![basalt_expr::CaseArm { when, then: text }];
            text = Expr::Case { operand: None, arms, otherwise, ty: SqlType::Text };
        }
        match returning {
            Some(name) => self.cast(text, name),
            None => self.converted(text, ty),
        }
    }

    /// Applies the `OMIT QUOTES` clause of `extraction`, if it has one, to a `DEFAULT` value.
    fn unquoted(&mut self, value: Expr, extraction: &JsonExtraction) -> SqlResult<Expr> {
        if !extraction.omits_quotes || value.ty() != SqlType::Jsonb {
            return Ok(value);
        }
        let whole = self.converted(Expr::literal("{}"), SqlType::TextArray)?;
        self.exprs.binary("#>>", value, whole)
    }

    /// Converts the result `value` of a constructor to the type after `RETURNING`. Without that
    /// clause, the result is `jsonb` if an operand is.
    fn constructed(
        &mut self,
        mut value: Expr,
        has_jsonb: bool,
        returning: Option<&TypeName>,
    ) -> SqlResult<Expr> {
        if has_jsonb && returning.is_none() {
            value = self.converted(value, SqlType::Jsonb)?;
        }
        let Some(name) = returning else { return Ok(value) };
        let ResolvedType { ty, typmod, .. } = self.resolve_type(name)?;
        if ty == SqlType::Bytea {
            let text = self.converted(value, SqlType::Text)?;
            value = self.exprs.call("convert_to", vec![text, Expr::literal("UTF8")])?;
        } else if ty.info().category == 'S' {
            // An explicit cast would cut off a result that is too long.
            let text = self.converted(value, SqlType::Text)?;
            value = self.exprs.coerce(text, ty, typmod, CastContext::Assignment)?;
        }
        self.cast(value, name)
    }

    /// Binds an operand in which an untyped literal is text.
    fn json_operand(&mut self, expr: &ast::Expr, at: &mut ExprBinder<'_>) -> SqlResult<Expr> {
        let value = self.expr(expr, at)?;
        self.exprs.output(value)
    }

    /// Applies the `FORMAT JSON` clause of `written`, if it has one, to its bound `value`.
    fn json_argument(&mut self, written: &JsonValue, value: Expr) -> SqlResult<Expr> {
        if written.is_formatted && value.ty() != SqlType::Jsonb {
            return self.json_document(value, SqlType::Json);
        }
        Ok(value)
    }

    /// Converts `value`, which is JSON or its text, to `ty`. Fails with `42846` for other types.
    fn json_document(&mut self, mut value: Expr, ty: SqlType) -> SqlResult<Expr> {
        if !is_json_text(value.ty()) {
            let message =
                format!("cannot cast type {} to {}", value.ty().sql_name(), ty.sql_name());
            return Err(SqlError::new(SqlState::CannotCoerce, message));
        }
        if value.ty() == SqlType::Bytea {
            value = self.exprs.call("convert_from", vec![value, Expr::literal("UTF8")])?;
        }
        self.converted(value, ty)
    }

    fn converted(&mut self, value: Expr, ty: SqlType) -> SqlResult<Expr> {
        self.exprs.coerce(value, ty, -1, CastContext::Explicit)
    }

    /// Returns `body`, with a record of its `text` and `operands` if the catalog is to print it.
    fn mark_syntax(
        &mut self,
        text: impl FnOnce() -> String,
        operands: &[Expr],
        body: Expr,
    ) -> SqlResult<Expr> {
        if !self.marks_expansions() {
            return Ok(body);
        }
        let args = operands.iter().map(|operand| self.exprs.output(operand.clone()));
        let (args, name) = (args.collect::<SqlResult<Vec<Expr>>>()?, text());
        self.marked(
            &Expansion { kind: ExpansionKind::Syntax, oid: 0, name: &name, args: &args },
            body,
        )
    }
}

/// Returns the next bound operand of a construct.
fn next(operands: &mut impl Iterator<Item = Expr>) -> Expr {
    operands.next().expect("every operand has been bound")
}

fn integer(value: i32) -> Expr {
    Expr::constant(Datum::Int4(value), SqlType::Int4)
}

/// Returns whether `path` may call the method `datetime`, and so read the session's time zone.
fn may_make_datetimes(path: &Expr) -> bool {
    match path {
        Expr::Cast { input, .. } => may_make_datetimes(input),
        Expr::Constant { value: Datum::Text(text), .. } => text
            .to_ascii_lowercase()
            .match_indices("datetime")
            .any(|(at, name)| text[at + name.len()..].trim_start().starts_with('(')),
        _ => true,
    }
}

/// Returns whether a value of `ty` can be parsed as JSON.
fn is_json_text(ty: SqlType) -> bool {
    matches!(ty, SqlType::Json | SqlType::Jsonb | SqlType::Bytea | SqlType::Unknown)
        || ty.info().category == 'S'
}

/// Returns the [`options`] that stand for the clauses of `extraction`.
fn option_bits(extraction: &JsonExtraction) -> i32 {
    let bits = [
        (extraction.function == JsonFunction::Value, options::SCALAR),
        (extraction.wrapper == JsonWrapper::Always, options::WRAP_ALWAYS),
        (extraction.wrapper == JsonWrapper::Conditional, options::WRAP_SEVERAL),
        (extraction.omits_quotes, options::OMIT_QUOTES),
        (extraction.on_empty == Some(JsonBehavior::Error), options::RAISE_ON_EMPTY),
        (extraction.on_error == Some(JsonBehavior::Error), options::RAISE_ON_ERROR),
    ];
    bits.into_iter().filter(|(is_set, _)| *is_set).map(|(_, bit)| bit).sum()
}

/// Returns the text of `json` with an [`OPERAND`] in place of each operand.
fn template(json: &JsonExpr) -> String {
    let mut call = ast::Expr::Json(Box::new(json.clone()), Span::EMPTY);
    call.visit_children(&mut |node| {
        let NodeMut::Expr(operand) = node else { return true };
        *operand = ast::Expr::Identifier(Ident { is_quoted: false, ..Ident::new(OPERAND) });
        false
    });
    call.to_string()
}
