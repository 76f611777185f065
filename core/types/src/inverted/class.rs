//! The definition of an inverted index, and the operator classes of its columns.

use basalt_base::codec::{CodecResult, FormatVersion, Reader, Writer};
use basalt_base::encode::Wire;
use basalt_base::{SqlError, SqlState, wire_tags};
use basalt_vector::code::Metric;

use crate::extension::{self, ClassDef, Declaration, Extension, Support};
use crate::{SqlType, gist_classes, memcomparable};

/// The maximum number of columns in an index.
pub const COLUMNS_MAX: usize = 32;
/// The greatest tag of an operator class that the base format has.
const BASE_TAG_MAX: u8 = 6;

/// The access method with which an inverted index is declared. All methods build the same
/// structure, and differ in the operator classes that they offer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InvertedMethod {
    Gin,
    Gist,
    Bloom,
    SpGist,
    Hnsw,
    IvfFlat,
}

wire_tags!(InvertedMethod {
    Gin = 0,
    Gist = 1,
    Bloom = 2,
    #[since(4)]
    SpGist = 3,
    #[since(4)]
    Hnsw = 4,
    #[since(4)]
    IvfFlat = 5,
});

impl InvertedMethod {
    pub const ALL: [InvertedMethod; 6] = {
        use InvertedMethod::{Bloom, Gin, Gist, Hnsw, IvfFlat, SpGist};
        [Gist, Gin, SpGist, Bloom, Hnsw, IvfFlat]
    };

    fn name_and_oid(self) -> (&'static str, u32) {
        match self {
            InvertedMethod::Gin => ("gin", 2_742),
            InvertedMethod::Gist => ("gist", 783),
            InvertedMethod::SpGist => ("spgist", 4_000),
            InvertedMethod::Bloom => ("bloom", 11_900),
            InvertedMethod::Hnsw => ("hnsw", 14_598),
            InvertedMethod::IvfFlat => ("ivfflat", 14_599),
        }
    }

    /// Returns the name that follows `USING`.
    pub fn name(self) -> &'static str {
        self.name_and_oid().0
    }

    /// Returns the method's OID in `pg_am`, which also tells its extension.
    pub fn oid(self) -> u32 {
        self.name_and_oid().1
    }

    /// Returns whether an index can have several key columns.
    pub fn is_multicolumn(self) -> bool {
        matches!(self, InvertedMethod::Gin | InvertedMethod::Gist | InvertedMethod::Bloom)
    }
}

/// The way in which the values of a column are split into terms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OperatorClass {
    /// The lexemes of a `tsvector`.
    Lexemes,
    /// The keys and scalars of a `jsonb` value.
    Jsonb,
    /// The scalars of a `jsonb` value, each hashed with the keys that lead to it.
    JsonbPaths,
    /// The elements of an array.
    Elements,
    /// The value as a whole, which lets a scalar column be part of the index.
    Scalar,
    /// The class whose [definition](ClassDef) has this tag.
    Defined(u8),
}

impl Wire for OperatorClass {
    fn write(&self, w: &mut Writer) {
        w.require(self.since());
        w.u8(self.tag());
    }

    fn read(r: &mut Reader) -> CodecResult<OperatorClass> {
        let tag = r.u8()?;
        // The backups of release 0.1 have a lower format than the oldest classes.
        let format = r.format().max(FormatVersion::BASE);
        match OperatorClass::all().find(|class| class.tag() == tag) {
            Some(class) if class.since() <= format => Ok(class),
            _ => r.unknown_tag(tag),
        }
    }
}

fn definitions() -> impl Iterator<Item = &'static ClassDef> {
    let provided = extension::manifests().iter().flat_map(|manifest| manifest.inverted_classes);
    provided.chain(gist_classes::CLASSES)
}

impl OperatorClass {
    /// Returns all classes. Of those that accept a type, the first one that can be a default is the
    /// default.
    pub fn all() -> impl Iterator<Item = OperatorClass> {
        use OperatorClass::{Defined, Elements, Jsonb, JsonbPaths, Lexemes, Scalar};
        let defined = definitions().map(|def| Defined(def.tag));
        [Lexemes, Jsonb, JsonbPaths, Elements].into_iter().chain(defined).chain([Scalar])
    }

    fn tag(self) -> u8 {
        match self {
            OperatorClass::Lexemes => 0,
            OperatorClass::Jsonb => 1,
            OperatorClass::JsonbPaths => 2,
            OperatorClass::Elements => 3,
            OperatorClass::Scalar => 6,
            OperatorClass::Defined(tag) => tag,
        }
    }

    /// Returns the format that added the class.
    pub fn since(self) -> FormatVersion {
        if self.tag() > BASE_TAG_MAX { FormatVersion(4) } else { FormatVersion::BASE }
    }

