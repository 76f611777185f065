//! Type checking: builds typed expression trees from names and operands on behalf of the binder.
//!
//! Literals and parameters may have type `Unknown`. They are coerced when a construct requires a
//! type. A literal is parsed immediately, so invalid input fails at bind time, as in PostgreSQL. A
//! parameter takes that type for the whole statement, which [`ParamTypes`] records.
//!
//! See the PostgreSQL manual, "Type Conversion".

pub(crate) mod arrays;
mod collations;
mod composites;
mod enums;
mod extensions;
mod json;
pub mod tracked_literals;

pub use arrays::{BOUND_OMITTED, SET_ELEMENT, SET_SLICE, SLICE};
pub use collations::check_sort_collation;
pub use extensions::{check_stored_order, sort_expression};
pub(crate) use json::untyped_argument_error;

use basalt_base::format::FormatVersion;
use basalt_base::{SqlError, SqlResult, SqlState, TableId, limits};
use basalt_types::collation::DatabaseLocale;
use basalt_types::extension::ExtensionSet;
use basalt_types::{Datum, FormatSettings, SqlType, TextContext, text_format, typmod as modifier};

use super::cast::{self, CastContext};
use super::function::{ANY, Function};
use super::functions::{ARRAY_TO_STRING, BOOL_OUTPUT, COLUMN_SIZE, point};
use super::operator::{LikeForm, Operator, OperatorAction, like_name};
use super::tree::{CaseArm, Expr};
use super::{function, tree};
use crate::overload;

/// The types of a statement's parameters, declared by the client or inferred during binding.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ParamTypes {
    types: Vec<SqlType>,
}

impl ParamTypes {
    /// Starts from the types in a Parse message, with `Unknown` for each type to be inferred.
    pub fn declared(types: Vec<SqlType>) -> ParamTypes {
        ParamTypes { types }
    }

    /// Returns the type of each parameter.
    ///
    /// Errors: 42P18 `could not determine data type of parameter $1` if a type was never inferred.
    pub fn finish(self) -> SqlResult<Vec<SqlType>> {
        match self.types.iter().position(|t| *t == SqlType::Unknown) {
            None => Ok(self.types),
            Some(index) => Err(SqlError::new(
                SqlState::IndeterminateDatatype,
                format!("could not determine data type of parameter ${}", index + 1),
            )),
        }
    }

    /// Returns the types inferred so far, which may include `Unknown`.
    pub fn known(&self) -> &[SqlType] {
        &self.types
    }

    /// Records the inferred type of a parameter. Fails with 42P08 if it already has a different
    /// type.
    fn infer(&mut self, index: usize, ty: SqlType) -> SqlResult<()> {
        let Some(slot) = self.types.get_mut(index) else {
            return Err(SqlError::internal(format!("parameter {index} was never referenced")));
        };
        if *slot == SqlType::Unknown {
            *slot = ty;
        }
        if *slot != ty {
            let message = format!("inconsistent types deduced for parameter ${}", index + 1);
            let (first, second) = (slot.sql_name(), ty.sql_name());
            return Err(SqlError::new(SqlState::AmbiguousParameter, message)
                .with_detail(format!("{first} versus {second}")));
        }
        Ok(())
    }
}

/// A builder of typed expressions. Each statement has its own.
#[derive(Clone, Debug, Default)]
pub struct ExprBuilder {
    pub params: ParamTypes,
    /// The format settings with which literals are parsed.
    style: FormatSettings,
    /// The number of expression nodes duplicated so far. For example, expanding a row value copies
    /// the row's expression once per field.
    copied_nodes: usize,
    /// The string literals of a text that is about to be stored in the catalog.
    tracked: Vec<tracked_literals::TrackedLiteral>,
    /// The locale of the database, which defines the default collation.
    pub locale: DatabaseLocale,
    /// The format of the cluster. Functions and types of a newer format are refused.
    pub cluster_format: FormatVersion,
    /// The extensions whose functions and operators exist.
    pub installed: ExtensionSet,
    /// The extensions whose functions and operators have been resolved.
    pub used: ExtensionSet,
    /// The time that literals such as `'now'` and `'today'` refer to, in microseconds since
    /// 2000-01-01 UTC. With `None`, they are parsed at each execution.
    pub literal_time: Option<i64>,
    /// Whether an untyped parameter has become an interval with a modifier. Unlike a literal, it is
    /// parsed without regard to the modifier's fields.
    pub has_restricted_interval_param: bool,
    /// Whether a literal has been parsed whose value can depend on the format settings.
    pub has_styled_literal: bool,
}

fn mismatch(message: String) -> SqlError {
    SqlError::new(SqlState::DatatypeMismatch, message)
}

fn take(slot: &mut Expr) -> Expr {
    std::mem::replace(slot, Expr::null(SqlType::Unknown))
}

impl ExprBuilder {
    pub fn new(params: ParamTypes, style: FormatSettings) -> ExprBuilder {
        ExprBuilder { params, style, ..ExprBuilder::default() }
    }

    /// Sets the format settings for subsequent literals and returns the previous settings.
    pub fn replace_style(&mut self, style: FormatSettings) -> FormatSettings {
        std::mem::replace(&mut self.style, style)
    }

    /// Parses an untyped literal as a value of `ty`. `typmod` affects only intervals.
    fn literal(&self, text: &str, ty: SqlType, typmod: i32) -> SqlResult<Expr> {
        let typmod = if ty == SqlType::Interval { typmod } else { -1 };
        let context = TextContext::new(&self.style, self.literal_time.unwrap_or(0));
        let value = text_format::parse_in(ty, typmod, text, &context)?;
        if self.literal_time.is_some() || !context.depends_on_now() {
            return Ok(Expr::Constant { value, ty });
        }
        // Input such as `today` must be parsed at execution time, not at bind time.
        let input = Box::new(Expr::constant(Datum::text(text), SqlType::Text));
        Ok(Expr::Cast { input, ty, typmod: -1, explicit: true })
    }

    /// Builds the parameter `$number`, counting from 1. Fails with 42P02 `there is no parameter $0`
    /// if the number is out of range.
    pub fn param(&mut self, number: usize) -> SqlResult<Expr> {
        if number == 0 || number > limits::PARAMS_MAX {
            let message = format!("there is no parameter ${number}");
            return Err(SqlError::new(SqlState::UndefinedParameter, message));
        }
        let types = &mut self.params.types;
        if types.len() < number {
            types.resize(number, SqlType::Unknown);
        }
        Ok(Expr::Param { index: number - 1, ty: types[number - 1] })
    }

