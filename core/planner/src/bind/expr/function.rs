//! Binding of function calls, aggregate calls, and special function syntax such as `EXTRACT`.

use basalt_ast::{self as ast, Arguments, LikeKind, QualifiedName, Span};
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::ddl::namespaces::INFORMATION_SCHEMA;
use basalt_expr::aggregate::{is_aggregate, resolve_aggregate};
use basalt_expr::deparse::NORMAL_FORMS;
use basalt_expr::tree::Truth;
use basalt_expr::typecheck::{check_sort_collation, check_stored_order, sort_expression};
use basalt_expr::window::is_window_function;
use basalt_expr::{CastContext, Expr, SessionUse, function, overload};
use basalt_plan::logical::{AggregateCall, SortKey};
use basalt_types::extension::Extension;
use basalt_types::{Datum, SqlType};

use super::arguments::{Notation, expand_variadic, strip_void_params, to_positional};
use super::hypothetical_set::is_hypothetical_set;
use super::row_values::row_fields;
use super::sequence::FUNCTIONS;
use super::set_returning;
use super::subquery::PendingMark;
use crate::bind::query::row_functions::is_json_record_function;
use crate::bind::{Binder, CATALOG_SCHEMA, ExprBinder, MARK_COLUMN, type_names};

/// The name prefixes of the built-in functions that wait for another session or a timer.
const WAITING_FUNCTIONS: [&str; 10] = [
    "basalt_replicate",
    "pg_advisory_",
    "pg_blocking_pids",
    "pg_sequence_last_value",
    "pg_cancel_backend",
    "pg_current_wal_",
    "pg_sleep",
    "pg_stat_statements_reset",
    "pg_terminate_backend",
    "pg_try_advisory_",
];

/// The name prefixes of the functions whose effects outlast a statement that fails.
const LASTING_FUNCTIONS: [&str; 7] = [
    "basalt_replicate",
    "pg_advisory_",
    "pg_cancel_backend",
    "pg_stat_statements_reset",
    "pg_terminate_backend",
    "pg_try_advisory_",
    "setval",
];

/// The name prefixes of the functions of replication slots, which both wait and have such effects.
const SLOT_FUNCTIONS: [&str; 4] =
    ["pg_create_logical_", "pg_drop_replication_", "pg_logical_slot_", "pg_replication_slot_"];

/// Functions whose `VARIADIC text[]` form is implemented by an operator, as (function, type of the
/// first argument, operator).
const VARIADIC_OPERATORS: &[(&str, SqlType, &str)] = &[
    ("json_extract_path", SqlType::Json, "#>"),
    ("jsonb_extract_path", SqlType::Jsonb, "#>"),
    ("json_extract_path_text", SqlType::Json, "#>>"),
    ("jsonb_extract_path_text", SqlType::Jsonb, "#>>"),
    ("jsonb_delete", SqlType::Jsonb, "-"),
];

/// Returns whether `name` is a scalar or set-returning function of `pg_catalog`, or one of
/// `COALESCE`, `GREATEST`, `LEAST` and `NULLIF`.
pub(in crate::bind) fn is_built_in(name: &str) -> bool {
    const SPECIAL_FORMS: [&str; 4] = ["coalesce", "greatest", "least", "nullif"];
    SPECIAL_FORMS.contains(&name)
        || function::named(name).next().is_some()
        || function::is_polymorphic_io(name)
        || is_json_record_function(name)
        || set_returning::returns_set(name) && function::of_extensions().all(|of| of.name != name)
}

