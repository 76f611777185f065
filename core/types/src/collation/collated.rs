//! The definitions of collations, and the string types that have one.

use std::borrow::Cow;
use std::cell::RefCell;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};

use basalt_base::codec::{CodecResult, FormatVersion, Reader, Writer};
use basalt_base::encode::Wire;
use basalt_base::{SqlResult, wire_struct};
use icu_collator::CollatorBorrowed;

use super::icu::{self, LOCALES};
use super::libc::{LibcName, parse_libc_name};
use super::{han, prefix};
use crate::compare::trim_padding;
use crate::sql_type::{SqlType, TypeInfo};

/// The version of the ICU rules, as `pg_collation.collversion` shows it.
pub const ICU_VERSION: &str = "icu4x-2.4";
/// The version of the rules for the languages of the C library, which also marks their collations.
const LIBC_VERSION: &str = "icu4x-2.4-libc";
/// The format that added default collations and the locales of the C library other than `C`.
pub const LOCALES_SINCE: FormatVersion = FormatVersion(5);

pub const DEFAULT_OID: u32 = 100;
pub(super) const DEFAULT_NAME: &str = "default";
pub const C_OID: u32 = 950;
/// The OID of the pseudo-collation of a string that combines conflicting collations.
const INDETERMINATE_OID: u32 = 0;
/// The OID of the first predefined ICU collation.
const FIRST_ICU_OID: u32 = 12_400;
/// The OID of `C.utf8`. The predefined collations of the C library follow it in the order of
/// [`LOCALES`].
const C_UTF8_OID: u32 = 14_000;

const ICU_SUFFIX: &str = "-x-icu";

/// The predefined collations that compare bytes, as (OID, name, locale).
const BYTEWISE: [(u32, &str, &str); 4] = [
    (DEFAULT_OID, DEFAULT_NAME, ""),
    (C_OID, "C", "C"),
    (951, "POSIX", "POSIX"),
    (FIRST_ICU_OID - 1, "ucs_basic", "C"),
];

/// The definition of a collation.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CollationDef {
    pub oid: u32,
    pub name: String,
    /// An ICU locale ID, or the name of a locale of the C library.
    pub locale: String,
    /// The version of the ICU rules with which keys were built, or `None` if the collation compares
    /// bytes.
    pub icu_version: Option<String>,
    /// Whether strings are equal only if their bytes are.
    pub is_deterministic: bool,
}

wire_struct!(CollationDef { oid, name, locale, icu_version, is_deterministic });

impl CollationDef {
    fn bytewise(oid: u32, name: &str, locale: &str) -> CollationDef {
        let (name, locale) = (name.to_owned(), locale.to_owned());
        CollationDef { oid, name, locale, icu_version: None, is_deterministic: true }
    }

    pub(super) fn icu(oid: u32, name: &str, locale: &str) -> CollationDef {
        let def = CollationDef::bytewise(oid, name, locale);
        CollationDef { icu_version: Some(ICU_VERSION.to_owned()), ..def }
    }

    pub(super) fn libc(oid: u32, name: &str, locale: &str) -> CollationDef {
        let has_language = LibcName::parse(locale).is_some_and(|name| !name.is_bytewise());
        let icu_version = has_language.then(|| LIBC_VERSION.to_owned());
        CollationDef { icu_version, ..CollationDef::bytewise(oid, name, locale) }
    }

    /// Returns the collation of a `locale` of the C library, without an OID or a name.
    ///
    /// Errors: 42809 if the locale is unknown, 22023 if its encoding is not UTF-8.
    pub fn of_libc_locale(locale: &str) -> SqlResult<CollationDef> {
        parse_libc_name(locale, "LC_COLLATE").map(|_| CollationDef::libc(0, "", locale))
    }

    fn predefined_icu(oid: u32, locale: &str) -> CollationDef {
        CollationDef::icu(oid, &format!("{locale}{ICU_SUFFIX}"), locale)
    }

