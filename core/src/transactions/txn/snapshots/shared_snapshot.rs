//! One [global snapshot](super::global_snapshot) for all transactions of an instance that are
//! waiting for one.
//!
//! A background task takes the snapshot in a transaction of its own, the *holder*, and keeps it
//! until the last reader has ended. A reader names the holder in its requests, so it costs no
//! message of its own and has only the participants that it reads.
//!
//! A snapshot must have all commits that precede its readers. It therefore accepts readers until it
//! asks for the clocks if it is one by stamp, and until it freezes commits otherwise.

use std::mem::take;
use std::rc::Rc;
use std::time::Duration;

use basalt_base::SqlResult;
use basalt_session::{Interrupt, SessionContext, SharedSnapshot, Transaction};
use basalt_shard::transactions::transaction_lost;

use super::global_snapshot::{self, SnapshotKind, SnapshotRequest};
use crate::context::state::InstanceHandle;
use crate::services::wait::unless_interrupted;
use crate::transactions::txn::commit::{self, outcomes};
use crate::transactions::txn::locks::freeze;
use crate::transactions::txn::state::{Readers, WaitingReaders};

/// The shortest time between two snapshots by stamp, which bounds their messages.
const BY_STAMP_INTERVAL: Duration = Duration::from_millis(2);

fn readers_of(waiting: &mut WaitingReaders, kind: SnapshotKind) -> &mut Readers {
    match kind {
        SnapshotKind::Strict => &mut waiting.strict,
        SnapshotKind::ByStamp => &mut waiting.by_stamp,
    }
}

/// Returns the kind of shared snapshot that the transaction of `context` takes at its first query,
/// if any. Followers copy only a snapshot that belongs to one transaction.
pub fn kind_for(context: &SessionContext) -> Option<SnapshotKind> {
    let (settings, transaction) = (context.settings.borrow(), context.transaction.as_ref()?);
    if transaction.followers.borrow().policy().is_some() || transaction.has_draft() {
        None
    } else if settings.is_repeatable_read() {
        Some(SnapshotKind::ByStamp)
    } else {
        settings.read_only().then_some(SnapshotKind::Strict)
    }
}

/// Makes `transaction`, whose client has seen no rows yet, read the next snapshot of `kind`.
///
/// # Errors
/// As [`global_snapshot::take`].
pub async fn join(
    instance: &InstanceHandle,
    transaction: &Transaction,
    kind: SnapshotKind,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    transaction.drop_global_snapshot();
    let taken = {
        let state = &mut *instance.borrow_mut();
        let (taken, resolver) = state.env.spawner.completion();
        let readers = readers_of(&mut state.txn.snapshot_readers, kind);
        if readers.is_empty() {
            state.env.spawner.spawn(hold(instance.clone(), kind));
        } else {
            basalt_runtime::sometimes!("transaction: two readers share a global snapshot");
        }
        readers.push(resolver);
        taken
    };
    let taken = unless_interrupted(interrupt, taken).await;
    interrupt.check()?;
    transaction.share_snapshot(taken.flatten().ok_or_else(transaction_lost)??);
    Ok(())
}

/// Takes a snapshot for the readers that wait for one of `kind`, and holds it until they have
/// ended.
async fn hold(instance: InstanceHandle, kind: SnapshotKind) {
    let take_readers = || take(readers_of(&mut instance.borrow_mut().txn.snapshot_readers, kind));
    let mut readers = None;
    if kind == SnapshotKind::ByStamp {
        let not_before = instance.borrow().txn.snapshot_readers.next_by_stamp;
        freeze::sleep_until(&instance, not_before).await;
        readers = Some(take_readers());
        let state = &mut *instance.borrow_mut();
        state.txn.snapshot_readers.next_by_stamp = state.env.now.mono + BY_STAMP_INTERVAL;
    }
    let holder = instance.borrow_mut().begin_transaction();
    let optional = instance.borrow().replicas.bucket_map.groups().clone();
    let request = SnapshotRequest { kind, tables: Vec::new(), optional };
    let open = global_snapshot::open(&instance, &holder, request, &Interrupt::default()).await;
    let readers = readers.unwrap_or_else(take_readers);
    let taken = match open {
        Ok(open) => open.pin(async { Ok(()) }).await,
        Err(error) => Err(error),
    };
    let (released, guard) = instance.borrow().env.spawner.completion();
    let shared = taken.map(|()| SharedSnapshot {
        holder: holder.id(),
        groups: holder.usable_groups().into(),
        guard: Some(Rc::new(guard)),
    });
    readers.into_iter().for_each(|reader| reader.resolve(shared.clone()));
    drop(shared);
    released.await;
    commit::forget(&instance, &holder);
    outcomes::release(&instance, &holder);
}
