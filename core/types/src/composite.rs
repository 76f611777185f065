//! Composite types. Besides user-defined types, they describe the rows of relations and,
//! anonymously, those of queries. Their values are [records](crate::record).
//!
//! Types are copied for every expression and value, so they have no reference counts. Instead, a
//! [`CompositeType`] is an OID and a reference to an interned [`CompositeShape`], which is never
//! freed. A shape has no OID, so a table that is dropped and created again, as temporary tables are,
//! leaves nothing behind. Shapes that differ only in their names share their fields.
//!
//! Each field has an ID that never changes and is not reused. Stored values and expressions
//! refer to fields by ID, so attributes can be added, dropped and renamed without a rewrite.

use std::cell::{Cell, RefCell};
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::encode::Wire;
use basalt_base::{SqlError, SqlResult, SqlState, wire_struct};
use basalt_fiber::preemption::{Charging, retain};

use super::quote_identifier;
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
        let TypeInfo { oid, name, array_oid, .. } = SqlType::Record.info();
        let last_field_id = fields.len() as u32;
        let (name, fields) = (name.into(), Arc::new(fields));
        let field_ids = Arc::new((1..=last_field_id).collect());
        CompositeDef { oid, array_oid, relation_oid: 0, name, fields, field_ids, last_field_id }
    }

    /// Returns the position of the field with this ID, or `None` if there is none.
    #[inline]
    pub fn position(&self, id: u32) -> Option<usize> {
        position(&self.field_ids, id)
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

#[inline]
fn position(field_ids: &[u32], id: u32) -> Option<usize> {
    // The ID gives the position unless an earlier field has been dropped.
    let guess = (id as usize).wrapping_sub(1);
    if field_ids.get(guess) == Some(&id) {
        return Some(guess);
    }
    field_ids.binary_search(&id).ok()
}

/// A handle to an interned composite type. Equality, ordering and hashing use only the OID,
/// except that anonymous types are told apart by their fields.
#[derive(Clone, Copy)]
#[repr(Rust, packed(4))]
pub struct CompositeType {
    shape: &'static CompositeShape,
    oid: u32,
}

// The handle is packed so that it leaves room for the tag of a type.
const _: () = assert!(size_of::<SqlType>() <= 16);

/// The parts of a [`CompositeDef`] that do not depend on its OID.
pub struct CompositeShape {
    pub name: &'static str,
    pub fields: Arc<Vec<CompositeField>>,
    /// The ID of each field, in ascending order.
    pub field_ids: Arc<Vec<u32>>,
    last_field_id: u32,
    related: RelatedOids,
    sql_name: &'static str,
    array_name: &'static str,
    array_sql_name: &'static str,
    size: Size,
}

impl CompositeShape {
    /// Returns the position of the field with this ID, or `None` if there is none.
    #[inline]
    pub fn position(&self, id: u32) -> Option<usize> {
        position(&self.field_ids, id)
    }
}

/// The OIDs that belong to a composite type, as wrapping offsets from its own.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct RelatedOids {
    array: u32,
    /// `None` for an anonymous type.
    relation: Option<u32>,
}

impl RelatedOids {
    fn of(def: &CompositeDef) -> RelatedOids {
        let relation = (def.relation_oid != 0).then(|| def.relation_oid.wrapping_sub(def.oid));
        RelatedOids { array: def.array_oid.wrapping_sub(def.oid), relation }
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
                size.depth = size.depth.max(ty.shape.size.depth + 1);
                size.fields = size.fields.saturating_add(ty.shape.size.fields);
            }
        }
        size
    }
}

/// The maximum nesting depth of composite types.
pub const DEPTH_MAX: usize = 16;
const NESTED_FIELDS_MAX: usize = 20_000;
/// The maximum total number of fields in a thread's anonymous types, which are never freed.
const ANONYMOUS_FIELDS_MAX: usize = 1 << 20;

