//! Binding of set-returning functions such as `unnest`, `generate_series` and `regexp_matches`.
//!
//! A call is bound as an expression that returns its rows as an array, and a `ProjectSet` node
//! expands the array into rows. The calls in a select list are expanded in lockstep. In `FROM`, the
//! arguments may reference the preceding tables.
//!
//! ```text
//!   SELECT id, unnest(tags) FROM t             Project id, #set
//!                                              └── ProjectSet  tags
//!                                                  └── Scan t
//! ```
//!
//! A scalar function in `FROM` produces one row.

use basalt_ast::{
    self as ast, Arguments, Ident, QualifiedName, SelectItem, TableAlias, TableFactor, TableSource,
    TableWithJoins,
};
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::Expr;
use basalt_plan::logical::{Join, JoinKind, ProjectSet, SetExpansion};
use basalt_plan::{Logical, ResultColumn};
use basalt_types::SqlType;

use super::arguments::strip_void_params;
use crate::bind::query::apply_column_aliases;
use crate::bind::query::attach_subplans::without_columns;
use crate::bind::query::record_functions::record_fields;
use crate::bind::query::row_functions::{JsonRows, is_json_record_function};
use crate::bind::scope::{Scope, ScopeColumn, ScopeTable};
use crate::bind::{Binder, BoundQuery, ExprBinder, SET_COLUMN};

/// The built-in set-returning functions and their output column names. An empty list means a single
/// column named after the function or its alias. Their implementations in the function table return
/// arrays.
const SET_RETURNING_FUNCTIONS: &[(&str, &[&str])] = &[
    ("unnest", &[]),
    ("generate_series", &[]),
    ("generate_subscripts", &[]),
    ("regexp_matches", &[]),
    ("regexp_split_to_table", &[]),
    ("string_to_table", &[]),
    ("ts_debug", &[]),
    ("ts_parse", &[]),
    ("ts_token_type", &[]),
    ("each", &[]),
    ("pgp_armor_headers", &[]),
    ("skeys", &[]),
    ("svals", &[]),
    ("json_object_keys", &[]),
    ("jsonb_object_keys", &[]),
    ("json_array_elements", &["value"]),
    ("jsonb_array_elements", &["value"]),
    ("json_array_elements_text", &["value"]),
    ("jsonb_array_elements_text", &["value"]),
    ("jsonb_path_query", &[]),
    ("jsonb_path_query_tz", &[]),
    ("json_each", &["key", "value"]),
    ("jsonb_each", &["key", "value"]),
    ("json_each_text", &["key", "value"]),
    ("jsonb_each_text", &["key", "value"]),
    ("_pg_expandarray", &["x", "n"]),
    ("pg_options_to_table", &["option_name", "option_value"]),
    ("aclexplode", &["grantor", "grantee", "privilege_type", "is_grantable"]),
    ("pg_identify_object", &["type", "schema", "name", "identity"]),
    ("pg_listening_channels", &[]),
    ("pg_snapshot_xip", &[]),
    ("txid_snapshot_xip", &[]),
    ("pg_partition_ancestors", &["relid"]),
    ("pg_partition_tree", &["relid", "parentrelid", "isleaf", "level"]),
];

pub(in crate::bind) fn output_names(name: &str) -> &'static [&'static str] {
    SET_RETURNING_FUNCTIONS
        .iter()
        .find(|(existing, _)| *existing == name)
        .map_or(&[], |(_, columns)| columns)
}

pub(in crate::bind) fn returns_set(name: &str) -> bool {
    SET_RETURNING_FUNCTIONS.iter().any(|(existing, _)| *existing == name)
        || record_fields(name).is_some()
}

/// Returns whether the set-returning function `name` has more than one output column.
pub(super) fn returns_records(name: &str) -> bool {
    output_names(name).len() > 1
}

fn srf_not_allowed(clause: &str) -> SqlError {
    let message = format!("set-returning functions are not allowed in {clause}");
    SqlError::new(SqlState::FeatureNotSupported, message)
}

