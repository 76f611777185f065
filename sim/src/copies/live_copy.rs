//! A client that keeps a second cluster subscribed to the simulated one, as a live copy.
//!
//! The copy's [connections](super::relay) to its source meet the faults of all client connections,
//! and an instance of the copy loses power from time to time. A reader of the copy must see exactly
//! the transactions before a position that the copy reports, also while a batch is being written or
//! committed, and never an earlier position than the reader before it. In the end, the client waits
//! for the slot as an operator does before a switchover, and compares both clusters.

use std::ops::Range;

use basalt_core::runtime::sometimes;
use basalt_core::types::lsn;
use basalt_sqlgen::program::Reply;

use super::relay::Relay;
use super::target::Target;
use super::{Reference, drop_slots, dump};
use crate::workload::{Problem, Retries, SECOND_NS, Session, wire};

const PUBLISH: &str = "CREATE PUBLICATION live FOR ALL TABLES WITH (publish_schema = true)";
const SUBSCRIBE: &str = "CREATE SUBSCRIPTION standby \
                         CONNECTION 'host=source user=admin dbname=basalt' PUBLICATION live";
/// The position of the copy, unless its initial copy is in progress or its worker has failed.
const POSITION: &str = "SELECT latest_end_lsn FROM pg_stat_subscription \
                        WHERE NOT pg_is_in_recovery() \
                        AND (SELECT last_error IS NULL FROM pg_stat_subscription_stats)";
const IS_OPEN: &str = "SELECT NOT pg_is_in_recovery()";
const LAST_ERROR: &str = "SELECT last_error FROM pg_stat_subscription_stats";
/// The time by which the copy's clock advances between two looks at its connection.
const STEP_NS: u64 = SECOND_NS / 100;
/// The time within which the copy reports a batch that a reader has seen, by its own clock.
const REPORT_NS_MAX: u64 = SECOND_NS / 2;
/// The longest that the copy may take to catch up with an idle source, by its own clock.
const CATCH_UP_NS_MAX: u64 = 180 * SECOND_NS;
/// The average intervals between two checks of the copy, and between two of its crashes.
const CHECK_INTERVAL_NS: u64 = SECOND_NS / 4;
const CRASH_INTERVAL_NS: u64 = 2 * SECOND_NS;
/// The number of checks that join the history of the shared tables, whose oracle they slow down.
const READS_MAX: usize = 2;

type Outcome<T = ()> = Result<T, Problem>;

struct Operator {
    session: Session,
    copy: Target,
    relay: Relay,
    /// The position of the copy after the last check.
    checked_position: u64,
    /// The numbers of the checks that may still join the history of the shared tables.
    reads: Range<usize>,
}

/// Creates and checks the copy, and drops its slot at the end of the run.
pub(super) async fn run(mut session: Session, reference: Reference, mut relay: Relay) -> Outcome {
    let copy = Target::start(&mut session.rng).inspect_err(|_| relay.end(&session));
    let copy = copy.map_err(Problem::Feed)?;
    let mut operator = Operator { session, copy, relay, checked_position: 0, reads: 0..READS_MAX };
    let outcome = operator.operate(&reference).await;
    operator.relay.end(&operator.session);
    outcome?;
    drop_slots(&mut operator.session, "standby").await
}

impl Operator {
    async fn operate(&mut self, reference: &Reference) -> Outcome {
        self.subscribe().await?;
        self.follow(reference).await?;
        loop {
            let expected = dump::of_source(&mut self.session).await?;
            let from_ns = self.session.now_ns();
            if !self.catch_up().await? {
                return Ok(());
            }
            // A transaction that its client has abandoned can still commit.
            if dump::of_source(&mut self.session).await? == expected {
                sometimes!("live copy: the final state is compared");
                let Operator { copy, session, .. } = self;
                return reference.check_final_state(copy, &expected, from_ns, session);
            }
        }
    }

    async fn ask_source(&mut self, sql: &str) -> Outcome<Reply> {
        self.session.require(&self.session.simple_query(sql)).await
    }

    fn ask_copy(&mut self, sql: &str) -> Outcome<Option<String>> {
        Ok(self.copy.require(sql).map_err(Problem::Feed)?.value().map(str::to_owned))
    }

    async fn subscribe(&mut self) -> Outcome {
        self.ask_source(&format!("DROP PUBLICATION IF EXISTS live; {PUBLISH}")).await?;
        self.ask_copy("ALTER SYSTEM SET read_only = on")?;
        let mut retries = Retries::default();
        loop {
            self.copy.cluster.send_query(SUBSCRIBE);
            let reply = loop {
                self.relay().await?;
                if let Some(reply) = self.copy.cluster.take_reply().map_err(Problem::Feed)? {
                    break wire::decode(reply);
                }
            };
            if reply.error.is_none() {
                return Ok(());
            }
            // An attempt that has lost its connection can leave the slot behind.
            self.relay.disconnect(&self.session);
            drop_slots(&mut self.session, "standby").await?;
            self.session.back_off(&mut retries, &format!("to subscribe with: {reply}")).await?;
        }
    }

