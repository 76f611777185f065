//! Binary encoding of expressions, used to send plan fragments to other instances.
//!
//! A node is a tag byte followed by its fields and then its operands. A constant is its type and
//! its PostgreSQL binary form, and a function is its OID. Tags are append-only. Decoding limits the
//! nesting depth, so that no input can overflow the stack, and rejects functions that this build
//! does not know.

use basalt_base::codec::{CodecError, CodecResult, Reader, Writer};
use basalt_base::{Wire, limits};
use basalt_types::composite::CompositeType;
use basalt_types::text_search::MAPPING_OID;
use basalt_types::{Datum, SqlType, binary_format};
use bytes::Bytes;

use super::function::{self, Function};
use super::function::{Body, UserBody};
use super::functions::json;
use super::operator::OperatorAction;
use super::tree::{CaseArm, CompareOp, Expr, Truth};

const CONSTANT: u8 = 0;
const COLUMN: u8 = 1;
const PARAM: u8 = 2;
const CALL: u8 = 3;
const USER_CALL: u8 = 64;
const COMPARE: u8 = 4;
const CAST: u8 = 5;
const AND: u8 = 6;
const OR: u8 = 7;
const NOT: u8 = 8;
const IS_NULL: u8 = 9;
const IS_TRUTH: u8 = 10;
const IS_DISTINCT: u8 = 11;
const CASE: u8 = 12;
const COALESCE: u8 = 13;
const NULL_IF: u8 = 14;
const GREATEST: u8 = 15;
const LEAST: u8 = 16;
const IN_LIST: u8 = 17;
const LIKE: u8 = 18;
const ANY_ARRAY: u8 = 19;
const ARRAY: u8 = 20;
const SUBSCRIPT: u8 = 21;
/// The encoding tag of a simple CASE (`CASE x WHEN …`), whose operand is encoded before its arms.
const SIMPLE_CASE: u8 = 22;
const CASE_OPERAND: u8 = 23;
const EVERY_ELEMENT: u8 = 24;
const ROW: u8 = 150;
const FIELD: u8 = 151;
const COLLATE: u8 = 152;

fn invalid<T>(reason: &'static str) -> CodecResult<T> {
    Err(CodecError::Invalid { subject: "expression", reason })
}

/// Appends the binary encoding of the SQL type `ty` to `w`.
pub fn write_type(w: &mut Writer, ty: SqlType) {
    ty.write(w);
}

/// Decodes one SQL type from its binary encoding in `r`.
pub fn read_type(r: &mut Reader) -> CodecResult<SqlType> {
    SqlType::read(r)
}

/// Writes a value of type `ty`. The type is not written, so the reader must know it.
///
/// Panics if the value is not of that type, which is an internal bug.
pub fn write_datum(w: &mut Writer, ty: SqlType, value: &Datum) {
    w.bool(!value.is_null());
    if !value.is_null() {
        let mut bytes = Vec::new();
        binary_format::encode(ty, value, &mut bytes).expect("the value must match its type");
        if let (SqlType::Regconfig, Datum::Object { oid: MAPPING_OID, name }) = (ty, value) {
            bytes.extend_from_slice(name.as_bytes());
        }
        w.bytes(&bytes);
    }
}

/// Reads a value of type `ty`.
pub fn read_datum(r: &mut Reader, ty: SqlType) -> CodecResult<Datum> {
    if !r.bool()? {
        return Ok(Datum::Null);
    }
    let bytes: Bytes = r.bytes()?;
    if ty == SqlType::Regconfig
        && let Some(mapping) = bytes.strip_prefix(&MAPPING_OID.to_be_bytes())
    {
        return Ok(Datum::Object {
            oid: MAPPING_OID,
            name: String::from_utf8_lossy(mapping).into(),
        });
    }
    binary_format::decode(ty, &bytes).or(invalid("invalid value for its type"))
}

impl Expr {
    /// Appends the binary encoding of the expression to `w`.
    pub fn encode(&self, w: &mut Writer) {
        w.u8(self.tag());
        self.encode_fields(w);
        for child in self.children() {
            child.encode(w);
        }
    }

    /// Returns the binary encoding of the expression.
    pub fn to_bytes(&self) -> Bytes {
        let mut w = Writer::new();
        self.encode(&mut w);
        w.into_bytes()
    }