/// Fields and their IDs, with the [definitions](SqlType::definition_id) of their types, which can
/// be altered and still compare equal.
type SharedFields = (Arc<Vec<CompositeField>>, Arc<Vec<u32>>, Vec<DefinitionId>);

/// The rest of a shape: its related OIDs, its name and its last field ID.
type Header = (RelatedOids, String, u32);

thread_local! {
    static INTERNED: RefCell<BTreeMap<SharedFields, BTreeMap<Header, &'static CompositeShape>>> =
        const { RefCell::new(BTreeMap::new()) };
    static ANONYMOUS_FIELDS: Cell<usize> = const { Cell::new(0) };
    /// The nesting depth of the type or value that is being decoded.
    static DECODED_DEPTH: Cell<usize> = const { Cell::new(0) };
}

fn intern_key(def: &CompositeDef) -> (SharedFields, Header) {
    let definitions = def.fields.iter().map(|field| field.ty.definition_id()).collect();
    let header = (RelatedOids::of(def), def.name.clone(), def.last_field_id);
    ((def.fields.clone(), def.field_ids.clone(), definitions), header)
}

fn find_interned((fields, header): &(SharedFields, Header)) -> Option<&'static CompositeShape> {
    INTERNED.with_borrow(|all| all.get(fields)?.get(header).copied())
}

/// Runs `decode` one nesting level deeper. Returns `None` instead if the input is nested more deeply
/// than a valid one can be.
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
    /// Interns the shape of `def` for the current thread, and returns the type.
    pub fn intern(def: CompositeDef) -> CompositeType {
        let (oid, key) = (def.oid, intern_key(&def));
        if let Some(shape) = find_interned(&key) {
            return CompositeType { shape, oid };
        }
        let (shared, header) = key;
        let (fields, field_ids) = INTERNED.with_borrow(|all| {
            let (fields, ids, _) = all.get_key_value(&shared).map_or(&shared, |(known, _)| known);
            (fields.clone(), ids.clone())
        });
        let quoted = quote_identifier(&def.name);
        let shape = &*Box::leak(Box::new(CompositeShape {
            array_name: format!("_{}", def.name).leak(),
            array_sql_name: format!("{quoted}[]").leak(),
            name: def.name.leak(),
            sql_name: quoted.leak(),
            size: Size::of(&fields),
            fields,
            field_ids,
            last_field_id: def.last_field_id,
            related: header.0,
        }));
        INTERNED.with_borrow_mut(|all| all.entry(shared).or_default().insert(header, shape));
        CompositeType { shape, oid }
    }

    /// Returns the type of a row with `fields`, which clients see as `record`.
    ///
    /// # Errors
    /// `54000` if rows are nested too deeply, or if too many such types exist.
    pub fn anonymous(fields: Vec<CompositeField>) -> SqlResult<CompositeType> {
        let def = CompositeDef::anonymous(fields);
        if let Some(shape) = find_interned(&intern_key(&def)) {
            return Ok(CompositeType { shape, oid: def.oid });
        }
        def.check_size()?;
        let total = ANONYMOUS_FIELDS.get() + def.fields.len() + 1;
        if total > ANONYMOUS_FIELDS_MAX {
            return Err(SqlError::new(SqlState::ProgramLimitExceeded, "too many record types"));
        }
        ANONYMOUS_FIELDS.set(total);
        Ok(CompositeType::intern(def))
    }

    pub fn is_anonymous(self) -> bool {
        self.shape.related.relation.is_none()
    }

    /// Returns whether this is the row type of a table or view.
    pub fn is_row_type(self) -> bool {
        self.shape.related.relation == Some(0)
    }

    /// Returns whether two types also have the same definition, which changes when a type is
    /// altered.
    #[inline]
    pub fn is_identical(self, other: CompositeType) -> bool {
        std::ptr::eq(self.shape, other.shape) && self.oid == other.oid
    }

    /// Returns the properties by which types are compared.
    fn identity(self) -> (u32, &'static [CompositeField]) {
        (self.oid, if self.is_anonymous() { &self.shape.fields } else { &[] })
    }

    #[inline]
    pub fn shape(self) -> &'static CompositeShape {
        self.shape
    }

    #[inline]
    pub fn oid(self) -> u32 {
        self.oid
    }

    /// Returns the OID of the `pg_class` entry that describes the fields, or 0 if it is anonymous.
    pub fn relation_oid(self) -> u32 {
        self.shape.related.relation.map_or(0, |offset| self.oid.wrapping_add(offset))
    }

    fn array_oid(self) -> u32 {
        self.oid.wrapping_add(self.shape.related.array)
    }

    /// Returns the definition from which the type was interned.
    pub fn to_def(self) -> CompositeDef {
        CompositeDef {
            oid: self.oid,
            array_oid: self.array_oid(),
            relation_oid: self.relation_oid(),
            name: self.shape.name.into(),
            fields: self.shape.fields.clone(),
            field_ids: self.shape.field_ids.clone(),
            last_field_id: self.shape.last_field_id,
        }
    }

    pub fn info(self) -> TypeInfo {
        let (name, sql_name) = (self.shape.name, self.shape.sql_name);
        let (oid, array_oid) = (self.oid, self.array_oid());
        TypeInfo { oid, name, sql_name, category: 'C', array_oid, ..self.array_info() }
    }

    pub fn array_info(self) -> TypeInfo {
        TypeInfo {
            oid: self.array_oid(),
            name: self.shape.array_name,
            sql_name: self.shape.array_sql_name,
            len: -1,
            category: 'A',
            preferred: false,
            array_oid: 0,
        }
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
        self.is_identical(*other) || self.identity() == other.identity()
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
        self.identity().cmp(&other.identity())
    }
}

