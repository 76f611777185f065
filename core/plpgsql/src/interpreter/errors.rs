//! `RAISE`, `ASSERT` and `GET DIAGNOSTICS`.

use basalt_base::error::ErrorFields;
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::{Datum, SqlType};

use super::Interpreter;
use crate::ast::{DIAGNOSTICS, Diagnostic, Raise, Sql, Target};
use crate::conditions;
use crate::value::Value;

/// The parts of a message that `RAISE` has evaluated so far.
#[derive(Default)]
struct Report {
    /// The text that names the SQLSTATE.
    condition: Option<String>,
    message: Option<String>,
    fields: ErrorFields,
}

impl Interpreter<'_> {
    pub(super) fn raise(&mut self, raise: &Raise) -> SqlResult<()> {
        let condition = raise.condition.as_ref().map(|(_, name)| name.clone());
        let mut report = Report { condition, message: self.format(raise)?, ..Report::default() };
        for (item, value) in &raise.options {
            let value = self.evaluate(value)?;
            let message = "RAISE statement option cannot be null";
            let missing = || SqlError::new(SqlState::NullValueNotAllowed, message);
            let text = self.output(&value)?.ok_or_else(missing)?;
            let place = match item {
                Diagnostic::SqlState => &mut report.condition,
                Diagnostic::Message => &mut report.message,
                item => field(&mut report.fields, *item),
            };
            if place.replace(text).is_some() {
                let name =
                    DIAGNOSTICS.iter().find(|(known, ..)| known == item).and_then(|known| known.2);
                let message = format!(
                    "RAISE option already specified: {}",
                    name.unwrap_or("").to_uppercase()
                );
                return Err(SqlError::new(SqlState::SyntaxError, message));
            }
        }
        let state = match (&report.condition, raise.severity) {
            (Some(name), _) => SqlState::parse(name)
                .map_or_else(|| conditions::named(name).map(|all| all[0]), Ok)?,
            (None, Some("WARNING")) => SqlState::Warning,
            (None, _) => SqlState::SuccessfulCompletion,
        };
        let is_error = raise.severity.is_none();
        let state = if is_error && state == SqlState::SuccessfulCompletion {
            SqlState::RaiseException
        } else {
            state
        };
        let message =
            report.message.or(report.condition).unwrap_or_else(|| state.code().to_owned());
        let fields = Box::new(ErrorFields { is_raised: true, ..report.fields });
        let error = self.trace.locate(SqlError { fields, ..SqlError::new(state, message) });
        let Some(severity) = raise.severity else { return Err(error) };
        self.sql_runner.notice(severity, error);
        Ok(())
    }

    /// Returns the message of `raise` with its arguments filled in, or `None` if it has no format.
    fn format(&mut self, raise: &Raise) -> SqlResult<Option<String>> {
        let Some((first, rest)) = raise.format.split_first() else { return Ok(None) };
        let mut message = first.clone();
        for (argument, text) in raise.arguments.iter().zip(rest) {
            let value = self.evaluate(argument)?;
            message.push_str(self.output(&value)?.as_deref().unwrap_or("<NULL>"));
            message.push_str(text);
            basalt_expr::step_budget::check_size(&Datum::text(message.as_str()))?;
        }
        Ok(Some(message))
    }

    pub(super) fn reraise(&self) -> SqlError {
        let message = "RAISE without parameters cannot be used outside an exception handler";
        self.handled.clone().unwrap_or_else(|| SqlError::new(SqlState::NoActiveHandler, message))
    }

    pub(super) fn assert(&mut self, condition: &Sql, message: Option<&Sql>) -> SqlResult<()> {
        let setting = self.sql_runner.setting("plpgsql.check_asserts");
        if setting.as_deref() == Some("off") || self.holds(condition)? {
            return Ok(());
        }
        let value = message.map(|message| self.evaluate(message)).transpose()?;
        let text = value.map(|value| self.output(&value)).transpose()?.flatten();
        Err(SqlError::new(
            SqlState::AssertFailure,
            text.unwrap_or_else(|| "assertion failed".into()),
        ))
    }

    pub(super) fn get_diagnostics(
        &mut self,
        is_stacked: bool,
        items: &[(Target, Diagnostic)],
    ) -> SqlResult<()> {
        let mut handled = self.handled.clone();
        if is_stacked && handled.is_none() {
            let message = "GET STACKED DIAGNOSTICS cannot be used outside an exception handler";
            return Err(SqlError::new(SqlState::NoActiveHandler, message));
        }
        for (target, item) in items {
            let value = match (item, &mut handled) {
                (Diagnostic::RowCount, _) => {
                    Value::Plain(SqlType::Int8, Datum::Int8(self.row_count as i64))
                }
                (Diagnostic::Context, _) | (_, None) => Value::text(self.trace.context()),
                (Diagnostic::SqlState, Some(error)) => Value::text(error.state.code()),
                (Diagnostic::Message, Some(error)) => Value::text(error.message.as_str()),
                (item, Some(error)) => {
                    Value::text(field(&mut error.fields, *item).as_deref().unwrap_or(""))
                }
            };
            self.assign(target, value)?;
        }
        Ok(())
    }
}

/// Returns the optional field of an error that `item` stands for.
fn field(fields: &mut ErrorFields, item: Diagnostic) -> &mut Option<String> {
    match item {
        Diagnostic::Detail => &mut fields.detail,
        Diagnostic::Hint => &mut fields.hint,
        Diagnostic::Column => &mut fields.column,
        Diagnostic::Constraint => &mut fields.constraint,
        Diagnostic::DataType => &mut fields.data_type,
        Diagnostic::Table => &mut fields.table,
        Diagnostic::Schema => &mut fields.schema,
        _ => &mut fields.context,
    }
}
