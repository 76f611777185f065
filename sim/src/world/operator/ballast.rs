//! A client that fills the memory of the cluster with large rows, rewrites them, and deletes most
//! of them after the faults.
//!
//! Small rows never reach the thresholds at which homes spread, leaders are replaced, drains are
//! refused or followers wait for their disks. The [probe](super::probe) judges those reactions.
//! Beside other workloads, the client keeps the memory at its limit: it deletes a few rows whenever
//! it is refused, so that their statements are accepted and refused in turn.

use basalt_core::runtime::Rng;

use crate::faults::FaultKind;
use crate::feature::Feature;
use crate::plan::{Limit, Plan};
use crate::workload::{Client, Problem, SECOND_NS, Session};

const SCHEMA: &str = "create table ballast (id int primary key, v text not null)";
/// The length of each value, and the approximate memory of its row, in bytes.
const VALUE_BYTES: u64 = 4_000;
const ROW_BYTES: u64 = 4_200;
const BATCH_ROWS_MAX: u64 = 32;
/// The bytes that the updates write in total, as a multiple of an instance's memory limit.
const REWRITTEN_LIMITS: u64 = 2;

/// Returns the limits of a run with this client, in the same proportions as in production.
pub fn limits(rng: &mut Rng) -> [(Limit, u64); 5] {
    let memory = rng.range(2 << 20, 3 << 20);
    [
        (Limit::MemoryBytes, memory),
        (Limit::LogBeforeSnapshotBytes, memory / 8),
        (Limit::WalSegmentBytes, memory / 8),
        (Limit::SnapshotChunkBytes, memory / 16),
        // A home has an eighth of the buckets, and needs several in order to spread.
        (Limit::Buckets, 96),
    ]
}

/// Returns the client that creates the table, if `plan` has this workload.
pub fn installer(plan: &Plan, rng: Rng) -> Option<Client> {
    let work =
        async |mut session: Session| session.require(&session.request(SCHEMA)).await.map(drop);
    plan.has(Feature::Ballast).then(|| Client::new(plan, Feature::Ballast, rng, work))
}

pub(super) fn client(plan: &Plan, rng: Rng) -> Client {
    let limit_rows = plan.limits[&Limit::MemoryBytes] / ROW_BYTES;
    let sets = plan.topology.storage_sets() as u64;
    // Write enough that the unsynced log of a stalled replica could exceed its memory limit.
    let has_stall = plan.faults.iter().any(|fault| fault.kind == FaultKind::DiskStall);
    let updates =
        limit_rows * if has_stall { (REWRITTEN_LIMITS + 1) * sets } else { REWRITTEN_LIMITS };
    let is_shortage = plan.has(Feature::Shortage);
    Client::new(plan, Feature::Ballast, rng, async move |mut session| {
        let loaded = if is_shortage {
            let wanted = limit_rows * sets * session.rng.range(40, 95) / 100;
            load(&mut session, wanted, updates).await?
        } else {
            keep_full(&mut session).await?
        };
        let kept = loaded.min(limit_rows * session.rng.range(20, 40) / 100);
        shrink(&mut session, loaded, kept).await
    })
}

/// Inserts up to `wanted` rows and updates up to `updates` rows until the faults end. Returns the
/// number of rows that are known to exist, whose IDs start at 0.
async fn load(session: &mut Session, wanted: u64, mut updates: u64) -> Result<u64, Problem> {
    let pause_ns = session.rng.range(SECOND_NS / 2, SECOND_NS);
    session.sleep(pause_ns).await?;
    let (mut loaded, mut batch) = (0, BATCH_ROWS_MAX);
    while !session.is_after_faults() {
        session.connect().await?;
        let is_update = updates > 0 && loaded > 0 && session.rng.below(2) == 0;
        let first = if is_update { session.rng.below(loaded) } else { loaded };
        let last = first + batch - 1;
        let text = if is_update {
            let value = format!("repeat('{}', {VALUE_BYTES})", session.rng.below(10));
            format!("update ballast set v = {value} where id between {first} and {last}")
        } else if loaded < wanted {
            insert(first, last)
        } else {
            session.sleep(if updates > 0 { 1 } else { SECOND_NS }).await?;
            continue;
        };
        if !is_accepted(session, &text).await? {
            // Smaller batches use up the last of the memory.
            batch = batch.div_ceil(2);
            session.sleep(SECOND_NS / 4 / batch).await?;
            continue;
        }
        if is_update {
            updates = updates.saturating_sub(batch);
        } else {
            loaded += batch;
        }
        batch = BATCH_ROWS_MAX.min(2 * batch);
    }
    Ok(loaded)
}

/// Inserts rows until the faults end, and deletes some after each series of refusals. Returns the
/// number of rows that are known to exist, whose IDs start at 0.
async fn keep_full(session: &mut Session) -> Result<u64, Problem> {
    let (mut loaded, mut batch) = (0, BATCH_ROWS_MAX);
    while !session.is_after_faults() {
        session.connect().await?;
        if batch == 0 {
            let pause_ns = session.rng.below(SECOND_NS / 2);
            session.sleep(pause_ns).await?;
            loaded -= session.rng.below(loaded / 8 + 1);
            // A delete with an unknown outcome could otherwise remove rows that are added later.
            let delete = format!("delete from ballast where id >= {loaded}");
            if !is_accepted(session, &delete).await? && !session.is_connected() {
                break;
            }
            batch = BATCH_ROWS_MAX;
        } else if is_accepted(session, &insert(loaded, loaded + batch - 1)).await? {
            loaded += batch;
        } else {
            batch /= 2;
        }
    }
    Ok(loaded)
}

fn insert(first: u64, last: u64) -> String {
    format!(
        "insert into ballast select id, repeat('x', {VALUE_BYTES}) \
         from generate_series({first}, {last}) id on conflict do nothing"
    )
}

/// Runs the write `text` once, and returns whether it has committed.
async fn is_accepted(session: &mut Session, text: &str) -> Result<bool, Problem> {
    match session.send(&session.request(text)).await? {
        Ok(reply) if reply.error.is_some() => {
            Err(Problem::Wrong(format!("{text} returned {reply}")))
        }
        reply => Ok(reply.is_ok()),
    }
}

/// Checks that the `loaded` rows are intact, and deletes all but the first `kept`.
async fn shrink(session: &mut Session, loaded: u64, kept: u64) -> Result<(), Problem> {
    let count =
        format!("select count(*) from ballast where id < {loaded} and length(v) = {VALUE_BYTES}");
    let reply = session.require(&session.request(&count)).await?;
    if reply.value() != Some(&loaded.to_string()) {
        return Err(Problem::Violation(format!("{count} returned {reply}")));
    }
    for first in (kept..=loaded).step_by(BATCH_ROWS_MAX as usize).collect::<Vec<_>>().iter().rev() {
        let delete = format!("delete from ballast where id >= {first}");
        session.require(&session.request(&delete)).await?;
    }
    Ok(())
}
