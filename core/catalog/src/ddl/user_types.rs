//! User-defined types: their catalog storage, `CREATE TYPE` and `ALTER TYPE`.
//!
//! A table's definition embeds the types of its columns, so that its rows can be decoded without
//! the catalog. Altering a type therefore also [updates](super::type_dependents) its users.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{SqlError, SqlResult, SqlState, TableId, UserId, Wire};
use basalt_types::SqlType;
use basalt_types::composite::CompositeDef;
use basalt_types::enum_type::{EnumDef, EnumLabel, LABELS_MAX};
use basalt_types::range_type::{RangeDef, SUBTYPES};
use basalt_types::schema::{CheckDef, ColumnDef, TableDef};
use basalt_types::user_type::{DomainDef, TypeDef, TypeKind};

use super::type_dependents::with_definition;
use super::{
    Attribute, AttributeChange, CreateDomainRequest, ObjectName, Resolver, SchemaOp,
    TypeAlteration, check_name,
};
use crate::catalog::Access;

type ByName = BTreeMap<(String, String), Arc<TypeDef>>;

/// All user-defined types and collations, by schema and name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Types {
    types: ByName,
    collations: ByName,
}

impl Types {
    pub fn is_empty(&self) -> bool {
        self.types.is_empty() && self.collations.is_empty()
    }

    pub fn get(&self, schema: &str, name: &str) -> Option<&Arc<TypeDef>> {
        self.types.get(&(schema.to_owned(), name.to_owned()))
    }

    pub fn collation(&self, schema: &str, name: &str) -> Option<&Arc<TypeDef>> {
        self.collations.get(&(schema.to_owned(), name.to_owned()))
    }

    /// Returns the type or collation with this OID, or the element type if the OID is that of its
    /// array type.
    pub fn by_oid(&self, oid: u32) -> Option<&Arc<TypeDef>> {
        self.with_collations().find(|def| def.oid() == oid || def.array_oid() == oid)
    }

    /// Returns the domain, or the array of one, that has this type OID.
    pub fn domain(&self, type_oid: u32) -> Option<Arc<DomainDef>> {
        self.by_oid(type_oid)?.domain_as(type_oid)
    }

    /// Iterates over all types, ordered by schema and name.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<TypeDef>> {
        self.types.values()
    }

    /// Iterates over all types and then over all collations.
    pub fn with_collations(&self) -> impl Iterator<Item = &Arc<TypeDef>> {
        self.types.values().chain(self.collations.values())
    }

    /// Iterates over the types and collations in `schema`.
    pub fn in_schema(&self, schema: &str) -> impl Iterator<Item = &Arc<TypeDef>> {
        self.with_collations().filter(move |def| def.schema == schema)
    }

    /// Adds a type or collation, or replaces its definition.
    pub(crate) fn put(&mut self, def: Arc<TypeDef>) {
        self.remove(def.oid());
        self.insert(def);
    }

    fn insert(&mut self, mut def: Arc<TypeDef>) {
        if !def.type_pins.covers(def.oid()) {
            def = Arc::new(Arc::unwrap_or_clone(def).with_pinned_type());
        }
        let all = if def.collation().is_some() { &mut self.collations } else { &mut self.types };
        all.insert((def.schema.clone(), def.name().to_owned()), def);
    }

    pub(crate) fn remove(&mut self, oid: u32) {
        self.types.retain(|_, existing| existing.oid() != oid);
        self.collations.retain(|_, existing| existing.oid() != oid);
    }
}

impl Wire for Types {
    fn write(&self, w: &mut Writer) {
        w.varint((self.types.len() + self.collations.len()) as u64);
        for def in self.with_collations() {
            def.write(w);
        }
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        let mut types = Types::default();
        r.list(Arc::<TypeDef>::read)?.into_iter().for_each(|def| types.insert(def));
        Ok(types)
    }
}

