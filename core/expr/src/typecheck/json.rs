//! Type checking of the functions that convert any SQL value to JSON.
//!
//! A datum does not carry its type, so the builder passes the type's OID as an extra argument. The
//! implementations are in `functions/json/construct.rs`.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::composite::{CompositeField, CompositeType};
use basalt_types::{Datum, SqlType};

use super::{CastContext, ExprBuilder};
use crate::aggregate::Aggregate;
use crate::function::{self, Function};
use crate::functions::json::{
    ARRAY_TO_JSON, PAIR, STRICT_ELEMENT, STRICT_PAIR, TO_ELEMENT, TO_JSON, TO_JSONB, TO_VALUE,
    standard,
};
use crate::tree::Expr;

/// The OID of `array_to_json(array, pretty)`, which can put each element on its own line.
const ARRAY_TO_LINES: u32 = 3154;
const BUILD_ARRAY: [u32; 2] = [3198, 3271];
const BUILD_OBJECT: [u32; 2] = [3200, 3273];
const OBJECT_AGGREGATES: [u32; 4] = [3197, 3270, 6281, 6289];
const STRICT_OBJECT_AGGREGATES: [u32; 4] = [6280, 6282, 6288, 6290];
const STRICT_ARRAY_AGGREGATES: [u32; 2] = [6276, 6284];
const ARRAY_AGGREGATES: [u32; 2] = [3175, 3267];

/// Returns the 42804 error for an untyped argument of a polymorphic function.
pub(crate) fn untyped_argument_error() -> SqlError {
    let message = "could not determine polymorphic type because input has type unknown";
    SqlError::new(SqlState::DatatypeMismatch, message)
}

fn call(oid: u32, args: Vec<Expr>) -> SqlResult<Expr> {
    match function::by_oid(oid) {
        Some(function) => Ok(Expr::Call { function: function.into(), args }),
        None => Err(SqlError::internal(format!("function {oid} is missing"))),
    }
}

impl ExprBuilder {
    /// Builds a call of a function that converts arbitrary values to JSON. Returns the arguments in
    /// the inner `Err` if `function` is not such a function.
    pub(super) fn json_call(
        &mut self,
        function: &'static Function,
        mut args: Vec<Expr>,
    ) -> SqlResult<Result<Expr, Vec<Expr>>> {
        let oid = function.oid;
        if [TO_JSON, TO_JSONB, ARRAY_TO_JSON].contains(&oid) {
            let value = args.swap_remove(0);
            if value.ty() == SqlType::Unknown {
                return Err(untyped_argument_error());
            }
            return self.call_with_type_oid(oid, value).map(Ok);
        }
        if oid == ARRAY_TO_LINES {
            let lines =
                self.coerce(args.swap_remove(1), SqlType::Bool, -1, CastContext::Implicit)?;
            let json = self.call_with_type_oid(ARRAY_TO_JSON, args.swap_remove(0))?;
            return Ok(Ok(Expr::Call { function: function.into(), args: vec![json, lines] }));
        }
        let is_object = BUILD_OBJECT.contains(&oid);
        if !is_object && !BUILD_ARRAY.contains(&oid) {
            return Ok(Err(args));
        }
        let mut parts = Vec::with_capacity(args.len());
        for (at, arg) in args.into_iter().enumerate() {
            parts.push(if is_object && at % 2 == 0 {
                self.json_key(arg)?
            } else {
                self.call_with_type_oid(TO_VALUE, arg)?
            });
        }
        Ok(Ok(Expr::Call { function: function.into(), args: parts }))
    }

    /// Builds `JSON_SCALAR(value)`, which converts any value to `json`, and NULL to NULL.
    pub fn json_scalar(&mut self, value: Expr) -> SqlResult<Expr> {
        self.call_with_type_oid(TO_JSON, value)
    }

    /// Builds `JSON_OBJECT` with a result of type `json`. `members` alternates keys and values.
    pub fn json_object(
        &mut self,
        members: Vec<Expr>,
        omits_nulls: bool,
        has_unique_keys: bool,
    ) -> SqlResult<Expr> {
        let mut args = vec![Expr::bool(omits_nulls), Expr::bool(has_unique_keys)];
        for (at, arg) in members.into_iter().enumerate() {
            args.push(if at % 2 == 0 { self.json_key(arg)? } else { self.json_scalar(arg)? });
        }
        call(standard::OBJECT, args)
    }

    /// Returns `value`, or NULL if it is a JSON null. In a `jsonb` object, `ABSENT ON NULL` omits
    /// both.
    pub fn without_json_null(&mut self, value: Expr) -> SqlResult<Expr> {
        if !matches!(value.ty(), SqlType::Json | SqlType::Jsonb) {
            return Ok(value);
        }
        let left = Box::new(self.coerce(value, SqlType::Jsonb, -1, CastContext::Explicit)?);
        let right = Box::new(Expr::constant(Datum::text("null"), SqlType::Jsonb));
        Ok(Expr::NullIf { left, right })
    }

    /// Builds `JSON_ARRAY` with a result of type `json`.
    pub fn json_array(&mut self, elements: Vec<Expr>, omits_nulls: bool) -> SqlResult<Expr> {
        let mut args = vec![Expr::bool(omits_nulls)];
        for element in elements {
            args.push(self.json_scalar(element)?);
        }
        call(standard::ARRAY, args)
    }

