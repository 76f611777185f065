//! The functions of `unaccent`.

use basalt_search::unaccent::unaccent;
use basalt_types::{Datum, SqlType};

use super::module::Module;
use crate::function::{Function, row};
use crate::functions::text;
use crate::functions::text_search::inspection::{dictionary, lexize};

const TEXT: SqlType = SqlType::Text;

pub(super) static MODULE: Module = Module { functions: ROWS, ..Module::EMPTY };

// PostgreSQL declares these stable, because its rules are in a file. Here they can be indexed.
#[rustfmt::skip]
static ROWS: &[Function] = &[
    row(11_700, "unaccent", &[TEXT], TEXT, |a, _| Ok(Datum::text(unaccent(text(a, 0)?)))),
    row(11_701, "unaccent", &[SqlType::Regdictionary, TEXT], TEXT, |a, _| {
        Ok(match lexize(dictionary(a, 0)?, text(a, 1)?, false) {
            Datum::Array(lexemes) if !lexemes.is_empty() => lexemes[0].clone(),
            _ => a[1].clone(),
        })
    }),
];
