//! Type checking of polymorphic array functions and operators: `array_append`, `||`, `@>`, slices
//! and so on.
//!
//! Array and element arguments are coerced to a common element type, which also determines the
//! result type. For example, `array_append(integer[], numeric)` returns `numeric[]`.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::SqlType;

use super::json::untyped_argument_error;
use super::{CastContext, ExprBuilder, cast};
use crate::tree::Expr;
use crate::{function, overload};

/// The role of an argument of a polymorphic array function.
#[derive(Clone, Copy, PartialEq)]
enum ArrayArgKind {
    Array,
    Element,
    Integer,
    IntegerArray,
}

use ArrayArgKind::{Array, Element, Integer, IntegerArray};

/// The internal function that implements an array slice. It takes the array and the lower and upper
/// bounds of each dimension.
pub const SLICE: &str = "array_slice";
/// The internal function that implements `SET a[1][2] = x`. It takes the array, the subscripts and
/// the new element, and returns the updated array.
pub const SET_ELEMENT: &str = "array_set_element";
/// The internal function that implements `SET a[1:2] = b`. It takes the array, the lower and upper
/// bounds of each dimension and the new elements, and returns the updated array.
pub const SET_SLICE: &str = "array_set_slice";
/// The sentinel values for an omitted lower and upper slice bound, as in `a[:]`.
pub const BOUND_OMITTED: (i32, i32) = (i32::MIN, i32::MAX);

const FUNCTIONS: &[(&str, &[ArrayArgKind])] = &[
    ("array_append", &[Array, Element]),
    ("array_prepend", &[Element, Array]),
    ("array_cat", &[Array, Array]),
    ("array_remove", &[Array, Element]),
    ("array_replace", &[Array, Element, Element]),
    ("array_position", &[Array, Element]),
    ("array_position", &[Array, Element, Integer]),
    ("array_positions", &[Array, Element]),
    ("trim_array", &[Array, Integer]),
    ("width_bucket", &[Element, Array]),
    (SLICE, &[Array, IntegerArray, IntegerArray]),
    (SET_ELEMENT, &[Array, IntegerArray, Element]),
    (SET_SLICE, &[Array, IntegerArray, IntegerArray, Array]),
];

/// The operators between two arrays of the same type, each with its implementing function.
pub(crate) const COMPARISONS: [(&str, &str); 3] =
    [("@>", "arraycontains"), ("<@", "arraycontained"), ("&&", "arrayoverlap")];

fn is_array(ty: SqlType) -> bool {
    ty.element().is_some() && !ty.is_vector()
}

impl ExprBuilder {
    /// Builds a call of a polymorphic array function. Returns the arguments in the inner `Err` if
    /// `name` is not such a function.
    pub(super) fn array_call(
        &mut self,
        name: &str,
        args: Vec<Expr>,
    ) -> SqlResult<Result<Expr, Vec<Expr>>> {
        let count = args.len();
        if name == "array_fill" && (2..=3).contains(&count) {
            return self.array_fill(args).map(Ok);
        }
        let signature =
            FUNCTIONS.iter().find(|(signature, parts)| *signature == name && parts.len() == count);
        let Some((_, parts)) = signature else { return Ok(Err(args)) };
        let given: Vec<SqlType> = args.iter().map(Expr::ty).collect();
        let no_function = || overload::no_function(name, &given);
        let mut elements = Vec::with_capacity(count);
        for (part, ty) in parts.iter().zip(&given) {
            match (part, ty.element()) {
                (Integer | IntegerArray, _) => {}
                (_, _) if *ty == SqlType::Unknown => elements.push(SqlType::Unknown),
                (Array, Some(element)) => elements.push(element),
                (Array, None) => return Err(no_function()),
                (Element, _) => elements.push(*ty),
            }
        }
        // An `anyarray` parameter rejects an untyped literal. Functions that also take an element
        // can infer the type.
        if !parts[1..].contains(&Element) && parts[1] == Integer && given[0] == SqlType::Unknown {
            return Err(untyped_argument_error());
        }
        let common = overload::common_type(name, &elements).map_err(|_| no_function())?;
        let array = common.array().ok_or_else(no_function)?;
        let mut converted = Vec::with_capacity(count);
        for (part, arg) in parts.iter().zip(args) {
            let target = match part {
                Array => array,
                Element => common,
                Integer => SqlType::Int4,
                IntegerArray => SqlType::Int4Array,
            };
            if !cast::can_coerce(arg.ty(), target, CastContext::Implicit) {
                return Err(no_function());
            }
            converted.push(self.coerce(arg, target, -1, CastContext::Implicit)?);
        }
        self.array_function(name, converted).map(Ok)
    }