    /// Relays the stream until the workloads have ended, and checks and crashes the copy meanwhile.
    async fn follow(&mut self, reference: &Reference) -> Outcome {
        // A slow copy receives several transactions in each batch.
        let pause_ns = STEP_NS / 4 * self.session.rng.below(5);
        let (mut check_ns, mut crash_ns) = (0, self.session.now_ns());
        crash_ns += self.session.rng.below(2 * CRASH_INTERVAL_NS);
        while !self.session.view().is_quiet {
            let has_input = self.step()?;
            let (now_ns, has_faults) = (self.session.now_ns(), !self.session.is_after_faults());
            if has_faults && now_ns >= crash_ns {
                crash_ns = now_ns + self.session.rng.below(2 * CRASH_INTERVAL_NS);
                let node = self.copy.crash().map_err(Problem::Feed)?;
                self.relay.forget(node, &self.session);
            } else if has_faults && now_ns >= check_ns && has_input {
                // The copy has just received a batch or some of its shares.
                check_ns = now_ns + self.session.rng.below(2 * CHECK_INTERVAL_NS);
                self.check_reader(reference)?;
            }
            self.wait_for_source().await?;
            if !self.relay.is_waiting() {
                self.session.sleep(pause_ns).await?;
            }
        }
        Ok(())
    }

    fn position(&mut self) -> Outcome<Option<u64>> {
        let position = self.ask_copy(POSITION)?.and_then(|text| lsn::parse(&text).ok());
        Ok(position.filter(|position| *position > 0))
    }

    /// Reads the copy while it applies its input. It gets no further input meanwhile, so it commits
    /// at most one batch.
    fn check_reader(&mut self, reference: &Reference) -> Outcome {
        let Some(before) = self.position()? else { return Ok(()) };
        let delay_ns = self.session.rng.below(3 * STEP_NS);
        self.copy.cluster.run_for(delay_ns).map_err(Problem::Feed)?;
        let tables = reference.read_state(&mut self.copy).map_err(|problem| {
            Problem::Feed(format!("in the live copy after {before:X}, {problem}"))
        })?;
        if reference.has_one_log && self.reads.next().is_some() {
            let now_ns = self.session.now_ns();
            reference.record_read(&mut self.copy, 0, now_ns).map_err(Problem::Feed)?;
        }
        self.copy.cluster.run_for(REPORT_NS_MAX).map_err(Problem::Feed)?;
        let Some(after) = self.position()? else { return Ok(()) };
        sometimes!("live copy: a state is checked during the faults");
        if after != before {
            sometimes!("live copy: a reader runs beside a commit");
        }
        let earlier = std::mem::replace(&mut self.checked_position, after);
        if before < earlier || after < before {
            let positions = format!("{earlier:X}, {before:X} and {after:X}");
            return Err(Problem::Feed(format!("the live copy goes back: it was at {positions}")));
        }
        if let Some((feed, tables)) = reference.feed.as_ref().zip(tables) {
            feed.borrow_mut().live_reads.push(([before, after], tables));
        }
        Ok(())
    }

    /// Waits until the slot has passed the source's current position. Returns `false` if the slot
    /// has been lost through a fault.
    async fn catch_up(&mut self) -> Outcome<bool> {
        let position = self.ask_source("SELECT pg_current_wal_lsn()").await?;
        let progress = format!(
            "SELECT CASE WHEN wal_status = 'lost' THEN 'lost' WHEN confirmed_flush_lsn >= '{}' \
             THEN 'passed' END FROM pg_replication_slots WHERE slot_name = 'standby'",
            position.value().unwrap_or_default()
        );
        let deadline_ns = self.copy.cluster.world.now + CATCH_UP_NS_MAX;
        for interval_ns in (0..9).map(|doublings| (SECOND_NS / 8) << doublings) {
            let until_ns = self.session.now_ns() + interval_ns;
            while self.session.now_ns() < until_ns && self.copy.cluster.world.now < deadline_ns {
                self.relay().await?;
            }
            match self.ask_source(&progress).await?.value() {
                Some("lost") if self.session.may_have_lost_slot(0) => return Ok(false),
                Some("passed") if self.ask_copy(IS_OPEN)?.as_deref() == Some("t") => {
                    return Ok(true);
                }
                _ => {}
            }
        }
        let error = self.ask_copy(LAST_ERROR)?;
        Err(Problem::Feed(format!("the live copy does not catch up. Last error: {error:?}")))
    }

    async fn relay(&mut self) -> Outcome {
        self.step()?;
        self.wait_for_source().await
    }

    /// Runs the copy for a step, and performs its network requests. Returns whether it has input.
    fn step(&mut self) -> Outcome<bool> {
        let step_ns = if self.relay.is_connected() { STEP_NS } else { 10 * STEP_NS };
        self.copy.cluster.run_for(step_ns).map_err(Problem::Feed)?;
        Ok(self.relay.exchange(&mut self.copy.cluster, &self.session))
    }

    /// Waits for the input that the copy needs, or only briefly if it can proceed.
    async fn wait_for_source(&mut self) -> Outcome {
        let deadline_ns = self.session.now_ns() + 10 * STEP_NS;
        self.session.sleep(STEP_NS / 10).await?;
        while self.relay.is_waiting() && self.session.now_ns() < deadline_ns {
            self.session.sleep(STEP_NS / 5).await?;
        }
        Ok(())
    }
}
