//! The types `vector` and `halfvec` and the operator classes of pgvector 0.8.
//!
//! The binary format is the number of dimensions and a zero, each in two bytes, followed by the
//! elements as big-endian floats. [`basalt_vector`] has the stored form and the arithmetic.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_fiber::preemption::{Charging, charge};
use basalt_vector::Precision::{self, Half, Single};
use basalt_vector::code::Metric::{Cosine, Euclidean, NegativeInnerProduct};

use super::manifest::Support::Nearest;
use super::manifest::{ClassDef, Declaration, Manifest, Modifier, TypeDef};
use crate::SqlType::{Bit, HalfVec, Vector};
use crate::byte_codec::{ByteCodec, too_short, wrong_length};
use crate::index_options::{TreeMethod, class};
use crate::inverted::InvertedMethod::{Hnsw, IvfFlat};
use crate::text_format::invalid_syntax;
use crate::{Datum, SqlType, float};

/// The most dimensions of a vector.
const DIMENSIONS_MAX: usize = 16_000;

/// Declares a class for both access methods, with two consecutive OIDs.
macro_rules! for_both {
    ($oid:literal, $name:literal) => {
        &[Declaration::new(Hnsw, $oid, $name), Declaration::new(IvfFlat, $oid + 1, $name)]
    };
}

const DEFAULT_CLASS: &[Declaration] = &[
    Declaration::new(Hnsw, 14_580, "vector_l2_ops"),
    Declaration::new(IvfFlat, 14_581, "vector_l2_ops").by_default(),
];

#[rustfmt::skip]
const CLASSES: &[ClassDef] = &[
    ClassDef::new(30, Vector, DEFAULT_CLASS, Nearest(Euclidean)),
    ClassDef::new(31, Vector, for_both!(14_582, "vector_ip_ops"), Nearest(NegativeInnerProduct)),
    ClassDef::new(32, Vector, for_both!(14_584, "vector_cosine_ops"), Nearest(Cosine)),
    ClassDef::new(33, HalfVec, for_both!(14_586, "halfvec_l2_ops"), Nearest(Euclidean)),
    ClassDef::new(34, HalfVec, for_both!(14_588, "halfvec_ip_ops"), Nearest(NegativeInnerProduct)),
    ClassDef::new(35, HalfVec, for_both!(14_590, "halfvec_cosine_ops"), Nearest(Cosine)),
    ClassDef::inert(36, Vector, &[Declaration::new(Hnsw, 14_592, "vector_l1_ops")], "<+>"),
    ClassDef::inert(37, HalfVec, &[Declaration::new(Hnsw, 14_593, "halfvec_l1_ops")], "<+>"),
    ClassDef::inert(38, Bit, for_both!(14_594, "bit_hamming_ops"), "<~>"),
    ClassDef::inert(39, Bit, &[Declaration::new(Hnsw, 14_596, "bit_jaccard_ops")], "<%>"),
];

macro_rules! codec {
    ($ty:ident) => {
        ByteCodec {
            parse: |text| parse($ty, text),
            format: |stored| Ok(to_text(&elements($ty, stored))),
            receive: |bytes| receive($ty, bytes),
            send: |stored, out| send($ty, stored, out),
        }
    };
}

const VECTOR: ByteCodec = codec!(Vector);
const HALFVEC: ByteCodec = codec!(HalfVec);
const DIMENSIONS: Option<Modifier> =
    Some(Modifier { validate: validate_modifier, enforce: enforce_modifier });

pub(super) const MANIFEST: Manifest = Manifest {
    types: &[
        TypeDef { modifier: DIMENSIONS, ..TypeDef::new(Vector, "vector_", &VECTOR) },
        TypeDef { modifier: DIMENSIONS, ..TypeDef::new(HalfVec, "halfvec_", &HALFVEC) },
    ],
    tree_classes: &[
        class(TreeMethod::Btree, 14_578, "vector_ops", 14_578, 14_500),
        class(TreeMethod::Btree, 14_579, "halfvec_ops", 14_579, 14_506),
    ],
    inverted_classes: CLASSES,
    ..Manifest::new("vector", "0.8.1", "vector types and nearest neighbor search").untrusted()
};

/// Returns the precision of the elements of `ty`, which is `vector` or `halfvec`.
pub fn precision(ty: SqlType) -> Precision {
    if ty == HalfVec { Half } else { Single }
}

/// Returns the elements of a value of `ty`.
pub fn elements(ty: SqlType, stored: &[u8]) -> Vec<f32> {
    charge(20 + stored.len() / 8);
    precision(ty).decode(stored)
}

/// Returns the value of `ty` that has these `elements`, after rounding.
///
/// # Errors
/// `22000` if there are none or one is not finite, `22003` if one is too large for `halfvec`, and
/// `54000` if there are too many.
pub fn to_datum(ty: SqlType, elements: &[f32]) -> SqlResult<Datum> {
    encode(ty, elements).map(|stored| Datum::Bytea(stored.into()))
}

