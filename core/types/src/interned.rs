//! The interned definitions of user-defined types, and their lifetimes.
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
//! The OID with which a definition is freed is its *owner*: the type's own, or for an anonymous row
//! type that of a field's type. An OID that has never been pinned is never freed. That applies to
//! the row types of system views, and to anonymous row types whose fields are all built in. The
//! earlier versions of an altered type are freed when it is dropped.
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
use crate::range_type::RangeDef;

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
    Range(Arc<RangeDef>),
}

impl Definition {
    fn is_anonymous(&self) -> bool {
        matches!(self, Definition::Composite(shape) if shape.relation_oid == 0)
    }

    fn is_shared(&self) -> bool {
        match self {
            Definition::Enum(def) => Arc::strong_count(def) > 1,
            Definition::Range(def) => Arc::strong_count(def) > 1,
            Definition::Composite(shape) => Arc::strong_count(shape) > 1,
        }
    }
}

/// A reference to a [`Definition`] that does not keep it alive.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Handle {
    pub(crate) owner: u32,
    pub(crate) slot: u32,
}

impl Handle {
    /// Returns the definition of `owner` that satisfies `is_wanted`, if it has been interned.
    pub(crate) fn find(owner: u32, is_wanted: impl Fn(&Definition) -> bool) -> Option<Handle> {
        let slot = TABLE.with_borrow(|table| table.find(owner, is_wanted).map(|(slot, _)| slot))?;
        TABLE
            .with_borrow_mut(|table| table.objects.entry(owner).or_default().unpinned_since = None);
        Some(Handle { owner, slot })
    }

    /// Adds a definition to the table.
    pub(crate) fn add(owner: u32, definition: Definition) -> Handle {
        TABLE.with_borrow_mut(|table| table.add(owner, definition))
    }

    /// Returns a handle for a type whose definition has been freed.
    pub(crate) fn dropped(owner: u32) -> Handle {
        Handle { owner, slot: u32::MAX }
    }

    /// Calls `read` with the definition, or with `None` if it has been freed. A type that
    /// `is_named` may have been interned again since, and then has its newest definition. `read`
    /// must not intern anything, and must not yield.
    #[inline]
    pub(crate) fn with<T>(self, is_named: bool, read: impl FnOnce(Option<&Definition>) -> T) -> T {
        TABLE.with_borrow(|table| {
            read(match table.slots.get(self.slot as usize) {
                Some(Some((owner, definition))) if *owner == self.owner => Some(definition),
                _ if is_named => table.newest(self.owner),
                _ => None,
            })
        })
    }

    /// Returns the error for a value of a type whose definition has been freed.
    pub(crate) fn dropped_error(self) -> SqlError {
        let message = format!("type with OID {} does not exist", self.owner);
        SqlError::new(SqlState::UndefinedObject, message)
    }
}

/// The name of a type whose definition has been freed, as `format_type` prints it in PostgreSQL.
pub(crate) const DROPPED_NAME: &str = "???";

struct Table {
    /// The definitions, each with its owner.
    slots: Vec<Option<(u32, Definition)>>,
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
    /// The slots of the definitions that it owns, oldest first.
    slots: Vec<u32>,
    /// `None` if the object has never been pinned, and must be kept until it has been.
    pin: Option<Weak<u32>>,
    /// The value of `additions` when the object was first found without a pin.
    unpinned_since: Option<u64>,
}

impl Table {
    const fn new() -> Table {
        let objects = BTreeMap::new();
        Table { slots: Vec::new(), free_slots: Vec::new(), objects, additions: 0, cursor: 0 }
    }

    /// Returns the newest definition of `owner` that satisfies `is_wanted`, with its slot.
    fn find(
        &self,
        owner: u32,
        is_wanted: impl Fn(&Definition) -> bool,
    ) -> Option<(u32, &Definition)> {
        self.objects.get(&owner)?.slots.iter().rev().find_map(|slot| {
            let (_, definition) = self.slots[*slot as usize].as_ref()?;
            is_wanted(definition).then_some((*slot, definition))
        })
    }

    #[cold]
    fn newest(&self, oid: u32) -> Option<&Definition> {
        self.find(oid, |definition| !definition.is_anonymous()).map(|(_, definition)| definition)
    }

    fn add(&mut self, owner: u32, definition: Definition) -> Handle {
        self.free_some();
        let slot = self.free_slots.pop().unwrap_or_else(|| {
            self.slots.push(None);
            u32::try_from(self.slots.len() - 1).expect("memory runs out long before the slots")
        });
        self.slots[slot as usize] = Some((owner, definition));
        let object = self.objects.entry(owner).or_default();
        object.slots.push(slot);
        object.unpinned_since = None;
        Handle { owner, slot }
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
            let is_shared = |slot: &u32| {
                self.slots[*slot as usize].as_ref().is_some_and(|(_, of)| of.is_shared())
            };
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

/// Returns the number of definitions that `owner` has.
pub(crate) fn count_of(owner: u32) -> usize {
    TABLE.with_borrow(|table| table.objects.get(&owner).map_or(0, |object| object.slots.len()))
}

/// Forgets all definitions of the current thread, which must have no type or pin left. A simulation
/// begins with this, so that earlier runs do not determine when definitions are freed.
pub fn reset() {
    TABLE.set(Table::new());
    crate::composite::forget_anonymous();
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
    fn anonymous_type_is_freed_with_the_type_of_a_field() {
        let row_of = |ty| {
            let fields = vec![CompositeField { name: "a".into(), ty, typmod: -1 }];
            SqlType::Composite(CompositeType::anonymous(fields).unwrap())
        };
        let pins = pinned(OID);
        let (plain, nested) = (row_of(SqlType::Int4), row_of(row_of(SqlType::Enum(mood(OID)))));
        create_and_drop_many_types();
        assert!(nested.check_defined().is_ok() && nested.info().oid == plain.info().oid);
        drop(pins);
        create_and_drop_many_types();
        assert!(plain.check_defined().is_ok() && nested.check_defined().is_err());
        let mut w = Writer::new();
        nested.write(&mut w);
        let decoded = SqlType::read(&mut Reader::new(w.into_bytes(), "type")).unwrap();
        assert!(
            decoded.check_defined().is_err(),
            "another instance must not see a row of no fields"
        );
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
