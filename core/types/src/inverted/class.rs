//! The definition of an inverted index, and the operator classes of its columns.

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::encode::Wire;
use basalt_base::{SqlError, SqlState, wire_tags};

use crate::extension::Extension;
use crate::{SqlType, memcomparable};

/// The maximum number of columns in an index.
pub const COLUMNS_MAX: usize = 32;

/// The access method with which an inverted index is declared. All methods build the same
/// structure, and differ in the operator classes that they offer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InvertedMethod {
    Gin,
    Gist,
    Bloom,
}

wire_tags!(InvertedMethod { Gin = 0, Gist = 1, Bloom = 2 });

impl InvertedMethod {
    pub const ALL: [InvertedMethod; 3] =
        [InvertedMethod::Gin, InvertedMethod::Gist, InvertedMethod::Bloom];

    /// Returns the name that follows `USING`.
    pub fn name(self) -> &'static str {
        match self {
            InvertedMethod::Gin => "gin",
            InvertedMethod::Gist => "gist",
            InvertedMethod::Bloom => "bloom",
        }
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
    /// The trigrams of a string.
    Trigrams,
    /// The keys and values of an `hstore`.
    Hstore,
    /// The value as a whole, which lets a scalar column be part of the index.
    Scalar,
}

wire_tags!(OperatorClass {
    Lexemes = 0,
    Jsonb = 1,
    JsonbPaths = 2,
    Elements = 3,
    Trigrams = 4,
    Hstore = 5,
    Scalar = 6,
});

impl OperatorClass {
    /// All classes. Of those that accept a type, the first one that can be a default is the default.
    pub const ALL: [OperatorClass; 7] = [
        OperatorClass::Lexemes,
        OperatorClass::Jsonb,
        OperatorClass::JsonbPaths,
        OperatorClass::Elements,
        OperatorClass::Trigrams,
        OperatorClass::Hstore,
        OperatorClass::Scalar,
    ];

    /// Returns whether the class can index a column of type `ty`.
    pub fn accepts(self, ty: SqlType) -> bool {
        match self {
            OperatorClass::Lexemes => ty == SqlType::TsVector,
            OperatorClass::Jsonb | OperatorClass::JsonbPaths => ty == SqlType::Jsonb,
            OperatorClass::Elements => ty.element().is_some() && memcomparable::is_orderable(ty),
            OperatorClass::Trigrams => {
                matches!(ty.uncollated(), SqlType::Text | SqlType::Varchar | SqlType::Citext)
            }
            OperatorClass::Hstore => ty == SqlType::Hstore,
            OperatorClass::Scalar => {
                let is_scalar = "BDEINSTVZ".contains(ty.info().category) && !ty.is_oid_alias();
                is_scalar || matches!(ty, SqlType::Uuid | SqlType::Bytea)
            }
        }
    }

    /// Returns whether the class is used for the types that it accepts unless another is named.
    pub fn is_default(self) -> bool {
        !matches!(self, OperatorClass::JsonbPaths | OperatorClass::Trigrams)
    }

    /// Returns whether PostgreSQL has the class for `method`.
    pub fn exists_for(self, method: InvertedMethod) -> bool {
        use OperatorClass::{Elements, Jsonb, JsonbPaths, Scalar};
        match method {
            InvertedMethod::Gin => true,
            InvertedMethod::Gist => !matches!(self, Jsonb | JsonbPaths | Elements),
            InvertedMethod::Bloom => self == Scalar,
        }
    }

    /// Returns the name of the class for a column of type `ty`.
    pub fn name(self, ty: SqlType, method: InvertedMethod) -> String {
        match self {
            OperatorClass::Lexemes => "tsvector_ops".to_owned(),
            OperatorClass::Jsonb => "jsonb_ops".to_owned(),
            OperatorClass::JsonbPaths => "jsonb_path_ops".to_owned(),
            OperatorClass::Elements => "array_ops".to_owned(),
            OperatorClass::Trigrams => format!("{}_trgm_ops", method.name()),
            OperatorClass::Hstore => format!("{}_hstore_ops", method.name()),
            OperatorClass::Scalar => {
                let ty = if matches!(ty, SqlType::Enum(_)) { "enum".into() } else { ty.name() };
                format!("{}{ty}_ops", if method == InvertedMethod::Gist { "gist_" } else { "" })
            }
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
        match self {
            OperatorClass::Trigrams => Some(Extension::PgTrgm),
            OperatorClass::Hstore => Some(Extension::Hstore),
            OperatorClass::Scalar => Some(match method {
                InvertedMethod::Gin => Extension::BtreeGin,
                InvertedMethod::Gist => Extension::BtreeGist,
                InvertedMethod::Bloom => Extension::Bloom,
            }),
            _ => None,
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