    /// Builds `left name right` for any symbolic operator, including `~~`, `!~~`, `~~*` and `!~~*`
    /// (LIKE, NOT LIKE, ILIKE and NOT ILIKE).
    pub fn binary(&mut self, name: &str, left: Expr, right: Expr) -> SqlResult<Expr> {
        let locale = self.derive_locale([&left, &right])?;
        let operation = self.uncollated_binary(name, left, right)?;
        self.apply_locale(operation, locale)
    }

    fn uncollated_binary(&mut self, name: &str, left: Expr, right: Expr) -> SqlResult<Expr> {
        if name == "#=" && self.is_populated_by_hstore(&left) {
            return self.populate_from_hstore(left, right);
        }
        let mut sides = (left, right);
        if !crate::operator::is_provided(name, [sides.0.ty(), sides.1.ty()], self.installed) {
            sides = match self.array_operator(name, sides.0, sides.1)? {
                Ok(call) => return Ok(call),
                Err((left, right)) if name == "||" => self.coerce_concat_operands(left, right)?,
                Err(sides) => sides,
            };
        }
        let (left, right) = sides;
        let operator = self.operator(name, Some(left.ty()), right.ty())?;
        let (left, right) = self.coerce_operands(&operator, left, right)?;
        Ok(match operator.action {
            OperatorAction::Compare(op) if left.ty() == SqlType::Tid => {
                crate::functions::system_columns::compare_with_ctid(op, left, right)
            }
            OperatorAction::Compare(op) => {
                Expr::Compare { op, left: Box::new(left), right: Box::new(right) }
            }
            OperatorAction::Call(function) => {
                Expr::Call { function: function.into(), args: vec![left, right] }
            }
            OperatorAction::Like { negated, case_insensitive } => Expr::Like {
                input: Box::new(left),
                pattern: Box::new(right),
                escape: None,
                negated,
                case_insensitive,
            },
        })
    }

    /// Casts a non-text operand of `||` to text if the other operand is text, like PostgreSQL's
    /// `text || anynonarray`.
    fn coerce_concat_operands(&mut self, left: Expr, right: Expr) -> SqlResult<(Expr, Expr)> {
        let types = [left.ty(), right.ty()];
        let has_own_operator = |ty: &SqlType| {
            use SqlType::{Bit, Jsonb, TsQuery, TsVector, Varbit};
            matches!(ty, Bit | Jsonb | TsQuery | TsVector | Varbit)
        };
        if types.iter().any(has_own_operator) && types.contains(&SqlType::Unknown) {
            return Ok((left, right));
        }
        let is_text = |ty: SqlType| ty.info().category == 'S' || ty == SqlType::Unknown;
        let other = |ty: SqlType| !is_text(ty) && ty != SqlType::Bytea && ty.element().is_none();
        if is_text(left.ty()) && other(right.ty()) {
            let right = self.coerce(right, SqlType::Text, -1, CastContext::Explicit)?;
            return Ok((left, right));
        }
        if other(left.ty()) && is_text(right.ty()) {
            let left = self.coerce(left, SqlType::Text, -1, CastContext::Explicit)?;
            return Ok((left, right));
        }
        Ok((left, right))
    }

    fn coerce_operands(
        &mut self,
        operator: &Operator,
        left: Expr,
        right: Expr,
    ) -> SqlResult<(Expr, Expr)> {
        let left = self.coerce_operand(operator, left, operator.left.unwrap_or(operator.right))?;
        let right = self.coerce_operand(operator, right, operator.right)?;
        Ok((left, right))
    }

    /// Implicitly coerces an operand of `operator` to `target`. A comparison accepts a `date` or
    /// `timestamp` that is out of range for `timestamptz`.
    fn coerce_operand(
        &mut self,
        operator: &Operator,
        operand: Expr,
        target: SqlType,
    ) -> SqlResult<Expr> {
        let from = operand.ty().element().unwrap_or(operand.ty());
        let mut operand = self.coerce_argument(operand, target)?;
        if matches!(operator.action, OperatorAction::Compare(_))
            && operator.right == SqlType::TimestampTz
            && matches!(from, SqlType::Date | SqlType::Timestamp)
            && let Expr::Cast { typmod, .. } = &mut operand
        {
            *typmod = cast::COMPARISON_TYPMOD;
        }
        Ok(operand)
    }

    /// Implicitly coerces an operand or argument to `target`. A binary-coercible expression
    /// (`varchar` to `text`) gets no cast node, so that the planner still sees the column.
    fn coerce_argument(&mut self, expr: Expr, target: SqlType) -> SqlResult<Expr> {
        match expr {
            Expr::Constant { value, ty } if cast::is_relabel(ty, target) => {
                Ok(Expr::Constant { value, ty: target })
            }
            expr if cast::is_relabel(expr.ty(), target) => Ok(expr),
            expr => self.coerce(expr, target, -1, CastContext::Implicit),
        }
    }

    /// Builds the prefix operator `name operand`, such as `-`, `+`, `~` or `@`.
    pub fn unary(&mut self, name: &str, operand: Expr) -> SqlResult<Expr> {
        let operator = self.operator(name, None, operand.ty())?;
        let operand = self.coerce_argument(operand, operator.right)?;
        match operator.action {
            OperatorAction::Call(function) => {
                Ok(Expr::Call { function: function.into(), args: vec![operand] })
            }
            action => Err(SqlError::internal(format!("prefix operator {name} is {action:?}"))),
        }
    }

    /// Builds a call of the scalar function `name`, which must already be case-folded.
    ///
    /// Special syntax maps to ordinary calls:
    /// - `CURRENT_TIMESTAMP`, `CURRENT_DATE`, `CURRENT_USER` and so on are functions with those
    ///   names in lower case.
    /// - `EXTRACT(f FROM x)` is `extract('f', x)`.
    /// - `SUBSTRING(a FROM b FOR c)` is `substring(a, b, c)`.
    /// - `POSITION(a IN b)` is `position(b, a)`.
    /// - `TRIM(LEADING a FROM b)` is `ltrim(b, a)`.
    ///
    /// A type name is a function-style cast, as in `text(1)`. COALESCE, NULLIF, GREATEST and LEAST
    /// have their own methods.
    pub fn call(&mut self, name: &str, args: Vec<Expr>) -> SqlResult<Expr> {
        if let ("pg_collation_for", [arg]) = (name, args.as_slice()) {
            return collations::collation_for(arg);
        }
        let locale = self.derive_locale(&args)?;
        let call = self.uncollated_call(name, args)?;
        self.apply_locale(call, locale)
    }