/// Checks that a value of `ty` can have `count` dimensions. Fails as [`to_datum`] does.
pub fn check_dimensions(ty: SqlType, count: usize) -> SqlResult<()> {
    match count {
        0 => Err(data_error(format!("{} must have at least 1 dimension", ty.name()))),
        1..=DIMENSIONS_MAX => Ok(()),
        _ => {
            let message =
                format!("{} cannot have more than {DIMENSIONS_MAX} dimensions", ty.name());
            Err(SqlError::new(SqlState::ProgramLimitExceeded, message))
        }
    }
}

fn data_error(message: String) -> SqlError {
    SqlError::new(SqlState::DataException, message)
}

fn out_of_range(ty: SqlType, number: &str) -> SqlError {
    let message = format!("\"{number}\" is out of range for type {}", ty.name());
    SqlError::new(SqlState::NumericValueOutOfRange, message)
}

fn encode(ty: SqlType, elements: &[f32]) -> SqlResult<Vec<u8>> {
    check_dimensions(ty, elements.len())?;
    for value in elements.iter().charging(2) {
        if !value.is_finite() {
            let what = if value.is_nan() { "NaN" } else { "infinite value" };
            return Err(data_error(format!("{what} not allowed in {}", ty.name())));
        }
        if ty == HalfVec && Half.round(*value).is_infinite() {
            return Err(out_of_range(ty, to_text(&[*value]).trim_matches(['[', ']'])));
        }
    }
    Ok(precision(ty).encode(elements))
}

fn parse(ty: SqlType, text: &str) -> SqlResult<Vec<u8>> {
    let invalid = || invalid_syntax(&ty.name(), text);
    let Some(rest) = text.trim_ascii_start().strip_prefix('[') else {
        return Err(invalid().with_detail("Vector contents must start with \"[\"."));
    };
    let (list, junk) = rest.split_once(']').ok_or_else(invalid)?;
    let mut elements = Vec::new();
    for number in list.split(',').filter(|_| !list.trim_ascii().is_empty()).charging(40) {
        let number = number.trim_ascii();
        let value: f32 = number.parse().map_err(|_| invalid())?;
        if precision(ty).round(value).is_infinite() && number.bytes().any(|b| b.is_ascii_digit()) {
            return Err(out_of_range(ty, number));
        }
        elements.push(value);
        check_dimensions(ty, elements.len())?;
    }
    if !junk.trim_ascii().is_empty() {
        return Err(invalid().with_detail("Junk after closing right brace."));
    }
    encode(ty, &elements)
}

fn to_text(elements: &[f32]) -> String {
    let mut text = vec![b'['];
    for (at, value) in elements.iter().enumerate().charging(100) {
        if at > 0 {
            text.push(b',');
        }
        float::write_f32(*value, 1, &mut text);
    }
    text.push(b']');
    String::from_utf8_lossy(&text).into_owned()
}

fn receive(ty: SqlType, bytes: &[u8]) -> SqlResult<Vec<u8>> {
    let (header, body) = bytes.split_first_chunk::<4>().ok_or_else(too_short)?;
    let [count, unused] = [0, 2].map(|at| i16::from_be_bytes([header[at], header[at + 1]]));
    let count = usize::try_from(count).unwrap_or(0);
    check_dimensions(ty, count)?;
    if unused != 0 {
        return Err(data_error(format!("expected unused to be 0, not {unused}")));
    }
    let length = count * precision(ty).element_bytes();
    if body.len() != length {
        return Err(if body.len() < length { too_short() } else { wrong_length() });
    }
    encode(ty, &precision(ty).read_big_endian(body))
}

fn send(ty: SqlType, stored: &[u8], out: &mut Vec<u8>) -> SqlResult<()> {
    let elements = elements(ty, stored);
    check_dimensions(ty, elements.len())?;
    out.extend((elements.len() as u16).to_be_bytes());
    out.extend([0_u8, 0]);
    precision(ty).write_big_endian(&elements, out);
    Ok(())
}

fn validate_modifier(ty: SqlType, dimensions: i32) -> SqlResult<()> {
    let limit = match usize::try_from(dimensions) {
        Ok(1..=DIMENSIONS_MAX) => return Ok(()),
        Ok(0) | Err(_) => "must be at least 1".to_owned(),
        Ok(_) => format!("cannot exceed {DIMENSIONS_MAX}"),
    };
    let message = format!("dimensions for type {} {limit}", ty.name());
    Err(SqlError::new(SqlState::InvalidParameterValue, message))
}

fn enforce_modifier(ty: SqlType, dimensions: i32, stored: &[u8]) -> SqlResult<()> {
    let count = stored.len() / precision(ty).element_bytes();
    if usize::try_from(dimensions) == Ok(count) {
        return Ok(());
    }
    Err(data_error(format!("expected {dimensions} dimensions, not {count}")))
}
