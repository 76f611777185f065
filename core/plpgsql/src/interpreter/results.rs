//! `RETURN NEXT`, `RETURN QUERY`, and the conversion of results to the declared type.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::composite::{CompositeField, CompositeType};
use basalt_types::typmod::format_type;
use basalt_types::{Datum, Record, SqlType};

use super::{Interpreter, Returned};
use crate::ast::{Query, Sql};
use crate::trace::Location;
use crate::value::Value;

impl Interpreter<'_> {
    /// Returns the result of a function whose body has ended.
    pub(super) fn function_result(&mut self) -> SqlResult<Returned> {
        if self.program.options.returns_set {
            let (rows, memory) =
                self.set.take().unwrap_or_else(|| (Vec::new(), self.sql_runner.memory()));
            return Ok(Returned::Set(rows, memory));
        }
        if self.result_type == SqlType::Void {
            return Ok(Returned::Value(if self.program.options.is_sql {
                Datum::Null
            } else {
                Datum::text("")
            }));
        }
        if self.program.options.is_sql && self.returned.is_none() {
            return Ok(Returned::NoRow);
        }
        let activity = "while casting return value to function's return type";
        self.trace.location.set(Location::During(0, activity));
        let value = self.returned.take().unwrap_or_else(|| self.output_parameters());
        let message = "returned record type does not match expected record type";
        self.convert_result(value, message).map(Returned::Value)
    }

    pub(super) fn trigger_result(
        &mut self,
        row_type: CompositeType,
    ) -> SqlResult<Option<Vec<Datum>>> {
        self.trace.location.set(Location::During(0, "during function exit"));
        let value = self.returned.take().unwrap_or(Value::null(SqlType::Record));
        self.result_type = SqlType::Composite(row_type);
        let message = "returned row structure does not match the structure of the triggering table";
        match self.checked_result(value, message)? {
            Value::Row(_, fields, _) => Ok(Some(fields)),
            Value::Plain(..) => Ok(None),
        }
    }

    /// Returns the current values of the output parameters, as a row if there are several.
    fn output_parameters(&self) -> Value {
        match (self.program.outputs.as_slice(), self.result_type) {
            ([only], _) => self.values[*only].clone(),
            (all @ [_, ..], SqlType::Composite(ty)) => {
                Value::row(ty, all.iter().map(|slot| self.values[*slot].to_datum()).collect())
            }
            (_, ty) => Value::null(ty),
        }
    }

    fn convert_result(&mut self, value: Value, mismatch: &str) -> SqlResult<Datum> {
        Ok(self.checked_result(value, mismatch)?.to_datum())
    }

    /// Casts `value` to the result type. Unlike in an assignment, a row must already have the right
    /// fields. `mismatch` is the message if it does not.
    fn checked_result(&mut self, value: Value, mismatch: &str) -> SqlResult<Value> {
        match (value.ty(), self.result_type) {
            _ if value.is_null() || self.program.options.is_sql => {}
            (SqlType::Composite(given), SqlType::Composite(expected))
                if !given.is_identical(expected) =>
            {
                check_fields(&given.shape().fields, &expected.shape().fields, mismatch)?;
            }
            (given, expected) if expected.is_row() && !given.is_row() => {
                let message =
                    "cannot return non-composite value from function returning composite type";
                return Err(SqlError::new(SqlState::DatatypeMismatch, message));
            }
            _ => {}
        }
        self.cast(value, &self.result_type.into())
    }

    fn add_to_set(&mut self, datum: Datum) -> SqlResult<()> {
        let (rows, memory) = self.set.get_or_insert_with(|| (Vec::new(), self.sql_runner.memory()));
        memory.reserve(datum.memory_bytes())?;
        rows.push(datum);
        Ok(())
    }

    pub(super) fn return_next(&mut self, value: Option<&Sql>) -> SqlResult<()> {
        let value = match value {
            Some(value) => self.evaluate(value)?,
            None => self.output_parameters(),
        };
        let datum = self.convert_result(value, "wrong record type supplied in RETURN NEXT")?;
        self.add_to_set(datum)
    }

    pub(super) fn return_query(&mut self, query: &Query) -> SqlResult<()> {
        let (plan, buffer) = self.buffer(query)?;
        let given = plan.row_type()?;
        let scalar = [CompositeField { name: String::new(), ty: self.result_type, typmod: -1 }];
        let shape = match self.result_type {
            SqlType::Composite(ty) => Some(ty.shape()),
            SqlType::Record => Some(given.shape()),
            _ => None,
        };
        let expected = shape.as_ref().map_or(&scalar[..], |shape| &shape.fields);
        let message = "structure of query does not match function result type";
        check_fields(&given.shape().fields, expected, message)?;
        let has_nested_rows = expected.iter().any(|field| field.ty.is_row());
        self.row_count = buffer.rows.len() as u64;
        self.set_found(self.row_count > 0);
        for mut row in buffer.rows {
            self.sql_runner.charge()?;
            // Fields are read by ID, so a row must have the declared type and not that of the
            // query.
            let datum = match self.result_type {
                SqlType::Composite(ty) if !has_nested_rows => Datum::Record(Record::new(ty, row)),
                ty if ty.is_row() => self.convert_result(Value::row(given, row), message)?,
                _ => row.swap_remove(0),
            };
            self.add_to_set(datum)?;
        }
        Ok(())
    }

    /// Runs the last statement of an SQL function, and returns its first row or all of them.
    pub(super) fn return_rows(&mut self, sql: &Sql) -> SqlResult<()> {
        let rows_needed = (!self.program.options.returns_set).then_some(1);
        let (plan, buffer) = self.buffer_static(sql, rows_needed)?;
        let given = plan.row_type()?;
        for mut row in buffer.rows {
            self.sql_runner.charge()?;
            let value = match given.shape().fields.as_slice() {
                [only] if only.ty.is_row() || !self.result_type.is_row() => {
                    Value::Plain(only.ty, row.swap_remove(0))
                }
                _ => Value::row(given, row),
            };
            if !self.program.options.returns_set {
                self.returned = Some(value);
                break;
            }
            let datum = self.convert_result(value, "")?;
            self.add_to_set(datum)?;
        }
        Ok(())
    }
}

/// Checks that the fields of a returned row have the `expected` types.
///
/// # Errors
/// `42804`, with the message `mismatch`.
fn check_fields(
    given: &[CompositeField],
    expected: &[CompositeField],
    mismatch: &str,
) -> SqlResult<()> {
    let is_different = |(a, b): &(&CompositeField, &CompositeField)| {
        a.ty.uncollated() != b.ty.uncollated() && !(a.ty.is_row() && b.ty.is_row())
    };
    let detail = match given.iter().zip(expected).enumerate().find(|(_, pair)| is_different(pair)) {
        Some((at, (given, expected))) => format!(
            "Returned type {} does not match expected type {} in column {}.",
            format_type(given.ty, given.typmod),
            format_type(expected.ty, expected.typmod),
            at + 1
        ),
        None if given.len() == expected.len() => return Ok(()),
        None => format!(
            "Number of returned columns ({}) does not match expected column count ({}).",
            given.len(),
            expected.len()
        ),
    };
    Err(SqlError::new(SqlState::DatatypeMismatch, mismatch).with_detail(detail))
}
