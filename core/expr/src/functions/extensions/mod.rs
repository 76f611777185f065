//! The functions and operators of [extensions](basalt_types::extension). The OID of a function tells
//! its extension.

mod citext;
pub(crate) mod hstore;
mod pgcrypto;
mod trigram;
mod uuid;

use basalt_search::unaccent::unaccent;
use basalt_types::{Datum, SqlType};

use super::text;
use super::text_search::inspection::{dictionary, lexize};
use crate::function::{Function, row};
use crate::operator::TypeOperators;

pub(crate) use citext::{FOLD, FOLD_ARRAY, FOLDING_FUNCTIONS};

const TEXT: SqlType = SqlType::Text;

/// The operators and the functions of each extension that has any.
pub(crate) static TABLES: [(TypeOperators, &[Function]); 7] = [
    (citext::OPERATORS, citext::ROWS),
    (hstore::OPERATORS, hstore::ROWS),
    (trigram::OPERATORS, trigram::ROWS),
    (&[], pgcrypto::ROWS),
    (&[], uuid::ROWS),
    (&[], UNACCENT),
    (&[], STATEMENT_STATISTICS),
];

// PostgreSQL declares these stable, because its rules are in a file. Here they can be indexed.
#[rustfmt::skip]
static UNACCENT: &[Function] = &[
    row(11_700, "unaccent", &[TEXT], TEXT, |a, _| Ok(Datum::text(unaccent(text(a, 0)?)))),
    row(11_701, "unaccent", &[SqlType::Regdictionary, TEXT], TEXT, |a, _| {
        Ok(match lexize(dictionary(a, 0)?, text(a, 1)?, false) {
            Datum::Array(lexemes) if !lexemes.is_empty() => lexemes[0].clone(),
            _ => a[1].clone(),
        })
    }),
];

// PostgreSQL has a single function, whose arguments default to 0.
static STATEMENT_STATISTICS: &[Function] = &[
    reset(11_800, &[]),
    reset(11_801, &[SqlType::Oid]),
    reset(11_802, &[SqlType::Oid, SqlType::Oid]),
    reset(11_803, &[SqlType::Oid, SqlType::Oid, SqlType::Int8]),
];

const fn reset(oid: u32, args: &'static [SqlType]) -> Function {
    Function::catalog(oid, "pg_stat_statements_reset", args, SqlType::Void).volatile()
}
