//! User-defined enum types.
//!
//! An [`EnumType`] is a handle to an [interned](crate::interned) definition. The definition is
//! complete, so values can be parsed and formatted without the catalog.
//!
//! ```text
//!   CREATE TYPE mood AS ENUM ('sad', 'ok')             sad 0x10000                  ok 0x20000
//!   ALTER TYPE mood ADD VALUE 'so-so' BEFORE 'ok'      sad 0x10000  so-so 0x18000   ok 0x20000
//! ```
//! Each label has a fixed position, which defines the sort order. A [`Datum::Object`] holds both
//! the position and the label. Rows and keys store only the position, so a label can be renamed
//! without rewriting data.

use std::cmp::Ordering;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::encode::Wire;
use basalt_base::{SqlError, SqlResult, SqlState, wire_struct};

use crate::interned::{DROPPED_NAME, Definition, Handle};
use crate::sql_type::TypeInfo;
use crate::{Datum, SqlType};

/// The gap between the positions of appended labels, which leaves space for later insertions.
const SPACING: u32 = 1 << 16;
/// The gap between two positions above which a new label takes the middle, as in PostgreSQL.
const HALVED_GAP_MIN: u32 = 1 << 10;
/// The maximum number of labels in a new enum type.
pub const LABELS_MAX: usize = 10_000;

/// The catalog definition of an enum type.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EnumDef {
    pub oid: u32,
    pub array_oid: u32,
    pub name: String,
    /// The labels, sorted by position.
    pub labels: Vec<EnumLabel>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EnumLabel {
    pub oid: u32,
    /// The label's sort key and stored representation. Never changes.
    pub position: u32,
    pub name: Arc<str>,
}

impl EnumLabel {
    /// Returns `pg_enum.enumsortorder`, which is 1, 2, 3 and so on for the labels of a new type.
    pub fn sort_order(&self) -> f32 {
        self.position as f32 / SPACING as f32
    }
}

impl EnumDef {
    /// Returns the position for a new label inserted at index `at`, or `None` if there is no free
    /// position between its neighbors.
    pub fn position_for_insert(&self, at: usize) -> Option<u32> {
        let before = at.checked_sub(1).map_or(0, |at| self.labels[at].position);
        let position = match self.labels.get(at) {
            Some(next) if next.position - before > HALVED_GAP_MIN => {
                before + (next.position - before) / 2
            }
            // Further labels tend to go next to the older neighbor, so most of the gap stays there.
            Some(next) => {
                let step = ((next.position - before) / 8).max(1);
                let follows_newer =
                    at.checked_sub(1).is_some_and(|at| self.labels[at].oid > next.oid);
                let position = if follows_newer { before + step } else { next.position - step };
                Some(position).filter(|position| *position < next.position)?
            }
            None => before.checked_add(SPACING)?,
        };
        (position > before).then_some(position)
    }
}

/// A handle to an interned enum type. Equality, ordering and hashing use only the OID.
#[derive(Clone, Copy)]
pub struct EnumType(Handle);

impl EnumType {
    /// Interns `def` for the current thread, and returns the type.
    pub fn intern(def: EnumDef) -> EnumType {
        let is_same =
            |known: &Definition| matches!(known, Definition::Enum(known) if **known == def);
        let known = Handle::find(def.oid, is_same);
        EnumType(known.unwrap_or_else(|| Handle::add(def.oid, Definition::Enum(Arc::new(def)))))
    }

    #[inline]
    pub fn oid(self) -> u32 {
        self.0.owner
    }

    pub(crate) fn handle(self) -> Handle {
        self.0
    }

    /// Returns the definition. That of a type that has been dropped may have no labels.
    pub fn def(self) -> Arc<EnumDef> {
        self.with_def(Arc::clone).unwrap_or_else(|_| {
            let (oid, name) = (self.oid(), DROPPED_NAME.into());
            Arc::new(EnumDef { oid, array_oid: oid, name, labels: Vec::new() })
        })
    }

    #[inline]
    pub(crate) fn with_def<T>(self, read: impl FnOnce(&Arc<EnumDef>) -> T) -> SqlResult<T> {
        self.0.with(true, |definition| match definition {
            Some(Definition::Enum(def)) => Ok(read(def)),
            _ => Err(self.0.dropped_error()),
        })
    }

