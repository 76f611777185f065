//! One call of a user-defined aggregate.
//!
//! The executor runs no user code, so it only collects the inputs of a group in an array of rows.
//! The routine context then passes them through the transition function, by the rules of the
//! PostgreSQL manual ("CREATE AGGREGATE").

use std::sync::Arc;

use basalt_base::{SqlError, SqlResult};
use basalt_exec::{RowSink, SqlRunner};
use basalt_expr::function;
use basalt_plan::Prepared;
use basalt_types::extension::Extension;
use basalt_types::function_def::AggregateDef;
use basalt_types::{Datum, SqlType, quote_identifier, quote_literal, stored_name};

use crate::routine_context::RoutineContext;

/// A planned call of a support function, whose arguments are the parameters of `query`.
struct SupportCall {
    query: Arc<Prepared>,
    is_strict: bool,
}

/// A sink for the only value of a query.
struct SingleValue(Datum);

impl RowSink for SingleValue {
    fn row(&mut self, row: &[Datum]) -> SqlResult<()> {
        self.0 = row[0].clone();
        Ok(())
    }

    fn restart(&mut self) {
        self.0 = Datum::Null;
    }
}

impl RoutineContext<'_> {
    /// Computes `aggregate` for one group. The first of the `arguments` is the array of input rows,
    /// or NULL if there are none. The others are NULLs with the `types` of the state and of the
    /// inputs.
    pub(crate) fn call_aggregate(
        &mut self,
        aggregate: &AggregateDef,
        types: &[SqlType],
        arguments: &[Datum],
    ) -> SqlResult<Datum> {
        let (types, mut params) = (&types[1..], arguments[1..].to_vec());
        if let Some(initial) = &aggregate.initial {
            let ty = stored_name::type_name(types[0], -1);
            let query = self.prepare(&format!("SELECT {}::{ty}", quote_literal(initial)), &[])?;
            params[0] = self.query_value(&query, &[])?;
        }
        let transition = self.support_call(aggregate.transition, types)?;
        let mut awaits_first_value = transition.is_strict && aggregate.initial.is_none();
        let rows: &[Datum] = if let Datum::Array(rows) = &arguments[0] { rows } else { &[] };
        for row in rows {
            self.charge()?;
            let Datum::Record(inputs) = row else {
                return Err(SqlError::internal("the input of an aggregate is not a row"));
            };
            if transition.is_strict && inputs.fields().iter().any(Datum::is_null) {
                continue;
            }
            params[1..].clone_from_slice(inputs.fields());
            params[0] = if std::mem::take(&mut awaits_first_value) {
                params[1].clone()
            } else {
                self.query_value(&transition.query, &params)?
            };
        }
        let Some(finalizer) = aggregate.finalizer else { return Ok(params.swap_remove(0)) };
        params[1..].fill(Datum::Null);
        let count = if aggregate.has_extra_arguments { params.len() } else { 1 };
        let finalizer = self.support_call(finalizer, &types[..count])?;
        self.query_value(&finalizer.query, &params[..count])
    }

    /// Plans a call of the function `oid` with arguments of the `types`.
    fn support_call(&mut self, oid: u32, types: &[SqlType]) -> SqlResult<SupportCall> {
        let (name, is_strict) = match function::by_oid(oid) {
            Some(built_in) if Extension::of_oid(oid).is_none() => {
                (format!("pg_catalog.{}", quote_identifier(&built_in.name)), built_in.strict)
            }
            Some(provided) => (stored_name::reference(oid, &provided.name), provided.strict),
            None => {
                let def = self.find_function(oid)?;
                (stored_name::reference(oid, &def.name), def.is_strict)
            }
        };
        let params: Vec<String> = (1..=types.len()).map(|number| format!("${number}")).collect();
        let query = self.prepare(&format!("SELECT {name}({})", params.join(", ")), types)?;
        Ok(SupportCall { query, is_strict })
    }

    fn query_value(&mut self, query: &Arc<Prepared>, params: &[Datum]) -> SqlResult<Datum> {
        if query.is_expression() {
            return self.evaluate_expression(query, params);
        }
        let mut value = SingleValue(Datum::Null);
        SqlRunner::execute(self, query, params, &mut value).map(|_| value.0)
    }
}
