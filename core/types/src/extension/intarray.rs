//! The type `query_int` and the operator classes of `intarray`, which index the elements of an
//! array as the built-in class does.

use basalt_base::{SqlError, SqlResult, SqlState};

use super::formula::Formula;
use super::manifest::{ClassDef, Declaration, Manifest, Support, TypeDef};
use crate::byte_codec::ByteCodec;
use crate::inverted::InvertedMethod::{Gin, Gist};
use crate::inverted::{InvertedColumn, OperatorClass, Strategy, TermQuery};
use crate::{Datum, SqlType, binary_format};

pub(super) const MANIFEST: Manifest = Manifest {
    types: &[TypeDef::new(SqlType::QueryInt, "bqarr_", &CODEC).unordered()],
    inverted_classes: &[
        ClassDef::new(22, SqlType::Int4Array, DECLARATIONS, SUPPORT),
        ClassDef::new(23, SqlType::Int4Array, BIG_DECLARATIONS, SUPPORT),
    ],
    ..Manifest::new("intarray", "1.5", "functions, operators and indexes for arrays of integers")
};

/// A value is stored as its text format, so that different spellings have the same bytes. As in
/// PostgreSQL, it has no binary format of its own.
const CODEC: ByteCodec = ByteCodec {
    parse: |text| normalize(text.as_bytes()),
    format: |stored| binary_format::decode_text(stored).map(str::to_owned),
    receive: normalize,
    send: |stored, out| {
        out.extend_from_slice(stored);
        Ok(())
    },
};

fn normalize(text: &[u8]) -> SqlResult<Vec<u8>> {
    Ok(formula(text)?.to_text(i32::to_string).into())
}

const DECLARATIONS: &[Declaration] = &[
    Declaration::new(Gin, 14_190, "gin__int_ops"),
    Declaration::new(Gist, 14_191, "gist__int_ops").by_default().with_parameter("numranges"),
];
const BIG_DECLARATIONS: &[Declaration] =
    &[Declaration::new(Gist, 14_192, "gist__intbig_ops").with_parameter("siglen")];

const SUPPORT: Support = Support::Terms {
    supports: |strategy| {
        strategy == Strategy::Satisfies || OperatorClass::Elements.supports(strategy)
    },
    tokens: |column, value, add| elements(column).tokens(value, add),
    query,
};

/// Decodes a `query_int`. Fails with `42601` if it is invalid.
pub fn formula(stored: &[u8]) -> SqlResult<Formula<i32>> {
    let invalid = |_| SqlError::new(SqlState::SyntaxError, "syntax error");
    Formula::decode(stored, |word| word.parse::<i32>().map_err(invalid))
}

fn elements(column: InvertedColumn) -> InvertedColumn {
    InvertedColumn { class: OperatorClass::Elements, ..column }
}

fn query(column: InvertedColumn, strategy: Strategy, value: &Datum) -> Option<TermQuery> {
    let Datum::Bytea(stored) = value else { return elements(column).query(strategy, value) };
    formula(stored).ok()?.query(|number| {
        elements(column).query(Strategy::Contains, &Datum::Array([Datum::Int4(*number)].into()))
    })
}
