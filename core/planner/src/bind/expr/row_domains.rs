//! The domains of the fields of rows.
//!
//! A composite type knows only the base types of its fields. Wherever a statement builds such a
//! value from other values, the binder therefore adds the checks of the fields' domains.

use std::sync::Arc;

use basalt_ast::TableAlias;
use basalt_base::{SqlResult, TableId};
use basalt_expr::{CaseArm, Expr};
use basalt_types::SqlType;
use basalt_types::user_type::DomainDef;

use super::sql_function::check_depth;
use crate::bind::Binder;

/// The names of the fields that have a domain, each with that domain.
type FieldDomains = Vec<(String, Arc<DomainDef>)>;

impl Binder<'_> {
    /// Wraps `row` in an expression that fails unless its fields satisfy their domains. Returns any
    /// other value as it is.
    ///
    /// # Errors
    /// `0A000` if such a field is volatile, because it would be evaluated more than once.
    pub(in crate::bind) fn with_field_checks(&mut self, row: Expr) -> SqlResult<Expr> {
        let Some(when) = self.field_check(&row, None)? else { return Ok(row) };
        let (ty, arms) = (row.ty(), vec![CaseArm { when, then: row.clone() }]);
        check_depth(Expr::Case { operand: None, arms, otherwise: Some(Box::new(row)), ty })
    }

    /// Returns a condition that is true if `row` is NULL or its fields satisfy their domains, and
    /// that otherwise fails. The column definitions of `alias` give the domains of an anonymous
    /// row. Returns `None` if there is nothing to check.
    pub(in crate::bind) fn field_check(
        &mut self,
        row: &Expr,
        alias: Option<&TableAlias>,
    ) -> SqlResult<Option<Expr>> {
        if row.as_constant().is_some_and(|value| value.is_null()) {
            return Ok(None);
        }
        let mut conditions = Vec::new();
        if let Some(element) = row.ty().element()
            && self.has_field_domains(element)?
        {
            self.check_repeatable(row)?;
            let condition = self.field_check(&Expr::column(0, element), None)?;
            return Ok(condition.map(|condition| Expr::every_element(row.clone(), condition)));
        }
        if let SqlType::Composite(ty) = row.ty() {
            for field in ty.shape().fields.iter() {
                if self.has_field_domains(field.ty)? {
                    let nested = self.exprs.field(row, &field.name)?;
                    self.charge_inlined_nodes(row.node_count())?;
                    conditions.extend(self.field_check(&nested, None)?);
                }
            }
        }
        for (name, domain) in self.field_domains(row.ty(), alias)? {
            if !domain.has_constraints() {
                continue;
            }
            let field = self.exprs.field(row, &name)?;
            self.charge_inlined_nodes(row.node_count())?;
            conditions.extend(self.domain_conditions(&field, &domain)?);
        }
        if conditions.is_empty() {
            return Ok(None);
        }
        let when = Expr::IsNull { input: Box::new(row.clone()), negated: false };
        let arms = vec![CaseArm { when, then: Expr::bool(true) }];
        let otherwise = Some(Box::new(Expr::and(conditions)));
        Ok(Some(Expr::Case { operand: None, arms, otherwise, ty: SqlType::Bool }))
    }

    /// Checks the fields of those `operands` that may have taken their row type from the others, as
    /// the literal does in `coalesce(address, '(a,b)')`.
    pub(in crate::bind) fn check_converted_rows(
        &mut self,
        operands: Vec<&mut Expr>,
    ) -> SqlResult<()> {
        use Expr::{Array, Cast, Constant, Param, Row};
        for operand in operands {
            if matches!(
                operand,
                Array { .. } | Cast { .. } | Constant { .. } | Param { .. } | Row { .. }
            ) && operand.ty().has_rows()
            {
                *operand = self.with_field_checks(std::mem::replace(operand, Expr::bool(true)))?;
            }
        }
        Ok(())
    }

    /// Returns whether a value of `ty` has, at any depth, a field whose domain has constraints.
    pub(in crate::bind) fn has_field_domains(&mut self, ty: SqlType) -> SqlResult<bool> {
        let (mut pending, mut seen) = (vec![ty], Vec::new());
        while let Some(ty) = pending.pop() {
            let ty = ty.element().unwrap_or(ty);
            let SqlType::Composite(row) = ty else { continue };
            if seen.contains(&ty) {
                continue;
            }
            if self.field_domains(ty, None)?.iter().any(|(_, domain)| domain.has_constraints()) {
                return Ok(true);
            }
            seen.push(ty);
            pending.extend(row.shape().fields.iter().map(|field| field.ty));
        }
        Ok(false)
    }

    /// Returns the type OID of the domain of the field `id` of the type `row`, if it has one.
    pub(in crate::bind) fn selected_domain(&mut self, row: SqlType, id: u32) -> Option<u32> {
        let SqlType::Composite(ty) = row else { return None };
        let name = &ty.shape().fields[ty.shape().position(id)?].name;
        let domains = self.field_domains(row, None).ok()?;
        let (_, domain) = domains.iter().find(|(field, _)| field == name)?;
        // The fields of a NULL row have not been checked.
        self.has_unchecked_domain = true;
        Some(domain.type_oid())
    }

    fn field_domains(
        &mut self,
        ty: SqlType,
        alias: Option<&TableAlias>,
    ) -> SqlResult<FieldDomains> {
        let (SqlType::Composite(row), mut domains) = (ty, Vec::new()) else {
            return Ok(Vec::new());
        };
        if row.is_anonymous() {
            for column in alias.iter().flat_map(|alias| &alias.columns) {
                let Some(ty) = &column.data_type else { continue };
                domains.extend(
                    self.resolve_type(ty)?.domain.map(|of| (column.name.value.clone(), of)),
                );
            }
        } else if let Some(table) = self.context.catalog.table(TableId(row.oid())) {
            self.access.relations.definitions.push(table.version);
            let columns = table.columns.iter().filter(|column| !column.hidden);
            domains.extend(columns.filter_map(|of| Some((of.name.clone(), of.domain.clone()?))));
        } else if let Some(def) = self.context.catalog.user_type_by_oid(row.oid()) {
            self.access.relations.definitions.push(def.version);
            for (field, id) in row.shape().fields.iter().zip(row.shape().field_ids.iter()) {
                let Some(oid) = def.field_domains.get(id) else { continue };
                let Some(domain) = self.context.catalog.user_type_by_oid(*oid) else { continue };
                self.access.relations.definitions.push(domain.version);
                domains.extend(domain.domain_as(*oid).map(|domain| (field.name.clone(), domain)));
            }
        }
        Ok(domains)
    }
}
