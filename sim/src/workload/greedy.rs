//! A client that asks for more memory than an instance has for all of its sessions.
//!
//! None of its statements may succeed. The checks of the other clients accept no error for lack of
//! memory, and so show that the shortage affects only this one.

use basalt_core::exec::time_slice::STEPS_PER_ROW;
use basalt_core::pgwire::client::{self, ClientEvent, Login};
use basalt_core::runtime::Rng;
use bytes::BufMut;

use super::{Client, Problem, SECOND_NS, Session};
use crate::feature::Feature;
use crate::plan::{Limit, Plan};

/// The memory of all sessions of an instance in the runs with this client, in bytes.
pub const WORKING_BYTES: u64 = 32 << 20;
/// The size of one value, which takes half a millisecond to compute.
const VALUE_BYTES: u64 = 256 << 10;

/// Returns whether the client can join `plan`. Its statements must yield after each value, and the
/// other clients must need little memory, and leave it a connection.
pub fn suits(plan: &Plan) -> bool {
    use Feature::*;
    let conflicts = [TightLimit, LargeStatements, Backup, LiveCopy, FewConnections];
    plan.limits.get(&Limit::SliceRows).is_some_and(|rows| rows * STEPS_PER_ROW < VALUE_BYTES)
        && !conflicts.into_iter().any(|feature| plan.has(feature))
}

/// Returns the client if `plan` limits the memory of all sessions. One that `only_hoards` holds
/// memory without running a statement, until the demand of the other one has it revoked.
pub fn client(plan: &Plan, rng: Rng, only_hoards: bool) -> Option<Client> {
    let is_wanted = plan.limits.get(&Limit::WorkingBytes) == Some(&WORKING_BYTES) && suits(plan);
    let work = |session| run(session, only_hoards);
    is_wanted.then(|| Client::new(plan, Feature::SmallSlices, rng, work))
}

async fn run(mut session: Session, only_hoards: bool) -> Result<(), Problem> {
    let login = Login { user: "admin", database: "basalt", password: None, nonce: "n" };
    while !session.view().is_after_faults {
        let node = session.rng.choose(&session.view().reachable).copied().unwrap_or_default();
        if session.dial(node, false).await && session.log_in(login, &[]).await?.is_ok() {
            request_memory(&mut session, only_hoards).await?;
        }
        session.close();
        let pause_ns = session.rng.below(2 * SECOND_NS);
        session.sleep(pause_ns).await?;
    }
    Ok(())
}

async fn request_memory(session: &mut Session, only_hoards: bool) -> Result<(), Problem> {
    // The planner can neither fold nor share a volatile expression.
    let value = format!("repeat('x', {VALUE_BYTES} + random()::int)");
    let values = vec![value; (WORKING_BYTES / VALUE_BYTES * 5 / 4) as usize].join(", ");
    let expression = format!("(array[{values}])[1] is null");
    let kind = if only_hoards { 2 } else { session.rng.below(3) };
    let length = session.rng.range(VALUE_BYTES, 2 * WORKING_BYTES);
    session.send_bytes(|out| match kind {
        0 => client::query(out, &format!("select {expression}")),
        1 => client::query(out, &format!("do $$ begin if {expression} then end if; end $$")),
        // This message never ends, and holds its memory if it is admitted.
        _ => {
            out.put_u8(b'Q');
            out.put_u32(length as u32);
        }
    });
    let Ok(ClientEvent::Reply(reply)) = session.event(SECOND_NS).await? else { return Ok(()) };
    // Faults can end the statement first.
    let is_expected = |code: &str| ["08", "40", "53", "57"].contains(&&code[..2]);
    match reply.error {
        Some(error) if is_expected(error.code()) => Ok(()),
        other => Err(Problem::Wrong(format!("a statement beyond the memory limit gave {other:?}"))),
    }
}
