//! The interned definitions of enum and composite types, and their lifetimes.
//!
//! A [`SqlType`] is copied for every expression and value, so it has no reference count. It holds a
//! [`Handle`] into a table of the current thread instead. The definitions in that table are freed
//! by OID, once nothing [pins](TypePins) the OID any longer:
//!
//! - The catalog entry of a type or relation pins its own OID. This covers every plan and routine
//!   that is valid in some version of the catalog that is still in use.
//! - A table definition also pins the types of its columns, because replicas and the change feed
//!   decode rows long after the catalog has moved on.
//! - A [`Record`](crate::Record) keeps its own definition.
//!
//! An OID that has never been pinned is never freed. That applies to anonymous row types and to
//! the row types of system views.
//!
//! A handle can outlive its definition only if the type has been dropped, for example as the
//! parameter type of a prepared statement. It keeps its OID, and an attempt to read a value of the
//! type is an error. Handles must not be passed to another thread.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use basalt_base::{SqlError, SqlState, TableId};

use crate::SqlType;
use crate::composite::CompositeShape;
use crate::enum_type::EnumDef;

/// The number of further objects and definitions for which an unpinned object is kept. It bridges
/// the moment between the end of a transaction's own catalog and the arrival of the committed one.
const GRACE_ADDITIONS: u64 = 256;
/// The number of objects that each addition examines. It must exceed one, or garbage accumulates.
const EXAMINED_PER_ADDITION: usize = 4;

thread_local! {
    static TABLE: RefCell<Table> = const { RefCell::new(Table::new()) };
}

/// One version of a type.
pub(crate) enum Definition {
    Enum(Arc<EnumDef>),
    Composite(Arc<CompositeShape>),
}

impl Definition {
    fn oid(&self) -> u32 {
        match self {
            Definition::Enum(def) => def.oid,
            Definition::Composite(shape) => shape.oid,
        }
    }

    fn is_shared(&self) -> bool {
        match self {
            Definition::Enum(def) => Arc::strong_count(def) > 1,
            Definition::Composite(shape) => Arc::strong_count(shape) > 1,
        }
    }
}

/// A reference to a [`Definition`] that does not keep it alive.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Handle {
    pub(crate) oid: u32,
    pub(crate) slot: u32,
}

impl Handle {
    /// Returns the definition of `oid` that satisfies `is_wanted`, if it has been interned.
    pub(crate) fn find(oid: u32, is_wanted: impl Fn(&Definition) -> bool) -> Option<Handle> {
        let slot = TABLE.with_borrow(|table| {
            let mut slots = table.objects.get(&oid)?.slots.iter().rev().copied();
            slots.find(|slot| table.slots[*slot as usize].as_ref().is_some_and(&is_wanted))
        })?;
        TABLE.with_borrow_mut(|table| table.object_in_use(oid).unpinned_since = None);
        Some(Handle { oid, slot })
    }

    /// Adds a definition to the table.
    pub(crate) fn add(definition: Definition) -> Handle {
        TABLE.with_borrow_mut(|table| table.add(definition))
    }

    /// Calls `read` with the definition, or with `None` if it has been freed. `read` must not
    /// intern anything, and must not yield.
    #[inline]
    pub(crate) fn with<T>(self, read: impl FnOnce(Option<&Definition>) -> T) -> T {
        TABLE.with_borrow(|table| read(table.get(self)))
    }

    /// Returns the error for a value of a type whose definition has been freed.
    pub(crate) fn dropped_error(self) -> SqlError {
        let message = format!("type with OID {} does not exist", self.oid);
        SqlError::new(SqlState::UndefinedObject, message)
    }
}

/// The name of a type whose definition has been freed, as `format_type` prints it in PostgreSQL.
pub(crate) const DROPPED_NAME: &str = "???";

struct Table {
    slots: Vec<Option<Definition>>,
    free_slots: Vec<u32>,
    /// The types and relations that are pinned or have definitions, by OID.
    objects: BTreeMap<u32, Object>,
    /// The number of objects and definitions that have been added.
    additions: u64,
    /// The OID at which the search for unpinned objects continues.
    cursor: u32,
}

#[derive(Default)]
struct Object {
    /// The slots of all its versions, oldest first.
    slots: Vec<u32>,
    /// `None` if the object has been used without a pin, and must be kept until it has had one.
    pin: Option<Weak<u32>>,
    /// The value of `additions` when the object was first found without a pin.
    unpinned_since: Option<u64>,
}

