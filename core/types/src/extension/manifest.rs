//! The interface through which an extension declares itself, its types and its index support.

use basalt_base::SqlResult;
use basalt_base::codec::FormatVersion;
use basalt_vector::code::Metric;

use crate::byte_codec::ByteCodec;
use crate::index_options::TreeClass;
use crate::inverted::{InvertedColumn, InvertedMethod, Strategy, TermQuery};
use crate::{Datum, SqlType};

/// The description of an extension, apart from its functions and operators.
pub struct Manifest {
    pub name: &'static str,
    /// The only version, which is that of PostgreSQL 15 for its own extensions.
    pub version: &'static str,
    pub description: &'static str,
    /// Whether a role other than a superuser may install the extension, as in PostgreSQL.
    pub is_trusted: bool,
    /// The format that added the extension.
    pub since: FormatVersion,
    /// The names of its views.
    pub views: &'static [&'static str],
    pub types: &'static [TypeDef],
    pub tree_classes: &'static [TreeClass],
    pub inverted_classes: &'static [ClassDef],
}

impl Manifest {
    /// Returns the manifest of a trusted extension that has only functions.
    pub const fn new(name: &'static str, version: &'static str, description: &'static str) -> Self {
        Manifest {
            name,
            version,
            description,
            is_trusted: true,
            since: FormatVersion::BASE,
            views: &[],
            types: &[],
            tree_classes: &[],
            inverted_classes: &[],
        }
    }

    /// Marks the extension as an addition of `format`.
    pub const fn since(self, format: u8) -> Manifest {
        Manifest { since: FormatVersion(format), ..self }
    }

    /// Reserves the extension for superusers.
    pub const fn untrusted(self) -> Manifest {
        Manifest { is_trusted: false, ..self }
    }
}

/// A type of an extension. It has six consecutive OIDs: its own, that of its array type, and those
/// of its input, output, receive and send functions.
pub struct TypeDef {
    pub ty: SqlType,
    /// The start of the names of the input and output functions, such as `ltree_`.
    pub io_prefix: &'static str,
    /// The formats of a value, which rows store as it is. `None` for a string type.
    pub codec: Option<&'static ByteCodec>,
    /// Whether the type has the six comparison operators, and can be a key.
    pub is_ordered: bool,
    pub modifier: Option<Modifier>,
}

impl TypeDef {
    /// Returns the definition of an ordered type without a modifier.
    pub const fn new(ty: SqlType, io_prefix: &'static str, codec: &'static ByteCodec) -> TypeDef {
        TypeDef { ty, io_prefix, codec: Some(codec), is_ordered: true, modifier: None }
    }

    /// Removes the comparison operators.
    pub const fn unordered(self) -> TypeDef {
        TypeDef { is_ordered: false, ..self }
    }
}

/// The meaning of the number in a type name such as `vector(3)`, which is also the typmod.
#[derive(Clone, Copy)]
pub struct Modifier {
    /// Checks that the number is valid for the type.
    pub validate: fn(SqlType, i32) -> SqlResult<()>,
    /// Checks that the bytes of a value satisfy the modifier.
    pub enforce: fn(SqlType, i32, &[u8]) -> SqlResult<()>,
}

/// An operator class of [inverted indexes](crate::inverted).
pub struct ClassDef {
    /// The number that identifies the class in the definition of an index. It must never change.
    pub tag: u8,
    /// The indexed type, which may be `anyrange` or `anymultirange`.
    pub input: SqlType,
    /// The other types that the class accepts. A cast to `input` must not change their terms.
    pub coercible: &'static [SqlType],
    /// The forms in which SQL knows the class. There is at most one for each method.
    pub declarations: &'static [Declaration],
    pub support: Support,
    /// The operators for which the class is usually declared but which it does not serve.
    pub unserved: Option<&'static str>,
}

impl ClassDef {
    /// Returns a class that serves its operators, and accepts no type other than `input`.
    pub const fn new(
        tag: u8,
        input: SqlType,
        declarations: &'static [Declaration],
        support: Support,
    ) -> ClassDef {
        ClassDef { tag, input, coercible: &[], declarations, support, unserved: None }
    }

    /// Returns a class whose indexes have no entries, and so serve none of the `operators`.
    pub const fn inert(
        tag: u8,
        input: SqlType,
        declarations: &'static [Declaration],
        operators: &'static str,
    ) -> ClassDef {
        let class = ClassDef::new(tag, input, declarations, Support::Nothing);
        ClassDef { unserved: Some(operators), ..class }
    }

    /// Returns whether the class can index a column of type `ty`.
    pub fn accepts(&self, ty: SqlType) -> bool {
        match self.input {
            SqlType::AnyRange => ty.subtype().is_some() && !ty.is_multirange(),
            SqlType::AnyMultirange => ty.is_multirange(),
            input => input == ty.uncollated() || self.coercible.contains(&ty.uncollated()),
        }
    }
}

/// The row of `pg_opclass` that an operator class has for one access method.
#[derive(Clone, Copy)]
pub struct Declaration {
    pub method: InvertedMethod,
    pub oid: u32,
    pub name: &'static str,
    pub is_default: bool,
    /// The name of the class's parameter, such as `siglen`, which has no effect.
    pub parameter: Option<&'static str>,
}

impl Declaration {
    /// Declares a class that must be named in `CREATE INDEX`.
    pub const fn new(method: InvertedMethod, oid: u32, name: &'static str) -> Declaration {
        Declaration { method, oid, name, is_default: false, parameter: None }
    }

    /// Makes the class the default for its types.
    pub const fn by_default(self) -> Declaration {
        Declaration { is_default: true, ..self }
    }

    /// Lets the class have the parameter `name`.
    pub const fn with_parameter(self, name: &'static str) -> Declaration {
        Declaration { parameter: Some(name), ..self }
    }
}

/// The consumer of the tokens of a value.
pub type TokenSink<'a> = &'a mut dyn FnMut(&[u8]);

/// The searches that an operator class supports.
#[derive(Clone, Copy)]
pub enum Support {
    /// Searches for the rows that satisfy a condition.
    Terms {
        supports: fn(Strategy) -> bool,
        /// Passes on the tokens of a value that is not NULL. They are stored, so they must not
        /// change.
        tokens: fn(InvertedColumn, &Datum, TokenSink<'_>),
        /// Implements [`InvertedColumn::query`] for an operand that is not NULL.
        query: fn(InvertedColumn, Strategy, &Datum) -> Option<TermQuery>,
    },
    /// Searches for the vectors that are nearest to a given one.
    Nearest(Metric),
    Nothing,
}