    /// Decodes the output of [`Expr::to_bytes`]. Trailing bytes are an error.
    pub fn from_bytes(bytes: Bytes) -> CodecResult<Expr> {
        let mut r = Reader::new(bytes, "expression");
        let expr = Expr::decode(&mut r)?;
        r.finish()?;
        Ok(expr)
    }

    /// Decodes one expression from `r`. Fails on malformed input or excessive nesting.
    pub fn decode(r: &mut Reader) -> CodecResult<Expr> {
        decode(r, limits::EXPR_DEPTH_MAX)
    }

    fn tag(&self) -> u8 {
        match self {
            Expr::Constant { .. } => CONSTANT,
            Expr::Column { .. } => COLUMN,
            Expr::Param { .. } => PARAM,
            Expr::Call { function, .. } if matches!(function.body, Body::User(_)) => USER_CALL,
            Expr::Call { .. } => CALL,
            Expr::Compare { .. } => COMPARE,
            Expr::Cast { .. } => CAST,
            Expr::And(_) => AND,
            Expr::Or(_) => OR,
            Expr::Not(_) => NOT,
            Expr::IsNull { .. } => IS_NULL,
            Expr::IsTruth { .. } => IS_TRUTH,
            Expr::IsDistinct { .. } => IS_DISTINCT,
            Expr::Case { operand: None, .. } => CASE,
            Expr::Case { operand: Some(_), .. } => SIMPLE_CASE,
            Expr::CaseOperand { .. } => CASE_OPERAND,
            Expr::Coalesce { .. } => COALESCE,
            Expr::NullIf { .. } => NULL_IF,
            Expr::EveryElement { .. } => EVERY_ELEMENT,
            Expr::Greatest { .. } => GREATEST,
            Expr::Least { .. } => LEAST,
            Expr::InList { .. } => IN_LIST,
            Expr::Like { .. } => LIKE,
            Expr::AnyArray { .. } => ANY_ARRAY,
            Expr::Array { .. } => ARRAY,
            Expr::Subscript { .. } => SUBSCRIPT,
            Expr::Row { .. } => ROW,
            Expr::Field { .. } => FIELD,
            Expr::Collate { .. } => COLLATE,
        }
    }

    /// Writes the fields of this node other than its tag and operands.
    fn encode_fields(&self, w: &mut Writer) {
        match self {
            Expr::Constant { value, ty } => {
                write_type(w, *ty);
                write_datum(w, *ty, value);
            }
            Expr::Column { index, ty, typmod } => {
                w.varint(*index as u64);
                write_type(w, *ty);
                w.i32(*typmod);
            }
            Expr::Param { index, ty } => {
                w.varint(*index as u64);
                write_type(w, *ty);
            }
            Expr::Call { function, args } => {
                w.u32(function.oid);
                w.varint(args.len() as u64);
                if let Body::User(UserBody { row, is_set, .. }) = function.body {
                    w.str(&function.name);
                    write_type(w, row);
                    w.bool(is_set);
                }
            }
            Expr::Compare { op, .. } => w.u8(*op as u8),
            Expr::Cast { ty, typmod, explicit, .. } => {
                write_type(w, *ty);
                w.i32(*typmod);
                w.bool(*explicit);
            }
            Expr::And(operands) | Expr::Or(operands) => w.varint(operands.len() as u64),
            Expr::Not(_) | Expr::NullIf { .. } | Expr::EveryElement { .. } => {}
            Expr::IsNull { negated, .. } | Expr::IsDistinct { negated, .. } => w.bool(*negated),
            Expr::IsTruth { truth, negated, .. } => {
                w.u8(*truth as u8);
                w.bool(*negated);
            }
            Expr::Case { arms, otherwise, ty, .. } => {
                w.varint(arms.len() as u64);
                w.bool(otherwise.is_some());
                write_type(w, *ty);
            }
            Expr::Coalesce { args, ty }
            | Expr::Greatest { args, ty }
            | Expr::Least { args, ty }
            | Expr::Array { elements: args, ty } => {
                w.varint(args.len() as u64);
                write_type(w, *ty);
            }
            Expr::InList { list, negated, .. } => {
                w.varint(list.len() as u64);
                w.bool(*negated);
            }
            Expr::Like { escape, negated, case_insensitive, .. } => {
                w.bool(escape.is_some());
                w.bool(*negated);
                w.bool(*case_insensitive);
            }
            Expr::AnyArray { op, all, .. } => {
                write_action(w, op);
                w.bool(*all);
            }
            Expr::Subscript { ty, .. } | Expr::CaseOperand { ty } => write_type(w, *ty),
            Expr::Row { ty, .. } => ty.write(w),
            Expr::Field { id, ty, typmod, .. } => {
                w.u32(*id);
                write_type(w, *ty);
                w.i32(*typmod);
            }
            Expr::Collate { ty, explicit, .. } => {
                write_type(w, *ty);
                w.bool(*explicit);
            }
        }
    }
}

