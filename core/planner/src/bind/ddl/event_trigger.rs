//! Binding of the statements that define event triggers.

use basalt_ast::QualifiedName;
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::ddl::{DdlRequest, EventTriggerChange, EventTriggerRequest};
use basalt_catalog::event_triggers::{DdlEvent, filter_tag};
use basalt_parser::{EventTriggerAction, EventTriggerStmt};
use basalt_plan::Ddl;

use super::DdlBinder;

impl DdlBinder<'_, '_> {
    pub(super) fn event_trigger_statement(&self, stmt: &EventTriggerStmt) -> SqlResult<Ddl> {
        let (tag, request) = match stmt.clone() {
            EventTriggerStmt::Create { name, event, filters, function } => {
                let (event, tags) = (DdlEvent::from_name(&event)?, filter_tags(&filters)?);
                let function = self.event_trigger_function(&function)?;
                let request = EventTriggerRequest::Create { name, event, tags, function };
                ("CREATE EVENT TRIGGER", request)
            }
            EventTriggerStmt::Alter { name, action } => {
                let is_comment = matches!(action, EventTriggerAction::Comment(_));
                let change = match action {
                    EventTriggerAction::SetFiring(firing) => EventTriggerChange::SetFiring(firing),
                    EventTriggerAction::RenameTo(to) => EventTriggerChange::RenameTo(to),
                    EventTriggerAction::OwnerTo(to) => EventTriggerChange::OwnerTo(self.role(&to)?),
                    EventTriggerAction::Comment(text) => EventTriggerChange::Comment(text),
                };
                let tag = if is_comment { "COMMENT" } else { "ALTER EVENT TRIGGER" };
                (tag, EventTriggerRequest::Alter { name, change })
            }
            EventTriggerStmt::Drop { names, if_exists } => {
                ("DROP EVENT TRIGGER", EventTriggerRequest::Drop { names, if_exists })
            }
        };
        Ok(Ddl::new(tag, DdlRequest::EventTrigger(request)))
    }

    /// Returns the OID of the function `name()`, which must return `event_trigger` (`42P17`).
    fn event_trigger_function(&self, name: &QualifiedName) -> SqlResult<u32> {
        let mut overloads = self.sql_functions(name).into_iter();
        let Some(function) = overloads.find(|def| def.inputs().next().is_none()) else {
            let message = format!("function {}() does not exist", name.display());
            return Err(SqlError::new(SqlState::UndefinedFunction, message));
        };
        if !function.is_event_trigger() {
            let message = format!("function {} must return type event_trigger", name.display());
            return Err(SqlError::new(SqlState::InvalidObjectDefinition, message));
        }
        Ok(function.oid)
    }
}

/// Returns the command tags that the conditions of a `WHEN` clause list.
fn filter_tags(filters: &[(String, Vec<String>)]) -> SqlResult<Vec<String>> {
    for (at, (variable, _)) in filters.iter().enumerate() {
        let message = match (variable.as_str(), at) {
            ("tag", 0) => continue,
            ("tag", _) => "filter variable \"tag\" specified more than once".to_owned(),
            _ => format!("unrecognized filter variable \"{variable}\""),
        };
        return Err(SqlError::new(SqlState::SyntaxError, message));
    }
    filters.iter().flat_map(|(_, values)| values).map(|value| filter_tag(value)).collect()
}
