//! The commands that fire event triggers.
//!
//! The plan of such a command has an empty [procedural](crate::procedural) part, so it runs in a
//! routine context, as a `TRUNCATE` with triggers does.

use basalt_catalog::catalog::Catalog;
use basalt_catalog::ddl::{CommentRequest, CommentTarget, Comments, DdlRequest};
use basalt_catalog::event_triggers::{EventTriggerDef, is_watched};
use basalt_parser::{AccessStmt, GrantObjects};
use basalt_types::privilege::AclKind;

use crate::{Plan, Prepared};

impl Plan {
    /// Returns the value of `TG_TAG`, or `None` if the statement never fires event triggers, for
    /// example because all databases share its object.
    pub fn event_tag(&self) -> Option<&'static str> {
        let is_shared = |kind: &AclKind| matches!(kind, AclKind::Database | AclKind::Role);
        match self {
            Plan::Ddl(ddl, _) => match &ddl.request {
                Some(DdlRequest::Database(_) | DdlRequest::EventTrigger(_)) => None,
                Some(DdlRequest::Comment(CommentRequest {
                    on: CommentTarget::Oid { class, .. },
                    ..
                })) if Comments::is_shared(*class) => None,
                // The statement may stand for a `DO` block, whose tag it has.
                Some(DdlRequest::CreateEnum { .. }) => Some("CREATE TYPE"),
                _ => Some(ddl.tag).filter(|tag| is_watched(tag)),
            },
            Plan::Access(AccessStmt::Privileges {
                on: GrantObjects::Named(kind, _) | GrantObjects::Resolved(kind, _),
                ..
            }) if is_shared(kind) => None,
            Plan::Access(
                stmt @ (AccessStmt::Privileges { .. } | AccessStmt::DefaultPrivileges { .. }),
            ) => Some(stmt.tag()),
            _ => None,
        }
    }
}

impl Prepared {
    /// Iterates over the event triggers in `catalog` that the statement fires, in order.
    pub fn event_triggers<'c>(
        &self,
        catalog: &'c Catalog,
    ) -> impl Iterator<Item = &'c EventTriggerDef> + use<'c> {
        let (tag, is_replica_session) = (self.plan.event_tag(), self.access.is_replica_session);
        let triggers = catalog.event_triggers.iter();
        triggers.filter(move |def| tag.is_some_and(|tag| def.fires_for(tag, is_replica_session)))
    }

    /// Completes the plan of a schema change or grant with the event triggers in `catalog`.
    pub fn plan_event_triggers(&mut self, catalog: &Catalog) {
        if self.event_triggers(catalog).next().is_some() {
            self.procedural = Some(Default::default());
        } else {
            self.access.expects_no_event_triggers = true;
        }
    }

    /// Returns a copy of the plan of a schema change or grant that ignores all event triggers.
    pub fn without_event_triggers(&self) -> Prepared {
        let mut plain = Prepared { procedural: None, ..self.clone() };
        plain.access.expects_no_event_triggers = false;
        plain
    }

    /// Returns whether the statement was planned with event triggers.
    #[inline]
    pub fn fires_event_triggers(&self) -> bool {
        matches!(self.plan, Plan::Ddl(..) | Plan::Access(_))
            && self.procedural.is_some()
            && self.plan.event_tag().is_some()
    }
}