impl Binder<'_> {
    pub(in crate::bind) fn function(
        &mut self,
        call: &ast::Function,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        if let Some(value) = self.picodata_aggregate(call, at)? {
            return Ok(value);
        }
        let variant = self.overloaded_citext_function(call, at)?;
        let name = variant.as_ref().unwrap_or(&call.name);
        let aggregate = self.user_aggregate_value(call, name, at);
        if let Some(value) = aggregate.map_err(|error| self.with_position(error, name.span))? {
            return Ok(value);
        }
        // The call is resolved first, so that an unknown aggregate is reported as such.
        self.call(call, name, at)
            .and_then(|value| self.check_call_order(call, name).map(|()| value))
            .map_err(|error| self.with_position(error, name.span))
    }

    /// Rejects a call that has both `ORDER BY` and `WITHIN GROUP` (`42601`), or that has either and
    /// is not an aggregate call (`42809`).
    fn check_call_order(&self, call: &ast::Function, name: &QualifiedName) -> SqlResult<()> {
        // `Arguments::from_call` has rejected every clause other than `ORDER BY`.
        let has_order = !call.args.order.is_empty();
        let clause = match (has_order, !call.within_group.is_empty()) {
            (false, false) => return Ok(()),
            (true, false) => "ORDER BY",
            (false, true) => "WITHIN GROUP",
            (true, true) => {
                let message = "cannot use multiple ORDER BY clauses with WITHIN GROUP";
                return Err(SqlError::new(SqlState::SyntaxError, message));
            }
        };
        let is_hypothetical = !has_order && is_hypothetical_set(&name.name);
        if (is_aggregate(&name.name) || is_hypothetical) && self.may_be_built_in(name) {
            return Ok(());
        }
        let message =
            format!("{clause} specified, but {} is not an aggregate function", name.display());
        Err(SqlError::new(SqlState::WrongObjectType, message))
    }

    /// Returns whether `name` can refer to a built-in or extension function, given its schema.
    pub(in crate::bind) fn may_be_built_in(&self, name: &QualifiedName) -> bool {
        match name.schema.as_deref() {
            None | Some(CATALOG_SCHEMA) => true,
            Some(INFORMATION_SCHEMA) if name.name.starts_with("_pg_") => true,
            // Stored text can name a schema from which the extension has since been moved.
            Some(_) => self.is_extension_function_name(&name.name),
        }
    }

    fn call(
        &mut self,
        call: &ast::Function,
        name: &QualifiedName,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        if let Some(range) = self.constructed_range(call, at)? {
            return Ok(range);
        }
        if !self.may_be_built_in(name) && self.sql_functions(name).is_empty() {
            let mut types = Vec::new();
            for arg in &call.args.exprs {
                types.push(self.expr(arg, at)?.ty());
            }
            // An unsupported function is recognized by its unqualified name.
            let shown = if overload::is_unsupported(&name.name) {
                name.name.clone()
            } else {
                name.display()
            };
            return Err(overload::no_function(&shown, &types).with_undefined_function(&name.name));
        }
        if let Some(over) = &call.over {
            return self.window_call(call, name, over, None, at);
        }
        let is_user_schema = name.schema.as_deref().is_some_and(|schema| schema != CATALOG_SCHEMA);
        let arguments = &call.args;
        // A function in another schema may have the name of any special form.
        let is_user_defined = if is_user_schema {
            !self.sql_functions(name).is_empty()
        } else {
            (is_aggregate(&name.name) || is_window_function(&name.name))
                && call.within_group.is_empty()
                && self.is_user_call(name, arguments, at)?
        };
        if !is_user_defined && is_window_function(&name.name) {
            if !call.within_group.is_empty() && is_hypothetical_set(&name.name) {
                return self.hypothetical_set(call, &name.name, arguments, at);
            }
            let message = format!("window function {} requires an OVER clause", name.name);
            return Err(SqlError::new(SqlState::WrongObjectType, message));
        }
        if !is_user_defined && is_aggregate(&name.name) {
            return self.aggregate(call, name, arguments, at);
        }
        if name.name == "grouping" && !is_user_defined {
            return self.grouping(arguments, at);
        }
        if arguments.star || arguments.distinct || call.filter.is_some() {
            let message = if arguments.star {
                format!(
                    "{}(*) specified, but {} is not an aggregate function",
                    name.name, name.name
                )
            } else {
                format!(
                    "DISTINCT or FILTER specified, but {} is not an aggregate function",
                    name.name
                )
            };
            return Err(SqlError::new(SqlState::WrongObjectType, message));
        }
        if is_user_defined && self.extension_function(&name.name).is_none() {
            let args = arguments.exprs.iter().map(|arg| self.expr(arg, at));
            let args = strip_void_params(args.collect::<SqlResult<_>>()?);
            return self.user_function_value(name, &self.sql_functions(name), arguments, args, at);
        }
        if name.name == "pg_trigger_depth" && arguments.exprs.is_empty() {
            return Ok(self.trigger_depth());
        }
        if let Some(value) = self.sql_defined_call(name, arguments, at)? {
            return Ok(value);
        }
        if let Some(value) = self.plain_json_call(call, at)? {
            return Ok(value);
        }
        if let Some(value) =
            self.merge_action(call, at).or_else(|| self.age_of_missing_xmin(call, at))
        {
            return Ok(value);
        }
        let mut args = Vec::with_capacity(arguments.exprs.len());
        let first_mark = at.marks.len();
        let first = arguments.exprs.first().map(|arg| arg.span());
        args.extend(self.configuration_argument(&name.name, &arguments.exprs)?);
        for arg in &arguments.exprs[args.len()..] {
            if let ("normalize", [_], ast::Expr::Identifier(word)) = (&*name.name, &args[..], arg)
                && let Some(form) =
                    NORMAL_FORMS.iter().find(|form| form.eq_ignore_ascii_case(&word.value))
            {
                args.push(Expr::literal(form));
                continue;
            }
            let marks = at.marks.len();
            args.push(match name.name == "coalesce" && !args.is_empty() {
                true => self.branch(arg, at)?,
                false => self.expr(arg, at)?,
            });
            if let ("coalesce", [before @ .., _]) = (&name.name[..], &args[..]) {
                let is_null =
                    |arg: &Expr| Expr::IsNull { input: Box::new(arg.clone()), negated: false };
                at.guard_marks(marks, || Expr::and(before.iter().map(is_null)));
            }
        }
        let args = strip_void_params(args);
        let known = self.sql_functions(name);
        let provided = self.extension_function(&name.name);
        let has_built_in = match provided.and_then(Extension::of_oid) {
            Some(extension) => self.is_in_extension(name, extension),
            None => !is_user_schema && is_built_in(&name.name),
        };
        if let Some(oid) = provided.filter(|_| known.is_empty()) {
            self.record_reference(name, oid);
        }
        if !known.is_empty()
            && (!has_built_in
                || !call.is_keyword
                    && self.prefers_user_function(name, &args, Notation::of(arguments))?)
        {
            return self.user_function_value(name, &known, arguments, args, at);
        }
        self.check_populated_type(&name.name, &arguments.exprs, &args, at)?;
        if is_json_record_function(&name.name) {
            if name.name.ends_with("set") {
                at.flag_call_arguments(first_mark);
            }
            return self.json_rows_in_expr(&name.name, args, at);
        }
        let mut args = self.visible_arguments(name, to_positional(arguments, &name.name, args)?)?;
        let variadic_operator =
            VARIADIC_OPERATORS.iter().find(|(function, ..)| *function == name.name);
        if let (true, Some((_, ty, operator)), [_, _]) =
            (arguments.variadic, variadic_operator, &args[..])
        {
            let mut converted = Vec::with_capacity(2);
            for (arg, ty) in args.into_iter().zip([*ty, SqlType::TextArray]) {
                converted.push(self.exprs.coerce(arg, ty, -1, CastContext::Implicit)?);
            }
            let array = converted.pop().expect("two arguments were converted");
            return self.exprs.binary(operator, converted.remove(0), array);
        }
        if arguments.variadic
            && let Some(value) = self.variadic_text_call(&name.name, &args)?
        {
            return Ok(value);
        }
        if arguments.variadic {
            let mut one = args.clone();
            match expand_variadic(args)? {
                Some(expanded) => args = expanded,
                None => {
                    // A NULL array makes the result NULL. Resolve the call with one element to find
                    // the result type.
                    one.pop();
                    one.push(Expr::null(SqlType::Text));
                    return Ok(Expr::null(self.named_call(&name.name, one)?.ty()));
                }
            }
        }
        self.record_call_effects(&name.name);
        if let ("set_config", [_, _, is_local]) = (name.name.as_str(), args.as_slice()) {
            self.access.effects.sets_locally |= is_local.as_constant() != Some(&Datum::Bool(false));
            self.access.effects.changes_settings = true;
        }
        if let (true, Some(arg)) = (FUNCTIONS.contains(&&*name.name), args.first()) {
            self.exprs.record_object_literal(arg, SqlType::Regclass);
        }
        if let Err(error) = self.sequence_arguments(&name.name, &mut args) {
            return Err(match first {
                Some(span) => self.with_position(error, span),
                None => error,
            });
        }
        if set_returning::returns_set(&name.name) {
            at.flag_call_arguments(first_mark);
            return self.srf_in_expr(&name.name, args, at);
        }
        if let ("pg_typeof", [written], [value]) = (&*name.name, &arguments.exprs[..], &args[..])
            && let Some(domain) = self.domain_of(written, value, at)
        {
            let oid = Expr::constant(Datum::Oid(domain), SqlType::Oid);
            return self.exprs.object(oid, SqlType::Regtype);
        }
        if let Some(field) = self.field_by_function_notation(&name.name, &args, is_built_in)? {
            return Ok(field);
        }
        let value =
            self.with_implicit_casts(args, |binder, args| binder.named_call(&name.name, args))?;
        self.with_transaction_ids(value, at)
    }

    /// Fails with `0A000` if the built-in function `name` would change fields of its first
    /// argument, and that has a domain with constraints. `written` are the unbound forms of `args`.
    pub(super) fn check_populated_type(
        &mut self,
        name: &str,
        written: &[ast::Expr],
        args: &[Expr],
        at: &ExprBinder<'_>,
    ) -> SqlResult<()> {
        let populates = name.contains("populate_record") && !self.has_resolved_names();
        let (true, Some(written), Some(row)) = (populates, written.first(), args.first()) else {
            return Ok(());
        };
        let domain = self.domain_of(written, row, at).and_then(|oid| self.domain(oid));
        if domain.is_some_and(|domain| domain.has_constraints()) {
            return Err(SqlError::unsupported(format_args!("{name} of a domain with constraints"))
                .with_hint("Pass a value of the base type, and cast the result to the domain."));
        }
        Ok(())
    }

    /// Records what a call of the built-in function `name` does besides returning a value.
    pub(in crate::bind) fn record_call_effects(&mut self, name: &str) {
        let is_in = |prefixes: &[&str]| prefixes.iter().any(|start| name.starts_with(start));
        self.access.effects.may_wait |= is_in(&WAITING_FUNCTIONS) || is_in(&SLOT_FUNCTIONS);
        self.access.effects.has_lasting_effects |=
            is_in(&LASTING_FUNCTIONS) || is_in(&SLOT_FUNCTIONS);
        self.access.effects.notifies |= name == "pg_notify";
        self.access.effects.session_use = self.access.effects.session_use.max(SessionUse::of(name));
        self.access.effects.reads_statement_time |= name == "statement_timestamp";
        self.access.effects.exports_snapshot |= name == "pg_export_snapshot";
        self.access.effects.reads_channels |= name == "pg_listening_channels";
        self.access.effects.reads_connection |= basalt_expr::reads_connection(name);
    }

    /// Binds a call of `concat`, `concat_ws` or `format` whose `VARIADIC` array is computed.
    /// Returns `None` for any other call.
    fn variadic_text_call(&mut self, name: &str, args: &[Expr]) -> SqlResult<Option<Expr>> {
        let is_computed = |array: &Expr| {
            array.ty().element().is_some()
                && !matches!(array, Expr::Array { .. } | Expr::Constant { .. })
        };
        let (function, args) = match (name, args) {
            ("concat", [array]) if is_computed(array) => {
                ("array_to_string", vec![array.clone(), Expr::literal("")])
            }
            ("concat_ws", [separator, array]) if is_computed(array) => {
                ("array_to_string", vec![array.clone(), separator.clone()])
            }
            // Unlike the other functions, `format` takes a NULL array for an empty one.
            ("format", [pattern, array])
                if is_computed(array) || array.as_constant() == Some(&Datum::Null) =>
            {
                let array = self.exprs.coerce(
                    array.clone(),
                    SqlType::TextArray,
                    -1,
                    CastContext::Explicit,
                )?;
                ("format_variadic", vec![pattern.clone(), array])
            }
            _ => return Ok(None),
        };
        self.exprs.call(function, args).map(Some)
    }

    /// Binds `GROUPING(a, b)` as a placeholder column, which is resolved once the grouping sets are
    /// known.
    fn grouping(&mut self, arguments: &Arguments, at: &mut ExprBinder<'_>) -> SqlResult<Expr> {
        if arguments.exprs.len() > 31 {
            let message = "GROUPING must have fewer than 32 arguments";
            return Err(SqlError::new(SqlState::TooManyArguments, message));
        }
        let counts = self.outer_argument_counts();
        let args = self.exprs(&arguments.exprs, at)?;
        if args.iter().any(Expr::reads_columns) {
            return at.add_grouping(args);
        }
        self.add_outer_grouping(args, &counts, at)
    }

    fn named_call(&mut self, name: &str, mut args: Vec<Expr>) -> SqlResult<Expr> {
        match (name, args.len()) {
            ("coalesce", 1..) => self.exprs.coalesce(args),
            ("greatest", 1..) => self.exprs.greatest(args),
            ("least", 1..) => self.exprs.least(args),
            ("nullif", 2) => {
                self.refuse_user_equality([&args[0], &args[1]], "NULLIF")?;
                let right = args.remove(1);
                self.exprs.null_if(args.remove(0), right)
            }
            ("normalize" | "is_normalized", 1) => {
                args.push(Expr::literal("NFC"));
                self.exprs.call(name, args)
            }
            // The result is computed now, and would miss the labels that are added later.
            ("enum_first" | "enum_last" | "enum_range", _) if self.is_printed => {
                Err(SqlError::unsupported(format_args!(
                    "{name}() in a constraint, an index or a generated column"
                )))
            }
            ("quote_literal" | "quote_nullable", 1) => {
                let text =
                    self.with_user_cast(args.remove(0), SqlType::Text, CastContext::Explicit)?;
                self.exprs.call(name, vec![text])
            }
            ("array_sort", 1..=3) => self.array_sort(args),
            ("pg_input_is_valid", 2) => self.input_is_valid(args),
            ("random", 2) if args.iter().any(|bound| bound.ty() == SqlType::Numeric) => {
                Err(SqlError::unsupported("function random(numeric, numeric)"))
            }
            ("current_timestamp", 0) => self.exprs.call(name, args),
            ("current_timestamp" | "current_time" | "localtimestamp" | "localtime", 1) => {
                self.rounded_now(name, &args[0])
            }
            ("populate_record", 2) => {
                let row = self.exprs.call(name, args)?;
                self.with_field_checks(row)
            }
            _ => self.exprs.call(name, args),
        }
    }

    pub(in crate::bind) fn aggregate(
        &mut self,
        call: &ast::Function,
        name: &QualifiedName,
        arguments: &Arguments,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        at.check_not_in_aggregate()?;
        let (outer_arguments, subqueries) = (self.outer_argument_counts(), self.subqueries.len());
        at.in_aggregate = true;
        let (saved, marks) = (std::mem::replace(&mut self.outermost, usize::MAX), at.marks.len());
        let mut bound = self.aggregate_call(call, name, arguments, at);
        at.in_aggregate = false;
        at.flag_call_arguments(marks);
        // An aggregate belongs to the innermost query whose columns its arguments reference,
        // including references from subqueries in the arguments.
        let references_outer = self.outermost < self.outer.len();
        self.outermost = self.outermost.min(saved);
        let mark_exprs = at.marks[marks..].iter_mut().flat_map(PendingMark::exprs_mut);
        let call_exprs = bound.iter_mut().flat_map(AggregateCall::exprs_mut);
        let references_local =
            call_exprs.chain(mark_exprs).any(|expr| expr.columns().any(|at| at < MARK_COLUMN));
        let mut bound = bound?;
        if !references_outer || references_local {
            if bound.aggregate.is_ordered_set() {
                let direct = bound.args.iter_mut().take(arguments.exprs.len());
                direct.for_each(|value| at.add_direct_argument(value));
            }
            return at.add_aggregate(bound);
        }
        if at.marks.len() == marks && self.subqueries.len() == subqueries {
            return self.add_outer_aggregate(bound, &outer_arguments, at);
        }
        Err(SqlError::unsupported("a subquery in an aggregate of an outer query's columns"))
    }

    /// Resolves an aggregate call and binds its arguments, `FILTER` and `ORDER BY`.
    pub(super) fn aggregate_call(
        &mut self,
        call: &ast::Function,
        name: &QualifiedName,
        arguments: &Arguments,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<AggregateCall> {
        let marks = at.marks.len();
        let bound = self.unguarded_aggregate_call(call, name, arguments, at)?;
        // The subqueries of the arguments run only for the rows that pass the filter.
        let own_marks = MARK_COLUMN + marks..MARK_COLUMN + at.marks.len();
        if let Some(filter) = &bound.filter
            && !filter.columns().any(|column| own_marks.contains(&column))
        {
            let (input, truth) = (Box::new(filter.clone()), Truth::True);
            at.guard_marks(marks, || Expr::IsTruth { input, truth, negated: false });
        }
        Ok(bound)
    }

    fn unguarded_aggregate_call(
        &mut self,
        call: &ast::Function,
        name: &QualifiedName,
        arguments: &Arguments,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<AggregateCall> {
        if let Some(types) = at.user_aggregate_inputs.take() {
            return self.collect_inputs(call, arguments, &types, at);
        }
        if let ("count", true, [arg]) = (&*name.name, arguments.distinct, &arguments.exprs[..])
            && let Some(fields) = self.row_constructor(arg, at)?
        {
            return self.count_distinct_rows(call, fields, at);
        }
        let mut args = Vec::with_capacity(arguments.exprs.len());
        for arg in &arguments.exprs {
            args.push(self.expr(arg, at)?);
        }
        let mut args = self.visible_arguments(name, to_positional(arguments, &name.name, args)?)?;
        for key in &call.within_group {
            args.push(self.expr(&key.expr, at)?);
        }
        if args.is_empty() && !arguments.star {
            let message =
                format!("{}(*) must be used to call a parameterless aggregate function", name.name);
            return Err(SqlError::new(SqlState::WrongObjectType, message));
        }
        let uncoerced = args.clone();
        // These aggregates compare their arguments. `DISTINCT` also passes them on in sorted order.
        let is_min_max = matches!(&*name.name, "min" | "max");
        if is_min_max || !call.within_group.is_empty() || arguments.distinct && name.name != "count"
        {
            args = args.into_iter().map(|arg| self.exprs.with_default_collation(arg)).collect();
        }
        let types: Vec<_> = args.iter().map(Expr::ty).collect();
        let aggregate = if call.is_keyword && types.last() == Some(&SqlType::Jsonb) {
            resolve_aggregate(&name.name.replacen("json", "jsonb", 1), &types)?
        } else {
            resolve_aggregate(&name.name, &types)?
        };
        if aggregate.min_max_ordering().is_some() {
            check_sort_collation(aggregate.result)?;
            check_stored_order(aggregate.result)?;
        }
        if aggregate.is_ordered_set() != (call.within_group.len() == 1) {
            let name = &name.name;
            let message = if aggregate.is_ordered_set() {
                format!("WITHIN GROUP is required for ordered-set aggregate {name}")
            } else {
                format!("{name} is not an ordered-set aggregate, so it cannot have WITHIN GROUP")
            };
            return Err(SqlError::new(SqlState::WrongObjectType, message));
        }
        if let ("mode" | "percentile_disc", [key], Some(sorted)) =
            (&*name.name, &call.within_group[..], args.last())
            && aggregate.result == sorted.ty()
        {
            let domain = self.domain_of(&key.expr, sorted, at);
            at.call_domains.extend(domain.map(|domain| (name.span, domain)));
        }
        for (arg, ty) in args.iter_mut().zip(&*aggregate.args) {
            // An `Unknown` parameter in an aggregate's signature accepts any type.
            let ty = match *ty {
                SqlType::Unknown if arg.ty() == SqlType::Unknown => SqlType::Text,
                SqlType::Unknown => arg.ty(),
                declared => declared,
            };
            let taken = std::mem::replace(arg, Expr::bool(true));
            *arg = self.exprs.coerce(taken, ty, -1, CastContext::Implicit)?;
        }
        args = self.exprs.json_aggregate_args(&aggregate, args, arguments.distinct)?;
        let filter = self.aggregate_filter(call, at)?;
        let order = match (call.within_group.as_slice(), args.last()) {
            ([key], Some(sorted)) => {
                vec![crate::bind::query::sort_key(&self.exprs, sorted.clone(), key)?]
            }
            // Removing duplicates sorts the values in their stored form, which is not their order.
            ([], Some(_))
                if arguments.distinct
                    && arguments.order.is_empty()
                    && name.name.ends_with("_agg")
                    && (types == [SqlType::Hstore]
                        || types == [SqlType::Jsonb]
                            && self.exprs.locale.collation().is_some()) =>
            {
                let expr = self.exprs.with_document_order(sort_expression(args[0].clone())?);
                vec![SortKey { expr, descending: false, nulls_first: false }]
            }
            _ => self.aggregate_order(arguments, &uncoerced, &args, at)?,
        };
        let distinct = arguments.distinct;
        Ok(AggregateCall { aggregate, args, distinct, filter, order })
    }

    pub(super) fn aggregate_filter(
        &mut self,
        call: &ast::Function,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Option<Expr>> {
        let Some(filter) = &call.filter else { return Ok(None) };
        let filter = self.expr(filter, at)?;
        self.exprs.condition("FILTER", filter).map(Some)
    }

    /// Binds `count(DISTINCT (a, b))`, given the row's bound `fields`. A row constructor is never
    /// NULL, so the call counts a constant and passes the fields as extra arguments that only
    /// determine distinctness.
    fn count_distinct_rows(
        &mut self,
        call: &ast::Function,
        fields: Vec<Expr>,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<AggregateCall> {
        let aggregate = resolve_aggregate("count", &[SqlType::Bool])?;
        let mut args = vec![Expr::bool(true)];
        for mut field in fields {
            self.unknown_to_text(&mut field)?;
            args.push(field);
        }
        let filter = self.aggregate_filter(call, at)?;
        Ok(AggregateCall { aggregate, args, distinct: true, filter, order: Vec::new() })
    }

    pub(super) fn aggregate_order(
        &mut self,
        arguments: &Arguments,
        uncoerced: &[Expr],
        args: &[Expr],
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Vec<SortKey>> {
        let mut keys = Vec::with_capacity(arguments.order.len());
        for key in &arguments.order {
            let parts = row_fields(&key.expr).unwrap_or(std::slice::from_ref(&key.expr));
            for part in parts {
                let mut expr = self.expr(part, at)?;
                if arguments.distinct {
                    // Match the key against the argument as written, because the argument may since
                    // have been coerced to the aggregate's parameter type.
                    let position = uncoerced.iter().position(|arg| *arg == expr);
                    if let Some(position) = position {
                        self.record_sorted_argument(part, position);
                    }
                    expr = position.and_then(|position| args.get(position)).cloned().ok_or_else(|| {
                        let message = "in an aggregate with DISTINCT, ORDER BY expressions must appear in argument list";
                        SqlError::new(SqlState::InvalidColumnReference, message)
                    })?;
                }
                keys.push(crate::bind::query::sort_key(&self.exprs, expr, key)?);
            }
        }
        Ok(keys)
    }

    /// Binds SQL syntax that is equivalent to a function call, such as `EXTRACT`, `TRIM` and
    /// `AT TIME ZONE`. Returns `0A000` for an unsupported kind of expression.
    pub(super) fn special_function(
        &mut self,
        expr: &ast::Expr,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        use ast::Expr as E;
        match expr {
            E::Extract { field, expr } => {
                let args = vec![Expr::literal(field), self.expr(expr, at)?];
                self.exprs.call("extract", args)
            }
            E::Position { needle, haystack } => {
                let (needle, haystack) = (self.expr(needle, at)?, self.expr(haystack, at)?);
                self.exprs.call("position", vec![haystack, needle])
            }
            E::Substring { expr, start, count } => {
                self.substring(expr, start.as_deref(), count.as_deref(), at)
            }
            E::Trim { side, characters, expr } => {
                let args = [expr].into_iter().chain(characters).map(|arg| self.expr(arg, at));
                let args = args.collect::<SqlResult<Vec<Expr>>>()?;
                self.exprs.call(side.function(), args)
            }
            E::AtTimeZone { timestamp, time_zone } => {
                let (timestamp, zone) = (self.expr(timestamp, at)?, self.expr(time_zone, at)?);
                self.exprs.call("timezone", vec![zone, timestamp])
            }
            E::Interval { value, fields, precision } => {
                self.interval(value, fields.as_deref(), *precision, at)
            }
            E::Like { kind: LikeKind::SimilarTo, expr, pattern, escape, negated } => {
                let input = self.expr(expr, at)?;
                let mut args = vec![self.expr(pattern, at)?];
                if let Some(escape) = escape {
                    args.push(self.expr(escape, at)?);
                }
                let pattern = self.exprs.call("similar_to_escape", args)?;
                self.visible_binary(if *negated { "!~" } else { "~" }, input, pattern)
            }
            E::Overlay { expr, placing, start, count } => {
                let parts = [expr, placing, start].into_iter().chain(count);
                let args =
                    parts.map(|part| self.expr(part, at)).collect::<SqlResult<Vec<Expr>>>()?;
                self.exprs.call("overlay", args)
            }
            E::Row(parts, span) => {
                let fields = self.row_items(parts, at).and_then(|parts| self.exprs(&parts, at));
                let row = fields.and_then(|fields| self.exprs.record(fields));
                row.map_err(|error| self.with_position(error, *span))
            }
            E::Star(star) => self.starred_row(star, at),
            _ => unreachable!("the callers bind all other expressions"),
        }
    }

    /// Binds `CURRENT_TIMESTAMP(p)`, `CURRENT_TIME(p)`, `LOCALTIMESTAMP(p)` or `LOCALTIME(p)`.
    fn rounded_now(&mut self, name: &str, precision: &Expr) -> SqlResult<Expr> {
        let digits = match precision.as_constant() {
            Some(Datum::Int4(digits)) if *digits >= 0 => *digits,
            _ => {
                return Err(SqlError::new(
                    SqlState::SyntaxError,
                    "precision must be a non-negative integer constant",
                ));
            }
        };
        let now = self.exprs.call(name, Vec::new())?;
        let ty = now.ty();
        self.exprs.coerce(now, ty, digits.min(6), CastContext::Explicit)
    }

    /// Binds an interval literal such as `INTERVAL '1-2' YEAR TO MONTH`.
    fn interval(
        &mut self,
        value: &ast::Expr,
        fields: Option<&str>,
        precision: Option<u64>,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let (ty, typmod) = type_names::interval(fields, precision)?;
        let text = self.expr(value, at)?;
        if !matches!(text, Expr::Constant { ty: SqlType::Unknown, .. }) {
            return Err(SqlError::new(SqlState::SyntaxError, "INTERVAL requires a string literal"));
        }
        self.exprs.coerce(text, ty, typmod, CastContext::Explicit)
    }

    fn substring(
        &mut self,
        expr: &ast::Expr,
        from: Option<&ast::Expr>,
        count: Option<&ast::Expr>,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let mut args = vec![self.expr(expr, at)?];
        args.push(match from {
            Some(from) => self.expr(from, at)?,
            None => self.number("1", Span::EMPTY)?,
        });
        if let Some(count) = count {
            args.push(self.expr(count, at)?);
        }
        self.exprs.call("substring", args)
    }
}
