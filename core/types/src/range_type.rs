//! User-defined range types: `CREATE TYPE timerange AS RANGE (subtype = time)`.
//!
//! A [`RangeType`] is a handle to an [interned](crate::interned) definition. Its values are
//! [those of any range](crate::range), so the polymorphic functions, operators and operator classes
//! apply to it. It has no multirange type.

use std::cmp::Ordering;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::encode::Wire;
use basalt_base::{SqlResult, wire_struct};

use crate::SqlType;
use crate::interned::{DROPPED_NAME, Definition, Handle};
use crate::sql_type::TypeInfo;

/// The types that the bounds may have. `integer`, `bigint` and `date` are missing because their
/// bounds are always canonicalized, and strings because their order depends on a collation.
pub const SUBTYPES: [SqlType; 10] = [
    SqlType::Int2,
    SqlType::Float4,
    SqlType::Float8,
    SqlType::Numeric,
    SqlType::Time,
    SqlType::Timestamp,
    SqlType::TimestampTz,
    SqlType::Interval,
    SqlType::Inet,
    SqlType::Uuid,
];

/// The catalog definition of a range type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeDef {
    pub oid: u32,
    pub array_oid: u32,
    pub name: String,
    /// The position in [`SUBTYPES`] of the type of the bounds.
    pub subtype: u8,
}

/// A handle to an interned range type. Equality, ordering and hashing use only the OID.
#[derive(Clone, Copy)]
pub struct RangeType {
    handle: Handle,
    /// A copy of [`RangeDef::subtype`], which every operation on a value needs.
    subtype: u8,
}

impl RangeType {
    /// Interns `def` for the current thread, and returns the type.
    pub fn intern(def: RangeDef) -> RangeType {
        let is_same = |known: &Definition| matches!(known, Definition::Range(of) if **of == def);
        let (known, subtype) = (Handle::find(def.oid, is_same), def.subtype);
        let handle = known.unwrap_or_else(|| Handle::add(def.oid, Definition::Range(def.into())));
        RangeType { handle, subtype }
    }

    pub fn oid(self) -> u32 {
        self.handle.owner
    }

    /// Returns the type of the bounds.
    pub fn subtype(self) -> SqlType {
        SUBTYPES[usize::from(self.subtype)]
    }

    pub(crate) fn handle(self) -> Handle {
        self.handle
    }

    /// Returns the definition. That of a type that has been dropped may have lost its name.
    pub fn def(self) -> Arc<RangeDef> {
        self.try_def().unwrap_or_else(|_| {
            let (oid, name) = (self.oid(), DROPPED_NAME.into());
            Arc::new(RangeDef { oid, array_oid: oid, name, subtype: self.subtype })
        })
    }

    /// Returns the definition. Fails with `42704` if it has been freed.
    pub(crate) fn try_def(self) -> SqlResult<Arc<RangeDef>> {
        self.handle.with(true, |definition| match definition {
            Some(Definition::Range(def)) => Ok(def.clone()),
            _ => Err(self.handle.dropped_error()),
        })
    }

    pub fn info(self) -> TypeInfo {
        let array_oid = self.def().array_oid;
        TypeInfo { oid: self.oid(), len: -1, category: 'R', preferred: false, array_oid }
    }

    pub fn array_info(self) -> TypeInfo {
        TypeInfo::of_array(self.def().array_oid)
    }
}

impl PartialEq for RangeType {
    fn eq(&self, other: &RangeType) -> bool {
        self.oid() == other.oid()
    }
}

impl Eq for RangeType {}

impl PartialOrd for RangeType {
    fn partial_cmp(&self, other: &RangeType) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for RangeType {
    fn cmp(&self, other: &RangeType) -> Ordering {
        self.oid().cmp(&other.oid())
    }
}

impl Hash for RangeType {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.oid().hash(state);
    }
}

impl std::fmt::Debug for RangeType {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}#{}", self.def().name, self.oid())
    }
}

impl RangeDef {
    /// Decodes a definition, and checks its subtype.
    pub(crate) fn read_checked(r: &mut Reader) -> CodecResult<RangeDef> {
        let def = RangeDef::read(r)?;
        if usize::from(def.subtype) >= SUBTYPES.len() {
            return r.invalid("unknown subtype of a range");
        }
        Ok(def)
    }
}

impl Wire for RangeType {
    fn write(&self, w: &mut Writer) {
        RangeDef::write(&self.def(), w);
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        let def = RangeDef::read_checked(r)?;
        if def.array_oid == def.oid && def.name == DROPPED_NAME {
            return Ok(RangeType { handle: Handle::dropped(def.oid), subtype: def.subtype });
        }
        Ok(RangeType::intern(def))
    }
}

wire_struct!(RangeDef { oid, array_oid, name, subtype });