    fn uncollated_call(&mut self, name: &str, mut args: Vec<Expr>) -> SqlResult<Expr> {
        if let ("quote_literal" | "quote_nullable", [arg]) = (name, &mut args[..])
            && arg.ty() != SqlType::Unknown
        {
            // These functions accept any type.
            let value = std::mem::replace(arg, Expr::null(SqlType::Text));
            *arg = self.coerce(value, SqlType::Text, -1, CastContext::Explicit)?;
        }
        if let ("pg_typeof", [arg]) = (name, args.as_slice()) {
            let info = arg.ty().info();
            if info.oid >= TableId::FIRST_USER.0 || arg.ty().extension().is_some() {
                // Whether the name needs a schema depends on the search path.
                let oid = Expr::constant(Datum::Oid(info.oid), SqlType::Oid);
                return self.object(oid, SqlType::Regtype);
            }
            let value = Datum::Object { oid: info.oid, name: arg.ty().sql_name().into() };
            return Ok(Expr::constant(value, SqlType::Regtype));
        }
        if let ("enum_range", [from, to]) = (name, &mut args[..]) {
            // An untyped literal takes the type of the other bound.
            let ty = if from.ty().is_enum() { from.ty() } else { to.ty() };
            for bound in [from, to].into_iter().filter(|_| ty.is_enum()) {
                *bound = self.coerce(bound.clone(), ty, -1, CastContext::Implicit)?;
            }
        }
        if let Some(SqlType::Enum(ty)) = args.first().map(Expr::ty)
            && let Some(values) = enums::call(name, ty, &args)?
        {
            return Ok(values);
        }
        if let ("hstore", [row]) = (name, &mut args[..])
            && self.installed.contains(basalt_types::extension::Extension::Hstore)
        {
            *row = self.with_null_fields(take(row))?;
        }
        if let ("populate_record", [base, pairs]) = (name, &mut args[..])
            && self.is_populated_by_hstore(base)
        {
            return self.populate_from_hstore(take(base), take(pairs));
        }
        let mut name = name;
        if args.len() == 1
            && let Some((ty, function)) =
                crate::functions::type_io::of_extension(name, self.installed)
        {
            let Some(function) = function else {
                let text = self.coerce(args.remove(0), SqlType::Text, -1, CastContext::Implicit)?;
                return self.coerce(text, ty, -1, CastContext::Explicit);
            };
            let value = self.coerce(args.remove(0), ty, -1, CastContext::Implicit)?;
            (name, args) = (function, vec![value, Expr::null(SqlType::Oid)]);
        }
        if let Some(function) =
            args.first().and_then(|arg| crate::functions::type_io::polymorphic(name, arg.ty()))
            && args.len() == 1 + usize::from(function == name)
        {
            // The OID is never taken from the caller, because it must be that of the value.
            let mut value = args.swap_remove(0);
            if matches!(value.ty(), SqlType::Enum(_) | SqlType::Unknown) {
                value = self.coerce(value, SqlType::Text, -1, CastContext::Explicit)?;
            }
            let oid = Expr::constant(Datum::Oid(value.ty().info().oid), SqlType::Oid);
            (name, args) = (function, vec![value, oid]);
        }
        let args = match self.array_call(name, args)? {
            Ok(call) => return Ok(call),
            Err(args) => args,
        };
        let types: Vec<SqlType> = args.iter().map(Expr::ty).collect();
        // A type name applied to an untyped literal is a cast, even if a function has that name.
        let is_cast = matches!(args[..], [Expr::Constant { ty: SqlType::Unknown, .. }]);
        let function = match overload::resolve_function(name, &types, self.installed) {
            Ok(function) if is_cast && function.result.name() == name => {
                return self.coerce(args[0].clone(), function.result, -1, CastContext::Explicit);
            }
            Ok(function) => self.note_use(function),
            Err(error) => return self.function_style_cast(name, args, error),
        };
        let mut args = args;
        // The bounds of an `int2vector` are those of the array that it converts to.
        if matches!(name, "array_dims" | "array_lower" | "array_upper")
            && let Some(array) = types.first().filter(|ty| ty.is_vector())
            && let Some(array) = array.element().and_then(SqlType::array)
        {
            args[0] = self.coerce(args[0].clone(), array, -1, CastContext::Implicit)?;
        }
        // An immutable function cannot read a setting, but plans are cached per format settings.
        if let ("quote_ident", true, [name]) =
            (name, self.style.quotes_all_identifiers, &mut args[..])
        {
            return self.quoted_identifier(take(name));
        }
        self.call_function(function, args)
    }

    /// Builds `quote_ident(name)` under `quote_all_identifiers`.
    fn quoted_identifier(&mut self, name: Expr) -> SqlResult<Expr> {
        let text = |text: &str| Expr::constant(Datum::text(text), SqlType::Text);
        let name = self.coerce(name, SqlType::Text, -1, CastContext::Implicit)?;
        let escaped = self.call("replace", vec![name, text("\""), text("\"\"")])?;
        let opened = self.binary("||", text("\""), escaped)?;
        self.binary("||", opened, text("\""))
    }

    /// Interprets the call `name(args)` as a cast of its only argument to the type `name`. Fails
    /// with `error`, the error from the preceding function lookup, if the call is not such a cast.
    fn function_style_cast(
        &mut self,
        name: &str,
        mut args: Vec<Expr>,
        error: SqlError,
    ) -> SqlResult<Expr> {
        let ty = SqlType::ALL.into_iter().find(|t| t.name() == name && t.element().is_none());
        match (ty.filter(|ty| self.installed.provides(ty.info().oid)), args.len()) {
            (Some(ty), 1) if cast::can_coerce(args[0].ty(), ty, CastContext::Explicit) => {
                ty.check_format(self.cluster_format)?;
                ty.extension().into_iter().for_each(|extension| self.used.insert(extension));
                self.coerce(args.swap_remove(0), ty, -1, CastContext::Explicit)
            }
            _ => Err(error),
        }
    }

    /// Builds a call of an already resolved function, implicitly coercing the arguments.
    pub fn call_function(
        &mut self,
        function: &'static Function,
        args: Vec<Expr>,
    ) -> SqlResult<Expr> {
        function.check_format(self.cluster_format)?;
        let args = match self.json_call(function, args)? {
            Ok(call) => return Ok(call),
            Err(args) => args,
        };
        let declared = &*function.args;
        let family = args.iter().find_map(|arg| arg.ty().range_family());
        if family.is_some_and(|of| !of.provides(declared) || !of.provides(&[function.result])) {
            return Err(SqlError::unsupported("a multirange of a user-defined range type"));
        }
        let mut converted = Vec::with_capacity(args.len());
        for (k, arg) in args.into_iter().enumerate() {
            let target = declared.get(k).or(declared.last());
            let target = target.map(|ty| family.map_or(*ty, |family| family.resolve(*ty)));
            converted.push(match target {
                Some(ANY) if [COLUMN_SIZE, "basalt_send"].contains(&&*function.name) => arg,
                Some(ANY) => self.cast_to_output_text(arg)?,
                Some(function::ANY_ARRAY) if function.name == ARRAY_TO_STRING => {
                    self.with_printable_elements(arg)?
                }
                Some(function::ANY_ARRAY) => arg,
                Some(target) => self.coerce_argument(arg, target)?,
                None => return Err(overload::no_function(&function.name, &[])),
            });
        }
        Ok(Expr::Call { function: function.into(), args: converted })
    }

