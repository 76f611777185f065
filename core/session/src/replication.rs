//! Replication connections, which accept the commands of the replication protocol besides SQL.
//!
//! The session parses a command and provides the transaction that receives a new slot's snapshot.
//! The [engine](Engine::replicate) executes it, and talks to the client through a
//! [`ReplicationClient`].

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_pgwire::backend;
use basalt_pgwire::replication_command::{Command, SnapshotAction};

use crate::client_stream::drive;
use crate::engine::{Engine, ReplicationCall, Tag};
use crate::message_loop::Session;
use crate::replay::journal::Obstacle;
use crate::replication_client::ReplicationClient;
use crate::transaction_block::{BlockState, in_failed_block};
use crate::{execution, exported_snapshot};

impl<E: Engine> Session<E> {
    /// Executes `text` if it is a replication command, and returns whether it is one.
    pub(super) async fn run_replication_command(&mut self, text: &str) -> SqlResult<bool> {
        self.end_slot_snapshot();
        let Some(command) = Command::parse(text)? else { return Ok(false) };
        if self.transaction_status() == backend::IN_FAILED_BLOCK {
            return Err(in_failed_block());
        }
        self.wait_for_barriers().await?;
        let action = match command {
            Command::CreateSlot { snapshot, .. } => {
                self.check_slot_creation(snapshot).map(|()| snapshot)?
            }
            _ => SnapshotAction::Nothing,
        };
        if action == SnapshotAction::Use {
            // A replay would read a newer snapshot, whose changes the slot sends again.
            self.client.journal.give_up(Obstacle::OtherStatement);
        }
        self.slot_snapshot = (action == SnapshotAction::Export).then(|| self.engine.begin());
        let used = self.context.transaction.as_deref().filter(|_| action == SnapshotAction::Use);
        let exported = self.slot_snapshot.as_deref();
        let (shared, sessions) = (self.client.shared.clone(), self.client.sessions.clone());
        let call = ReplicationCall {
            command: &command,
            context: &self.context,
            snapshot: used.or(exported),
            snapshot_name: exported
                .map(|own| exported_snapshot::identifier_of(Some(own.id()), self.context.database)),
            interrupt: &shared.interrupt,
        };
        self.client.flush();
        let running = self.engine.replicate(call, ReplicationClient::new(&mut self.client));
        shared.begin_statement();
        let result = drive(&shared, &sessions, None, running).await;
        shared.end_statement();
        shared.waits_for_capacity.set(false);
        result.inspect_err(|_| self.end_slot_snapshot())?;
        execution::complete(&mut self.client, Tag { command: command.tag(), rows: None });
        Ok(true)
    }

    /// Releases the snapshot that the previous command has exported, if any.
    pub(super) fn end_slot_snapshot(&mut self) {
        if let Some(transaction) = self.slot_snapshot.take() {
            self.engine.roll_back(&transaction);
        }
    }

    /// Checks that the state of the transaction allows `action`. Using the snapshot counts as the
    /// transaction's first query.
    fn check_slot_creation(&self, action: SnapshotAction) -> SqlResult<()> {
        let settings = &mut *self.settings.borrow_mut();
        let is_in_block = self.block.as_ref().is_some_and(|block| block.state == BlockState::Open);
        let (name, problem) = match action {
            SnapshotAction::Export if is_in_block => {
                ("export", "must not be called inside a transaction")
            }
            SnapshotAction::Export | SnapshotAction::Nothing => return Ok(()),
            SnapshotAction::Use if !is_in_block => ("use", "must be called inside a transaction"),
            SnapshotAction::Use if settings.is_read_committed() => {
                ("use", "must be called in REPEATABLE READ isolation mode transaction")
            }
            SnapshotAction::Use if settings.has_queried() => {
                ("use", "must be called before any query")
            }
            SnapshotAction::Use if self.savepoint_count() > 0 => {
                ("use", "must not be called in a subtransaction")
            }
            SnapshotAction::Use => {
                settings.record_query();
                return Ok(());
            }
        };
        let message = format!("CREATE_REPLICATION_SLOT ... (SNAPSHOT '{name}') {problem}");
        Err(SqlError::new(SqlState::InvalidTransactionState, message))
    }
}
