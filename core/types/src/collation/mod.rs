//! Collations, which determine the order and equality of strings (PostgreSQL manual, "Collation
//! Support").
//!
//! The collation of a column or expression is part of its [`SqlType`](crate::SqlType). Everything
//! that compares, sorts, groups or hashes by type therefore respects it, on every instance. A plain
//! string type compares bytes.
//!
//! If a database has the [locale](DatabaseLocale) of a language, its default collation is one like
//! any other, with the OID [`DEFAULT_OID`]. Columns get it when they are defined, and the binder
//! gives it to any other string whose order matters. Nothing else needs to know the database.
//!
//! | collation | order | key | bucket hash |
//! |---|---|---|---|
//! | none, `C`, `POSIX` | bytes | the string | the string |
//! | ICU, or a language of the C library | ICU, then bytes | the sort key, then the string | the string |
//! | ICU, nondeterministic | ICU | the sort key | the sort key |
//!
//! The ICU rules are those of the ICU4X library, and are compiled in. Sort keys are stored in
//! indexes, so a release of ICU4X that changes them is a change of the storage format.

mod collated;
mod han;
mod icu;
mod libc;
mod locale;
mod prefix;

pub use collated::{
    C_OID, CollatedType, Collation, CollationDef, DEFAULT_OID, ICU_VERSION, LOCALES_SINCE,
};
pub use locale::{Ctype, DatabaseLocale, LocaleOptions, language_locale};