    /// Casts an array to `text[]` if its elements cannot be formatted without their type. For
    /// example, a timestamp datum does not record whether its type has a time zone.
    fn with_printable_elements(&mut self, array: Expr) -> SqlResult<Expr> {
        let needs_type = |ty: SqlType| {
            ty == SqlType::TimestampTz || ty.byte_codec().is_some() || ty.subtype().is_some()
        };
        match array.ty().element().is_some_and(needs_type) {
            true => self.coerce(array, SqlType::TextArray, -1, CastContext::Explicit),
            false => Ok(array),
        }
    }

    /// Converts an expression of any type to the text that the type's output function produces.
    pub fn cast_to_output_text(&mut self, expr: Expr) -> SqlResult<Expr> {
        // A `bpchar` is already text, and a cast would strip its trailing blanks.
        if expr.ty().uncollated() == SqlType::Bpchar {
            return Ok(expr);
        }
        if expr.ty() == SqlType::Bool {
            let Some(function) = function::by_oid(BOOL_OUTPUT) else {
                return Err(SqlError::internal("the output function of boolean is missing"));
            };
            return Ok(Expr::Call { function: function.into(), args: vec![expr] });
        }
        self.coerce(expr, SqlType::Text, -1, CastContext::Assignment)
    }

    /// Coerces `expr` to `ty` with `typmod` (-1 for none), if `context` allows the cast.
    ///
    /// Errors: 42846 `cannot cast type boolean to date`, in every context. For assignments, the
    /// binder calls [`cast::can_coerce`] first and reports 42804 itself. An invalid literal fails
    /// with the input error of the target type.
    pub fn coerce(
        &mut self,
        expr: Expr,
        ty: SqlType,
        typmod: i32,
        context: CastContext,
    ) -> SqlResult<Expr> {
        let coerced = self.coerce_value(expr, ty, typmod, context)?;
        Ok(collations::relabeled(coerced, ty.collation()))
    }

    /// Implements [`Self::coerce`], except that the result may have any collation.
    fn coerce_value(
        &mut self,
        expr: Expr,
        target: SqlType,
        typmod: i32,
        context: CastContext,
    ) -> SqlResult<Expr> {
        let explicit = context == CastContext::Explicit;
        let (from, ty) = (expr.ty().uncollated(), target.uncollated());
        // A cast yields the default collation itself, so that an expression has the same nodes in
        // every database.
        let default = target.collation().filter(|collation| collation.is_default());
        let cast_type = ty.with_collation(default);
        let typed = match expr {
            expr @ (Expr::Constant { value: Datum::Text(_), .. } | Expr::Param { .. })
                if from == SqlType::Unknown && ty.element().unwrap_or(ty).is_oid_alias() =>
            {
                return self.object(expr, ty);
            }
            Expr::Constant { value: Datum::Text(text), ty: SqlType::Unknown } => {
                let typed = self.literal(&text, ty, typmod)?;
                self.record_literal_value(&text, &typed);
                typed
            }
            Expr::Constant { value: Datum::Null, ty: SqlType::Unknown } => Expr::null(ty),
            Expr::Param { index, ty: SqlType::Unknown } => {
                self.params.infer(index, ty)?;
                self.has_restricted_interval_param |= ty == SqlType::Interval && typmod >= 0;
                Expr::Param { index, ty }
            }
            Expr::Row { fields, ty: row } if row.is_anonymous() && ty.is_row() => {
                return self.coerce_row(fields, row, ty, context);
            }
            expr if from == ty => expr,
            expr if ty.element().unwrap_or(ty).is_oid_alias()
                && cast::can_coerce(from, ty, context) =>
            {
                return self.object(expr, ty);
            }
            expr if !cast::can_coerce(from, ty, context) => {
                let _ = expr;
                return Err(cast::cannot_cast(from, ty));
            }
            // The rows in `ARRAY[ROW(…)]` may have literals that only `ty` gives a type.
            Expr::Array { elements, .. } if from == SqlType::RecordArray && ty.has_rows() => {
                return self.coerce_rows(elements, ty, context);
            }
            expr => return Ok(self.cast_node(expr, cast_type, typmod, explicit)),
        };
        if typmod < 0 || typed.typmod() == typmod {
            return Ok(typed);
        }
        let typed = if default.is_some() { collations::relabeled(typed, default) } else { typed };
        Ok(self.cast_node(typed, cast_type, typmod, explicit))
    }

    /// Builds a cast of `input` to `ty` with `typmod` (-1 for none). `explicit` marks a cast
    /// written with `CAST` or `::`. A constant is converted immediately, unless there is a type
    /// modifier, the result depends on the current time, or the conversion fails, in which case the
    /// error is deferred until the cast is evaluated.
    fn cast_node(&mut self, input: Expr, ty: SqlType, typmod: i32, explicit: bool) -> Expr {
        if let Expr::Constant { value, ty: from } = &input {
            let context = TextContext::new(&self.style, 0);
            let converted = cast::convert(value.clone(), *from, ty, &context)
                .and_then(|v| modifier::apply(ty, typmod, v, explicit));
            let can_fold = typmod < 0 && !context.depends_on_now();
            if let (Ok(value), true) = (converted, can_fold) {
                return Expr::Constant { value, ty };
            }
        }
        Expr::Cast { input: Box::new(input), ty, typmod, explicit }
    }

    /// Builds a cast from a name or OID to an object identifier type, as in `'t'::regclass`. The
    /// result is a function call, because the catalog is consulted at execution time.
    pub fn object(&mut self, expr: Expr, ty: SqlType) -> SqlResult<Expr> {
        self.record_object_literal(&expr, ty);
        let source = expr.ty().element().unwrap_or(expr.ty());
        let is_name = source == SqlType::Unknown || source.info().category == 'S';
        let (function, from) = if is_name { ("in", SqlType::Text) } else { ("out", SqlType::Oid) };
        let from = ty.element().and(from.array()).unwrap_or(from);
        let arg = self.coerce(expr, from, -1, CastContext::Explicit)?;
        let function = format!("{}{function}", ty.name());
        let Some(function) = function::named(&function).next() else {
            return Err(SqlError::internal(format!("function {function} is missing")));
        };
        Ok(Expr::Call { function: function.into(), args: vec![arg] })
    }

