//! Catalog definitions of user-defined types: enums, domains, composite types and ranges. A
//! collation is stored in the same way, because column types embed its definition too.

use std::collections::BTreeMap;
use std::sync::Arc;

use basalt_base::codec::{CodecResult, FormatVersion, Reader, Writer};
use basalt_base::encode::Wire;
use basalt_base::ids::{CatalogVersion, UserId};
use basalt_base::wire_struct;

use super::collation::{Collation, CollationDef};
use super::composite::{CompositeDef, CompositeType};
use super::enum_type::{EnumDef, EnumType};
use super::range_type::{RangeDef, RangeType};
use super::schema::CheckDef;
use crate::interned::TypePins;
use crate::sql_type::SqlType;
use crate::stored_tree::StoredTree;

/// A user-defined type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TypeDef {
    pub schema: String,
    pub owner: UserId,
    /// The catalog version in which the type was last modified.
    pub version: CatalogVersion,
    pub kind: TypeKind,
    /// The [type OID](DomainDef::type_oid) of each attribute that has a domain, by field ID. The
    /// fields of a composite type have only base types.
    pub field_domains: BTreeMap<u32, u32>,
    /// The type itself. See [`TypeDef::with_pinned_type`].
    pub type_pins: TypePins,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TypeKind {
    Enum(EnumDef),
    Domain(Arc<DomainDef>),
    Composite(CompositeDef),
    Collation(CollationDef),
    Range(RangeDef),
}

/// A domain: a base type with optional constraints and a default.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DomainDef {
    pub oid: u32,
    pub array_oid: u32,
    pub name: String,
    pub ty: SqlType,
    pub typmod: i32,
    pub nullable: bool,
    pub default: Option<StoredTree>,
    /// The `CHECK` constraints: those of the [`base`](Self::base) domain, followed by its own
    /// sorted by name. Their conditions refer to `VALUE` as column 0.
    pub checks: Vec<CheckDef>,
    /// Whether this stands for the domain's array type. `ty` is then an array of the base type, and
    /// the constraints apply to each element.
    pub is_array: bool,
    /// The domain over which this one is declared, if any. `ty`, `typmod`, `nullable` and `checks`
    /// include everything that it contributes.
    pub base: Option<BaseDomain>,
}

/// The link from a domain to the domain over which it is declared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BaseDomain {
    pub oid: u32,
    /// The number of constraints that come from the base.
    pub inherited_checks: u32,
    /// Whether the derived domain has no `NOT NULL` constraint of its own.
    pub is_declared_nullable: bool,
}

impl DomainDef {
    /// Returns the constraints that are declared on this domain.
    pub fn own_checks(&self) -> &[CheckDef] {
        let inherited = self.base.map_or(0, |base| base.inherited_checks as usize);
        self.checks.get(inherited..).unwrap_or_default()
    }

    /// Returns whether this domain has no `NOT NULL` constraint of its own.
    pub fn is_declared_nullable(&self) -> bool {
        self.base.map_or(self.nullable, |base| base.is_declared_nullable)
    }

    /// Removes the constraints of the base domain and the link to it. Returns its OID, if any.
    pub fn detach_base(&mut self) -> Option<u32> {
        (self.nullable, self.checks) = (self.is_declared_nullable(), self.own_checks().to_vec());
        self.base.take().map(|base| base.oid)
    }

    /// Declares this domain over `base`, and adds the constraints of that domain to its own.
    pub fn attach_base(&mut self, base: &DomainDef) {
        self.detach_base();
        self.base = Some(BaseDomain {
            oid: base.oid,
            inherited_checks: base.checks.len() as u32,
            is_declared_nullable: self.nullable,
        });
        self.nullable &= base.nullable;
        self.checks.splice(..0, base.checks.iter().cloned());
    }

    /// Returns the OID of the declared type: that of the domain or of its array type.
    pub fn type_oid(&self) -> u32 {
        if self.is_array { self.array_oid } else { self.oid }
    }

    pub fn has_constraints(&self) -> bool {
        !self.nullable || !self.checks.is_empty()
    }
}

impl TypeDef {
    pub fn new(schema: String, owner: UserId, version: CatalogVersion, kind: TypeKind) -> TypeDef {
        let (field_domains, type_pins) = Default::default();
        TypeDef { schema, owner, version, kind, field_domains, type_pins }.with_pinned_type()
    }

    /// Makes the definition [pin](crate::interned) its own OID. A new or decoded one does so
    /// already.
    pub fn with_pinned_type(self) -> TypeDef {
        let mut type_pins = TypePins::default();
        type_pins.pin(self.oid());
        TypeDef { type_pins, ..self }
    }

    /// Returns this domain, or its array type if `type_oid` is that type's OID. Returns `None` for
    /// other kinds of types, and if the base type cannot be an element.
    pub fn domain_as(&self, type_oid: u32) -> Option<Arc<DomainDef>> {
        let domain = self.domain()?;
        if type_oid != domain.array_oid {
            return Some(domain.clone());
        }
        let ty = domain.ty.array().filter(|_| domain.ty.element().is_none())?;
        Some(Arc::new(DomainDef { ty, default: None, is_array: true, ..DomainDef::clone(domain) }))
    }

