//! The preparation of a password for SCRAM, as PostgreSQL and libpq perform it.
//!
//! RFC 4013 normalizes a password and then checks its characters. PostgreSQL checks them before
//! normalization, so `stringprep::saslprep` gives another result for a character such as `ᵃ`, which
//! is prohibited but normalizes to an allowed one.
//!
//! Source: `pg_saslprep` in PostgreSQL 18.

use std::borrow::Cow;

use stringprep::tables;
use unicode_normalization::UnicodeNormalization;

/// Returns the text from which the keys of `password` are derived. A password that SASLprep rejects
/// is used unchanged.
pub fn prepare(password: &str) -> Cow<'_, str> {
    let mapped: String = password
        .chars()
        .map(|character| if tables::non_ascii_space_character(character) { ' ' } else { character })
        .filter(|character| !tables::commonly_mapped_to_nothing(*character))
        .collect();
    if mapped.is_empty() || mapped.contains(is_prohibited) || has_mixed_directions(&mapped) {
        return Cow::Borrowed(password);
    }
    Cow::Owned(mapped.nfkc().collect())
}

/// Returns whether `character` is in table A.1 or in one of the tables C.2 to C.9 of RFC 3454.
fn is_prohibited(character: char) -> bool {
    let tables = [
        tables::unassigned_code_point,
        tables::ascii_control_character,
        tables::non_ascii_control_character,
        tables::private_use,
        tables::non_character_code_point,
        tables::inappropriate_for_plain_text,
        tables::inappropriate_for_canonical_representation,
        tables::change_display_properties_or_deprecated,
        tables::tagging_character,
    ];
    tables.iter().any(|contains| contains(character))
}

/// Returns whether `text` violates the rules for right-to-left text in section 6 of RFC 3454.
fn has_mixed_directions(text: &str) -> bool {
    let is_enclosed =
        text.starts_with(tables::bidi_r_or_al) && text.ends_with(tables::bidi_r_or_al);
    text.contains(tables::bidi_r_or_al) && (text.contains(tables::bidi_l) || !is_enclosed)
}
