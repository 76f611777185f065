//! `ALTER DOMAIN`: defaults and constraints.
//!
//! When a domain becomes stricter, the rows of every table that uses it are checked.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use basalt_base::{ConstraintId, SqlError, SqlResult, SqlState, TableId};
use basalt_types::schema::{CheckDef, TableDef};
use basalt_types::user_type::{DomainDef, TypeDef, TypeKind};

use super::relation_names::choose_name;
use super::table_builder::check_rows;
use super::user_types::with_altered_type;
use super::{CheckRequest, DomainAlteration, Resolver, SchemaOp, check_name};
use crate::catalog::Catalog;

impl Catalog {
    /// Returns the domain of the field `id` of the composite type or row type `type_oid`.
    pub fn field_domain(&self, type_oid: u32, id: u32) -> Option<Arc<DomainDef>> {
        match self.by_id(TableId(type_oid)) {
            Some(table) => table.columns[table.position_of_attnum(id as i32)?].domain.clone(),
            None => self.types.domain(*self.types.by_oid(type_oid)?.field_domains.get(&id)?),
        }
    }

    /// Returns the OIDs of the composite types and relations that have a field of the domain `oid`,
    /// or of an array of it.
    fn row_types_with_domain(&self, oid: u32) -> BTreeSet<u32> {
        let relations = self.tables.referrers([oid]).filter(|table| {
            let visible = table.columns.iter().filter(|column| !column.hidden);
            visible.filter_map(|column| column.domain.as_ref()).any(|domain| domain.oid == oid)
        });
        let composites = self.types.iter().filter(|def| {
            let mut domains = def.field_domains.values().filter_map(|id| self.types.domain(*id));
            domains.any(|domain| domain.oid == oid)
        });
        relations.map(|table| table.id.0).chain(composites.map(|def| def.oid())).collect()
    }
}

impl Resolver<'_> {
    pub(super) fn alter_domain(
        &mut self,
        mut def: TypeDef,
        alteration: &DomainAlteration,
    ) -> SqlResult<Option<SchemaOp>> {
        let TypeKind::Domain(domain) = &mut def.kind else {
            let message = format!("{} is not a domain", def.name());
            return Err(SqlError::new(SqlState::WrongObjectType, message));
        };
        let domain = Arc::make_mut(domain);
        let base = domain.detach_base().and_then(|oid| self.catalog.types.domain(oid));
        let is_stricter = self.change_domain(domain, alteration)?;
        if let Some(base) = base {
            domain.attach_base(&base);
        }
        let defs = self.with_derived_domains(def);
        let mut tables: BTreeMap<TableId, TableDef> = BTreeMap::new();
        for def in &defs {
            if is_stricter {
                self.check_not_stored(def.name(), &self.catalog.row_types_with_domain(def.oid()))?;
            }
            for table in self.catalog.tables.referrers([def.oid()]) {
                let altered = with_altered_type(tables.get(&table.id).unwrap_or(&**table), def);
                tables.extend(altered.map(|table| (table.id, table)));
            }
        }
        let alter = |table: TableDef| match is_stricter && table.has_rows() {
            true => check_rows(table.into()),
            false => SchemaOp::AlterTable(table.into()),
        };
        let types = defs.into_iter().map(|def| SchemaOp::PutType(def.into()));
        Ok(SchemaOp::batch(types.chain(tables.into_values().map(alter)).collect()))
    }

    /// Returns the altered domain `def`, followed by the domains that are declared over it at any
    /// depth, with its new constraints.
    fn with_derived_domains(&self, def: TypeDef) -> Vec<TypeDef> {
        let (mut defs, mut next) = (vec![def], 0);
        while let Some(base) = defs.get(next).and_then(|def| def.domain_as(def.oid())) {
            for def in self.catalog.types.iter() {
                let link = def.domain().and_then(|domain| domain.base);
                if link.is_some_and(|link| link.oid == base.oid) {
                    let mut def = TypeDef { version: self.version, ..TypeDef::clone(def) };
                    if let TypeKind::Domain(domain) = &mut def.kind {
                        Arc::make_mut(domain).attach_base(&base);
                    }
                    defs.push(def);
                }
            }
            next += 1;
        }
        defs
    }

    /// Applies an `ALTER DOMAIN` action. Returns whether the domain became stricter, so that
    /// existing values must be validated.
    fn change_domain(
        &mut self,
        domain: &mut DomainDef,
        alteration: &DomainAlteration,
    ) -> SqlResult<bool> {
        match alteration {
            DomainAlteration::SetDefault(default) => domain.default.clone_from(default),
            DomainAlteration::SetNullable(nullable) => {
                return Ok(std::mem::replace(&mut domain.nullable, *nullable) && !nullable);
            }
            DomainAlteration::AddCheck(check) => {
                self.add_domain_check(&domain.name, &mut domain.checks, check)?;
                return Ok(true);
            }
            DomainAlteration::DropConstraint { name, if_exists } => {
                let message =
                    format!("constraint \"{name}\" of domain \"{}\" does not exist", domain.name);
                match domain.checks.iter().position(|check| check.name == *name) {
                    Some(index) => drop(domain.checks.remove(index)),
                    None if *if_exists => self.skip(SqlState::SuccessfulCompletion, message),
                    None => return Err(SqlError::new(SqlState::UndefinedObject, message)),
                }
            }
            DomainAlteration::RenameConstraint { from, to } => rename_check(domain, from, to)?,
        }
        Ok(false)
    }

    /// Adds a `CHECK` constraint to `checks`, the constraints of the domain named `domain`, keeping
    /// them sorted by name. Fails with 42710 if the requested name is taken.
    pub(super) fn add_domain_check(
        &mut self,
        domain: &str,
        checks: &mut Vec<CheckDef>,
        CheckRequest { name, condition, calls }: &CheckRequest,
    ) -> SqlResult<()> {
        let is_free = |name: &str| checks.iter().all(|check| check.name != name);
        let name = match name {
            Some(name) if !is_free(name) => {
                let message =
                    format!("constraint \"{name}\" for domain \"{domain}\" already exists");
                return Err(SqlError::new(SqlState::DuplicateObject, message));
            }
            Some(name) => name.clone(),
            None => choose_name(domain, "", "check", is_free),
        };
        let (id, condition, calls) =
            (ConstraintId(self.allocate_oid()), condition.clone(), calls.clone());
        checks.push(CheckDef { id, name, condition, calls, is_validated: true });
        checks.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(())
    }
}

fn rename_check(domain: &mut DomainDef, from: &str, to: &str) -> SqlResult<()> {
    check_name(to)?;
    let position = |name: &str| domain.checks.iter().position(|check| check.name == name);
    let Some(index) = position(from) else {
        let message = format!("constraint \"{from}\" for domain {} does not exist", domain.name);
        return Err(SqlError::new(SqlState::UndefinedObject, message));
    };
    if position(to).is_some() {
        let message = format!("constraint \"{to}\" for domain {} already exists", domain.name);
        return Err(SqlError::new(SqlState::DuplicateObject, message));
    }
    to.clone_into(&mut domain.checks[index].name);
    domain.checks.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(())
}
