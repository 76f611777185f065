//! Composite types. Besides user-defined types, they describe the rows of relations and,
//! anonymously, those of queries. Their values are [records](crate::record).
//!
//! A [`CompositeType`] is a handle to an [interned](crate::interned) [`CompositeShape`].
//!
//! Each field has an ID that never changes and is not reused. Stored values and expressions
//! refer to fields by ID, so attributes can be added, dropped and renamed without a rewrite.

use std::cell::{Cell, RefCell};
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::ops::Deref;
use std::sync::Arc;

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::encode::Wire;
use basalt_base::{SqlError, SqlResult, SqlState, TableId, wire_struct};
use basalt_fiber::preemption::{Charging, retain};

use crate::interned::{DROPPED_NAME, Definition, Handle, count_of};
use crate::sql_type::{DefinitionId, SqlType, TypeInfo};

/// The difference between the OID of a relation, which its row type shares, and the OID of the
/// array type of its row type.
pub const ROW_ARRAY_OID_OFFSET: u32 = 1 << 30;

/// The catalog definition of a composite type.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CompositeDef {
    pub oid: u32,
    pub array_oid: u32,
    /// The OID of the `pg_class` entry whose columns describe the type's fields.
    pub relation_oid: u32,
    pub name: String,
    pub fields: Arc<Vec<CompositeField>>,
    /// The ID of each field, in ascending order.
    pub field_ids: Arc<Vec<u32>>,
    /// The highest ID that a field has had.
    pub last_field_id: u32,
}

/// An attribute of a composite type.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CompositeField {
    pub name: String,
    pub ty: SqlType,
    pub typmod: i32,
}

impl CompositeDef {
    /// Creates the definition of an anonymous type. Its fields have the IDs 1, 2 and so on.
    pub fn anonymous(fields: Vec<CompositeField>) -> CompositeDef {
        let TypeInfo { oid, array_oid, .. } = SqlType::Record.info();
        let last_field_id = fields.len() as u32;
        let (name, fields) = (SqlType::Record.name().into(), Arc::new(fields));
        let field_ids = Arc::new((1..=last_field_id).collect());
        CompositeDef { oid, array_oid, relation_oid: 0, name, fields, field_ids, last_field_id }
    }

    /// Returns the position of the field with this ID, or `None` if there is none.
    #[inline]
    pub fn position(&self, id: u32) -> Option<usize> {
        // The ID gives the position unless an earlier field has been dropped.
        let guess = (id as usize).wrapping_sub(1);
        if self.field_ids.get(guess) == Some(&id) {
            return Some(guess);
        }
        self.field_ids.binary_search(&id).ok()
    }

    /// Checks that the type is small enough to be embedded in table definitions and plans.
    ///
    /// # Errors
    /// `54000` if it is nested too deeply, or has too many fields at all levels together.
    pub fn check_size(&self) -> SqlResult<()> {
        let size = Size::of(&self.fields);
        if size.depth <= DEPTH_MAX && size.fields <= NESTED_FIELDS_MAX {
            return Ok(());
        }
        let message = format!("composite type {} is nested too deeply", self.name);
        Err(SqlError::new(SqlState::ProgramLimitExceeded, message))
    }
}

/// A handle to an interned composite type. Equality, ordering and hashing use only the OID,
/// except that anonymous types are told apart by their fields.
#[derive(Clone, Copy)]
pub struct CompositeType {
    handle: Handle,
    is_anonymous: bool,
}

const _: () = assert!(size_of::<SqlType>() <= 16);

/// An interned [`CompositeDef`].
pub struct CompositeShape {
    def: CompositeDef,
    size: Size,
}

impl Deref for CompositeShape {
    type Target = CompositeDef;

    #[inline]
    fn deref(&self) -> &CompositeDef {
        &self.def
    }
}

/// A definition that a value keeps from being freed. It is no part of the value, so all are equal.
#[derive(Clone)]
pub struct KeptShape(Arc<CompositeShape>);

impl Deref for KeptShape {
    type Target = CompositeShape;

    #[inline]
    fn deref(&self) -> &CompositeShape {
        &self.0
    }
}

impl PartialEq for KeptShape {
    fn eq(&self, _: &KeptShape) -> bool {
        true
    }
}

impl std::fmt::Debug for KeptShape {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("..")
    }
}

#[derive(Clone, Copy)]
struct Size {
    /// The number of levels of composite types, including this one.
    depth: usize,
    /// The number of fields at all levels.
    fields: usize,
}