    /// Returns the OID and the ICU name, such as `en-US`, of each predefined locale of the C
    /// library.
    fn libc_locales() -> impl Iterator<Item = (u32, &'static str)> {
        let has_territory = |id: &str| id.split_once('-').is_some_and(|(_, rest)| rest.len() == 2);
        let all = (C_UTF8_OID + 1..).zip(LOCALES.split_ascii_whitespace());
        std::iter::once((C_UTF8_OID, "C")).chain(all.filter(move |(_, id)| has_territory(id)))
    }

    fn predefined_libc(oid: u32, id: &str) -> CollationDef {
        let name = format!("{}.utf8", id.replace('-', "_"));
        let icu_version = (oid != C_UTF8_OID).then(|| LIBC_VERSION.to_owned());
        CollationDef { icu_version, ..CollationDef::bytewise(oid, &name, &name) }
    }

    /// Returns all collations in `pg_catalog`.
    pub fn predefined() -> impl Iterator<Item = CollationDef> {
        let bytewise =
            BYTEWISE.map(|(oid, name, locale)| CollationDef::bytewise(oid, name, locale));
        let locales = (FIRST_ICU_OID..).zip(LOCALES.split_ascii_whitespace());
        let icu = locales.map(|(oid, id)| CollationDef::predefined_icu(oid, id));
        let libc = Self::libc_locales().map(|(oid, id)| CollationDef::predefined_libc(oid, id));
        bytewise.into_iter().chain(icu).chain(libc)
    }

    /// Returns the predefined collation for a locale of the C library, if there is one. `en_US` and
    /// `en_US.UTF-8` are other names of `en_US.utf8`.
    pub fn libc_named(name: &str) -> Option<CollationDef> {
        let name = LibcName::parse(name).filter(|of| of.allows_utf8() && of.modifier.is_none())?;
        let wanted = name.base.replace('_', "-");
        let (oid, id) = Self::libc_locales().find(|(_, id)| *id == wanted)?;
        Some(CollationDef::predefined_libc(oid, id))
    }

    /// Returns the collation `pg_catalog.name`, if there is one that is not [of the C
    /// library](Self::libc_named).
    pub fn predefined_named(name: &str) -> Option<CollationDef> {
        let Some(locale) = name.strip_suffix(ICU_SUFFIX) else {
            let (oid, name, locale) = BYTEWISE.into_iter().find(|known| known.1 == name)?;
            return Some(CollationDef::bytewise(oid, name, locale));
        };
        let at = LOCALES.split_ascii_whitespace().position(|known| known == locale)?;
        Some(CollationDef::predefined_icu(FIRST_ICU_OID + at as u32, locale))
    }

    /// Checks the locale of an ICU collation.
    ///
    /// Errors: 22023 if it is invalid, 0A000 if it has a setting that is not supported.
    pub fn check_locale(&self) -> SqlResult<()> {
        self.icu_locale().map_or(Ok(()), |id| icu::collator(&id).map(drop))
    }

    /// Returns whether the provider is `icu`. Otherwise it is `libc`.
    pub fn has_icu_provider(&self) -> bool {
        self.icu_version.as_deref().is_some_and(|version| version != LIBC_VERSION)
    }

    /// Returns whether only A to Z are letters.
    pub fn is_ascii(&self) -> bool {
        self.icu_version.is_none() && self.oid != DEFAULT_OID && !self.locale.ends_with('8')
    }

    /// Returns the first format that can have this collation.
    pub fn since(&self) -> FormatVersion {
        let is_new = match self.icu_version {
            Some(_) => self.oid == DEFAULT_OID || !self.has_icu_provider(),
            None => self.locale.ends_with('8'),
        };
        if is_new { LOCALES_SINCE } else { FormatVersion::BASE }
    }

    /// Returns the ID of the ICU rules that order strings, or `None` if their bytes do.
    pub(super) fn icu_locale(&self) -> Option<String> {
        match self.icu_version.as_deref()? {
            LIBC_VERSION => LibcName::parse(&self.locale).map(LibcName::icu_locale),
            _ => Some(self.locale.clone()),
        }
    }
}