impl Table {
    const fn new() -> Table {
        let objects = BTreeMap::new();
        Table { slots: Vec::new(), free_slots: Vec::new(), objects, additions: 0, cursor: 0 }
    }

    #[inline]
    fn get(&self, handle: Handle) -> Option<&Definition> {
        match self.slots.get(handle.slot as usize) {
            Some(Some(definition)) if definition.oid() == handle.oid => Some(definition),
            _ => self.newest(handle.oid),
        }
    }

    /// Returns the newest definition of `oid`, which may have been interned again after a handle
    /// lost its own.
    #[cold]
    fn newest(&self, oid: u32) -> Option<&Definition> {
        self.slots[*self.objects.get(&oid)?.slots.last()? as usize].as_ref()
    }

    fn object_in_use(&mut self, oid: u32) -> &mut Object {
        let object = self.objects.entry(oid).or_default();
        object.pin.take_if(|pin| pin.strong_count() == 0);
        object
    }

    fn add(&mut self, definition: Definition) -> Handle {
        self.free_some();
        let oid = definition.oid();
        let slot = self.free_slots.pop().unwrap_or_else(|| {
            self.slots.push(None);
            u32::try_from(self.slots.len() - 1).expect("memory runs out long before the slots")
        });
        self.slots[slot as usize] = Some(definition);
        self.object_in_use(oid).slots.push(slot);
        Handle { oid, slot }
    }

    fn pin(&mut self, oid: u32) -> Arc<u32> {
        let known = self.objects.get(&oid).and_then(|object| object.pin.as_ref()?.upgrade());
        known.unwrap_or_else(|| {
            self.free_some();
            let (pin, object) = (Arc::new(oid), self.objects.entry(oid).or_default());
            (object.pin, object.unpinned_since) = (Some(Arc::downgrade(&pin)), None);
            pin
        })
    }

    /// Examines the next few objects, and frees those that have been unpinned for long enough.
    fn free_some(&mut self) {
        self.additions += 1;
        for _ in 0..EXAMINED_PER_ADDITION {
            let Some((&oid, object)) = self.objects.range_mut(self.cursor..).next() else {
                self.cursor = 0;
                continue;
            };
            self.cursor = oid.wrapping_add(1);
            let is_shared =
                |slot: &u32| self.slots[*slot as usize].as_ref().is_some_and(Definition::is_shared);
            if object.pin.as_ref().is_none_or(|pin| pin.strong_count() > 0)
                || object.slots.iter().any(is_shared)
            {
                object.unpinned_since = None;
                continue;
            }
            let since = *object.unpinned_since.get_or_insert(self.additions);
            if self.additions - since >= GRACE_ADDITIONS {
                for slot in std::mem::take(&mut object.slots) {
                    self.slots[slot as usize] = None;
                    self.free_slots.push(slot);
                }
                self.objects.remove(&oid);
            }
        }
    }
}

/// Returns the number of definitions that the current thread holds.
pub fn count() -> usize {
    TABLE.with_borrow(|table| table.slots.len() - table.free_slots.len())
}

/// A set of OIDs whose interned definitions are kept while the set or a copy of it exists. It is
/// not a part of its holder's value, so all sets are equal.
#[derive(Clone, Default)]
pub struct TypePins(Vec<Arc<u32>>);

impl TypePins {
    /// Pins `oid`, unless it belongs to a built-in object.
    pub fn pin(&mut self, oid: u32) {
        if !self.covers(oid) {
            self.0.push(TABLE.with_borrow_mut(|table| table.pin(oid)));
        }
    }

    /// Pins `ty`, and the types of its fields at any depth.
    pub fn pin_type(&mut self, ty: SqlType) {
        for oid in self.missing_for(ty) {
            self.pin(oid);
        }
    }

    /// Returns whether [`TypePins::pin`] would add nothing.
    pub fn covers(&self, oid: u32) -> bool {
        oid < TableId::FIRST_USER.0 || self.0.iter().any(|pin| **pin == oid)
    }