    fn array_fill(&mut self, args: Vec<Expr>) -> SqlResult<Expr> {
        let mut args = args.into_iter();
        let value = args.next().ok_or_else(|| SqlError::internal("array_fill has no arguments"))?;
        if value.ty() == SqlType::Unknown {
            return Err(untyped_argument_error());
        }
        let Some(ty) = value.ty().array() else {
            let message =
                format!("could not find array type for data type {}", value.ty().sql_name());
            return Err(SqlError::new(SqlState::UndefinedObject, message));
        };
        let mut converted = vec![Expr::Array { elements: vec![value], ty }];
        for numbers in args {
            let ty = SqlType::Int4Array;
            converted.push(self.coerce(numbers, ty, -1, CastContext::Implicit)?);
        }
        self.array_function("array_fill", converted)
    }

    fn array_function(&self, name: &str, args: Vec<Expr>) -> SqlResult<Expr> {
        let args = super::extensions::with_folded_elements(name, args)?;
        let mut named = function::named(name).filter(|function| function.args.len() == args.len());
        match named.next() {
            Some(function) => Ok(Expr::Call { function: function.into(), args }),
            None => Err(SqlError::internal(format!("function {name} is missing"))),
        }
    }

    /// Builds `left name right` for the array operators `||`, `@>`, `<@` and `&&`. Returns the
    /// operands in the inner `Err` for any other operator or if neither operand is an array.
    pub(super) fn array_operator(
        &mut self,
        name: &str,
        left: Expr,
        right: Expr,
    ) -> SqlResult<Result<Expr, (Expr, Expr)>> {
        let types = [left.ty(), right.ty()];
        let no_operator = |error: SqlError| match error.state {
            SqlState::UndefinedFunction => overload::no_operator(name, Some(types[0]), types[1]),
            _ => error,
        };
        if !types.iter().any(|ty| is_array(*ty)) {
            return Ok(Err((left, right)));
        }
        if name == "||" {
            // An untyped operand is assumed to be an array, like the other operand.
            let is_element = |ty: SqlType| !is_array(ty) && ty != SqlType::Unknown;
            let function = match types.map(is_element) {
                [false, false] => "array_cat",
                [true, _] => "array_prepend",
                [_, true] => "array_append",
            };
            let call = self.array_call(function, vec![left, right]).map_err(no_operator)?;
            return call.map(Ok).map_err(|_| SqlError::internal("array function is missing"));
        }
        let Some((_, function)) = COMPARISONS.iter().find(|(operator, _)| *operator == name) else {
            return Ok(Err((left, right)));
        };
        let ty = if is_array(types[0]) { types[0] } else { types[1] };
        if types
            .iter()
            .any(|side| side.uncollated() != ty.uncollated() && *side != SqlType::Unknown)
        {
            return Err(overload::no_operator(name, Some(types[0]), types[1]));
        }
        let left = self.coerce(left, ty, -1, CastContext::Implicit)?;
        let right = self.coerce(right, ty, -1, CastContext::Implicit)?;
        self.array_function(function, vec![left, right]).map(Ok)
    }
}
