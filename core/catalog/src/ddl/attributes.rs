//! `ALTER TYPE` on the attributes of a composite type.

use basalt_base::{SqlError, SqlResult, SqlState, wire_enum};
use basalt_types::composite::{CompositeDef, CompositeField};
use basalt_types::schema::ColumnDef;
use basalt_types::user_type::{TypeDef, TypeKind};

use super::resolve::{check_column, check_column_count};
use super::{Resolver, check_name};

/// A change of one attribute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AttributeChange {
    Add(CompositeField),
    Drop { name: String, if_exists: bool },
    SetType(CompositeField),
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
        let TypeKind::Composite(def) = &mut def.kind else {
            let message = format!("relation \"{}\" does not exist", def.name());
            return Err(SqlError::new(SqlState::UndefinedTable, message));
        };
        // As in `ALTER TABLE`, drops come first.
        let is_drop = |change: &&AttributeChange| matches!(change, AttributeChange::Drop { .. });
        for change in changes.iter().filter(is_drop).chain(changes.iter().filter(|c| !is_drop(c))) {
            match change {
                AttributeChange::Add(field) => self.add_attribute(def, field)?,
                AttributeChange::Drop { name, if_exists } => match position(def, name) {
                    Ok(at) => {
                        def.fields.remove(at);
                        def.field_ids.remove(at);
                    }
                    Err(error) if *if_exists => self.skip(SqlState::UndefinedColumn, error.message),
                    Err(error) => return Err(error),
                },
                AttributeChange::SetType(field) => {
                    let at = position(def, &field.name)?;
                    def.fields[at] = self.checked_attribute(field)?;
                }
                AttributeChange::Rename { from, to } => {
                    let at = position(def, from).map_err(|error| {
                        SqlError::new(error.state, format!("column \"{from}\" does not exist"))
                    })?;
                    check_new_attribute(def, to)?;
                    def.fields[at].name.clone_from(to);
                }
            }
        }
        def.check_size()
    }

    pub(super) fn add_attribute(
        &self,
        def: &mut CompositeDef,
        field: &CompositeField,
    ) -> SqlResult<()> {
        check_new_attribute(def, &field.name)?;
        check_column_count(def.fields.len() + 1)?;
        def.fields.push(self.checked_attribute(field)?);
        def.last_field_id += 1;
        def.field_ids.push(def.last_field_id);
        Ok(())
    }

    fn checked_attribute(&self, field: &CompositeField) -> SqlResult<CompositeField> {
        let mut column = ColumnDef::plain(&field.name, field.ty, field.typmod);
        check_column(&column)?;
        self.refresh_column_type(&mut column)?;
        Ok(CompositeField { ty: column.ty, ..field.clone() })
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
