//! The functions, operators, casts and aggregates of [extensions](basalt_types::extension). Each
//! extension declares them in a [`Module`]. The OID of a function tells its extension.

mod citext;
mod cron;
mod fuzzystrmatch;
pub(crate) mod hstore;
mod intarray;
mod ltree;
mod module;
mod pgcrypto;
mod pgstattuple;
mod statement_statistics;
mod trigram;
mod unaccent;
mod uuid;
mod vector;

use basalt_types::extension::Extension;
use basalt_types::{FormatSettings, SqlType};

pub(crate) use self::citext::{FOLD, FOLD_ARRAY, FOLDING_FUNCTIONS};
use self::module::{Cast, Module, Strategies};
use crate::function::Function;

/// Returns the module of `extension`.
pub(crate) fn module(extension: Extension) -> &'static Module {
    match extension {
        Extension::Citext => &citext::MODULE,
        Extension::Hstore => &hstore::MODULE,
        Extension::PgTrgm => &trigram::MODULE,
        Extension::Pgcrypto => &pgcrypto::MODULE,
        Extension::UuidOssp => &uuid::MODULE,
        Extension::Unaccent => &unaccent::MODULE,
        Extension::PgStatStatements => &statement_statistics::MODULE,
        Extension::Ltree => &ltree::MODULE,
        Extension::Intarray => &intarray::MODULE,
        Extension::Fuzzystrmatch => &fuzzystrmatch::MODULE,
        Extension::Pgstattuple => &pgstattuple::MODULE,
        Extension::PgCron => &cron::MODULE,
        Extension::Vector => &vector::MODULE,
        Extension::BtreeGin
        | Extension::BtreeGist
        | Extension::Bloom
        | Extension::Pgaudit
        | Extension::TsmSystemRows => &Module::EMPTY,
    }
}

/// Returns the modules of all extensions, whether or not they are installed.
pub(crate) fn modules() -> impl Iterator<Item = &'static Module> {
    Extension::ALL.into_iter().map(module)
}

/// Returns the cast from `from` to `to` that an extension declares, if any.
#[inline]
pub(crate) fn declared_cast(from: SqlType, to: SqlType) -> Option<&'static Cast> {
    let casts = module(to.extension().or_else(|| from.extension())?).casts;
    casts.iter().find(|cast| (cast.from, cast.to) == (from, to))
}

/// Returns the strategies for a call of `function`, or `None` if it belongs to no extension.
pub fn strategies(function: &Function, settings: &FormatSettings) -> Option<Strategies> {
    let extension = Extension::of_oid(function.listed_oid())?;
    Some((module(extension).strategies)(function, settings))
}
