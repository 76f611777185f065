//! The comparison of a publisher's locale with that of the subscribing database.
//!
//! Replication works between any two locales. But after a switchover, the application would get its
//! text in another order, and until then a range partition or a `CHECK` constraint can reject a row
//! that the publisher has accepted.

use basalt_base::{SqlError, SqlState};
use basalt_types::collation::{DatabaseLocale, LocaleOptions, language_locale};

/// The query for the publisher's locale provider, `LC_COLLATE` and ICU locale. PostgreSQL 17 has
/// renamed the column of the last.
pub const QUERY: &str = "SELECT datlocprovider, datcollate, \
    COALESCE(pg_catalog.to_jsonb(d) ->> 'datlocale', pg_catalog.to_jsonb(d) ->> 'daticulocale') \
    FROM pg_catalog.pg_database d WHERE datname = pg_catalog.current_database()";

/// Returns a warning if the `row` of [`QUERY`] describes another order than that of `own`.
pub fn difference(row: &[Option<String>], own: &DatabaseLocale) -> Option<SqlError> {
    let [Some(provider), Some(lc_collate), icu_locale] = row else { return None };
    let icu_locale = icu_locale.as_deref().filter(|_| provider == "i");
    // All locales of the provider `builtin` sort by code point.
    let lc_collate = if provider == "b" { "C" } else { lc_collate.as_str() };
    // Only the language matters, because the publisher converts its encoding.
    let language = language_locale(lc_collate).unwrap_or_else(|| lc_collate.to_owned());
    let options = LocaleOptions {
        lc_collate: icu_locale.is_none().then_some(language),
        icu_locale: icu_locale.map(str::to_owned),
        uses_icu: Some(icu_locale.is_some()),
        ..LocaleOptions::default()
    };
    if options.apply(&DatabaseLocale::default()).is_ok_and(|theirs| theirs.sorts_like(own)) {
        return None;
    }
    let (theirs, own) =
        (describe(lc_collate, icu_locale), describe(own.lc_collate(), own.icu_locale()));
    let message = "the publisher's database sorts text differently than this database";
    Some(
        SqlError::new(SqlState::Warning, message)
            .with_detail(format!("The publisher has {theirs}, and this database has {own}."))
            .with_hint(
                "To keep the order, subscribe in a database that has the publisher's locale.",
            ),
    )
}

/// Returns the option of `CREATE DATABASE` that determines the order of text.
fn describe(lc_collate: &str, icu_locale: Option<&str>) -> String {
    match icu_locale {
        Some(id) => format!("ICU_LOCALE \"{id}\""),
        None => format!("LC_COLLATE \"{lc_collate}\""),
    }
}