fn read_op(r: &mut Reader) -> CodecResult<CompareOp> {
    let tag = r.u8()?;
    compare_op(tag).map_or_else(|| r.unknown_tag(tag), Ok)
}

fn compare_op(tag: u8) -> Option<CompareOp> {
    CompareOp::ALL.get(usize::from(tag)).copied()
}

/// The first of the four tags that encode the forms of LIKE as an [`OperatorAction`]. Lower tags
/// encode a [`CompareOp`].
const ACTION_LIKE: u8 = 16;
const ACTION_CALL: u8 = 20;

/// Writes an operator's action: a comparison, one of the four forms of LIKE, or a function OID.
fn write_action(w: &mut Writer, action: &OperatorAction) {
    match action {
        OperatorAction::Compare(op) => w.u8(*op as u8),
        OperatorAction::Like { negated, case_insensitive } => {
            w.u8(ACTION_LIKE + u8::from(*negated) + 2 * u8::from(*case_insensitive));
        }
        OperatorAction::Call(function) => {
            w.u8(ACTION_CALL);
            w.u32(function.oid);
        }
    }
}

fn read_action(r: &mut Reader) -> CodecResult<OperatorAction> {
    match r.u8()? {
        ACTION_CALL => match function::by_oid(r.u32()?) {
            Some(function) if function.args.len() == 2 && function.result == SqlType::Bool => {
                Ok(OperatorAction::Call(function))
            }
            _ => invalid("function is not a boolean operator"),
        },
        tag @ ACTION_LIKE..ACTION_CALL => {
            let (negated, case_insensitive) = (tag & 1 == 1, tag & 2 == 2);
            Ok(OperatorAction::Like { negated, case_insensitive })
        }
        tag => {
            compare_op(tag).map_or_else(|| r.unknown_tag(tag), |op| Ok(OperatorAction::Compare(op)))
        }
    }
}

fn read_truth(r: &mut Reader) -> CodecResult<Truth> {
    match r.u8()? {
        0 => Ok(Truth::True),
        1 => Ok(Truth::False),
        2 => Ok(Truth::Unknown),
        tag => r.unknown_tag(tag),
    }
}

/// Decodes `count` operand expressions at nesting level `depth`. Each takes at least one byte, so a
/// `count` that exceeds the remaining input is rejected immediately.
fn decode_operands(r: &mut Reader, count: usize, depth: usize) -> CodecResult<Vec<Expr>> {
    if count > r.remaining() {
        return Err(CodecError::Truncated {
            subject: "expression",
            needed: count,
            left: r.remaining(),
        });
    }
    (0..count).map(|_| decode(r, depth)).collect()
}

/// Returns whether a call of `function` may have `count` arguments, including hidden ones.
fn accepts_argument_count(function: &Function, count: usize) -> bool {
    match function.oid {
        oid if json::takes_type_oid(oid) => count == function.args.len() + 1,
        _ if function.variadic => count >= function.args.len(),
        _ => count == function.args.len(),
    }
}