    /// Prepares `expr` as a result column by coercing an untyped value to `text`.
    pub fn output(&mut self, expr: Expr) -> SqlResult<Expr> {
        if expr.ty() == SqlType::Unknown {
            return self.coerce(expr, SqlType::Text, -1, CastContext::Implicit);
        }
        Ok(expr)
    }

    /// Coerces `expr` to boolean as the condition of `construct` (`WHERE`, `AND`, `CASE/WHEN`,
    /// `JOIN/ON`, `HAVING`, …).
    ///
    /// Errors: 42804 `argument of WHERE must be type boolean, not type integer`.
    pub fn condition(&mut self, construct: &str, expr: Expr) -> SqlResult<Expr> {
        match expr.ty() {
            SqlType::Bool => Ok(expr),
            SqlType::Unknown => self.coerce(expr, SqlType::Bool, -1, CastContext::Implicit),
            ty => {
                let ty = ty.sql_name();
                Err(mismatch(format!(
                    "argument of {construct} must be type boolean, not type {ty}"
                )))
            }
        }
    }

    /// Coerces all `exprs` to their common type and returns it. `construct` is used in error
    /// messages.
    pub fn unify(&mut self, construct: &str, exprs: &mut [&mut Expr]) -> SqlResult<SqlType> {
        let types: Vec<SqlType> = exprs.iter().map(|e| e.ty()).collect();
        let collation = collations::derive(exprs.iter().map(|expr| &**expr))?;
        // Operands that have the default collation keep it, and so need no conversion.
        let collation = collation
            .or_else(|| types.iter().find_map(|ty| ty.collation().filter(|of| of.is_default())));
        let common = overload::common_type(construct, &types)?.with_collation(collation);
        for slot in exprs {
            let from = slot.ty();
            if !cast::can_coerce(from, common, CastContext::Implicit) {
                let (from, to) = (from.sql_name(), common.sql_name());
                let message = format!("{construct} could not convert type {from} to {to}");
                return Err(SqlError::new(SqlState::CannotCoerce, message));
            }
            **slot = self.coerce(take(slot), common, -1, CastContext::Implicit)?;
        }
        Ok(common)
    }

    fn unify_all(&mut self, construct: &str, exprs: &mut [Expr]) -> SqlResult<SqlType> {
        let mut slots: Vec<&mut Expr> = exprs.iter_mut().collect();
        self.unify(construct, &mut slots)
    }

    pub fn and(&mut self, left: Expr, right: Expr) -> SqlResult<Expr> {
        let (left, right) = (self.condition("AND", left)?, self.condition("AND", right)?);
        Ok(Expr::and([left, right]))
    }

    pub fn or(&mut self, left: Expr, right: Expr) -> SqlResult<Expr> {
        let (left, right) = (self.condition("OR", left)?, self.condition("OR", right)?);
        Ok(Expr::or([left, right]))
    }

    pub fn not(&mut self, operand: Expr) -> SqlResult<Expr> {
        Ok(Expr::Not(Box::new(self.condition("NOT", operand)?)))
    }

    /// Builds `operand IS [NOT] TRUE | FALSE | UNKNOWN`.
    pub fn is_truth(
        &mut self,
        operand: Expr,
        truth: tree::Truth,
        negated: bool,
    ) -> SqlResult<Expr> {
        let word = match truth {
            tree::Truth::True => "TRUE",
            tree::Truth::False => "FALSE",
            tree::Truth::Unknown => "UNKNOWN",
        };
        let construct = format!("IS {}{word}", if negated { "NOT " } else { "" });
        let input = Box::new(self.condition(&construct, operand)?);
        Ok(Expr::IsTruth { input, truth, negated })
    }

    /// Resolves the `=` operator for `left` and `right`, and returns both expressions coerced to
    /// its operand types.
    fn equal_operands(&mut self, left: Expr, right: Expr) -> SqlResult<(Expr, Expr)> {
        let operator = self.operator("=", Some(left.ty()), right.ty())?;
        self.coerce_operands(&operator, left, right)
    }

    /// Builds `left IS [NOT] DISTINCT FROM right`.
    pub fn is_distinct(&mut self, left: Expr, right: Expr, negated: bool) -> SqlResult<Expr> {
        let collation = collations::derive([&left, &right])?;
        let (left, right) = self.equal_operands(left, right)?;
        let (left, right) = (Box::new(left), Box::new(right));
        self.apply_collation(Expr::IsDistinct { left, right, negated }, collation)
    }

    /// Builds `CASE [operand] WHEN … THEN … ELSE … END`.
    pub fn case(
        &mut self,
        operand: Option<Expr>,
        arms: Vec<(Expr, Expr)>,
        otherwise: Option<Expr>,
    ) -> SqlResult<Expr> {
        let operand = operand.map(|o| self.output(o)).transpose()?;
        let (operand, tested) = match operand {
            Some(Expr::Constant { .. } | Expr::Column { .. } | Expr::Param { .. }) | None => {
                (None, operand)
            }
            Some(computed) => {
                let tested = Expr::CaseOperand { ty: computed.ty() };
                (Some(Box::new(computed)), Some(tested))
            }
        };
        let mut whens = Vec::with_capacity(arms.len());
        // ELSE comes first, because PostgreSQL considers it first when resolving the common type.
        let mut results = vec![otherwise.unwrap_or(Expr::null(SqlType::Unknown))];
        for (when, then) in arms {
            whens.push(match &tested {
                Some(tested) => self.binary("=", tested.clone(), when)?,
                None => self.condition("CASE/WHEN", when)?,
            });
            results.push(then);
        }
        let ty = self.unify_all("CASE", &mut results)?;
        let mut results = results.into_iter();
        let otherwise = results.next().map(Box::new);
        let arms = whens.into_iter().zip(results).map(|(when, then)| CaseArm { when, then });
        Ok(Expr::Case { operand, arms: arms.collect(), otherwise, ty })
    }

    pub fn coalesce(&mut self, mut args: Vec<Expr>) -> SqlResult<Expr> {
        let ty = self.unify_all("COALESCE", &mut args)?;
        Ok(Expr::Coalesce { args, ty })
    }