impl Size {
    fn of(fields: &[CompositeField]) -> Size {
        let mut size = Size { depth: 1, fields: fields.len() };
        for field in fields {
            if let SqlType::Composite(ty) | SqlType::CompositeArray(ty) = field.ty {
                let inner = ty.shape().size;
                size.depth = size.depth.max(inner.depth + 1);
                size.fields = size.fields.saturating_add(inner.fields);
            }
        }
        size
    }
}

/// The maximum nesting depth of composite types.
pub const DEPTH_MAX: usize = 16;
const NESTED_FIELDS_MAX: usize = 20_000;
/// The number of definitions of one owner above which anonymous types get none, because an owner's
/// definitions are searched linearly.
const OWNED_ANONYMOUS_MAX: usize = 64;
/// The maximum total number of fields in a thread's anonymous types that have no owner.
const ANONYMOUS_FIELDS_MAX: usize = 1 << 20;

/// A definition whose fields' types are replaced by their [definitions](SqlType::definition_id),
/// because a type can be altered and still compare equal.
type AnonymousKey = (CompositeDef, Vec<DefinitionId>);

thread_local! {
    /// An index of the anonymous types that have no owner, and are never freed.
    static ANONYMOUS: RefCell<BTreeMap<AnonymousKey, Handle>> =
        const { RefCell::new(BTreeMap::new()) };
    static ANONYMOUS_FIELDS: Cell<usize> = const { Cell::new(0) };
    /// The nesting depth of the type or value that is being decoded.
    static DECODED_DEPTH: Cell<usize> = const { Cell::new(0) };
}

fn field_definitions(def: &CompositeDef) -> impl Iterator<Item = DefinitionId> {
    def.fields.iter().map(|field| field.ty.definition_id())
}

fn anonymous_key(def: &CompositeDef) -> AnonymousKey {
    let untyped = |field: &CompositeField| CompositeField { ty: SqlType::Unknown, ..field.clone() };
    let fields = Arc::new(def.fields.iter().map(untyped).collect());
    (CompositeDef { fields, ..def.clone() }, field_definitions(def).collect())
}

/// Returns the OID with whose definitions `def` may be freed. For an anonymous type, that is the
/// newest user-defined type among its fields, because no valid plan needs it afterwards.
fn owner_of(def: &CompositeDef) -> Option<u32> {
    if def.relation_oid != 0 {
        return Some(def.oid);
    }
    let owners = def.fields.iter().filter_map(|field| Some(field.ty.handle()?.owner));
    owners.max().filter(|oid| *oid >= TableId::FIRST_USER.0)
}

fn find_interned(def: &CompositeDef) -> Option<CompositeType> {
    let is_anonymous = def.relation_oid == 0;
    let is_same = |known: &Definition| {
        matches!(known, Definition::Composite(known)
            if known.def == *def && field_definitions(known).eq(field_definitions(def)))
    };
    let mut handle = owner_of(def).and_then(|owner| Handle::find(owner, is_same));
    if is_anonymous && handle.is_none() {
        handle = ANONYMOUS.with_borrow(|all| all.get(&anonymous_key(def)).copied());
    }
    Some(CompositeType { handle: handle?, is_anonymous })
}

/// Returns the owner for a new definition, or `None` if it is never to be freed.
fn owner_with_room(def: &CompositeDef) -> Option<u32> {
    let has_room = |owner: &u32| def.relation_oid != 0 || count_of(*owner) < OWNED_ANONYMOUS_MAX;
    owner_of(def).filter(has_room)
}

/// Implements [`reset`](crate::interned::reset) for the anonymous types.
pub(crate) fn forget_anonymous() {
    ANONYMOUS.take();
    ANONYMOUS_FIELDS.set(0);
}

/// Runs `decode` one nesting level deeper. Returns `None` instead if the input is nested more
/// deeply than a valid one can be.
pub(crate) fn decode_nested<T>(decode: impl FnOnce() -> T) -> Option<T> {
    let depth = DECODED_DEPTH.get();
    // A value at the deepest level can have a type of the greatest depth.
    if depth > 4 * DEPTH_MAX {
        return None;
    }
    DECODED_DEPTH.set(depth + 1);
    let _level = DecodedLevel;
    Some(decode())
}

/// A guard that leaves one nesting level, even if a canceled computation is unwound.
struct DecodedLevel;

impl Drop for DecodedLevel {
    fn drop(&mut self) {
        DECODED_DEPTH.set(DECODED_DEPTH.get() - 1);
    }
}