fn decode(r: &mut Reader, depth: usize) -> CodecResult<Expr> {
    let Some(depth) = depth.checked_sub(1) else {
        return invalid("nesting is too deep");
    };
    // Planning decodes a stored expression, such as a default, for each of its uses.
    basalt_fiber::preemption::retain(size_of::<Expr>());
    let one = |r: &mut Reader| decode(r, depth).map(Box::new);
    Ok(match r.u8()? {
        CONSTANT => {
            let ty = read_type(r)?;
            Expr::Constant { value: read_datum(r, ty)?, ty }
        }
        COLUMN => {
            let index = r.varint_as()?;
            Expr::Column { index, ty: read_type(r)?, typmod: r.i32()? }
        }
        PARAM => {
            let index = r.varint_as()?;
            Expr::Param { index, ty: read_type(r)? }
        }
        CALL => {
            let Some(function) = function::by_oid(r.u32()?) else {
                return invalid("unknown function");
            };
            let count = r.varint_as()?;
            let args = decode_operands(r, count, depth)?;
            if !accepts_argument_count(function, args.len()) {
                return invalid("wrong number of function arguments");
            }
            Expr::Call { function: function.into(), args }
        }
        USER_CALL => {
            let (oid, count, name) = (r.u32()?, r.varint_as()?, r.string()?);
            let body = UserBody { row: read_type(r)?, is_set: r.bool()?, domain: None };
            crate::user_function::call(oid, name, decode_operands(r, count, depth)?, body)
        }
        COMPARE => {
            let op = read_op(r)?;
            Expr::Compare { op, left: one(r)?, right: one(r)? }
        }
        CAST => {
            let (ty, typmod, explicit) = (read_type(r)?, r.i32()?, r.bool()?);
            Expr::Cast { input: one(r)?, ty, typmod, explicit }
        }
        AND => {
            let count = r.varint_as()?;
            Expr::And(decode_operands(r, count, depth)?)
        }
        OR => {
            let count = r.varint_as()?;
            Expr::Or(decode_operands(r, count, depth)?)
        }
        NOT => Expr::Not(one(r)?),
        IS_NULL => {
            let negated = r.bool()?;
            Expr::IsNull { input: one(r)?, negated }
        }
        IS_TRUTH => {
            let (truth, negated) = (read_truth(r)?, r.bool()?);
            Expr::IsTruth { input: one(r)?, truth, negated }
        }
        IS_DISTINCT => {
            let negated = r.bool()?;
            Expr::IsDistinct { left: one(r)?, right: one(r)?, negated }
        }
        tag @ (CASE | SIMPLE_CASE) => {
            let (count, has_otherwise): (usize, bool) = (r.varint_as()?, r.bool()?);
            let ty = read_type(r)?;
            let operand = if tag == SIMPLE_CASE { Some(one(r)?) } else { None };
            let mut arms = Vec::new();
            for _ in 0..count {
                arms.push(CaseArm { when: decode(r, depth)?, then: decode(r, depth)? });
            }
            let otherwise = if has_otherwise { Some(one(r)?) } else { None };
            Expr::Case { operand, arms, otherwise, ty }
        }
        CASE_OPERAND => Expr::CaseOperand { ty: read_type(r)? },
        tag @ (COALESCE | GREATEST | LEAST | ARRAY) => {
            let count = r.varint_as()?;
            let ty = read_type(r)?;
            let args = decode_operands(r, count, depth)?;
            match tag {
                COALESCE => Expr::Coalesce { args, ty },
                GREATEST => Expr::Greatest { args, ty },
                LEAST => Expr::Least { args, ty },
                _ => Expr::Array { elements: args, ty },
            }
        }
        EVERY_ELEMENT => Expr::EveryElement { array: one(r)?, condition: one(r)? },
        NULL_IF => Expr::NullIf { left: one(r)?, right: one(r)? },
        IN_LIST => {
            let (count, negated) = (r.varint_as()?, r.bool()?);
            Expr::InList { input: one(r)?, list: decode_operands(r, count, depth)?, negated }
        }
        LIKE => {
            let (has_escape, negated, case_insensitive) = (r.bool()?, r.bool()?, r.bool()?);
            let (input, pattern) = (one(r)?, one(r)?);
            let escape = if has_escape { Some(one(r)?) } else { None };
            Expr::Like { input, pattern, escape, negated, case_insensitive }
        }
        ANY_ARRAY => {
            let (op, all) = (read_action(r)?, r.bool()?);
            Expr::AnyArray { left: one(r)?, op, array: one(r)?, all }
        }
        ROW => {
            let ty = CompositeType::read(r)?;
            Expr::Row { fields: decode_operands(r, ty.shape().fields.len(), depth)?, ty }
        }
        FIELD => {
            let (id, ty, typmod) = (r.u32()?, read_type(r)?, r.i32()?);
            Expr::Field { input: one(r)?, id, ty, typmod }
        }
        COLLATE => {
            let (ty, explicit) = (read_type(r)?, r.bool()?);
            Expr::Collate { input: one(r)?, ty, explicit }
        }
        SUBSCRIPT => {
            let ty = read_type(r)?;
            Expr::Subscript { array: one(r)?, subscript: one(r)?, ty }
        }
        tag => return r.unknown_tag(tag),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operator::LikeForm;
    use crate::{CastContext, ExprBuilder};
    use proptest::prelude::*;

    fn samples() -> Vec<Expr> {
        let mut b = ExprBuilder::default();
        let column = || Expr::column(3, SqlType::Int4);
        let text = || Expr::column(1, SqlType::Text);
        let int = |v| Expr::constant(Datum::Int4(v), SqlType::Int4);
        let flag = || Expr::column(2, SqlType::Bool);
        let param = b.param(1).unwrap();
        let form = LikeForm { negated: true, case_insensitive: false };
        vec![
            Expr::null(SqlType::Uuid),
            b.binary("+", column(), param).unwrap(),
            b.binary("<=", column(), int(7)).unwrap(),
            b.coerce(column(), SqlType::Varchar, 9, CastContext::Explicit).unwrap(),
            Expr::And(vec![flag(), Expr::Or(vec![flag(), Expr::Not(Box::new(flag()))])]),
            Expr::IsNull { input: Box::new(column()), negated: true },
            b.is_truth(flag(), Truth::Unknown, true).unwrap(),
            b.is_distinct(column(), int(1), true).unwrap(),
            b.case(Some(column()), vec![(int(1), int(2))], None).unwrap(),
            b.case(Some(Expr::Not(Box::new(flag()))), vec![(flag(), int(2))], Some(int(3)))
                .unwrap(),
            Expr::Case { operand: None, arms: vec![], otherwise: None, ty: SqlType::Int4 },
            b.coalesce(vec![column(), int(1)]).unwrap(),
            b.null_if(column(), int(1)).unwrap(),
            b.greatest(vec![column(), int(1)]).unwrap(),
            b.least(vec![column(), int(1)]).unwrap(),
            b.in_list(column(), vec![int(1), int(2)], true).unwrap(),
            b.like(text(), text(), Some(Expr::literal("!")), form).unwrap(),
            b.any_array(column(), "<>", Expr::literal("{1,2}"), true).unwrap(),
            b.any_array(text(), "!~~*", Expr::literal("{a%}"), false).unwrap(),
            b.any_array(text(), "~", Expr::literal("{a}"), true).unwrap(),
            b.array(vec![column(), int(1)]).unwrap(),
            b.subscript(Expr::column(0, SqlType::TextArray), int(1)).unwrap(),
            b.call("concat", vec![column(), flag(), text()]).unwrap(),
        ]
    }

    #[test]
    fn encoding_round_trips() {
        let mut tags = std::collections::BTreeSet::new();
        for expr in samples() {
            expr.walk(&mut |e| {
                tags.insert(e.tag());
            });
            let mut w = Writer::new();
            expr.encode(&mut w);
            let mut r = Reader::new(w.into_bytes(), "expression");
            assert_eq!(Expr::decode(&mut r).unwrap(), expr);
            r.finish().unwrap();
        }
        assert_eq!(tags.len(), usize::from(CASE_OPERAND) + 1, "samples must cover every node kind");
    }

    #[test]
    fn calls_with_hidden_arguments_round_trip() {
        let mut b = ExprBuilder::default();
        let array = || Expr::column(0, SqlType::TextArray);
        for expr in [
            b.call("to_json", vec![array()]).unwrap(),
            b.call("to_jsonb", vec![array()]).unwrap(),
            b.call("array_to_json", vec![array()]).unwrap(),
            b.call("json_build_array", vec![array()]).unwrap(),
            b.named_record(vec![("tags".to_owned(), array())]).unwrap(),
            b.named_record(Vec::new()).unwrap(),
        ] {
            assert_eq!(Expr::from_bytes(expr.to_bytes()).unwrap(), expr);
        }
    }

    #[test]
    fn excessive_nesting_is_rejected() {
        let mut w = Writer::new();
        for _ in 0..100_000 {
            w.u8(NOT);
        }
        let error = Expr::decode(&mut Reader::new(w.into_bytes(), "expression")).unwrap_err();
        assert!(matches!(error, CodecError::Invalid { .. }), "{error}");
    }

    proptest! {
        #[test]
        fn decoding_never_panics(bytes in any::<Vec<u8>>(), at in 0usize..23, cut in any::<u8>()) {
            let _ = Expr::decode(&mut Reader::new(bytes.into(), "expression"));
            let mut w = Writer::new();
            samples()[at].encode(&mut w);
            let mut damaged = w.into_vec();
            let offset = usize::from(cut) % damaged.len();
            damaged[offset] = damaged[offset].wrapping_add(1);
            let _ = Expr::decode(&mut Reader::new(damaged.into(), "expression"));
        }
    }
}
