//! `CREATE`, `ALTER`, `COMMENT ON` and `DROP EVENT TRIGGER`.

use basalt_base::{SqlError, SqlResult, SqlState, UserId, wire_enum};
use basalt_types::trigger::TriggerFiring;

use super::comments::{Comment, PG_EVENT_TRIGGER};
use super::{Resolver, SchemaOp, check_name};
use crate::access::denied;
use crate::event_triggers::{DdlEvent, EventTriggerDef};

/// A statement about event triggers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EventTriggerRequest {
    Create { name: String, event: DdlEvent, tags: Vec<String>, function: u32 },
    Alter { name: String, change: EventTriggerChange },
    Drop { names: Vec<String>, if_exists: bool },
}

/// A change of an existing event trigger.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EventTriggerChange {
    SetFiring(TriggerFiring),
    RenameTo(String),
    OwnerTo(UserId),
    /// Sets the comment, or removes it for `None`.
    Comment(Option<String>),
}

impl Resolver<'_> {
    pub(super) fn change_event_trigger(
        &mut self,
        request: &EventTriggerRequest,
    ) -> SqlResult<Option<SchemaOp>> {
        match request {
            EventTriggerRequest::Create { name, event, tags, function } => {
                // The function runs with the privileges of every role that changes the schema.
                if !self.catalog.is_superuser(self.requester) {
                    let message = format!("permission denied to create event trigger \"{name}\"");
                    return Err(
                        denied(message).with_hint("Must be superuser to create an event trigger.")
                    );
                }
                self.check_event_trigger_name(name)?;
                if self.catalog.functions.by_oid(*function).is_none() {
                    let message = format!("function with OID {function} does not exist");
                    return Err(SqlError::new(SqlState::UndefinedFunction, message));
                }
                Ok(Some(SchemaOp::PutEventTrigger(EventTriggerDef {
                    oid: self.allocate_oid(),
                    name: name.clone(),
                    owner: self.requester,
                    event: *event,
                    tags: tags.clone(),
                    function: *function,
                    firing: TriggerFiring::Origin,
                })))
            }
            EventTriggerRequest::Alter { name, change } => {
                self.alter_event_trigger(self.owned_event_trigger(name)?, change).map(Some)
            }
            EventTriggerRequest::Drop { names, if_exists } => {
                let mut ops = Vec::new();
                for name in names {
                    match self.owned_event_trigger(name) {
                        Err(error) if *if_exists && error.state == SqlState::UndefinedObject => {
                            self.skip(SqlState::SuccessfulCompletion, &error.message);
                        }
                        found => ops.push(SchemaOp::DropEventTrigger(found?.oid)),
                    }
                }
                Ok(SchemaOp::batch(ops))
            }
        }
    }

    fn alter_event_trigger(
        &self,
        mut def: EventTriggerDef,
        change: &EventTriggerChange,
    ) -> SqlResult<SchemaOp> {
        match change {
            EventTriggerChange::SetFiring(firing) => def.firing = *firing,
            EventTriggerChange::RenameTo(to) => {
                self.check_event_trigger_name(to)?;
                def.name.clone_from(to);
            }
            EventTriggerChange::OwnerTo(owner) => return self.give_event_trigger(def, *owner),
            EventTriggerChange::Comment(text) => {
                let text = text.clone().filter(|text| !text.is_empty());
                let comment = Comment { class: PG_EVENT_TRIGGER, oid: def.oid, text };
                return Ok(SchemaOp::PutComment(comment));
            }
        }
        Ok(SchemaOp::PutEventTrigger(def))
    }

    /// Returns the change that gives `def` to `owner`. Fails with 42501 unless that is a superuser.
    pub(super) fn give_event_trigger(
        &self,
        def: EventTriggerDef,
        owner: UserId,
    ) -> SqlResult<SchemaOp> {
        if def.owner != owner && !self.catalog.is_superuser(owner) {
            let name = &def.name;
            let message = format!("permission denied to change owner of event trigger \"{name}\"");
            return Err(
                denied(message).with_hint("The owner of an event trigger must be a superuser.")
            );
        }
        Ok(SchemaOp::PutEventTrigger(EventTriggerDef { owner, ..def }))
    }

    /// Returns the event trigger `name`. Fails with 42704 if there is none, and with 42501 if the
    /// user does not own it.
    fn owned_event_trigger(&self, name: &str) -> SqlResult<EventTriggerDef> {
        let Some(def) = self.catalog.event_triggers.iter().find(|def| def.name == name) else {
            let message = format!("event trigger \"{name}\" does not exist");
            return Err(SqlError::new(SqlState::UndefinedObject, message));
        };
        if !self.catalog.rights(self.requester).includes(def.owner) {
            return Err(denied(format!("must be owner of event trigger {name}")));
        }
        Ok(def.clone())
    }

    fn check_event_trigger_name(&self, name: &str) -> SqlResult<()> {
        if self.catalog.event_triggers.iter().any(|def| def.name == name) {
            let message = format!("event trigger \"{name}\" already exists");
            return Err(SqlError::new(SqlState::DuplicateObject, message));
        }
        check_name(name)
    }
}

wire_enum!(EventTriggerRequest {
    0 = Create { name, event, tags, function },
    1 = Alter { name, change },
    2 = Drop { names, if_exists },
});
wire_enum!(EventTriggerChange {
    0 = SetFiring(firing),
    1 = RenameTo(to),
    2 = OwnerTo(owner),
    3 = Comment(text),
});