/// Rewrites `SELECT generate_series(1, 5000000)` to call the function in `FROM`, where its rows are
/// streamed instead of collected in an array that could be too large. Returns `None` unless the
/// query is a lone `generate_series` call with literal arguments.
pub(in crate::bind) fn series_in_from(select: &ast::Select) -> Option<ast::Select> {
    const NAME: &str = "generate_series";
    let [SelectItem::Expr { expr: ast::Expr::Function(call), alias }] = &select.projection[..]
    else {
        return None;
    };
    let is_literal = |arg: &ast::Expr| match arg {
        ast::Expr::UnaryOp { expr, .. } => matches!(**expr, ast::Expr::Value(..)),
        arg => matches!(arg, ast::Expr::Value(..)),
    };
    let is_series = select.from.is_empty()
        && call.name.is_plain(NAME)
        && call.args.exprs.iter().all(is_literal)
        && **call == ast::Function::new(call.name.clone(), call.args.exprs.clone());
    if !is_series {
        return None;
    }
    let (name, args) = (QualifiedName::plain(NAME), Box::new(call.args.clone()));
    let source = TableSource::Function { name, args, with_ordinality: false };
    let relation = TableFactor { source, alias: None };
    let item =
        SelectItem::Expr { expr: ast::Expr::Identifier(Ident::new(NAME)), alias: alias.clone() };
    let from = vec![TableWithJoins { relation, joins: Vec::new() }];
    Some(ast::Select { projection: vec![item], from, ..select.clone() })
}

/// An unbound function call in `FROM`.
pub(in crate::bind) struct TableFunction<'q> {
    /// The function's name, or an empty string for `ROWS FROM`, whose calls are `args`.
    pub name: String,
    pub args: &'q [ast::Expr],
    pub with_ordinality: bool,
    pub alias: Option<&'q TableAlias>,
}

/// Returns the expressions of an argument list, or `0A000` if any is not a plain positional
/// argument.
pub(in crate::bind) fn plain_arguments(args: &Arguments) -> SqlResult<&[ast::Expr]> {
    if args.star || args.variadic || !args.names.is_empty() {
        return Err(SqlError::unsupported("a named argument"));
    }
    Ok(&args.exprs)
}

