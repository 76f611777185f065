//! The locale of a database, which defines its default collation (PostgreSQL manual, "Locale
//! Support").
//!
//! | property | determines |
//! |---|---|
//! | `LC_COLLATE` | the order of strings, unless the database has an ICU locale |
//! | `LC_CTYPE` | letters and their case, in text search and unless there is an ICU locale |
//! | `ICU_LOCALE` | the order of strings, and letters and their case |

use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState, wire_struct, wire_tags};

use super::collated::{Collation, CollationDef, DEFAULT_NAME, DEFAULT_OID};
use super::icu;
use super::libc::{LibcName, parse_libc_name};

/// The character classification (`LC_CTYPE`) of a database's default collation. It determines which
/// characters are letters and have a case.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Ctype {
    /// `C.UTF-8` and the locales of all languages: all letters of Unicode.
    #[default]
    Unicode,
    /// `C` or `POSIX`: only the letters A to Z.
    Ascii,
}

wire_tags!(Ctype { Unicode = 0, Ascii = 1 });

/// The locale of a database. The default sorts by bytes and knows all letters of Unicode.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DatabaseLocale {
    pub ctype: Ctype,
    /// `LC_COLLATE`, if it names a language.
    collate_name: Option<Arc<str>>,
    /// `LC_CTYPE`, if it names a language.
    ctype_name: Option<Arc<str>>,
    icu_locale: Option<Arc<str>>,
}

wire_struct!(DatabaseLocale {
    #[since(2)]
    ctype,
    #[since(5)]
    collate_name,
    #[since(5)]
    ctype_name,
    #[since(5)]
    icu_locale,
});

/// The locale options of `CREATE DATABASE`. With `None`, the template's value applies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocaleOptions {
    /// The classification that a cluster in format 4 sends instead of all other options.
    pub ctype: Option<Ctype>,
    /// The default for the three names below.
    pub locale: Option<String>,
    pub lc_collate: Option<String>,
    pub lc_ctype: Option<String>,
    pub icu_locale: Option<String>,
    /// Whether `LOCALE_PROVIDER` is `icu`.
    pub uses_icu: Option<bool>,
}

wire_struct!(LocaleOptions {
    ctype,
    #[since(5)]
    locale,
    #[since(5)]
    lc_collate,
    #[since(5)]
    lc_ctype,
    #[since(5)]
    icu_locale,
    #[since(5)]
    uses_icu,
});

impl LocaleOptions {
    /// Returns the locale that these options give a copy of a database with the locale `template`.
    ///
    /// # Errors
    /// `42809` for an unknown locale of the C library, `22023` for one with another encoding or for
    /// a missing or invalid ICU locale, and `42P17` for an ICU locale with another provider.
    pub fn apply(&self, template: &DatabaseLocale) -> SqlResult<DatabaseLocale> {
        let mut locale = template.clone();
        locale.ctype = self.ctype.unwrap_or(locale.ctype);
        let language = |name: &str, parsed: LibcName<'_>| {
            (!parsed.is_bytewise()).then(|| Arc::<str>::from(name))
        };
        if let Some(name) = self.lc_collate.as_deref().or(self.locale.as_deref()) {
            locale.collate_name = language(name, parse_libc_name(name, "LC_COLLATE")?);
        }
        if let Some(name) = self.lc_ctype.as_deref().or(self.locale.as_deref()) {
            let parsed = parse_libc_name(name, "LC_CTYPE")?;
            let is_ascii = parsed.is_bytewise() && parsed.codeset.is_none();
            locale.ctype = if is_ascii { Ctype::Ascii } else { Ctype::Unicode };
            locale.ctype_name = language(name, parsed);
        }
        if !self.uses_icu.unwrap_or(template.icu_locale.is_some()) {
            if self.icu_locale.is_some() {
                let message = "ICU locale cannot be specified unless locale provider is ICU";
                return Err(SqlError::new(SqlState::InvalidObjectDefinition, message));
            }
            return Ok(DatabaseLocale { icu_locale: None, ..locale });
        }
        let given = self.icu_locale.as_deref().or(self.locale.as_deref()).map(Arc::<str>::from);
        let Some(id) = given.or_else(|| template.icu_locale.clone()) else {
            let message = "LOCALE or ICU_LOCALE must be specified";
            return Err(SqlError::new(SqlState::InvalidParameterValue, message));
        };
        icu::collator(&id)?;
        Ok(DatabaseLocale { icu_locale: Some(id), ..locale })
    }
}

/// Returns the UTF-8 locale for the language in `value`, which is that of an environment variable
/// such as `LANG`. Returns `None` if it names no known language, as `C` does.
pub fn language_locale(value: &str) -> Option<String> {
    let parsed = LibcName::parse(value).filter(|parsed| !parsed.is_bytewise())?;
    if parsed.codeset.is_some() && parsed.allows_utf8() {
        return Some(value.to_owned());
    }
    let modifier = parsed.modifier.map_or_else(String::new, |modifier| format!("@{modifier}"));
    Some(format!("{}.UTF-8{modifier}", parsed.base))
}

impl DatabaseLocale {
    /// Returns `LC_COLLATE`, as `pg_database.datcollate` shows it.
    pub fn lc_collate(&self) -> &str {
        self.collate_name.as_deref().unwrap_or("C")
    }

    /// Returns `LC_CTYPE`, as `pg_database.datctype` shows it.
    pub fn lc_ctype(&self) -> &str {
        self.ctype_name.as_deref().unwrap_or(match self.ctype {
            Ctype::Unicode => "C.UTF-8",
            Ctype::Ascii => "C",
        })
    }

    /// Returns the ICU locale ID, or `None` if the provider is `libc`.
    pub fn icu_locale(&self) -> Option<&str> {
        self.icu_locale.as_deref()
    }

    /// Returns whether any property names a language, which needs format 5.
    pub fn has_language(&self) -> bool {
        self.collate_name.is_some() || self.ctype_name.is_some() || self.icu_locale.is_some()
    }

    /// Returns the default collation, or `None` if it compares bytes.
    pub fn collation(&self) -> Option<Collation> {
        let def = match (&self.icu_locale, &self.collate_name) {
            (Some(id), _) => CollationDef::icu(DEFAULT_OID, DEFAULT_NAME, id),
            (None, Some(name)) => CollationDef::libc(DEFAULT_OID, DEFAULT_NAME, name),
            (None, None) => return None,
        };
        Some(Collation::intern(def))
    }

    /// Returns a collation with the case mappings of the database, or `None` if those are the ones
    /// of a plain string type.
    pub fn case_collation(&self) -> Option<Collation> {
        if self.icu_locale.is_some() {
            return self.collation();
        }
        if self.ctype == Ctype::Ascii {
            return Some(Collation::c());
        }
        let name = self.ctype_name.as_deref().filter(|name| icu::is_turkic(name))?;
        Some(Collation::intern(CollationDef::libc(DEFAULT_OID, DEFAULT_NAME, name)))
    }

    /// Returns whether `other` has the same order of strings, however it spells its locale.
    pub fn sorts_like(&self, other: &DatabaseLocale) -> bool {
        let rules = |locale: &DatabaseLocale| {
            let id = locale.collation()?.def().icu_locale()?;
            Some(icu::language_tag(&id))
        };
        rules(self) == rules(other)
    }
}
