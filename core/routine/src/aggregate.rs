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

/// The state of an aggregate after some of its inputs.
struct TransitionState {
    value: Datum,
    /// Whether the next input that is not NULL becomes the state.
    awaits_first_value: bool,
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
        let mut state = self.initial_state(aggregate, types[1])?;
        self.advance_state(aggregate, &types[1..], &mut state, &arguments[0])?;
        self.final_value(aggregate, &types[1..], state.value)
    }

    /// Runs one [step](basalt_plan::window::WindowKind::UserAggregate) of a window aggregate. The
    /// `arguments` are those of [`Self::call_aggregate`], except that the second is the result of
    /// the previous step, if there is one. The result is an array of the aggregate's value and the
    /// fields of its state.
    pub(crate) fn step_aggregate(
        &mut self,
        aggregate: &AggregateDef,
        types: &[SqlType],
        arguments: &[Datum],
    ) -> SqlResult<Datum> {
        let previous: &[Datum] = if let Datum::Array(parts) = &arguments[1] { parts } else { &[] };
        let mut state = match previous {
            [_, value, Datum::Bool(awaits)] => {
                TransitionState { value: value.clone(), awaits_first_value: *awaits }
            }
            _ => self.initial_state(aggregate, types[1])?,
        };
        self.advance_state(aggregate, &types[1..], &mut state, &arguments[0])?;
        let result = self.final_value(aggregate, &types[1..], state.value.clone())?;
        Ok(Datum::Array([result, state.value, Datum::Bool(state.awaits_first_value)].into()))
    }

    fn initial_state(
        &mut self,
        aggregate: &AggregateDef,
        ty: SqlType,
    ) -> SqlResult<TransitionState> {
        let Some(initial) = &aggregate.initial else {
            return Ok(TransitionState { value: Datum::Null, awaits_first_value: true });
        };
        let ty = stored_name::type_name(ty, -1);
        let query = self.prepare(&format!("SELECT {}::{ty}", quote_literal(initial)), &[])?;
        Ok(TransitionState { value: self.query_value(&query, &[])?, awaits_first_value: false })
    }

    /// Passes the array `rows` through the transition function, whose arguments have the `types`.
    fn advance_state(
        &mut self,
        aggregate: &AggregateDef,
        types: &[SqlType],
        state: &mut TransitionState,
        rows: &Datum,
    ) -> SqlResult<()> {
        let transition = self.support_call(aggregate.transition, types)?;
        let rows: &[Datum] = if let Datum::Array(rows) = rows { rows } else { &[] };
        let mut params = vec![Datum::Null; types.len()];
        for row in rows {
            self.charge()?;
            let Datum::Record(inputs) = row else {
                return Err(SqlError::internal("the input of an aggregate is not a row"));
            };
            if transition.is_strict && inputs.fields().iter().any(Datum::is_null) {
                continue;
            }
            params[0] = std::mem::replace(&mut state.value, Datum::Null);
            params[1..].clone_from_slice(inputs.fields());
            state.value = if std::mem::take(&mut state.awaits_first_value) && transition.is_strict {
                params[1].clone()
            } else {
                self.query_value(&transition.query, &params)?
            };
        }
        Ok(())
    }

    /// Applies the final function, if there is one. `types` are those of `state` and of the inputs.
    fn final_value(
        &mut self,
        aggregate: &AggregateDef,
        types: &[SqlType],
        state: Datum,
    ) -> SqlResult<Datum> {
        let Some(finalizer) = aggregate.finalizer else { return Ok(state) };
        let mut params = vec![state];
        params.resize(if aggregate.has_extra_arguments { types.len() } else { 1 }, Datum::Null);
        let finalizer = self.support_call(finalizer, &types[..params.len()])?;
        self.query_value(&finalizer.query, &params)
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
