//! `LISTEN` and `NOTIFY`. Each notification carries the ID of a row that its transaction inserts
//! into `events`, so a listener can tell from that table what it must and must not receive.

use std::collections::BTreeSet;

use basalt_core::pgwire::client::Reply;

use super::history::Rows;
use super::multi_statement::{Script, Statement};
use super::pg::rows;

pub const SETUP: &str = "CREATE TABLE IF NOT EXISTS events (id BIGINT PRIMARY KEY)";
pub const NOTIFY: &str =
    "INSERT INTO events (id) VALUES ($1) RETURNING pg_notify('events', id::TEXT)";
/// A second notification of the same transaction, with the negated ID.
const NOTIFY_AGAIN: &str = "SELECT pg_notify('events', (0 - $1::BIGINT)::TEXT)";
const READ: &str = "SELECT id FROM events ORDER BY id";
const WAIT: &str = "SELECT pg_sleep(0.25)";
/// The number of waits for a missing notification or a disconnection, which outlasts the faults.
const WAITS_MAX: u32 = 80;

/// A transaction block that notifies, and then commits or rolls back.
#[derive(Debug)]
pub struct NotifyScript {
    pub id: i64,
    pub commits: bool,
}

impl Script for NotifyScript {
    fn statement(&self, at: usize) -> Option<Statement> {
        let notify = |sql| Statement { parameters: vec![self.id.into()], ..Statement::plain(sql) };
        let end = Statement::plain(if self.commits { "COMMIT" } else { "ROLLBACK" });
        [Statement::plain("BEGIN"), notify(NOTIFY), notify(NOTIFY_AGAIN), end].into_iter().nth(at)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum ListenStep {
    #[default]
    Listen,
    ReadBefore,
    Wait,
    ReadAfter,
    AwaitMissing,
    Unlisten,
    ReadLast,
    Done,
}

/// Listens for a while. Unless it is disconnected, it must receive exactly one notification for
/// each row that is committed meanwhile, and none for a row that is not committed.
#[derive(Debug, Default)]
pub struct ListenScript {
    step: ListenStep,
    /// The rows that were committed before the first read.
    earlier: BTreeSet<i64>,
    /// The rows that were committed between the first two reads.
    expected: BTreeSet<i64>,
    received: BTreeSet<i64>,
    waits: u32,
}

impl ListenScript {
    fn receive(&mut self, reply: &Reply) -> Result<(), String> {
        for (_, payload) in &reply.notifications {
            let id: i64 =
                payload.parse().map_err(|_| format!("invalid notification {payload:?}"))?;
            if self.step == ListenStep::ReadLast || id < 0 && !self.received.contains(&-id) {
                return Err(format!("notification {id} is out of order, or follows UNLISTEN"));
            } else if id >= 0 && !self.received.insert(id) {
                return Err(format!("notification {id} was delivered twice"));
            }
        }
        Ok(())
    }

    /// Returns the next step once the expected notifications are known.
    fn await_missing(&mut self) -> Result<ListenStep, String> {
        self.waits += 1;
        match self.expected.difference(&self.received).next() {
            None => Ok(ListenStep::Unlisten),
            Some(_) if self.waits <= WAITS_MAX => Ok(ListenStep::AwaitMissing),
            Some(id) => Err(format!("a listener missed notification {id} and stayed connected")),
        }
    }
}

impl Script for ListenScript {
    fn statement(&self, _: usize) -> Option<Statement> {
        use ListenStep::*;
        Some(Statement::plain(match self.step {
            Listen => "LISTEN events",
            ReadBefore | ReadAfter | ReadLast => READ,
            Wait | AwaitMissing => WAIT,
            Unlisten => "UNLISTEN events",
            Done => return None,
        }))
    }

    fn on_result(&mut self, _: usize, reply: &Reply) -> Result<(), String> {
        use ListenStep::*;
        self.receive(reply)?;
        let ids =
            || rows(reply).map(|rows| rows.iter().map(|(id, _)| *id).collect::<BTreeSet<_>>());
        self.step = match self.step {
            Listen => ReadBefore,
            ReadBefore => {
                self.earlier = ids()?;
                Wait
            }
            Wait => ReadAfter,
            ReadAfter => {
                self.expected = &ids()? - &self.earlier;
                self.await_missing()?
            }
            AwaitMissing => self.await_missing()?,
            Unlisten => ReadLast,
            ReadLast | Done => match self.received.difference(&ids()?).next() {
                Some(id) => return Err(format!("notification {id} has no committed row")),
                None => Done,
            },
        };
        Ok(())
    }

    fn take_rows(&mut self) -> Rows {
        self.received.iter().map(|id| (*id, None)).collect()
    }
}