impl CompositeType {
    /// Interns `def` for the current thread, and returns the type.
    pub fn intern(def: CompositeDef) -> CompositeType {
        if let Some(known) = find_interned(&def) {
            return known;
        }
        let (owner, is_anonymous) = (owner_with_room(&def), def.relation_oid == 0);
        let key = owner.is_none().then(|| anonymous_key(&def));
        let shape = CompositeShape { size: Size::of(&def.fields), def };
        let handle = Handle::add(owner.unwrap_or(0), Definition::Composite(Arc::new(shape)));
        if let Some(key) = key {
            ANONYMOUS.with_borrow_mut(|all| all.insert(key, handle));
        }
        CompositeType { handle, is_anonymous }
    }

    /// Returns the type of a row with `fields`, which clients see as `record`.
    ///
    /// # Errors
    /// `54000` if rows are nested too deeply, or if too many such types exist.
    pub fn anonymous(fields: Vec<CompositeField>) -> SqlResult<CompositeType> {
        let def = CompositeDef::anonymous(fields);
        if let Some(known) = find_interned(&def) {
            return Ok(known);
        }
        def.check_size()?;
        let kept = if owner_with_room(&def).is_some() { 0 } else { def.fields.len() + 1 };
        let total = ANONYMOUS_FIELDS.get() + kept;
        if total > ANONYMOUS_FIELDS_MAX {
            return Err(SqlError::new(SqlState::ProgramLimitExceeded, "too many record types"));
        }
        ANONYMOUS_FIELDS.set(total);
        Ok(CompositeType::intern(def))
    }

    #[inline]
    pub fn is_anonymous(self) -> bool {
        self.is_anonymous
    }

    /// Returns whether this is the row type of a table or view.
    pub fn is_row_type(self) -> bool {
        self.relation_oid() == self.oid()
    }

    /// Returns whether two types also have the same definition, which changes when a type is
    /// altered.
    #[inline]
    pub fn is_identical(self, other: CompositeType) -> bool {
        self.handle == other.handle
    }

    /// Returns the definition. That of a type that has been dropped may have no fields.
    #[inline]
    pub fn shape(self) -> Arc<CompositeShape> {
        self.find_shape().unwrap_or_else(|| self.dropped_shape())
    }

    /// Keeps the definition from being freed while the result exists.
    #[inline]
    pub fn keep(self) -> KeptShape {
        KeptShape(self.shape())
    }

    /// Returns the definition with which to make a value.
    ///
    /// # Errors
    /// `42704` if the type has been dropped and its definition freed.
    pub fn try_shape(self) -> SqlResult<Arc<CompositeShape>> {
        self.find_shape().ok_or_else(|| self.handle.dropped_error())
    }

    #[inline]
    fn find_shape(self) -> Option<Arc<CompositeShape>> {
        self.handle.with(!self.is_anonymous, |definition| match definition? {
            Definition::Composite(shape) => Some(shape.clone()),
            Definition::Enum(_) | Definition::Range(_) => None,
        })
    }

    #[cold]
    fn dropped_shape(self) -> Arc<CompositeShape> {
        let (oid, name) = (self.handle.owner, DROPPED_NAME.into());
        let empty = CompositeDef::anonymous(Vec::new());
        let def = CompositeDef { oid, array_oid: oid, relation_oid: oid, name, ..empty };
        Arc::new(CompositeShape { def, size: Size::of(&[]) })
    }

    #[inline]
    pub fn oid(self) -> u32 {
        if self.is_anonymous { SqlType::Record.info().oid } else { self.handle.owner }
    }

    pub(crate) fn handle(self) -> Handle {
        self.handle
    }

    /// Returns the OID of the `pg_class` entry that describes the fields, or 0 if it is anonymous.
    pub fn relation_oid(self) -> u32 {
        self.shape().relation_oid
    }

    /// Returns the definition from which the type was interned.
    pub fn to_def(self) -> CompositeDef {
        self.shape().def.clone()
    }

    pub fn info(self) -> TypeInfo {
        let array = self.array_info();
        TypeInfo { oid: self.oid(), category: 'C', array_oid: array.oid, ..array }
    }

    pub fn array_info(self) -> TypeInfo {
        TypeInfo::of_array(self.shape().array_oid)
    }
}

impl SqlType {
    /// Returns whether `is_wanted` holds for this type, or for the type of a field at any depth.
    pub fn contains(self, is_wanted: &dyn Fn(SqlType) -> bool) -> bool {
        is_wanted(self)
            || matches!(self, SqlType::Composite(ty) | SqlType::CompositeArray(ty)
                if ty.shape().fields.iter().any(|field| field.ty.contains(is_wanted)))
    }
}

