//! The operations on replication slots that replication commands and SQL functions share.

use basalt_base::{SqlError, SqlResult, SqlState, UserId};
use basalt_catalog::catalog::Catalog;
use basalt_cluster::slots::SlotEntry;
use basalt_session::{Interrupt, SessionContext, Transaction};
use basalt_types::privilege::RoleAttribute;

use super::decoder::PluginKind;
use crate::context::state::InstanceHandle;
use crate::topology::feed::position::Position;
use crate::topology::feed::reader::{FeedReader, FeedScope};
use crate::topology::feed::slots::{IfActive, NewSlot, SlotClient, with_ring};
use crate::topology::feed::state::Lease;

/// The commands as which the audit log records changes of slots.
pub const CREATE_COMMAND: &str = "CREATE_REPLICATION_SLOT";
pub const DROP_COMMAND: &str = "DROP_REPLICATION_SLOT";

/// A session that uses slots.
#[derive(Clone, Copy)]
pub struct SessionSlots<'a> {
    pub instance: &'a InstanceHandle,
    pub context: &'a SessionContext,
    pub interrupt: &'a Interrupt,
}

/// Checks that `user` may use replication. `purpose` completes the message of the `42501` error.
pub fn check_replication_role(catalog: &Catalog, user: UserId, purpose: &str) -> SqlResult<()> {
    let role = catalog.users.get(user);
    if role.is_some_and(|role| role.is_superuser() || role.has(RoleAttribute::Replication)) {
        return Ok(());
    }
    let message = format!("must be superuser or replication role to {purpose}");
    Err(SqlError::new(SqlState::InsufficientPrivilege, message))
}

/// Lets the slot of `lease` forget the transactions before `position`, all of which its reader must
/// have returned.
pub fn confirm(lease: &Lease, position: Position) {
    lease.confirmed.set(lease.confirmed.get().max(position.confirmed_stamp()));
}

impl<'a> SessionSlots<'a> {
    fn client(self) -> SlotClient<'a> {
        let (instance, interrupt) = (self.instance, self.interrupt);
        SlotClient { instance, pid: self.context.values.backend_pid, interrupt }
    }

    /// Records the `result` of `command` in the audit log, and returns it.
    fn audited<T>(self, command: &str, name: &str, result: SqlResult<T>) -> SqlResult<T> {
        let state = &*self.instance.borrow();
        state.security.audit_slot(
            &state.clients,
            self.context,
            command,
            name,
            result.as_ref().err(),
        );
        result
    }

    /// Creates a slot in the session's database and returns its first position. `snapshot` then
    /// reads the state at that position.
    ///
    /// # Errors
    /// `25001` if the session's transaction has written, `0A000` for an unknown plugin, and the
    /// errors of [`SlotClient::create`].
    pub async fn create(
        self,
        name: &str,
        plugin: &str,
        is_temporary: bool,
        snapshot: Option<&Transaction>,
    ) -> SqlResult<Position> {
        PluginKind::named(plugin)?;
        if self.context.transaction.as_ref().is_some_and(|own| own.has_written() || own.has_draft())
        {
            let message =
                "cannot create logical replication slot in transaction that has performed writes";
            return Err(SqlError::new(SqlState::ActiveSqlTransaction, message));
        }
        let slot = NewSlot { name, plugin, database: self.context.database.0, is_temporary };
        let created =
            self.audited(CREATE_COMMAND, name, self.client().create(slot, snapshot).await)?;
        if is_temporary {
            let slots = &mut self.instance.borrow_mut().logical.temporary_slots;
            slots.entry(self.client().pid).or_default().insert(name.to_owned(), created.lease);
        }
        Ok(created.position)
    }

    /// Drops the slot `name`, or fails as [`SlotClient::drop_slot`] does.
    pub async fn drop_slot(self, name: &str, if_active: IfActive) -> SqlResult<()> {
        self.audited(DROP_COMMAND, name, self.client().drop_slot(name, if_active).await)?;
        if let Some(own) =
            self.instance.borrow_mut().logical.temporary_slots.get_mut(&self.client().pid)
        {
            own.remove(name);
        }
        Ok(())
    }

    /// Starts reading the slot `name` at `from`, or at its confirmed position if that is later.
    ///
    /// # Errors
    /// `55000` if the slot belongs to another database, `0A000` if it is not for clients to read,
    /// and the errors of [`FeedReader::open`].
    pub async fn open(self, name: &str, from: Position) -> SqlResult<(FeedReader, PluginKind)> {
        let reader =
            FeedReader::open(self.client(), name, from, FeedScope::Tables, IfActive::Fail).await?;
        let slot = with_ring(self.instance, |ring| ring.slots.get(name).cloned())??;
        if slot.database != self.context.database.0 {
            let message = format!("replication slot \"{name}\" was not created in this database");
            return Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message));
        }
        Ok((reader, PluginKind::named(&slot.plugin)?))
    }

    /// Records what `lease` has confirmed and frees its slot, so that the client's next statement
    /// sees both. Housekeeping does the same shortly after a lease is dropped.
    pub async fn release(self, lease: &Lease) -> SqlResult<()> {
        self.client().flush(lease).await?;
        self.client().propose(SlotEntry::Release { lease: lease.slot.id }).await
    }
}