impl Binder<'_> {
    /// Binds a call to the set-returning function `name` in an expression and records it in `at`.
    /// Returns a placeholder column that stands for the result until the node that expands the call
    /// is planned. Such calls are allowed only in the select list, `ORDER BY` and `GROUP BY`.
    pub(super) fn srf_in_expr(
        &mut self,
        name: &str,
        args: Vec<Expr>,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        self.access.effects.reads_channels |= name == "pg_listening_channels";
        if !returns_records(name) {
            let value = self.expansion_in_expr(at, |binder| binder.srf_array(name, args))?;
            return match record_fields(name) {
                Some(fields) => self.parse_record(value, fields),
                None => Ok(value),
            };
        }
        let mut fields = Vec::new();
        for field in output_names(name) {
            let value =
                self.expansion_in_expr(at, |binder| binder.srf_column(name, &args, field))?;
            fields.push(((*field).to_owned(), value));
        }
        self.exprs.named_record(fields)
    }

    /// Fails with `0A000` if `expr`, which contains a set-returning call, is `CASE` or `COALESCE`.
    /// The set would be expanded whether or not its branch is taken.
    pub(super) fn check_set_is_unconditional(&self, expr: &ast::Expr) -> SqlResult<()> {
        let construct = match expr {
            // Definitions that were stored before this check keep working.
            _ if self.has_resolved_names() => return Ok(()),
            ast::Expr::Case { .. } => "CASE",
            ast::Expr::Function(call) if call.name.is_plain("coalesce") => "COALESCE",
            _ => return Ok(()),
        };
        Err(srf_not_allowed(construct).with_hint(
            "You might be able to move the set-returning function into a LATERAL FROM item.",
        ))
    }

    /// Records the set that `bind` returns in the clause `at`, and returns its placeholder column.
    pub(in crate::bind) fn expansion_in_expr(
        &mut self,
        at: &mut ExprBinder<'_>,
        bind: impl FnOnce(&mut Self) -> SqlResult<SetExpansion>,
    ) -> SqlResult<Expr> {
        if at.in_aggregate {
            let message = "aggregate function calls cannot contain set-returning function calls";
            return Err(SqlError::new(SqlState::FeatureNotSupported, message).with_hint(
                "You might be able to move the set-returning function into a LATERAL FROM item.",
            ));
        }
        if at.in_window {
            let message = "window function calls cannot contain set-returning function calls";
            return Err(SqlError::new(SqlState::FeatureNotSupported, message).with_hint(
                "You might be able to move the set-returning function into a LATERAL FROM item.",
            ));
        }
        let is_in_list =
            matches!(at.clause, "SELECT" | "ORDER BY" | "DISTINCT ON") && at.aggregates.is_some();
        if !is_in_list && !at.allows_sets && at.clause != "GROUP BY" {
            return Err(srf_not_allowed(at.clause));
        }
        let rows = bind(self)?;

        let ty = rows.ty;
        // The clauses that compare expressions reuse an identical call from the select list.
        let may_reuse = matches!(at.clause, "ORDER BY" | "GROUP BY" | "DISTINCT ON");
        let existing = at.set_calls.iter().position(|existing| may_reuse && *existing == rows);
        let place = existing.unwrap_or(at.set_calls.len());
        if existing.is_none() {
            at.set_calls.push(rows);
        }
        Ok(Expr::column(SET_COLUMN + place, ty))
    }

    /// Binds the selection of `field` from a `call` to the record-returning function `name`, such
    /// as `(jsonb_each(x)).key`. Records the call in `at`, and returns a placeholder column that
    /// stands for the field until the node that expands the call is planned.
    pub(super) fn srf_field(
        &mut self,
        name: &str,
        call: &ast::Function,
        field: &str,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        if !output_names(name).contains(&field) {
            let message = format!("column \"{field}\" not found in data type record");
            return Err(SqlError::new(SqlState::UndefinedColumn, message));
        }
        let args = plain_arguments(&call.args)?.iter().map(|arg| self.expr(arg, at));
        let args = args.collect::<SqlResult<Vec<Expr>>>()?;
        self.expansion_in_expr(at, |binder| binder.srf_column(name, &args, field))
    }

    /// Binds a call to the set-returning function `name`. The result holds an expression that
    /// yields an array with one element per output row, and the type of those elements.
    fn srf_array(&mut self, name: &str, mut args: Vec<Expr>) -> SqlResult<SetExpansion> {
        let array = match name {
            "unnest" if args.len() == 1 && args[0].ty().is_multirange() => {
                self.exprs.call("multirange_unnest", args)?
            }
            "unnest" if args.len() == 1 && args[0].ty() == SqlType::TsVector => {
                return self.srf_array("tsvector_unnest", args);
            }
            "unnest" if args.len() == 1 => args.swap_remove(0),
            // `int2vector` and `oidvector` subscripts start at 0.
            "generate_subscripts" if args.len() == 2 && args[0].ty().is_vector() => {
                let length = self.exprs.call("cardinality", vec![args.swap_remove(0)])?;
                let int = |value| Expr::constant(basalt_types::Datum::Int4(value), SqlType::Int4);
                let last = self.exprs.binary("-", length, int(1))?;
                self.exprs.call("generate_series", vec![int(0), last])?
            }
            _ if record_fields(name).is_some() => self.record_texts(name, args)?,
            _ => self.exprs.call(name, args)?,
        };
        // `regexp_matches` returns an array of arrays, which has the same SQL type as each of its
        // rows.
        let ty = match (name, array.ty().element()) {
            ("regexp_matches", _) => array.ty(),
            (_, Some(SqlType::Record)) if name != "unnest" => {
                SqlType::Composite(basalt_expr::row_type(name)?)
            }
            (_, Some(element)) => element,
            (_, None) => {
                let types = [array.ty()];
                return Err(if array.ty() == SqlType::Unknown {
                    basalt_expr::overload::ambiguous_function(name, &types)
                } else {
                    basalt_expr::overload::no_function(name, &types)
                });
            }
        };
        Ok(SetExpansion { array, ty })
    }

    /// Binds a built-in function in `FROM`, evaluated for each row of `left`. `is_left_join` keeps
    /// left rows for which the function returns nothing. Returns the combined plan and a scope with
    /// only the function's columns.
    pub(in crate::bind) fn function_in_from(
        &mut self,
        call: &TableFunction<'_>,
        left: Logical,
        left_scope: &Scope,
        is_left_join: bool,
    ) -> SqlResult<(Logical, Scope)> {
        if call.name.is_empty() {
            let (plan, columns) = self.rows_from(call, left, left_scope, is_left_join)?;
            let is_scalar = columns.len() == 1 + usize::from(call.with_ordinality);
            return Ok((plan, function_scope(columns, call, is_scalar)?));
        }
        let mut at = ExprBinder::new(left_scope, "FROM");
        let mut args = Vec::with_capacity(call.args.len());
        args.extend(self.configuration_argument(&call.name, call.args)?);
        for arg in &call.args[args.len()..] {
            args.push(self.expr(arg, &mut at)?);
        }
        self.check_populated_type(&call.name, call.args, &args, &at)?;
        let width = left.width();
        let left = at.attach_subplans(left, &mut args);
        let subquery_results = width..left.width();
        let (plan, scope) = self.function_rows(call, args, left, &mut at, is_left_join)?;
        Ok((without_columns(plan, subquery_results), scope))
    }

    /// Implements [`Binder::function_in_from`], given the `args` over the rows of `left`.
    fn function_rows(
        &mut self,
        call: &TableFunction<'_>,
        args: Vec<Expr>,
        left: Logical,
        at: &mut ExprBinder<'_>,
        is_left_join: bool,
    ) -> SqlResult<(Logical, Scope)> {
        let args = strip_void_params(args);
        self.record_call_effects(&call.name);
        let mut columns = Vec::new();
        let mut column = |name: &str, ty| {
            columns.push(ResultColumn {
                name: name.to_owned(),
                ty,
                typmod: -1,
                origin: None,
                domain: None,
            });
        };
        let mut sets = Vec::new();
        let mut value = None;
        if is_json_record_function(&call.name) {
            match self.json_rows(&call.name, args, Some(call))? {
                JsonRows::One(row) => value = Some(row),
                JsonRows::Set(rows) => sets.push(rows),
            }
        } else if call.name == "unnest" && !args.is_empty() {
            for arg in args {
                sets.push(self.srf_array(&call.name, vec![arg])?);
            }
        } else if returns_records(&call.name) {
            for field in output_names(&call.name) {
                sets.push(self.srf_column(&call.name, &args, field)?);
            }
        } else if returns_set(&call.name) {
            sets.push(self.srf_array(&call.name, args)?);
        } else {
            self.require_built_in(&call.name);
            let scalar = self.exprs.call(&call.name, args).map_err(|error| {
                let def = self.find_type(&QualifiedName::plain(&call.name));
                match def.filter(|def| def.ty().is_user_range()) {
                    Some(_) => SqlError::unsupported("the constructor of a range type in FROM"),
                    None => error,
                }
            })?;
            value = Some(self.with_transaction_ids(scalar, at)?);
        }
        // A scalar function appends its value to each input row.
        if let Some(value) = value {
            column(&call.name, value.ty());
            let ordinality = call.with_ordinality.then(|| {
                column("ordinality", SqlType::Int8);
                Expr::constant(basalt_types::Datum::Int8(1), SqlType::Int8)
            });
            let runs_once = is_uncorrelated_volatile(&[&value]);
            let plan = join_call(left, runs_once, |input| {
                let inputs = input.types().into_iter().enumerate();
                let exprs = inputs
                    .map(|(index, ty)| Expr::column(index, ty))
                    .chain([value])
                    .chain(ordinality)
                    .collect();
                Logical::Project { input: Box::new(input), exprs }
            });
            return self.function_result(plan, columns, call);
        }
        for (at, row) in sets.iter().enumerate() {
            column(output_names(&call.name).get(at).unwrap_or(&call.name.as_str()), row.ty);
        }
        if call.with_ordinality {
            column("ordinality", SqlType::Int8);
        }
        let arrays: Vec<&Expr> = sets.iter().map(|set| &set.array).collect();
        let runs_once = is_uncorrelated_volatile(&arrays);
        let plan = join_call(left, runs_once, |input| {
            Logical::ProjectSet(ProjectSet {
                input: Box::new(input),
                sets,
                with_ordinality: call.with_ordinality,
                keeps_empty: is_left_join,
            })
        });
        let plan = match record_fields(&call.name) {
            Some(fields) => self.expand_record(plan, fields, &mut columns)?,
            None => plan,
        };
        self.function_result(plan, columns, call)
    }

    /// Returns the plan and scope of a `call` in `FROM` that has appended `columns` to `plan`.
    fn function_result(
        &mut self,
        plan: Logical,
        columns: Vec<ResultColumn>,
        call: &TableFunction<'_>,
    ) -> SqlResult<(Logical, Scope)> {
        if returns_records(&call.name) || !columns.iter().any(|column| column.ty.is_row()) {
            // The types in a column definition list would have no effect.
            self.with_column_definitions(SqlType::Unknown, call.alias)?;
            let is_scalar = columns.len() == 1 + usize::from(call.with_ordinality);
            return Ok((plan, function_scope(columns, call, is_scalar)?));
        }
        let (plan, columns) = self.expand_row_columns(plan, columns, call)?;
        Ok((plan, function_scope(columns, call, false)?))
    }

    /// Binds the output column `field` of the record-returning function `name`, called with the
    /// arguments `args`. Each such column is implemented as a separate set-returning function.
    fn srf_column(&mut self, name: &str, args: &[Expr], field: &str) -> SqlResult<SetExpansion> {
        let arg = match args {
            [_, _, _] if name == "pg_identify_object" => {
                return self.srf_array(&format!("{name}_{field}"), args.to_vec());
            }
            [arg] => arg.clone(),
            _ => {
                let types: Vec<SqlType> = args.iter().map(Expr::ty).collect();
                return Err(basalt_expr::overload::no_function(name, &types));
            }
        };
        match (name, field) {
            ("_pg_expandarray", "x") => self.srf_array("unnest", vec![arg]),
            ("_pg_expandarray", _) => {
                let length = self.exprs.call("cardinality", vec![arg])?;
                let one = Expr::constant(basalt_types::Datum::Int4(1), SqlType::Int4);
                self.srf_array("generate_series", vec![one, length])
            }
            ("pg_options_to_table", "option_name") => {
                self.srf_array("pg_options_to_table_name", vec![arg])
            }
            ("aclexplode" | "pg_partition_tree", _) => {
                self.srf_array(&format!("{name}_{field}"), vec![arg])
            }
            (_, "key") => self.srf_array(&format!("{name}_key"), vec![arg]),
            _ => self.srf_array(name, vec![arg]),
        }
    }
}