    /// Builds the call that returns the text of a `JSON_VALUE` or `JSON_QUERY` whose result has the
    /// type `ty`. `args` are those of `sql_json_query` without the template. `has_datetimes` says
    /// whether the path may yield or compare dates or times.
    pub fn json_query(
        &mut self,
        mut args: Vec<Expr>,
        ty: SqlType,
        typmod: i32,
        has_datetimes: bool,
    ) -> SqlResult<Expr> {
        let row = CompositeType::anonymous(vec![CompositeField {
            name: "value".to_owned(),
            ty,
            typmod,
        }])?;
        args.insert(4, Expr::Row { fields: vec![Expr::null(ty)], ty: row });
        // The call checks that the result is valid input, which can depend on the date style.
        let is_stable = has_datetimes || crate::cast::depends_on_session(SqlType::Text, ty);
        call(if is_stable { standard::QUERY_TZ } else { standard::QUERY }, args)
    }

    /// Builds `value[subscript]` for `jsonb`. An integer subscript selects an array element or an
    /// object field with that key.
    pub(super) fn jsonb_subscript(&mut self, value: Expr, subscript: Expr) -> SqlResult<Expr> {
        let step = self.jsonb_step(subscript)?;
        let path = self.array(vec![step])?;
        self.binary("#>", value, path)
    }

    /// Converts a `jsonb` subscript to a text path element. Fails with 42804 unless it is an
    /// integer or a string.
    pub fn jsonb_step(&mut self, subscript: Expr) -> SqlResult<Expr> {
        let ty = subscript.ty();
        let is_integer = matches!(ty, SqlType::Int2 | SqlType::Int4 | SqlType::Int8);
        if ty != SqlType::Unknown && !is_integer && ty.info().category != 'S' {
            let message = format!("subscript type {} is not supported", ty.sql_name());
            return Err(SqlError::new(SqlState::DatatypeMismatch, message)
                .with_hint("jsonb subscript must be coercible to either integer or text."));
        }
        self.coerce(subscript, SqlType::Text, -1, CastContext::Explicit)
    }

    fn call_with_type_oid(&mut self, oid: u32, value: Expr) -> SqlResult<Expr> {
        let value = match value.ty() {
            SqlType::Enum(_) | SqlType::Range(_) => {
                self.coerce(value, SqlType::Text, -1, CastContext::Explicit)?
            }
            SqlType::EnumArray(_) | SqlType::RangeArray(_) => {
                self.coerce(value, SqlType::TextArray, -1, CastContext::Explicit)?
            }
            _ => self.output(value)?,
        };
        // A row has its own type.
        let ty = match value.ty() {
            SqlType::Composite(_) => SqlType::Record,
            SqlType::CompositeArray(_) => SqlType::RecordArray,
            ty => ty,
        };
        let ty = ty.info().oid;
        call(oid, vec![value, Expr::constant(Datum::Oid(ty), SqlType::Oid)])
    }

    fn json_key(&mut self, key: Expr) -> SqlResult<Expr> {
        let ty = key.ty();
        if ty.element().is_some() || ty.is_row() || matches!(ty, SqlType::Json | SqlType::Jsonb) {
            let message = "key value must be scalar, not array, composite, or json";
            return Err(SqlError::new(SqlState::InvalidParameterValue, message));
        }
        match ty {
            // The cast yields `true`, as JSON requires, whereas the output function yields `t`.
            SqlType::Bool => self.coerce(key, SqlType::Text, -1, CastContext::Explicit),
            SqlType::Date | SqlType::Timestamp | SqlType::TimestampTz => {
                let empty_path = Expr::constant(Datum::Array([].into()), SqlType::TextArray);
                let value = self.call_with_type_oid(TO_JSONB, key)?;
                self.binary("#>>", value, empty_path)
            }
            _ => self.cast_to_output_text(key),
        }
    }

    /// Rewrites the arguments of a JSON aggregate into the form that the accumulator expects, with
    /// the rendered JSON text last. Other aggregates are unaffected.
    ///
    /// With DISTINCT, the original arguments are kept in front, because they determine which rows
    /// are duplicates.
    pub fn json_aggregate_args(
        &mut self,
        aggregate: &Aggregate,
        mut args: Vec<Expr>,
        distinct: bool,
    ) -> SqlResult<Vec<Expr>> {
        let rendered = if ARRAY_AGGREGATES.contains(&aggregate.oid) {
            self.call_with_type_oid(TO_ELEMENT, args[0].clone())?
        } else if STRICT_ARRAY_AGGREGATES.contains(&aggregate.oid) {
            self.call_with_type_oid(STRICT_ELEMENT, args[0].clone())?
        } else if STRICT_OBJECT_AGGREGATES.contains(&aggregate.oid) {
            let (key, mut value) = (self.json_key(args[0].clone())?, args[1].clone());
            if aggregate.result == SqlType::Jsonb {
                value = self.without_json_null(value)?;
            }
            if standard::UNIQUE_STRICT_AGGREGATES.contains(&aggregate.oid) {
                call(PAIR, vec![key, self.json_array(vec![value], true)?])?
            } else {
                call(STRICT_PAIR, vec![key, self.json_scalar(value)?])?
            }
        } else if OBJECT_AGGREGATES.contains(&aggregate.oid) {
            let (key, value) = (self.json_key(args[0].clone())?, args[1].clone());
            call(PAIR, vec![key, self.call_with_type_oid(TO_VALUE, value)?])?
        } else {
            return Ok(args);
        };
        if !distinct {
            return Ok(vec![rendered]);
        }
        // DISTINCT needs an ordering, which `text` has and `json` lacks.
        args.push(self.coerce(rendered, SqlType::Text, -1, CastContext::Explicit)?);
        Ok(args)
    }
}