    /// Returns the definition of a [`Defined`](OperatorClass::Defined) class.
    pub fn definition(self) -> Option<&'static ClassDef> {
        let OperatorClass::Defined(tag) = self else { return None };
        Some(definitions().find(|def| def.tag == tag).expect("the tag is that of a definition"))
    }

    /// Returns the form that a [`Defined`](OperatorClass::Defined) class has for `method`, if any.
    pub fn declaration(self, method: InvertedMethod) -> Option<&'static Declaration> {
        self.definition()?.declarations.iter().find(|declared| declared.method == method)
    }

    /// Returns the measure by which a class for vectors orders them, or `None` for other classes.
    pub fn metric(self) -> Option<Metric> {
        match self.definition()?.support {
            Support::Nearest(metric) => Some(metric),
            Support::Terms { .. } | Support::Nothing => None,
        }
    }

    /// Returns whether the class can index a column of type `ty`.
    pub fn accepts(self, ty: SqlType) -> bool {
        match self {
            OperatorClass::Lexemes => ty == SqlType::TsVector,
            OperatorClass::Jsonb | OperatorClass::JsonbPaths => ty == SqlType::Jsonb,
            OperatorClass::Elements => ty.element().is_some() && memcomparable::is_orderable(ty),
            OperatorClass::Scalar => {
                let is_scalar = "BDEINSTVZ".contains(ty.info().category) && !ty.is_oid_alias();
                is_scalar || matches!(ty, SqlType::Uuid | SqlType::Bytea)
            }
            OperatorClass::Defined(_) => self.definition().is_some_and(|def| def.accepts(ty)),
        }
    }

    /// Returns whether `method` uses the class for the types that it accepts unless another is
    /// named.
    pub fn is_default(self, method: InvertedMethod) -> bool {
        let declared = self.declaration(method);
        declared.map_or(self != OperatorClass::JsonbPaths, |declared| declared.is_default)
    }

    /// Returns whether PostgreSQL has the class for `method`.
    pub fn exists_for(self, method: InvertedMethod) -> bool {
        use InvertedMethod::{Bloom, Gin, Gist};
        match self {
            OperatorClass::Lexemes => matches!(method, Gin | Gist),
            OperatorClass::Jsonb | OperatorClass::JsonbPaths | OperatorClass::Elements => {
                method == Gin
            }
            OperatorClass::Scalar => matches!(method, Gin | Gist | Bloom),
            OperatorClass::Defined(_) => self.declaration(method).is_some(),
        }
    }

    /// Returns the name of the class for a column of type `ty`.
    pub fn name(self, ty: SqlType, method: InvertedMethod) -> String {
        match self {
            OperatorClass::Lexemes => "tsvector_ops".to_owned(),
            OperatorClass::Jsonb => "jsonb_ops".to_owned(),
            OperatorClass::JsonbPaths => "jsonb_path_ops".to_owned(),
            OperatorClass::Elements => "array_ops".to_owned(),
            OperatorClass::Scalar => {
                let ty = if matches!(ty, SqlType::Enum(_)) { "enum".into() } else { ty.name() };
                format!("{}{ty}_ops", if method == InvertedMethod::Gist { "gist_" } else { "" })
            }
            OperatorClass::Defined(_) => {
                self.declaration(method).map_or("", |declared| declared.name).to_owned()
            }
        }
    }

    /// Returns the name of the parameter that the class has for `method`, if any.
    pub fn parameter(self, method: InvertedMethod) -> Option<&'static str> {
        match (self, method) {
            (OperatorClass::Lexemes, InvertedMethod::Gist) => Some("siglen"),
            _ => self.declaration(method)?.parameter,
        }
    }

    /// Returns the error (42804) for a column of a type `ty` that the class does not accept.
    pub fn mismatch(self, ty: SqlType, method: InvertedMethod) -> SqlError {
        let (class, ty) = (self.name(ty, method), ty.sql_name());
        let message = format!("operator class \"{class}\" does not accept data type {ty}");
        SqlError::new(SqlState::DatatypeMismatch, message)
    }

    /// Returns the extension that provides the class, or `None` if it is built in.
    pub fn extension(self, method: InvertedMethod) -> Option<Extension> {
        match (self, method) {
            (OperatorClass::Scalar, InvertedMethod::Gin) => Some(Extension::BtreeGin),
            (OperatorClass::Scalar, InvertedMethod::Gist) => Some(Extension::BtreeGist),
            (OperatorClass::Scalar, _) => Some(Extension::Bloom),
            _ => Extension::of_oid(self.declaration(method)?.oid),
        }
    }
}

/// The part of an index definition that is specific to an inverted index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvertedIndex {
    /// The declared method, which affects only the system catalogs.
    pub method: InvertedMethod,
    classes: [Option<OperatorClass>; COLUMNS_MAX],
}

impl InvertedIndex {
    /// Creates a definition with the given class for each declared column, up to [`COLUMNS_MAX`].
    pub fn new(classes: &[OperatorClass], method: InvertedMethod) -> InvertedIndex {
        InvertedIndex { method, classes: std::array::from_fn(|at| classes.get(at).copied()) }
    }

    /// Returns the class of each declared column.
    pub fn classes(self) -> impl Iterator<Item = OperatorClass> {
        self.classes.into_iter().flatten()
    }
}

impl Wire for InvertedIndex {
    fn write(&self, w: &mut Writer) {
        self.classes().collect::<Vec<_>>().write(w);
        self.method.write(w);
    }

    fn read(r: &mut Reader) -> CodecResult<InvertedIndex> {
        let classes = Vec::<OperatorClass>::read(r)?;
        if classes.len() > COLUMNS_MAX {
            return r.invalid("index has too many columns");
        }
        Ok(InvertedIndex::new(&classes, Wire::read(r)?))
    }
}