/// Returns whether `exprs`, which make up a function call in `FROM`, are volatile and reference no
/// preceding table. PostgreSQL evaluates such a call once, and not once per row of those tables.
fn is_uncorrelated_volatile(exprs: &[&Expr]) -> bool {
    exprs.iter().any(|expr| expr.is_volatile()) && !exprs.iter().any(|expr| expr.reads_columns())
}

/// Joins `left` with the rows of a function call, whose columns `append` adds to the rows of a
/// plan. With `runs_once`, all rows of `left` share one evaluation of the call.
fn join_call(left: Logical, runs_once: bool, append: impl FnOnce(Logical) -> Logical) -> Logical {
    if !runs_once || left.is_one_row() {
        return append(left);
    }
    // In a left join, `append` keeps its input row even if the call returns no rows.
    Logical::Join(Join::new(JoinKind::Inner, left, append(Logical::one_row()), Vec::new()))
}

/// Returns the scope that exposes the output `columns` of a function `call` in `FROM`, with the
/// call's table and column aliases applied. The unnamed column of a scalar function takes the table
/// alias as its name.
fn function_scope(
    mut columns: Vec<ResultColumn>,
    call: &TableFunction<'_>,
    is_scalar: bool,
) -> SqlResult<Scope> {
    let own = || {
        if call.name.is_empty() { columns[0].name.clone() } else { call.name.clone() }
    };
    let name = call.alias.map_or_else(own, |alias| alias.name.value.clone());
    if is_scalar && output_names(&call.name).is_empty() {
        columns[0].name.clone_from(&name);
    }
    let names: Vec<String> = call
        .alias
        .iter()
        .flat_map(|alias| &alias.columns)
        .map(|column| column.name.value.clone())
        .collect();
    let mut bound = BoundQuery { plan: Logical::one_row(), columns };
    apply_column_aliases(&mut bound, format_args!("table \"{name}\""), &names)?;
    let columns = bound.columns.into_iter().map(|column| ScopeColumn {
        name: column.name,
        ty: column.ty,
        typmod: column.typmod,
        origin: None,
        domain: None,
        qualified_only: false,
        required: None,
        expression_number: None,
    });
    let mut scope = Scope::default();
    // With its ordinality, the whole row of a scalar function is a record.
    let is_scalar = is_scalar && !call.with_ordinality;
    let table = ScopeTable { name, is_scalar, ..ScopeTable::default() };
    scope.add(table, columns.collect())?;
    Ok(scope)
}