    /// Returns the OIDs that [`TypePins::pin_type`] would add.
    pub(crate) fn missing_for(&self, ty: SqlType) -> Vec<u32> {
        let missing = RefCell::new(Vec::new());
        ty.contains(&|part| {
            let oid = part.definition_oid().filter(|_| part.collation().is_none());
            missing.borrow_mut().extend(oid.filter(|oid| !self.covers(*oid)));
            false
        });
        missing.into_inner()
    }
}

impl PartialEq for TypePins {
    fn eq(&self, _: &TypePins) -> bool {
        true
    }
}

impl Eq for TypePins {}

impl std::fmt::Debug for TypePins {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("..")
    }
}

#[cfg(test)]
mod tests {
    use basalt_base::{Wire, codec::Reader, codec::Writer};

    use super::*;
    use crate::composite::{CompositeDef, CompositeField, CompositeType};
    use crate::enum_type::{EnumLabel, EnumType};
    use crate::schema::{ColumnDef, TableDef};
    use crate::{Datum, Record, binary_format};

    const OID: u32 = 20_000;

    fn pinned(oid: u32) -> TypePins {
        let mut pins = TypePins::default();
        pins.pin(oid);
        pins
    }

    fn mood(oid: u32) -> EnumType {
        let labels = vec![EnumLabel { oid: oid + 2, position: 1, name: "ok".into() }];
        EnumType::intern(EnumDef { oid, array_oid: oid + 1, name: "mood".into(), labels })
    }

    fn wrapper(oid: u32, ty: SqlType) -> CompositeType {
        let fields = vec![CompositeField { name: "a".into(), ty, typmod: -1 }];
        let def = CompositeDef::anonymous(fields);
        CompositeType::intern(CompositeDef { oid, relation_oid: oid, name: "w".into(), ..def })
    }

    fn create_and_drop_many_types() {
        for oid in 100_000..110_000 {
            let _pins = pinned(oid);
            wrapper(oid, SqlType::Int4);
        }
    }

    #[test]
    fn definitions_of_dropped_types_are_freed() {
        create_and_drop_many_types();
        assert!(count() < 2 * GRACE_ADDITIONS as usize, "{} definitions", count());
        assert!(TABLE.with_borrow(|table| table.slots.len()) < 2 * GRACE_ADDITIONS as usize);
    }

    #[test]
    fn type_is_kept_until_it_has_been_pinned_and_released() {
        let ty = mood(OID);
        create_and_drop_many_types();
        let pins = pinned(OID);
        create_and_drop_many_types();
        assert!(ty.value_by_label("ok").is_ok());
        drop(pins);
        create_and_drop_many_types();
        let error = ty.value_by_position(1).unwrap_err();
        assert_eq!(error.message, "type with OID 20000 does not exist");
        assert_eq!((ty.info().oid, &*SqlType::Enum(ty).name()), (OID, DROPPED_NAME));
        mood(OID);
        assert!(ty.value_by_label("ok").is_ok(), "the handle finds the type again");
    }

    #[test]
    fn row_value_keeps_its_type() {
        let pins = pinned(OID);
        let ty = SqlType::Composite(wrapper(OID, SqlType::Int4));
        let row = Datum::Record(Record::new(wrapper(OID, SqlType::Int4), vec![Datum::Int4(7)]));
        let mut stored = Vec::new();
        binary_format::encode(ty, &row, &mut stored).unwrap();
        drop(pins);
        create_and_drop_many_types();
        assert_eq!(binary_format::decode(ty, &stored).unwrap(), row);
        drop(row);
        create_and_drop_many_types();
        assert_eq!(
            binary_format::decode(ty, &stored).unwrap_err().state,
            SqlState::UndefinedObject
        );
    }

    #[test]
    fn decoded_table_keeps_the_nested_types_of_its_columns() {
        let (pins, inner) = (pinned(OID), mood(OID));
        let ty = SqlType::Composite(wrapper(OID + 10, SqlType::EnumArray(inner)));
        let columns = vec![ColumnDef::plain("k", SqlType::Int4, -1), ColumnDef::plain("v", ty, -1)];
        let mut w = Writer::new();
        TableDef::internal(TableId(OID + 20), "t".into(), columns).write(&mut w);
        let table = TableDef::read(&mut Reader::new(w.into_bytes(), "table")).unwrap();
        drop(pins);
        create_and_drop_many_types();
        assert!(inner.value_by_label("ok").is_ok());
        drop(table);
        create_and_drop_many_types();
        assert!(inner.value_by_label("ok").is_err());
    }
}