impl Hash for CompositeType {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.oid().hash(state);
    }
}

impl std::fmt::Debug for CompositeType {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}#{}", self.shape.name, self.oid())
    }
}

impl Wire for CompositeType {
    fn write(&self, w: &mut Writer) {
        self.to_def().write(w);
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        let Some(def) = decode_nested(|| CompositeDef::read(r)).transpose()? else {
            return r.invalid("composite type is nested too deeply");
        };
        if def.field_ids.len() != def.fields.len() || !def.field_ids.is_sorted_by(|a, b| a < b) {
            return r.invalid("invalid field IDs in composite type");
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
    fn table_that_is_created_again_reuses_its_shape() {
        let defs = [1, 2].map(|oid| row_type(oid, "t", SqlType::Int4));
        let [first, second] = defs.clone().map(CompositeType::intern);
        assert!(std::ptr::eq(first.shape(), second.shape()));
        assert!(first != second && !first.is_identical(second));
        assert_eq!([first.to_def(), second.to_def()], defs);
        assert_eq!((second.info().oid, second.array_info().oid), (2, defs[1].array_oid));
    }

    #[test]
    fn types_with_equal_fields_share_them() {
        let [first, second] =
            ["t", "u"].map(|name| CompositeType::intern(row_type(1, name, SqlType::Int4)));
        assert!(Arc::ptr_eq(&first.shape().fields, &second.shape().fields));
    }

    #[test]
    fn fields_of_different_types_with_one_shape_are_not_shared() {
        for oid in [1, 2] {
            let inner =
                SqlType::Composite(CompositeType::intern(row_type(oid, "t", SqlType::Int4)));
            let outer = CompositeType::intern(row_type(3, "u", inner));
            assert_eq!(outer.shape().fields[0].ty.info().oid, oid);
        }
    }

    #[test]
    fn unwinding_restores_the_nesting_depth() {
        let cancel = || std::panic::resume_unwind(Box::new(()));
        assert!(std::panic::catch_unwind(|| decode_nested::<()>(cancel)).is_err());
        assert_eq!(DECODED_DEPTH.get(), 0);
    }
}
