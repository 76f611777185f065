//! `CREATE`, `ALTER` and `DROP COLLATION`.

use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState, wire_enum};
use basalt_types::collation::CollationDef;
use basalt_types::user_type::{TypeDef, TypeKind};

use super::{Resolver, SchemaOp, TypeAlteration, check_name};
use crate::catalog::Access;

/// A statement on user-defined collations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CollationRequest {
    /// The definition has no OID yet.
    Create {
        schema: String,
        def: CollationDef,
        if_not_exists: bool,
    },
    /// `alteration` sets the name, owner or schema.
    Alter {
        oid: u32,
        alteration: TypeAlteration,
    },
    Drop {
        oids: Vec<u32>,
        cascade: bool,
    },
}

wire_enum!(CollationRequest {
    0 = Create { schema, def, if_not_exists },
    1 = Alter { oid, alteration },
    2 = Drop { oids, cascade },
});

impl<'a> Resolver<'a> {
    pub(super) fn change_collation(
        &mut self,
        request: &CollationRequest,
    ) -> SqlResult<Option<SchemaOp>> {
        let def = match request {
            CollationRequest::Create { schema, def, if_not_exists } => {
                self.check_create_in(schema)?;
                check_name(&def.name)?;
                if self.catalog.types.collation(schema, &def.name).is_some() {
                    let message = format!("collation \"{}\" already exists", def.name);
                    if !if_not_exists {
                        return Err(SqlError::new(SqlState::DuplicateObject, message));
                    }
                    self.skip(SqlState::DuplicateObject, message);
                    return Ok(None);
                }
                let kind =
                    TypeKind::Collation(CollationDef { oid: self.allocate_oid(), ..def.clone() });
                TypeDef::new(schema.clone(), self.requester, self.version, kind)
            }
            CollationRequest::Alter { oid, alteration } => {
                self.altered_collation(*oid, alteration)?
            }
            CollationRequest::Drop { oids, cascade } => {
                let dropped =
                    oids.iter().map(|oid| self.collation(*oid)).collect::<SqlResult<_>>()?;
                return self.drop_definitions(dropped, *cascade).map(SchemaOp::batch);
            }
        };
        Ok(Some(SchemaOp::PutType(def.into())))
    }

    fn collation(&self, oid: u32) -> SqlResult<&'a Arc<TypeDef>> {
        self.catalog.types.by_oid(oid).filter(|def| def.collation().is_some()).ok_or_else(|| {
            let message = format!("collation with OID {oid} does not exist");
            SqlError::new(SqlState::UndefinedObject, message)
        })
    }

    fn altered_collation(&mut self, oid: u32, alteration: &TypeAlteration) -> SqlResult<TypeDef> {
        let old = self.collation(oid)?;
        self.catalog.check(self.requester, Access::OwnType(old))?;
        let mut def = TypeDef { version: self.version, ..TypeDef::clone(old) };
        match alteration {
            TypeAlteration::RenameTo(to) => {
                check_name(to)?;
                def.rename(to);
            }
            TypeAlteration::OwnerTo(owner) if *owner == def.owner => {}
            TypeAlteration::OwnerTo(owner) => {
                self.check_new_owner(*owner, &def.schema)?;
                def.owner = *owner;
            }
            TypeAlteration::SetSchema(to) => {
                self.check_may_move(&def.schema, to)?;
                def.schema.clone_from(to);
            }
            _ => return Err(SqlError::internal("invalid alteration of a collation")),
        }
        let (schema, name) = (&def.schema, def.name());
        if self.catalog.types.collation(schema, name).is_some_and(|other| other.oid() != oid) {
            let message = format!("collation \"{name}\" already exists in schema \"{schema}\"");
            return Err(SqlError::new(SqlState::DuplicateObject, message));
        }
        Ok(def)
    }
}