    pub fn null_if(&mut self, left: Expr, right: Expr) -> SqlResult<Expr> {
        let collation = collations::derive([&left, &right])?;
        let (mut left, right) = self.equal_operands(left, right)?;
        // The left operand is also the result, so it must be a valid value.
        if let Expr::Cast { typmod: typmod @ cast::COMPARISON_TYPMOD, .. } = &mut left {
            *typmod = -1;
        }
        // The result has the operand type of the `=` operator, which is `text` for `varchar`.
        if left.ty().uncollated() == SqlType::Varchar {
            left = self.coerce(left, SqlType::Text, -1, CastContext::Implicit)?;
        }
        self.apply_collation(
            Expr::NullIf { left: Box::new(left), right: Box::new(right) },
            collation,
        )
    }

    pub fn greatest(&mut self, mut args: Vec<Expr>) -> SqlResult<Expr> {
        let ty = self.unify_ordered("GREATEST", &mut args)?;
        let extreme = Expr::Greatest { args, ty: self.document_order(ty) };
        Ok(extreme.with_collation(ty.collation()))
    }

    pub fn least(&mut self, mut args: Vec<Expr>) -> SqlResult<Expr> {
        let ty = self.unify_ordered("LEAST", &mut args)?;
        let extreme = Expr::Least { args, ty: self.document_order(ty) };
        Ok(extreme.with_collation(ty.collation()))
    }

    fn unify_ordered(&mut self, construct: &str, args: &mut [Expr]) -> SqlResult<SqlType> {
        let mut ty = self.unify_all(construct, args)?;
        if ty.collation().is_none() {
            ty = ty.with_collation(self.default_order(args.iter()));
            args.iter_mut().for_each(|arg| *arg = take(arg).with_collation(ty.collation()));
        }
        collations::check_determinate(ty.collation(), "string comparison")?;
        if !basalt_types::memcomparable::is_orderable(ty) {
            return Err(basalt_types::memcomparable::not_orderable(ty));
        }
        check_stored_order(ty).map(|()| ty)
    }

    /// Builds `input [NOT] IN (list)`.
    ///
    /// Multiple constants are coerced to a common type. If the only constant, or an element that
    /// references a column, has a different type than `input`, each element is compared with its
    /// own operator.
    pub fn in_list(&mut self, input: Expr, list: Vec<Expr>, negated: bool) -> SqlResult<Expr> {
        let ty = input.ty().uncollated();
        let is_single = list.iter().filter(|e| !e.reads_columns()).count() == 1;
        let is_other = |e: &Expr| e.ty().uncollated() != ty && e.ty() != SqlType::Unknown;
        if list.iter().any(|e| is_other(e) && (is_single || e.reads_columns())) {
            return self.in_disjunction(input, list, negated);
        }
        let types: Vec<SqlType> =
            std::iter::once(input.ty()).chain(list.iter().map(Expr::ty)).collect();
        let fits_all = |common: &SqlType| {
            let fits = |ty: &SqlType| crate::cast::can_coerce(*ty, *common, CastContext::Implicit);
            types.iter().all(|ty| ty.has_rows() || *ty == SqlType::Unknown || fits(ty))
        };
        let Some(common) = overload::common_type("IN", &types).ok().filter(fits_all) else {
            return self.in_disjunction(input, list, negated);
        };
        let collation = collations::derive(std::iter::once(&input).chain(&list))?;
        let operator = self.operator("=", Some(input.ty()), common)?;
        let input = self.coerce_operand(&operator, input, operator.left.unwrap_or(common))?;
        let list = list
            .into_iter()
            .map(|e| self.coerce_argument(e, operator.right))
            .collect::<SqlResult<Vec<Expr>>>()?;
        self.apply_collation(Expr::InList { input: Box::new(input), list, negated }, collation)
    }

    /// Builds `input IN (list)` as an OR of equalities, resolving the `=` operator separately for
    /// each element. With `negated`, builds the negation, which is `NOT IN`.
    fn in_disjunction(&mut self, input: Expr, list: Vec<Expr>, negated: bool) -> SqlResult<Expr> {
        let equal = list
            .into_iter()
            .map(|e| self.binary("=", input.clone(), e))
            .collect::<SqlResult<Vec<Expr>>>()?;
        let any = Expr::or(equal);
        Ok(if negated { Expr::Not(Box::new(any)) } else { any })
    }

    /// Builds `input [NOT] LIKE | ILIKE pattern [ESCAPE escape]`.
    pub fn like(
        &mut self,
        input: Expr,
        pattern: Expr,
        escape: Option<Expr>,
        form: LikeForm,
    ) -> SqlResult<Expr> {
        let name = like_name(form);
        let locale = self.derive_locale([&input, &pattern])?;
        let operator = self.operator(name, Some(input.ty()), pattern.ty())?;
        let (input, pattern) = self.coerce_operands(&operator, input, pattern)?;
        if let OperatorAction::Call(function) = operator.action {
            return match escape {
                Some(_) => Err(SqlError::unsupported("LIKE with ESCAPE for bytea")),
                None => Ok(Expr::Call { function: function.into(), args: vec![input, pattern] }),
            };
        }
        let escape = escape.map(|e| self.coerce_argument(e, SqlType::Text)).transpose()?;
        let like = Expr::Like {
            input: Box::new(input),
            pattern: Box::new(pattern),
            escape: escape.map(Box::new),
            negated: form.negated,
            case_insensitive: matches!(
                operator.action,
                OperatorAction::Like { case_insensitive: true, .. }
            ),
        };
        self.apply_locale(like, locale)
    }

    /// Builds `left op ANY (array)`, or `left op ALL (array)` if `all` is set.
    ///
    /// Errors: 42809 if the right side is not an array or the operator does not return boolean.
    pub fn any_array(&mut self, left: Expr, op: &str, array: Expr, all: bool) -> SqlResult<Expr> {
        let element = match (array.ty(), array.ty().element()) {
            (_, Some(element)) => element,
            (SqlType::Unknown, None) => SqlType::Unknown,
            _ => {
                return Err(SqlError::new(
                    SqlState::WrongObjectType,
                    "op ANY/ALL (array) requires array on right side",
                ));
            }
        };
        let locale = self.derive_locale([&left, &array])?;
        let operator = self.operator(op, Some(left.ty()), element)?;
        if operator.result != SqlType::Bool {
            let message = "op ANY/ALL (array) requires operator to yield boolean";
            return Err(SqlError::new(SqlState::WrongObjectType, message));
        }
        let left = self.coerce_operand(&operator, left, operator.left.unwrap_or(operator.right))?;
        let array = if cast::is_relabel(element, operator.right) {
            array
        } else if operator.right == SqlType::TimestampTz {
            self.coerce_operand(&operator, array, SqlType::TimestampTzArray)?
        } else {
            let ty = array_type_of(operator.right)?;
            self.coerce(array, ty, -1, CastContext::Implicit)?
        };
        let (left, array) = (Box::new(left), Box::new(array));
        self.apply_locale(Expr::AnyArray { left, op: operator.action, array, all }, locale)
    }

