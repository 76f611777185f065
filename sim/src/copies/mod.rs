//! Observers that copy the whole cluster, whatever its workloads, into another topology.
//!
//! - `backup`: takes backups during the faults, and restores them afterward.
//! - `live_copy`: keeps a second cluster subscribed during the faults.
//! - `relay`: carries the connections of that cluster.
//! - `target`: the cluster that receives a copy, whose instances also lose power.
//! - `dump`: the rows and definitions of a cluster, as sorted lines of text.
//!
//! Once the workloads have ended, a copy must have the same dump as its source. Earlier states are
//! compared at their exact positions, with the [committed history](crate::workload::feed::history)
//! of the `feed` workload or with a snapshot of the [shared tables](crate::workload::shared).

mod backup;
pub mod dump;
mod live_copy;
mod relay;
pub mod target;

use std::cell::RefCell;
use std::rc::Rc;

use basalt_core::backup::protocol::Request;
use basalt_core::runtime::Rng;
use basalt_sqlgen::program::concurrent::Workload;

use crate::faults::FaultKind;
use crate::feature::Feature;
use crate::plan::Plan;
use crate::workload::feed::history::SharedHistory;
use crate::workload::feed::replica::{Replica, Tables};
use crate::workload::shared::{self, Execution};
use crate::workload::{Client, Problem, Session};
pub use backup::BackupWorkers;
use relay::{Backlog, CARRIERS, Relay};
use target::Target;

/// Returns the observers that `plan` asks for. `feed` and `shared` are the histories of those
/// workloads. The observers must get consecutive client IDs from `first_id` on.
pub fn clients(
    plan: &Plan,
    first_id: u16,
    feed: &SharedHistory,
    shared: &Rc<RefCell<Vec<Execution>>>,
    workers: &BackupWorkers,
    rng: &Rng,
) -> Vec<Client> {
    let reference = || Reference {
        feed: plan.feed.as_ref().map(|_| feed.clone()),
        shared: plan.shared.clone().map(|workload| (workload, shared.clone())),
        has_one_log: !plan.topology.has_several_sets(),
        has_one_wrong_clock: !plan.has(Feature::Clocks)
            && !plan.has(Feature::Upgrade)
            && plan.faults.iter().any(|fault| fault.kind == FaultKind::ClockDaysAhead),
    };
    let mut clients = Vec::new();
    if plan.has(Feature::LiveCopy) {
        let backlog = Rc::new(Backlog::default());
        for number in 0..CARRIERS {
            let rng = rng.fork(&format!("carrier/{number}"));
            let carry = |session| relay::carry(session, backlog.clone());
            clients.push(Client::new(plan, Feature::LiveCopy, rng, carry));
        }
        let run = |session| live_copy::run(session, reference(), Relay::new(backlog, first_id));
        clients.push(Client::new(plan, Feature::LiveCopy, rng.fork(Feature::LiveCopy.name()), run));
    }
    if plan.has(Feature::Backup) {
        let run = |session| backup::run(session, reference(), workers.store.clone());
        clients.push(Client::new(plan, Feature::Backup, rng.fork(Feature::Backup.name()), run));
    }
    clients
}

/// Returns the statement that executes the encoded `request`, for the simple query protocol.
fn statement(request: &[u8]) -> String {
    let hex: String = request
        .iter()
        .flat_map(|byte| [byte >> 4, byte & 15])
        .filter_map(|digit| char::from_digit(digit.into(), 16))
        .collect();
    format!("SELECT basalt_replicate('\\x{hex}')")
}

/// Drops the slots whose names start with `prefix`. Unlike `pg_drop_replication_slot`, this does
/// not wait until their streams have been idle for long enough to close.
async fn drop_slots(session: &mut Session, prefix: &str) -> Result<(), Problem> {
    let list =
        format!("SELECT slot_name FROM pg_replication_slots WHERE slot_name LIKE '{prefix}%'");
    let names = session.require(&session.request(&list)).await?.results.remove(0).rows;
    for slot in names.into_iter().flatten().flatten() {
        let drop = statement(&Request::DropSlot { slot }.encode());
        session.require(&session.request(&drop)).await?;
    }
    Ok(())
}

/// The knowledge about the source with which copies are compared.
struct Reference {
    /// The history of the `feed` workload, if the run has it.
    feed: Option<SharedHistory>,
    /// The `shared` workload and its history, if the run has it.
    shared: Option<(Workload, Rc<RefCell<Vec<Execution>>>)>,
    /// Whether the source has one replica set. Only then are its commit stamps a serial order.
    has_one_log: bool,
    /// Whether one clock is days ahead for a while, and all others are right.
    has_one_wrong_clock: bool,
}

impl Reference {
    /// Checks `copy`, which has exactly the transactions before `position`. The comparison with the
    /// histories follows when they are complete. `name` describes the copy in a failure.
    fn check_state(&self, copy: &mut Target, name: &str, position: u64) -> Result<(), String> {
        let read = self.read_state(copy);
        let tables = read.map_err(|problem| format!("in {name} at {position:X}, {problem}"))?;
        if let Some((feed, tables)) = self.feed.as_ref().zip(tables) {
            feed.borrow_mut().copies.push((name.to_owned(), position, tables));
        }
        Ok(())
    }

    /// Checks the invariants that hold in every state of `copy`. Returns the tables of the `feed`
    /// workload, if the run has it.
    fn read_state(&self, copy: &mut Target) -> Result<Option<Rc<Tables>>, String> {
        let mut tables = None;
        if self.feed.is_some() {
            let replica = Replica { position: 0, tables: copy.feed_tables()?.into() };
            replica.check()?;
            tables = Some(replica.tables);
        }
        if let Some((workload, _)) = &self.shared {
            let query = shared::invariant(workload);
            if copy.require(&query)?.value() != Some("t") {
                return Err(format!("this is not true: {query}"));
            }
        }
        Ok(tables)
    }

    /// Returns the query for the rows of the shared tables, if the run has them.
    fn shared_rows(&self) -> Option<String> {
        let tables = shared::tables(&self.shared.as_ref()?.0);
        Some(dump::select_rows(tables.iter().map(String::as_str)))
    }

    /// Adds the shared tables of `copy` to their history, as a read between the two times.
    fn record_read(&self, copy: &mut Target, from_ns: u64, until_ns: u64) -> Result<(), String> {
        let Some((workload, history)) = &self.shared else { return Ok(()) };
        let read = shared::read_copy(workload, from_ns, until_ns, |sql| copy.require(sql))?;
        history.borrow_mut().push(read);
        Ok(())
    }

    /// Checks that `copy` equals its source, which had the dump `expected` from `from_ns` until
    /// now.
    fn check_final_state(
        &self,
        copy: &mut Target,
        expected: &dump::Dump,
        from_ns: u64,
        session: &Session,
    ) -> Result<(), Problem> {
        let checked = expected.compare(&dump::of_target(copy).map_err(Problem::Feed)?);
        checked
            .and_then(|()| copy.check_storage())
            .and_then(|()| self.record_read(copy, from_ns, session.now_ns()))
            .map_err(|problem| Problem::Feed(format!("in the final copy, {problem}")))
    }
}