    pub fn oid(&self) -> u32 {
        match &self.kind {
            TypeKind::Enum(def) => def.oid,
            TypeKind::Range(def) => def.oid,
            TypeKind::Domain(def) => def.oid,
            TypeKind::Composite(def) => def.oid,
            TypeKind::Collation(def) => def.oid,
        }
    }

    /// Returns the OID of the corresponding array type. A collation has none, and returns its own.
    pub fn array_oid(&self) -> u32 {
        match &self.kind {
            TypeKind::Enum(def) => def.array_oid,
            TypeKind::Range(def) => def.array_oid,
            TypeKind::Domain(def) => def.array_oid,
            TypeKind::Composite(def) => def.array_oid,
            TypeKind::Collation(def) => def.oid,
        }
    }

    pub fn name(&self) -> &str {
        match &self.kind {
            TypeKind::Enum(def) => &def.name,
            TypeKind::Range(def) => &def.name,
            TypeKind::Domain(def) => &def.name,
            TypeKind::Composite(def) => &def.name,
            TypeKind::Collation(def) => &def.name,
        }
    }

    pub fn rename(&mut self, to: &str) {
        match &mut self.kind {
            TypeKind::Enum(def) => to.clone_into(&mut def.name),
            TypeKind::Range(def) => to.clone_into(&mut def.name),
            TypeKind::Domain(def) => to.clone_into(&mut Arc::make_mut(def).name),
            TypeKind::Composite(def) => to.clone_into(&mut def.name),
            TypeKind::Collation(def) => to.clone_into(&mut def.name),
        }
    }

    /// Returns the type that represents this type's values. For a domain, this is its base type,
    /// and for a collation it is `text` with that collation.
    pub fn ty(&self) -> SqlType {
        self.kind.ty()
    }

    /// Returns the OID of a composite type's `pg_class` entry, or `None` for other types.
    pub fn relation_oid(&self) -> Option<u32> {
        if let TypeKind::Composite(def) = &self.kind { Some(def.relation_oid) } else { None }
    }

    pub fn collation(&self) -> Option<&CollationDef> {
        if let TypeKind::Collation(def) = &self.kind { Some(def) } else { None }
    }

    /// Returns the noun that messages use for the object: `type` or `collation`.
    pub fn noun(&self) -> &'static str {
        if self.collation().is_some() { "collation" } else { "type" }
    }

    pub fn domain(&self) -> Option<&Arc<DomainDef>> {
        if let TypeKind::Domain(def) = &self.kind { Some(def) } else { None }
    }
}

impl TypeKind {
    /// Implements [`TypeDef::ty`].
    pub fn ty(&self) -> SqlType {
        match self {
            TypeKind::Enum(def) => SqlType::Enum(EnumType::intern(def.clone())),
            TypeKind::Domain(def) => def.ty,
            TypeKind::Range(def) => SqlType::Range(RangeType::intern(def.clone())),
            TypeKind::Composite(def) => SqlType::Composite(CompositeType::intern(def.clone())),
            TypeKind::Collation(def) => {
                SqlType::Text.with_collation(Some(Collation::intern(def.clone())))
            }
        }
    }
}

impl Wire for TypeKind {
    fn write(&self, w: &mut Writer) {
        match self {
            TypeKind::Enum(def) => {
                w.u8(0);
                def.write(w);
            }
            TypeKind::Domain(def) => {
                w.u8(1);
                def.write(w);
            }
            TypeKind::Composite(def) => {
                w.u8(2);
                def.write(w);
            }
            TypeKind::Range(def) => {
                w.require_in_frame(FormatVersion(4));
                w.u8(3);
                def.write(w);
            }
            TypeKind::Collation(def) => {
                w.u8(150);
                def.write(w);
            }
        }
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        Ok(match r.u8()? {
            0 => TypeKind::Enum(Wire::read(r)?),
            1 => TypeKind::Domain(Wire::read(r)?),
            2 => TypeKind::Composite(Wire::read(r)?),
            3 if r.format() >= FormatVersion(4) => TypeKind::Range(RangeDef::read_checked(r)?),
            150 => TypeKind::Collation(Wire::read(r)?),
            tag => return r.unknown_tag(tag),
        })
    }
}

wire_struct!(TypeDef {
    schema,
    owner,
    version,
    kind,
    #[since(2)]
    field_domains
} derive type_pins by with_pinned_type);
wire_struct!(DomainDef {
    oid,
    array_oid,
    name,
    ty,
    typmod,
    nullable,
    default,
    checks,
    #[since(2)]
    is_array,
    #[since(4)]
    base
});
wire_struct!(BaseDomain { oid, inherited_checks, is_declared_nullable });