impl Resolver<'_> {
    pub(super) fn create_enum(
        &mut self,
        name: &ObjectName,
        owner: UserId,
        labels: &[String],
    ) -> SqlResult<Option<SchemaOp>> {
        self.check_owner(owner)?;
        self.check_new_type(&name.schema, &name.name)?;
        if labels.len() > LABELS_MAX {
            let message = format!("an enum can have at most {LABELS_MAX} labels");
            return Err(SqlError::new(SqlState::ProgramLimitExceeded, message));
        }
        let (oid, array_oid) = (self.allocate_oid(), self.allocate_oid());
        let mut def = EnumDef { oid, array_oid, name: name.name.clone(), labels: Vec::new() };
        let mut seen = BTreeSet::new();
        for label in labels {
            check_label(label)?;
            if !seen.insert(label) {
                let message =
                    "duplicate key value violates unique constraint \"pg_enum_typid_label_index\"";
                return Err(SqlError::new(SqlState::UniqueViolation, message).with_detail(
                    format!("Key (enumtypid, enumlabel)=({oid}, {label}) already exists."),
                ));
            }
            self.add_label(&mut def, label, None)?;
        }
        let (schema, version) = (name.schema.clone(), self.version);
        let def = TypeDef::new(schema, owner, version, TypeKind::Enum(def));
        Ok(Some(SchemaOp::PutType(def.into())))
    }

    pub(super) fn create_domain(
        &mut self,
        request: &CreateDomainRequest,
    ) -> SqlResult<Option<SchemaOp>> {
        let CreateDomainRequest { name, owner, ty, typmod, nullable, default, checks, base } =
            request;
        self.check_owner(*owner)?;
        self.check_type_usage(*ty)?;
        self.check_new_type(&name.schema, &name.name)?;
        let (oid, array_oid) = (self.allocate_oid(), self.allocate_oid());
        let mut existing: Vec<CheckDef> = Vec::with_capacity(checks.len());
        for check in checks {
            self.add_domain_check(&name.name, &mut existing, check)?;
        }
        let mut def = DomainDef {
            oid,
            array_oid,
            name: name.name.clone(),
            ty: self.current_type(*ty)?,
            typmod: *typmod,
            nullable: *nullable,
            default: default.clone(),
            checks: existing,
            is_array: false,
            base: None,
        };
        if let Some(base) = base {
            let base = self.catalog.types.domain(*base).ok_or_else(SqlError::table_changed)?;
            let mut value = ColumnDef::plain("value", base.ty, base.typmod);
            value.domain = Some(base.clone());
            // The owner needs the same privilege as for a column of the base domain.
            self.refresh_column_type(&mut value)?;
            def.attach_base(&base);
        }
        let (schema, owner, version) = (name.schema.clone(), *owner, self.version);
        let def = TypeDef::new(schema, owner, version, TypeKind::Domain(def.into()));
        Ok(Some(SchemaOp::PutType(def.into())))
    }

    pub(super) fn create_composite(
        &mut self,
        name: &ObjectName,
        fields: &[Attribute],
    ) -> SqlResult<Option<SchemaOp>> {
        self.check_new_type(&name.schema, &name.name)?;
        let (oid, array_oid, relation_oid) =
            (self.allocate_oid(), self.allocate_oid(), self.allocate_oid());
        let (name, empty) = (name.clone(), CompositeDef::anonymous(Vec::new()));
        let def = CompositeDef { oid, array_oid, relation_oid, name: name.name, ..empty };
        let (schema, owner, version) = (name.schema, self.requester, self.version);
        let mut def = TypeDef::new(schema, owner, version, TypeKind::Composite(def));
        let additions = Vec::from_iter(fields.iter().cloned().map(AttributeChange::Add));
        self.alter_attributes(&mut def, &additions)?;
        Ok(Some(SchemaOp::PutType(def.into())))
    }

    pub(super) fn create_range(
        &mut self,
        name: &ObjectName,
        subtype: SqlType,
    ) -> SqlResult<Option<SchemaOp>> {
        self.check_new_type(&name.schema, &name.name)?;
        let Some(position) = SUBTYPES.iter().position(|ty| *ty == subtype) else {
            let feature = format!("a range type over {}", subtype.sql_name());
            return Err(SqlError::unsupported(feature));
        };
        let (oid, array_oid) = (self.allocate_oid(), self.allocate_oid());
        let def = RangeDef { oid, array_oid, name: name.name.clone(), subtype: position as u8 };
        let def =
            TypeDef::new(name.schema.clone(), self.requester, self.version, TypeKind::Range(def));
        Ok(Some(SchemaOp::PutType(def.into())))
    }

    /// Inserts the label `name` into an enum at `index`, or at the end for `None`. Labels are
    /// ordered by fixed sort keys, so this fails with 0A000 if no unused key is left between the
    /// two neighboring labels.
    fn add_label(&mut self, def: &mut EnumDef, name: &str, index: Option<usize>) -> SqlResult<()> {
        let index = index.unwrap_or(def.labels.len());
        let Some(sort_key) = def.position_for_insert(index) else {
            return Err(SqlError::unsupported(
                "adding another enum value between these two values",
            ));
        };
        let oid = self.allocate_oid();
        def.labels.insert(index, EnumLabel { oid, position: sort_key, name: name.into() });
        Ok(())
    }

    /// Resolves the creation of a type in `schema` with `create`, after checking the user's rights
    /// in that schema. A temporary schema is created along with its first object.
    pub(super) fn create_type_in(
        &mut self,
        schema: &str,
        create: impl FnOnce(&mut Self) -> SqlResult<Option<SchemaOp>>,
    ) -> SqlResult<Option<SchemaOp>> {
        match self.prepare_schema(schema)? {
            None => create(self),
            Some(namespace) => {
                let ops = [SchemaOp::PutNamespace(namespace)].into_iter().chain(create(self)?);
                Ok(SchemaOp::batch(ops.collect()))
            }
        }
    }

    /// Validates the name of a new type. Fails with 42710 if a type or a relation has that name,
    /// because every relation also defines a type.
    pub(super) fn check_new_type(&self, schema: &str, name: &str) -> SqlResult<()> {
        check_name(name)?;
        let is_taken = self.catalog.types.get(schema, name).is_some()
            || self.catalog.tables.by_name(schema, name).is_some();
        if !is_taken {
            return Ok(());
        }
        let message = format!("type \"{name}\" already exists");
        Err(SqlError::new(SqlState::DuplicateObject, message))
    }

    /// Updates a column to the current definition of its type and domain, because the request may
    /// carry an older one. Fails with 42704 if the type has been dropped, and with 42501 if the
    /// user may not use it.
    pub(super) fn refresh_column_type(&self, column: &mut ColumnDef) -> SqlResult<()> {
        self.check_type_oid(column.domain.as_ref().map_or(column.ty.info().oid, |def| def.oid))?;
        column.ty = self.current_type(column.ty)?;
        if let Some(requested) = &column.domain {
            let def = self.current_def(requested.oid, &requested.name)?;
            column.domain = def.domain_as(requested.type_oid());
        }
        Ok(())
    }

    fn current_def(&self, oid: u32, name: &str) -> SqlResult<&TypeDef> {
        self.catalog.types.by_oid(oid).map(|def| &**def).ok_or_else(|| {
            let message = format!("type \"{name}\" does not exist");
            SqlError::new(SqlState::UndefinedObject, message)
        })
    }

    /// Returns `ty` with the current definition of its enum, composite type or collation.
    pub(super) fn current_type(&self, ty: SqlType) -> SqlResult<SqlType> {
        let Some(oid) = ty.definition_oid().filter(|oid| *oid >= TableId::FIRST_USER.0) else {
            return Ok(ty);
        };
        let current = match self.catalog.tables.get(TableId(oid)) {
            // The end of the table's session could not drop it.
            Some(table) if table.schema.starts_with("pg_temp") => {
                return Err(SqlError::unsupported("storing the row type of a temporary table"));
            }
            Some(table) => {
                table.row_type_def().check_size()?;
                SqlType::Composite(table.row_type())
            }
            None => self.current_def(oid, &ty.element().unwrap_or(ty).name())?.ty(),
        };
        Ok(with_definition(ty, current))
    }

    /// Looks up a type and checks that the user owns it.
    fn owned_type(&self, name: &ObjectName) -> SqlResult<&Arc<TypeDef>> {
        let Some(def) = self.catalog.types.get(&name.schema, &name.name) else {
            let message = format!("type \"{}\" does not exist", name.name);
            return Err(SqlError::new(SqlState::UndefinedObject, message));
        };
        self.catalog.check(self.requester, Access::OwnType(def))?;
        Ok(def)
    }

    pub(super) fn alter_type(
        &mut self,
        name: &ObjectName,
        alteration: &TypeAlteration,
    ) -> SqlResult<Option<SchemaOp>> {
        let mut def = TypeDef { version: self.version, ..TypeDef::clone(self.owned_type(name)?) };
        match alteration {
            TypeAlteration::AddValue { label, if_not_exists, next_to } => {
                if !self.add_value(&mut def, label, *if_not_exists, next_to.as_ref())? {
                    return Ok(None);
                }
            }
            TypeAlteration::Domain(alteration) => return self.alter_domain(def, alteration),
            TypeAlteration::Attributes(changes) => self.alter_attributes(&mut def, changes)?,
            TypeAlteration::RenameValue { from, to } => rename_value(&mut def, from, to)?,
            TypeAlteration::RenameTo(to) => {
                self.check_new_type(&def.schema, to)?;
                def.rename(to);
            }
            TypeAlteration::OwnerTo(owner) => {
                if def.owner != *owner {
                    self.check_new_owner(*owner, &def.schema)?;
                }
                def.owner = *owner;
            }
            TypeAlteration::SetSchema(to) => {
                self.check_may_move(&def.schema, to)?;
                if def.schema != *to {
                    self.check_new_type(to, def.name())?;
                }
                to.clone_into(&mut def.schema);
            }
        }
        let mut ops: Vec<SchemaOp> = Vec::new();
        for table in self.catalog.tables.referrers([def.oid()]) {
            ops.extend(
                with_altered_type(table, &def).map(|table| SchemaOp::AlterTable(table.into())),
            );
        }
        ops.insert(0, SchemaOp::PutType(def.into()));
        Ok(SchemaOp::batch(ops))
    }

    /// Implements `ALTER TYPE … ADD VALUE` by adding `label` to the enum `def`. `next_to` places it
    /// before (`true`) or after (`false`) an existing label, and `None` places it last. Returns
    /// whether the label was added, which is `false` if it exists and `if_not_exists` is set.
    fn add_value(
        &mut self,
        def: &mut TypeDef,
        label: &str,
        if_not_exists: bool,
        next_to: Option<&(bool, String)>,
    ) -> SqlResult<bool> {
        check_label(label)?;
        let TypeKind::Enum(def) = &mut def.kind else { return Err(not_an_enum(def)) };
        let position = |name: &str| def.labels.iter().position(|existing| &*existing.name == name);
        if position(label).is_some() {
            let message = format!("enum label \"{label}\" already exists");
            if !if_not_exists {
                return Err(SqlError::new(SqlState::DuplicateObject, message));
            }
            self.skip(SqlState::DuplicateObject, message);
            return Ok(false);
        }
        let index = match next_to {
            None => None,
            Some((is_before, neighbor)) => {
                let index = position(neighbor).ok_or_else(|| undefined_label(neighbor))?;
                Some(if *is_before { index } else { index + 1 })
            }
        };
        self.add_label(def, label, index)?;
        Ok(true)
    }
}