    /// Builds `ARRAY[elements]`. Fails with 42P18 if there are no elements, because an empty array
    /// needs an explicit cast.
    pub fn array(&mut self, mut elements: Vec<Expr>) -> SqlResult<Expr> {
        if elements.is_empty() {
            return Err(SqlError::new(
                SqlState::IndeterminateDatatype,
                "cannot determine type of empty array",
            )
            .with_hint("Explicitly cast to the desired type, for example ARRAY[]::integer[]."));
        }
        let common = self.unify_all("ARRAY", &mut elements)?;
        let is_nested = common.element().is_some() && !common.is_vector();
        let ty = if is_nested { common } else { array_type_of(common)? };
        if ty == SqlType::RecordArray {
            return self.coerce_rows(elements, ty, CastContext::Implicit);
        }
        Ok(Expr::Array { elements, ty })
    }

    /// Builds `array[subscript]`. Values of type `jsonb` and `name` can be subscripted too.
    pub fn subscript(&mut self, array: Expr, subscript: Expr) -> SqlResult<Expr> {
        if array.ty() == SqlType::Jsonb {
            return self.jsonb_subscript(array, subscript);
        }
        if array.ty() == SqlType::Hstore {
            let key = self.hstore_key(subscript)?;
            return self.binary("->", array, key);
        }
        if array.ty() == SqlType::Point {
            let at = self.coerce(subscript, SqlType::Int4, -1, CastContext::Assignment)?;
            return self.call(point::COORDINATE, vec![array, at]);
        }
        if array.ty().uncollated() == SqlType::Name {
            return self.name_subscript(array, subscript);
        }
        let Some(ty) = array.ty().element() else {
            let ty = array.ty().sql_name();
            return Err(mismatch(format!(
                "cannot subscript type {ty} because it does not support subscripting"
            )));
        };
        let mut subscript = self.coerce(subscript, SqlType::Int4, -1, CastContext::Assignment)?;
        if array.ty().is_vector() {
            subscript =
                self.binary("+", subscript, Expr::constant(Datum::Int4(1), SqlType::Int4))?;
        }
        Ok(Expr::Subscript { array: Box::new(array), subscript: Box::new(subscript), ty })
    }

    /// Builds `array[i][j]…`, which evaluates to NULL if the number of subscripts differs from the
    /// number of dimensions.
    pub fn subscripts(&mut self, array: Expr, mut subscripts: Vec<Expr>) -> SqlResult<Expr> {
        let is_multidimensional = subscripts.len() > 1 && !array.ty().is_vector();
        let Some(ty) = array.ty().element().filter(|_| is_multidimensional) else {
            let one = |array, subscript| self.subscript(array, subscript);
            return subscripts.into_iter().try_fold(array, one);
        };
        for subscript in &mut subscripts {
            let given = std::mem::replace(subscript, Expr::null(SqlType::Int4));
            *subscript = self.coerce(given, SqlType::Int4, -1, CastContext::Assignment)?;
        }
        let subscript = Expr::Array { elements: subscripts, ty: SqlType::Int4Array };
        Ok(Expr::Subscript { array: Box::new(array), subscript: Box::new(subscript), ty })
    }

    /// Builds `name[subscript]`, which selects one character, counting from 0.
    fn name_subscript(&mut self, name: Expr, subscript: Expr) -> SqlResult<Expr> {
        let one = || Expr::constant(Datum::Int4(1), SqlType::Int4);
        let subscript = self.coerce(subscript, SqlType::Int4, -1, CastContext::Assignment)?;
        let position = self.binary("+", subscript, one())?;
        let text = self.coerce(name, SqlType::Text, -1, CastContext::Implicit)?;
        let character = self.call("substr", vec![text, position, one()])?;
        self.coerce(character, SqlType::Char, -1, CastContext::Explicit)
    }
}

