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

pub(crate) use citext::{FOLD, FOLD_ARRAY};

const TEXT: SqlType = SqlType::Text;

/// The operators and the functions of each extension that has any.
pub(crate) static TABLES: [(TypeOperators, &[Function]); 6] = [
    (citext::OPERATORS, citext::ROWS),
    (hstore::OPERATORS, hstore::ROWS),
    (trigram::OPERATORS, trigram::ROWS),
    (&[], pgcrypto::ROWS),
    (&[], uuid::ROWS),
    (&[], UNACCENT),
];

// PostgreSQL declares these stable, because its rules are in a file. Here they can be indexed.
#[rustfmt::skip]
static UNACCENT: &[Function] = &[
    row(11_700, "unaccent", &[TEXT], TEXT, |a, _| Ok(Datum::text(unaccent(text(a, 0)?)))),
    row(11_701, "unaccent", &[SqlType::Regdictionary, TEXT], TEXT, |a, _| {
        Ok(match lexize(dictionary(a, 0)?, text(a, 1)?) {
            Datum::Array(lexemes) if !lexemes.is_empty() => lexemes[0].clone(),
            _ => a[1].clone(),
        })
    }),
];