/// A handle to an interned collation, which is never freed. Equality uses only the OID, except
/// between the default collations of different databases.
#[derive(Clone, Copy)]
pub struct Collation(&'static InternedCollation);

struct InternedCollation {
    def: CollationDef,
    /// `None` if the collation compares bytes.
    collator: Option<CollatorBorrowed<'static>>,
    is_turkic: bool,
    /// Whether Chinese characters have the [order of ICU](han). Other collations than the default
    /// have stored keys that order them by code point, as the C library does.
    has_root_han: bool,
}

impl InternedCollation {
    /// Returns the string that `collator` must get for `text`.
    #[inline]
    fn prepare<'t>(&self, text: &'t str) -> Cow<'t, str> {
        if self.has_root_han { han::in_root_order(text) } else { text.into() }
    }
}

/// The types that can have a collation.
const COLLATABLE: [SqlType; 8] = [
    SqlType::Text,
    SqlType::Varchar,
    SqlType::Bpchar,
    SqlType::Name,
    SqlType::TextArray,
    SqlType::VarcharArray,
    SqlType::BpcharArray,
    SqlType::NameArray,
];

thread_local! {
    static INTERNED: RefCell<BTreeMap<CollationDef, Collation>> =
        const { RefCell::new(BTreeMap::new()) };
    /// The collated types, by the address of their collation and their base type.
    static INTERNED_TYPES: RefCell<BTreeMap<(usize, SqlType), CollatedType>> =
        const { RefCell::new(BTreeMap::new()) };
}

impl Collation {
    /// Interns `def`, whose locale must have been [checked](CollationDef::check_locale).
    pub fn intern(def: CollationDef) -> Collation {
        if let Some(known) = INTERNED.with_borrow(|all| all.get(&def).copied()) {
            return known;
        }
        let collator = def.icu_locale().and_then(|id| icu::collator(&id).ok());
        let is_turkic = icu::is_turkic(&def.locale);
        let has_root_han =
            def.oid == DEFAULT_OID && def.has_icu_provider() && !icu::tailors_han(&def.locale);
        let interned = InternedCollation { def: def.clone(), collator, is_turkic, has_root_han };
        let collation = Collation(Box::leak(Box::new(interned)));
        INTERNED.with_borrow_mut(|all| all.insert(def, collation));
        collation
    }

    /// Returns the default collation of a database that sorts by bytes, which types represent by
    /// having none.
    pub fn database_default() -> Collation {
        let [(oid, name, locale), ..] = BYTEWISE;
        Collation::intern(CollationDef::bytewise(oid, name, locale))
    }

    /// Returns the collation `C`.
    pub fn c() -> Collation {
        let [_, (oid, name, locale), ..] = BYTEWISE;
        Collation::intern(CollationDef::bytewise(oid, name, locale))
    }

    /// Combines the implicit collations of two operands, where `None` and the default yield to any
    /// other. Two different collations give an [indeterminate](Self::is_indeterminate) one.
    pub fn merge(a: Option<Collation>, b: Option<Collation>) -> Option<Collation> {
        match (a, b) {
            (Some(a), Some(b)) if a == b || a.is_indeterminate() || b.is_default() => Some(a),
            (Some(a), Some(b)) if b.is_indeterminate() || a.is_default() => Some(b),
            (Some(a), Some(b)) => {
                let names = format!("\"{}\" and \"{}\"", a.def().name, b.def().name);
                Some(Collation::intern(CollationDef::bytewise(INDETERMINATE_OID, &names, "")))
            }
            _ => a.or(b),
        }
    }