/// Returns whether the text format of `ty` can depend on session settings such as `DateStyle`.
pub fn depends_on_style(ty: SqlType) -> bool {
    ty.contains(&|ty| {
        let ty = ty.element().unwrap_or(ty);
        let ty = ty.subtype().unwrap_or(ty);
        matches!(ty.info().category, 'D' | 'T' | 'G')
            || matches!(ty, SqlType::Float4 | SqlType::Float8 | SqlType::Bytea | SqlType::Record)
    })
}

/// Appends a field to a record literal, quoting it if necessary.
pub fn write_field(field: &str, out: &mut String) {
    let is_special = |c: char| c.is_ascii_whitespace() || "(),\"\\\x0b".contains(c);
    if !field.is_empty() && !field.contains(is_special) {
        return out.push_str(field);
    }
    out.push('"');
    for c in field.chars().charging(2) {
        if matches!(c, '"' | '\\') {
            retain(1);
            out.push(c);
        }
        out.push(c);
    }
    out.push('"');
}

impl PartialEq for CompositeType {
    fn eq(&self, other: &CompositeType) -> bool {
        self.is_identical(*other) || self.cmp(other).is_eq()
    }
}

impl Eq for CompositeType {}

impl PartialOrd for CompositeType {
    fn partial_cmp(&self, other: &CompositeType) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for CompositeType {
    fn cmp(&self, other: &CompositeType) -> Ordering {
        let fields = |ty: &CompositeType| ty.is_anonymous.then(|| ty.shape().fields.clone());
        self.oid().cmp(&other.oid()).then_with(|| fields(self).cmp(&fields(other)))
    }
}

impl Hash for CompositeType {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.oid().hash(state);
    }
}

impl std::fmt::Debug for CompositeType {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}#{}", self.shape().name, self.oid())
    }
}

impl Wire for CompositeType {
    fn write(&self, w: &mut Writer) {
        self.shape().def.write(w);
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        let Some(def) = decode_nested(|| CompositeDef::read(r)).transpose()? else {
            return r.invalid("composite type is nested too deeply");
        };
        if def.field_ids.len() != def.fields.len() || !def.field_ids.is_sorted_by(|a, b| a < b) {
            return r.invalid("invalid field IDs in composite type");
        }
        if def.array_oid == def.oid && def.name == DROPPED_NAME {
            return Ok(CompositeType { handle: Handle::dropped(def.oid), is_anonymous: false });
        }
        // The row type of a table is identified by that table.
        let (oid, relation_oid) = (r.relocate(def.oid), r.relocate(def.relation_oid));
        let array_oid = def.array_oid.wrapping_add(oid.wrapping_sub(def.oid));
        Ok(CompositeType::intern(CompositeDef { oid, array_oid, relation_oid, ..def }))
    }
}

wire_struct!(CompositeDef { oid, array_oid, relation_oid, name, fields, field_ids, last_field_id });
wire_struct!(CompositeField { name, ty, typmod });

#[cfg(test)]
mod tests {
    use super::*;

    fn row_type(oid: u32, name: &str, ty: SqlType) -> CompositeDef {
        let def =
            CompositeDef::anonymous(vec![CompositeField { name: "a".into(), ty, typmod: -1 }]);
        let array_oid = oid + ROW_ARRAY_OID_OFFSET;
        CompositeDef { oid, array_oid, relation_oid: oid, name: name.into(), ..def }
    }

    #[test]
    fn equal_definitions_are_interned_once() {
        let defs = [1, 1, 2].map(|oid| row_type(oid, "t", SqlType::Int4));
        let [first, again, other] = defs.clone().map(CompositeType::intern);
        assert!(first.is_identical(again) && first != other && !first.is_identical(other));
        assert_eq!([first, again, other].map(CompositeType::to_def), defs);
        assert_eq!((other.info().oid, other.array_info().oid), (2, defs[2].array_oid));
    }

    #[test]
    fn altering_the_type_of_a_field_gives_another_definition() {
        for name in ["t", "renamed"] {
            let inner = SqlType::Composite(CompositeType::intern(row_type(1, name, SqlType::Int4)));
            let outer = CompositeType::intern(row_type(3, "u", inner));
            assert_eq!(outer.shape().fields[0].ty.name(), name);
        }
    }

    #[test]
    fn unwinding_restores_the_nesting_depth() {
        let cancel = || std::panic::resume_unwind(Box::new(()));
        assert!(std::panic::catch_unwind(|| decode_nested::<()>(cancel)).is_err());
        assert_eq!(DECODED_DEPTH.get(), 0);
    }
}
