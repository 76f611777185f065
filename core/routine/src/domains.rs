//! The domains of a function's arguments and results. Values have only base types, so the routine
//! context checks them as they pass into and out of the function.

use std::borrow::Cow;

use basalt_base::SqlResult;
use basalt_exec::SqlRunner;
use basalt_expr::function::UserBody;
use basalt_types::function_def::{DomainRef, FunctionDef};
use basalt_types::{Datum, Record, SqlType, stored_name, typmod};

use crate::routine_context::RoutineContext;

impl RoutineContext<'_> {
    /// Converts the `arguments` of `def`, which have the `types`, to the domains of its parameters.
    ///
    /// # Errors
    /// `23514` or `23502` if an argument violates its domain.
    pub(crate) fn arguments_in_domains<'v>(
        &mut self,
        def: &FunctionDef,
        types: &[SqlType],
        arguments: &'v [Datum],
    ) -> SqlResult<Cow<'v, [Datum]>> {
        let mut converted = Cow::Borrowed(arguments);
        for (at, parameter) in def.inputs().enumerate() {
            if let Some(domain) = &parameter.domain {
                self.convert_to_domain(domain, types[at], &mut converted.to_mut()[at])?;
            }
        }
        Ok(converted)
    }

    /// Converts the `results` of a call of `def` to their domains, with the same errors.
    pub(crate) fn results_in_domains(
        &mut self,
        def: &FunctionDef,
        body: UserBody,
        results: &mut [Datum],
    ) -> SqlResult<()> {
        // This is the domain of a polymorphic result, whose NULL may stand for the missing row of
        // an outer join.
        if let Some(domain) = body.domain {
            for value in results.iter().filter(|value| !value.is_null()) {
                self.check_domain(domain, body.row, value)?;
            }
        }
        if def.returns.domains.iter().all(Option::is_none) {
            return Ok(());
        }
        for value in results {
            if let Some(domain) = def.returns.value_domain() {
                self.convert_to_domain(domain, body.row, value)?;
            } else if let Datum::Record(row) = value {
                let mut fields = row.fields().to_vec();
                for (at, (field, value)) in row.shape().fields.iter().zip(&mut fields).enumerate() {
                    if let Some(domain) = def.returns.domain(at) {
                        self.convert_to_domain(domain, field.ty, value)?;
                    }
                }
                *row = Record::new(row.ty(), fields);
            }
        }
        Ok(())
    }

    /// Checks the domains of the fields of `rows`, a set of the type `ty`, because `RETURN QUERY`
    /// accepts their base types. A NULL may stand for the missing row of an outer join.
    pub(crate) fn check_field_domains(&mut self, ty: SqlType, rows: &[Datum]) -> SqlResult<()> {
        let SqlType::Composite(row) = ty else { return Ok(()) };
        for id in row.shape().field_ids.iter().filter(|_| !row.is_anonymous()) {
            let domain = self.engine.ring_for(&self.context)?.catalog.field_domain(row.oid(), *id);
            let Some(domain) = domain.filter(|domain| domain.has_constraints()) else { continue };
            for value in rows {
                if let Datum::Record(record) = value
                    && let Some(at) = record.shape().position(*id)
                    && !record.fields()[at].is_null()
                {
                    self.check_domain(domain.type_oid(), domain.ty, &record.fields()[at])?;
                }
            }
        }
        Ok(())
    }

    fn convert_to_domain(
        &mut self,
        domain: &DomainRef,
        ty: SqlType,
        value: &mut Datum,
    ) -> SqlResult<()> {
        if domain.typmod >= 0 && !value.is_null() {
            *value = typmod::apply(ty, domain.typmod, value.clone(), false)?;
        }
        self.check_domain(domain.type_oid, ty, value)
    }

    /// Fails unless `value`, of the base type `ty`, satisfies the constraints of the `domain`.
    fn check_domain(&mut self, domain: u32, ty: SqlType, value: &Datum) -> SqlResult<()> {
        let text = format!("SELECT $1::{}", stored_name::reference(domain, "domain"));
        let cast = self.prepare(&text, &[ty])?;
        self.evaluate_expression(&cast, std::slice::from_ref(value)).map(drop)
    }
}