    pub fn def(self) -> &'static CollationDef {
        &self.0.def
    }

    /// Returns whether this stands for a conflict between collations. Its name then lists them.
    pub fn is_indeterminate(self) -> bool {
        self.def().oid == INDETERMINATE_OID
    }

    /// Returns whether this is the default collation of a database.
    pub fn is_default(self) -> bool {
        self.def().oid == DEFAULT_OID
    }

    /// Returns whether ICU rules order the strings, whichever the provider is.
    pub fn is_icu(self) -> bool {
        self.0.collator.is_some()
    }

    /// Returns whether the language has a dotted and a dotless `i` in both cases.
    pub fn is_turkic(self) -> bool {
        self.0.is_turkic
    }

    /// Returns the bytes with which the sort key of every string starts that starts with `prefix`,
    /// or `None` if the collation compares bytes.
    pub(crate) fn sort_key_prefix(self, prefix: &str) -> Option<Vec<u8>> {
        Some(prefix::sort_key_prefix(self.0.collator.as_ref()?, &self.0.prepare(prefix)))
    }

    /// Returns the OID, and the definition if the OID alone does not determine it.
    fn identity(self) -> (u32, Option<&'static CollationDef>) {
        (self.def().oid, self.is_default().then_some(self.def()))
    }
}

/// A string type, or an array of one, with a collation. Clients see only the base type.
#[derive(Clone, Copy)]
pub struct CollatedType(&'static InternedType);

struct InternedType {
    base: SqlType,
    collation: Collation,
    /// A copy of the base type's properties, whose address identifies this definition.
    info: TypeInfo,
}

impl CollatedType {
    /// Returns the type without its collation.
    #[inline]
    pub fn base(self) -> SqlType {
        self.0.base
    }

    #[inline]
    pub fn collation(self) -> Collation {
        self.0.collation
    }

    pub(crate) fn info(self) -> &'static TypeInfo {
        &self.0.info
    }

    pub(crate) fn element(self) -> Option<SqlType> {
        Some(self.base().element()?.ordered_by(self.collation()))
    }

    /// Returns the part of a string that takes part in comparisons.
    fn significant(self, text: &str) -> Cow<'_, str> {
        match self.base() {
            SqlType::Bpchar => trim_padding(text).into(),
            SqlType::Citext => basalt_search::lowercase(text).into(),
            _ => text.into(),
        }
    }

    /// Compares two strings of this type.
    pub(crate) fn compare(self, a: &str, b: &str) -> Ordering {
        let (a, b, collation) = (self.significant(a), self.significant(b), self.collation().0);
        match &collation.collator {
            Some(collator) if a != b => {
                match collator.compare(&collation.prepare(&a), &collation.prepare(&b)) {
                    Ordering::Equal if collation.def.is_deterministic => a.cmp(&b),
                    order => order,
                }
            }
            _ => a.cmp(&b),
        }
    }

    /// Appends the ICU sort key of a string to `key`, unless the collation compares bytes.
    pub(crate) fn write_sort_key(self, text: &str, key: &mut Vec<u8>) {
        if let Some(collator) = &self.collation().0.collator {
            let text = self.significant(text);
            let Ok(()) = collator.write_sort_key_to(&self.collation().0.prepare(&text), key);
        }
    }

    fn identity(self) -> ((u32, Option<&'static CollationDef>), SqlType) {
        (self.collation().identity(), self.base())
    }
}

impl SqlType {
    /// Returns whether this is a string type or an array of one.
    pub fn is_collatable(self) -> bool {
        COLLATABLE.contains(&self.uncollated())
    }

    /// Returns the type without a collation.
    #[inline]
    pub fn uncollated(self) -> SqlType {
        if let SqlType::Collated(ty) = self { ty.base() } else { self }
    }

    /// Returns the collation, or `None` for a plain type.
    #[inline]
    pub fn collation(self) -> Option<Collation> {
        if let SqlType::Collated(ty) = self { Some(ty.collation()) } else { None }
    }

    /// Returns the collation, unless it is the default of the database.
    #[inline]
    pub fn declared_collation(self) -> Option<Collation> {
        self.collation().filter(|collation| !collation.is_default())
    }

    /// Returns the collation if it orders strings differently than their bytes do.
    #[inline]
    pub fn sort_collation(self) -> Option<Collation> {
        self.collation().filter(|collation| collation.is_icu())
    }

    /// Returns the collation if strings with different bytes can be equal in it.
    #[inline]
    pub fn nondeterministic_collation(self) -> Option<Collation> {
        self.collation().filter(|collation| !collation.def().is_deterministic)
    }