fn rename_value(def: &mut TypeDef, from: &str, to: &str) -> SqlResult<()> {
    check_label(to)?;
    let TypeKind::Enum(def) = &mut def.kind else { return Err(not_an_enum(def)) };
    let position = |name: &str| def.labels.iter().position(|label| &*label.name == name);
    let index = position(from).ok_or_else(|| undefined_label(from))?;
    if position(to).is_some() {
        let message = format!("enum label \"{to}\" already exists");
        return Err(SqlError::new(SqlState::DuplicateObject, message));
    }
    def.labels[index].name = to.into();
    Ok(())
}

fn not_an_enum(def: &TypeDef) -> SqlError {
    SqlError::new(SqlState::WrongObjectType, format!("{} is not an enum", def.name()))
}

fn undefined_label(label: &str) -> SqlError {
    let message = format!("\"{label}\" is not an existing enum label");
    SqlError::new(SqlState::InvalidParameterValue, message)
}

/// Fails with 42602 if an enum label exceeds 63 bytes. PostgreSQL has this limit because it stores
/// labels as names.
fn check_label(label: &str) -> SqlResult<()> {
    if label.len() <= basalt_base::limits::NAME_BYTES_MAX {
        return Ok(());
    }
    let message = format!("invalid enum label \"{label}\"");
    Err(SqlError::new(SqlState::InvalidName, message)
        .with_detail("Labels must be 63 bytes or less."))
}

/// Returns whether a column's type is `def` or contains it.
pub(super) fn uses_type(column: &ColumnDef, def: &TypeDef) -> bool {
    match def.domain() {
        Some(domain) => column.domain.as_ref().is_some_and(|existing| existing.oid == domain.oid),
        None => column.ty.contains(&|ty| ty.definition_oid() == Some(def.oid())),
    }
}

/// Returns a table's definition with the domains of its columns updated for the altered
/// type `def`, or `None` if no column uses the type.
pub(super) fn with_altered_type(table: &TableDef, def: &TypeDef) -> Option<TableDef> {
    if !table.columns.iter().any(|column| uses_type(column, def)) {
        return None;
    }
    let mut table = TableDef { version: def.version, ..table.clone() };
    for column in table.columns.iter_mut().filter(|column| uses_type(column, def)) {
        if def.domain().is_some() {
            column.domain = column.domain.take().and_then(|old| def.domain_as(old.type_oid()));
        }
    }
    Some(table)
}