fn array_type_of(element: SqlType) -> SqlResult<SqlType> {
    element.array().ok_or_else(|| SqlError::unsupported(format!("type {}[]", element.sql_name())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::NoRow;
    use crate::context::test_context;

    fn int(v: i32) -> Expr {
        Expr::constant(Datum::Int4(v), SqlType::Int4)
    }

    /// Returns the constant `'text'::ty`.
    fn value(ty: &str, text: &str) -> Expr {
        let ty = SqlType::ALL.into_iter().find(|t| t.name() == ty).unwrap();
        if text == "NULL" {
            return Expr::null(ty);
        }
        if ty == SqlType::Unknown {
            return Expr::literal(text);
        }
        Expr::constant(text_format::parse(ty, -1, text).unwrap(), ty)
    }

    fn evaluate_to_text(expr: SqlResult<Expr>) -> String {
        let result = expr.and_then(|e| {
            let value = test_context(&[], |context| e.eval(&NoRow, context))?;
            let ty = e.ty();
            let name = ty.name();
            Ok(match value {
                Datum::Null => format!("{name} NULL"),
                value => format!("{name} {}", text_format::to_string(ty, &value)),
            })
        });
        match result {
            Ok(text) => text,
            Err(error) => format!("! {} {}", error.state.code(), error.message),
        }
    }

    /// Evaluates one call from the golden script: an operator or function name and `type:text`
    /// operands, separated by ` | `.
    fn evaluate_line(call: &str) -> String {
        let mut builder = ExprBuilder::default();
        let operand = |word: &str| {
            let (ty, text) = word.split_once(':').unwrap();
            value(ty, text)
        };
        let words: Vec<&str> = call.split(" | ").collect();
        match words[..] {
            [name, left, right] if !is_name(name) => {
                evaluate_to_text(builder.binary(name, operand(left), operand(right)))
            }
            [name, only] if !is_name(name) => evaluate_to_text(builder.unary(name, operand(only))),
            [name, ref args @ ..] => {
                let args = args.iter().map(|a| operand(a)).collect();
                evaluate_to_text(builder.call(name, args))
            }
            [] => panic!("empty line"),
        }
    }

    fn is_name(word: &str) -> bool {
        word.starts_with(|c: char| c.is_ascii_alphabetic())
    }

    #[test]
    fn golden_script() {
        let script = include_str!("golden/operators.txt");
        let mut mismatches = Vec::new();
        // A line that starts with `#` is a comment, unless it tests the XOR operator.
        for line in script.lines().filter(|l| !l.starts_with('#') || l.starts_with("# | ")) {
            let (call, expected) = line.split_once(" => ").unwrap();
            let got = evaluate_line(call);
            if got != expected {
                mismatches.push(format!("{call}\n  expected {expected}\n  got      {got}"));
            }
        }
        assert!(
            mismatches.is_empty(),
            "{} lines differ:\n{}",
            mismatches.len(),
            mismatches.join("\n")
        );
    }

    #[test]
    fn parameter_types_are_inferred() {
        let mut builder = ExprBuilder::default();
        let first = builder.param(1).unwrap();
        builder.binary("=", Expr::column(0, SqlType::Uuid), first).unwrap();
        assert_eq!(builder.param(1).unwrap().ty(), SqlType::Uuid);
        let third = builder.param(3).unwrap();
        let array = builder.any_array(int(1), "=", third, false).unwrap();
        assert_eq!(array.ty(), SqlType::Bool);
        let error = builder.params.clone().finish().unwrap_err();
        assert_eq!(error.message, "could not determine data type of parameter $2");
        let second = builder.param(2).unwrap();
        builder.coerce(second.clone(), SqlType::Int8, -1, CastContext::Explicit).unwrap();
        let error = builder.coerce(second, SqlType::Text, -1, CastContext::Explicit).unwrap_err();
        assert_eq!(error.message, "inconsistent types deduced for parameter $2");
        let types = builder.params.finish().unwrap();
        assert_eq!(types, [SqlType::Uuid, SqlType::Int8, SqlType::Int4Array]);
    }

    #[test]
    fn columns_stay_visible_to_the_planner() {
        let mut builder = ExprBuilder::default();
        let column = Expr::column(0, SqlType::Varchar);
        let Expr::Compare { left, right, .. } =
            builder.binary("=", column.clone(), Expr::literal("a")).unwrap()
        else {
            panic!("not a comparison")
        };
        assert_eq!(*left, column);
        assert_eq!(*right, Expr::constant(Datum::text("a"), SqlType::Text));
        let column = Expr::column(1, SqlType::Int8);
        let Expr::InList { input, list, .. } =
            builder.in_list(column.clone(), vec![int(1), Expr::literal("2")], false).unwrap()
        else {
            panic!("not a list")
        };
        assert_eq!(*input, column);
        assert_eq!(list[1], Expr::constant(Datum::Int8(2), SqlType::Int8));
    }

    #[test]
    fn conditions_and_constructs() {
        let mut b = ExprBuilder::default();
        let error = b.condition("WHERE", int(1)).unwrap_err();
        assert_eq!(error.message, "argument of WHERE must be type boolean, not type integer");
        let arm = || (Expr::bool(true), int(1));
        assert_eq!(evaluate_to_text(b.case(None, vec![arm()], Some(Expr::literal("7")))), "int4 1");
        assert_eq!(
            evaluate_to_text(b.case(
                Some(int(2)),
                vec![(int(1), int(10)), (Expr::literal("2"), int(20))],
                None
            )),
            "int4 20"
        );
        let text = Expr::constant(Datum::text("x"), SqlType::Text);
        assert_eq!(
            evaluate_to_text(b.case(None, vec![arm()], Some(text.clone()))),
            "! 42804 CASE types text and integer cannot be matched"
        );
        let numeric = || value("numeric", "2.5");
        assert_eq!(
            evaluate_to_text(b.coalesce(vec![Expr::null(SqlType::Int4), numeric()])),
            "numeric 2.5"
        );
        assert_eq!(evaluate_to_text(b.null_if(int(1), numeric())), "numeric 1");
        assert_eq!(evaluate_to_text(b.null_if(int(1), Expr::literal("1"))), "int4 NULL");
        assert_eq!(
            evaluate_to_text(b.greatest(vec![int(1), Expr::literal("3"), int(2)])),
            "int4 3"
        );
        assert_eq!(evaluate_to_text(b.least(vec![int(1), Expr::null(SqlType::Unknown)])), "int4 1");
        let null = || Expr::null(SqlType::Unknown);
        assert_eq!(evaluate_to_text(b.in_list(int(1), vec![int(2), null()], false)), "bool NULL");
        assert_eq!(evaluate_to_text(b.in_list(int(2), vec![int(2), null()], true)), "bool f");
        assert_eq!(
            evaluate_to_text(b.in_list(int(2), vec![text], false)),
            "! 42883 operator does not exist: integer = text"
        );
        assert_eq!(evaluate_to_text(b.is_distinct(null(), int(1), false)), "bool t");
        let array = value("_int4", "{1,2,NULL}");
        assert_eq!(evaluate_to_text(b.any_array(int(2), "=", array.clone(), false)), "bool t");
        assert_eq!(evaluate_to_text(b.any_array(int(3), "=", array.clone(), false)), "bool NULL");
        assert_eq!(evaluate_to_text(b.any_array(int(0), "<", array.clone(), true)), "bool NULL");
        assert_eq!(evaluate_to_text(b.subscript(array, int(2))), "int4 2");
        assert_eq!(evaluate_to_text(b.array(vec![int(1), Expr::literal("2")])), "_int4 {1,2}");
        let form = LikeForm { negated: true, case_insensitive: true };
        assert_eq!(
            evaluate_to_text(b.like(
                Expr::literal("ABC"),
                Expr::literal("a!%"),
                Some(Expr::literal("!")),
                form
            )),
            "bool t"
        );
        let truncated =
            b.coerce(Expr::literal("abcdef"), SqlType::Varchar, 7, CastContext::Explicit);
        assert_eq!(evaluate_to_text(truncated), "varchar abc");
        let typeof_null = b.call("pg_typeof", vec![null()]);
        assert_eq!(evaluate_to_text(typeof_null), "regtype unknown");
    }

    #[test]
    fn three_valued_logic() {
        let mut b = ExprBuilder::default();
        let (t, f, n) = (Expr::bool(true), Expr::bool(false), Expr::null(SqlType::Bool));
        for (left, right, and, or) in [
            (&t, &n, "bool NULL", "bool t"),
            (&f, &n, "bool f", "bool NULL"),
            (&n, &n, "bool NULL", "bool NULL"),
            (&t, &f, "bool f", "bool t"),
        ] {
            assert_eq!(evaluate_to_text(b.and(left.clone(), right.clone())), and);
            assert_eq!(evaluate_to_text(b.or(left.clone(), right.clone())), or);
            assert_eq!(evaluate_to_text(b.and(right.clone(), left.clone())), and);
            assert_eq!(evaluate_to_text(b.or(right.clone(), left.clone())), or);
        }
        assert_eq!(evaluate_to_text(b.not(n.clone())), "bool NULL");
        assert_eq!(evaluate_to_text(b.is_truth(n, tree::Truth::True, true)), "bool t");
    }
}