    /// Returns the simplest type whose values are equal exactly when those of this type are.
    #[inline]
    pub fn equality_type(self) -> SqlType {
        if self.nondeterministic_collation().is_some() { self } else { self.uncollated() }
    }

    /// Returns the type with `collation`, or the plain type for `None`. A type that is not
    /// collatable is returned unchanged, except that `citext` takes the default collation.
    pub fn with_collation(self, collation: Option<Collation>) -> SqlType {
        let base = self.uncollated();
        let applies = |collation: &Collation| match base {
            _ if collation.is_default() && !collation.is_icu() => false,
            SqlType::Citext | SqlType::CitextArray => collation.is_default(),
            _ => base.is_collatable(),
        };
        collation.filter(applies).map_or(base, |collation| base.interned_with(collation))
    }

    /// Returns whether this is `jsonb` or an array of it, whose strings sort by the default
    /// collation.
    pub fn is_document(self) -> bool {
        matches!(self.uncollated(), SqlType::Jsonb | SqlType::JsonbArray)
    }

    /// Like [`SqlType::with_collation`], but also applies to [documents](SqlType::is_document).
    /// Those have a collation only as operands of a comparison or a sort, and never as results.
    pub fn ordered_by(self, collation: Collation) -> SqlType {
        if self.is_document() && collation.is_icu() {
            return self.uncollated().interned_with(collation);
        }
        self.with_collation(Some(collation))
    }

    fn interned_with(self, collation: Collation) -> SqlType {
        let base = self;
        let key = (std::ptr::from_ref(collation.0).addr(), base);
        SqlType::Collated(INTERNED_TYPES.with_borrow_mut(|all| {
            *all.entry(key).or_insert_with(|| {
                let info = base.info();
                CollatedType(Box::leak(Box::new(InternedType { base, collation, info })))
            })
        }))
    }

    /// Returns the type with the collation of `other`.
    pub fn collated_like(self, other: SqlType) -> SqlType {
        self.with_collation(other.collation())
    }

    /// Returns the OID of the collation as `pg_attribute.attcollation` shows it, or 0 for none.
    pub fn collation_oid(self) -> u32 {
        match self {
            SqlType::Collated(ty) => ty.collation().def().oid,
            SqlType::Name | SqlType::NameArray => C_OID,
            ty if ty.is_collatable() => DEFAULT_OID,
            _ => 0,
        }
    }
}

impl PartialEq for Collation {
    fn eq(&self, other: &Collation) -> bool {
        std::ptr::eq(self.0, other.0) || self.identity() == other.identity()
    }
}

impl Eq for Collation {}

impl PartialEq for CollatedType {
    fn eq(&self, other: &CollatedType) -> bool {
        self.collation() == other.collation() && self.base() == other.base()
    }
}

impl Eq for CollatedType {}

impl PartialOrd for CollatedType {
    fn partial_cmp(&self, other: &CollatedType) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for CollatedType {
    fn cmp(&self, other: &CollatedType) -> Ordering {
        self.identity().cmp(&other.identity())
    }
}

impl Hash for CollatedType {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.collation().def().oid, self.base()).hash(state);
    }
}

impl std::fmt::Debug for CollatedType {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?} {}", self.base(), self.collation().def().name)
    }
}

impl Wire for CollatedType {
    fn write(&self, w: &mut Writer) {
        w.u32(self.info().oid);
        self.collation().def().write(w);
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        let (base, def) = (SqlType::from_oid(r.u32()?), CollationDef::read(r)?);
        // Keys that other rules have built would be searched in the wrong order.
        if !matches!(def.icu_version.as_deref(), None | Some(ICU_VERSION | LIBC_VERSION)) {
            return r.invalid("collation has another version of the ICU rules");
        }
        match base.map(|base| base.ordered_by(Collation::intern(def))) {
            Some(SqlType::Collated(ty)) => Ok(ty),
            _ => r.invalid("type cannot have this collation"),
        }
    }
}