    pub fn info(self) -> TypeInfo {
        let array_oid = self.with_def(|def| def.array_oid).unwrap_or(self.oid());
        TypeInfo { oid: self.oid(), len: 4, category: 'E', preferred: false, array_oid }
    }

    pub fn array_info(self) -> TypeInfo {
        TypeInfo::of_array(self.info().array_oid)
    }

    /// Returns all values in sort order.
    pub fn values(self) -> impl Iterator<Item = Datum> {
        let def = self.def();
        (0..def.labels.len()).map(move |at| value(&def.labels[at]))
    }

    /// Returns the value with the given label. Errors: 22P02 if there is no such label.
    pub fn value_by_label(self, label: &str) -> SqlResult<Datum> {
        let found =
            self.with_def(|def| def.labels.iter().find(|of| &*of.name == label).map(value))?;
        found.ok_or_else(|| {
            let name = SqlType::Enum(self).sql_name();
            let message = format!("invalid input value for enum {name}: \"{label}\"");
            SqlError::new(SqlState::InvalidTextRepresentation, message)
        })
    }

    /// Returns the value stored as `position`. Errors: XX001 if no label has that position.
    pub fn value_by_position(self, position: u32) -> SqlResult<Datum> {
        let found = self.with_def(|def| {
            let at = def.labels.binary_search_by_key(&position, |label| label.position).ok()?;
            Some(value(&def.labels[at]))
        })?;
        found.ok_or_else(|| {
            let name = SqlType::Enum(self).sql_name();
            let message = format!("enum {name} has no value at {position}");
            SqlError::new(SqlState::DataCorrupted, message)
        })
    }
}

fn value(label: &EnumLabel) -> Datum {
    Datum::Object { oid: label.position, name: label.name.clone() }
}

impl PartialEq for EnumType {
    fn eq(&self, other: &EnumType) -> bool {
        self.oid() == other.oid()
    }
}

impl Eq for EnumType {}

impl PartialOrd for EnumType {
    fn partial_cmp(&self, other: &EnumType) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for EnumType {
    fn cmp(&self, other: &EnumType) -> Ordering {
        self.oid().cmp(&other.oid())
    }
}

impl Hash for EnumType {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.oid().hash(state);
    }
}

impl std::fmt::Debug for EnumType {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}#{}", self.def().name, self.oid())
    }
}

impl Wire for EnumType {
    fn write(&self, w: &mut Writer) {
        self.def().write(w);
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        let def = EnumDef::read(r)?;
        if !def.labels.is_sorted_by(|a, b| a.position < b.position) {
            return r.invalid("enum labels are out of order");
        }
        if def.array_oid == def.oid && def.name == DROPPED_NAME {
            return Ok(EnumType(Handle::dropped(def.oid)));
        }
        Ok(EnumType::intern(def))
    }
}

wire_struct!(EnumDef { oid, array_oid, name, labels });
wire_struct!(EnumLabel { oid, position, name });

#[cfg(test)]
mod tests {
    use super::*;

    fn mood(labels: &[&str]) -> EnumDef {
        let mut def = EnumDef { oid: 1, array_oid: 2, name: "mood".into(), labels: Vec::new() };
        for (at, name) in labels.iter().enumerate() {
            let position = def.position_for_insert(at).unwrap();
            def.labels.push(EnumLabel { oid: 3, position, name: (*name).into() });
        }
        def
    }

    #[test]
    fn labels_can_be_inserted_until_positions_run_out() {
        let mut def = mood(&["sad", "ok"]);
        let orders: Vec<f32> = def.labels.iter().map(EnumLabel::sort_order).collect();
        assert_eq!(orders, [1.0, 2.0]);
        let mut added = 0;
        while let Some(position) = def.position_for_insert(1) {
            def.labels.insert(1, EnumLabel { oid: 4, position, name: added.to_string().into() });
            assert!(def.labels.is_sorted_by(|a, b| a.position < b.position));
            added += 1;
        }
        assert_eq!(added, 53);
        assert!(def.position_for_insert(def.labels.len()).is_some(), "appending is still possible");
    }

    #[test]
    fn equal_definitions_are_interned_once() {
        let (a, b) = (EnumType::intern(mood(&["sad"])), EnumType::intern(mood(&["sad"])));
        assert!(a.0 == b.0);
        let more = EnumType::intern(mood(&["sad", "ok"]));
        assert!(a == more && a.0 != more.0);
        assert!(a.value_by_label("ok").is_err() && more.value_by_label("ok").is_ok());
    }
}
