//! `ALTER TYPE` on the attributes of a composite type.

use std::collections::BTreeSet;
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState, wire_enum, wire_struct};
use basalt_types::SqlType;
use basalt_types::composite::{CompositeDef, CompositeField};
use basalt_types::schema::ColumnDef;
use basalt_types::user_type::{DomainDef, TypeDef, TypeKind};

use super::resolve::{check_column, check_column_count};
use super::{Resolver, check_name};

/// An attribute as it is declared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attribute {
    /// The name and the type, which is the base type of `domain` if there is one.
    pub field: CompositeField,
    pub domain: Option<Arc<DomainDef>>,
}

wire_struct!(Attribute { field, domain });

/// A change of one attribute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AttributeChange {
    Add(Attribute),
    Drop { name: String, if_exists: bool },
    SetType(Attribute),
    Rename { from: String, to: String },
}

wire_enum!(AttributeChange {
    0 = Add(field),
    1 = Drop { name, if_exists },
    2 = SetType(field),
    3 = Rename { from, to },
});

impl Resolver<'_> {
    pub(super) fn alter_attributes(
        &mut self,
        def: &mut TypeDef,
        changes: &[AttributeChange],
    ) -> SqlResult<()> {
        let TypeDef { kind: TypeKind::Composite(def), field_domains, .. } = def else {
            let message = format!("relation \"{}\" does not exist", def.name());
            return Err(SqlError::new(SqlState::UndefinedTable, message));
        };
        // As in `ALTER TABLE`, drops come first.
        let is_drop = |change: &&AttributeChange| matches!(change, AttributeChange::Drop { .. });
        for change in changes.iter().filter(is_drop).chain(changes.iter().filter(|c| !is_drop(c))) {
            match change {
                AttributeChange::Add(new) => {
                    self.add_attribute(def, new)?;
                    field_domains.extend(
                        new.domain.iter().map(|domain| (def.last_field_id, domain.type_oid())),
                    );
                }
                AttributeChange::Drop { name, if_exists } => match position(def, name) {
                    Ok(at) => {
                        Arc::make_mut(&mut def.fields).remove(at);
                        field_domains.remove(&Arc::make_mut(&mut def.field_ids).remove(at));
                    }
                    Err(error) if *if_exists => self.skip(SqlState::UndefinedColumn, error.message),
                    Err(error) => return Err(error),
                },
                AttributeChange::SetType(new) => {
                    let at = position(def, &new.field.name)?;
                    Arc::make_mut(&mut def.fields)[at] = self.checked_attribute(new)?;
                    field_domains.remove(&def.field_ids[at]);
                    if let Some(domain) = &new.domain {
                        self.check_not_stored(&def.name, &BTreeSet::from([def.oid]))?;
                        field_domains.insert(def.field_ids[at], domain.type_oid());
                    }
                }
                AttributeChange::Rename { from, to } => {
                    let at = position(def, from).map_err(|error| {
                        SqlError::new(error.state, format!("column \"{from}\" does not exist"))
                    })?;
                    check_new_attribute(def, to)?;
                    Arc::make_mut(&mut def.fields)[at].name.clone_from(to);
                }
            }
        }
        def.check_size()
    }

    fn add_attribute(&self, def: &mut CompositeDef, new: &Attribute) -> SqlResult<()> {
        check_new_attribute(def, &new.field.name)?;
        check_column_count(def.fields.len() + 1)?;
        Arc::make_mut(&mut def.fields).push(self.checked_attribute(new)?);
        def.last_field_id += 1;
        Arc::make_mut(&mut def.field_ids).push(def.last_field_id);
        Ok(())
    }

    fn checked_attribute(
        &self,
        Attribute { field, domain }: &Attribute,
    ) -> SqlResult<CompositeField> {
        let mut column = ColumnDef::plain(&field.name, field.ty, field.typmod);
        column.domain.clone_from(domain);
        check_column(&column)?;
        self.refresh_column_type(&mut column)?;
        Ok(CompositeField { ty: column.ty, ..field.clone() })
    }

    /// Refuses (0A000) to alter the type `name` if a table stores, at any depth, values of a
    /// composite type whose OID is in `row_types`. As in PostgreSQL, they are not checked again.
    pub(super) fn check_not_stored(&self, name: &str, row_types: &BTreeSet<u32>) -> SqlResult<()> {
        let is_wanted =
            |ty: SqlType| ty.definition_oid().is_some_and(|oid| row_types.contains(&oid));
        let users = self.catalog.tables.referrers(row_types.iter().copied());
        for table in users.filter(|table| table.has_rows()) {
            let mut columns = table.columns.iter().filter(|column| !column.hidden);
            if let Some(column) = columns.find(|column| column.ty.contains(&is_wanted)) {
                let user = format!("column \"{}.{}\"", table.name, column.name);
                let message = format!("cannot alter type \"{name}\" because {user} uses it");
                return Err(SqlError::new(SqlState::FeatureNotSupported, message));
            }
        }
        Ok(())
    }
}

fn position(def: &CompositeDef, name: &str) -> SqlResult<usize> {
    def.fields.iter().position(|field| field.name == name).ok_or_else(|| {
        let message = format!("column \"{name}\" of relation \"{}\" does not exist", def.name);
        SqlError::new(SqlState::UndefinedColumn, message)
    })
}

fn check_new_attribute(def: &CompositeDef, name: &str) -> SqlResult<()> {
    if def.fields.iter().all(|field| field.name != name) {
        return check_name(name);
    }
    let message = format!("column \"{name}\" of relation \"{}\" already exists", def.name);
    Err(SqlError::new(SqlState::DuplicateColumn, message))
}
