//! A client that keeps a second cluster subscribed to the simulated one, as a live copy.
//!
//! The client carries the copy's connection to its source, which therefore meets the faults of all
//! client connections. An instance of the copy loses power from time to time. Between two batches,
//! the copy must have exactly the transactions before the position that it reports. In the end, the
//! client waits for the slot as an operator does before a switchover, and compares both clusters.

use basalt_core::plugin::abi::network::{NetworkRequest, NetworkResult};
use basalt_core::plugin::abi::protocol::Reply as HostReply;
use basalt_core::runtime::sometimes;
use basalt_core::types::lsn;
use basalt_sqlgen::program::Reply;

use super::target::Target;
use super::{Reference, drop_slots, dump};
use crate::workload::{Input, Problem, Retries, SECOND_NS, Session, wire};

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
/// The silence after which the connection counts as broken, as with a TCP keepalive.
const SILENCE_NS_MAX: u64 = 3 * SECOND_NS;
/// The longest that the copy may take to catch up with an idle source, by its own clock.
const CATCH_UP_NS_MAX: u64 = 180 * SECOND_NS;
/// The average intervals between two checks of the copy, and between two of its crashes.
const CHECK_INTERVAL_NS: u64 = SECOND_NS / 2;
const CRASH_INTERVAL_NS: u64 = 2 * SECOND_NS;
/// The number of checks that join the history of the shared tables, whose oracle they slow down.
const READS_MAX: usize = 2;

type Outcome<T = ()> = Result<T, Problem>;

/// The connection of the instance `node` of the copy to the source.
struct Connection {
    node: u16,
    id: u64,
    /// The number of the request that waits for input, and the time at which it began.
    receive: Option<(u64, u64)>,
    unread: Vec<u8>,
}

struct Operator {
    session: Session,
    copy: Target,
    /// The copy's only connection. It uses that of `session`, so a query of the source breaks it.
    connection: Option<Connection>,
}

/// Creates and checks the copy, and drops its slot at the end of the run.
pub(super) async fn run(mut session: Session, reference: Reference) -> Outcome {
    let copy = Target::start(&mut session.rng).map_err(Problem::Feed)?;
    let mut operator = Operator { session, copy, connection: None };
    operator.subscribe().await?;
    operator.follow(&reference).await?;
    loop {
        operator.disconnect();
        let expected = dump::of_source(&mut operator.session).await?;
        let from_ns = operator.session.now_ns();
        if !operator.catch_up(reference.may_lose_slot).await? {
            break;
        }
        // A transaction that its client has abandoned can still commit.
        if dump::of_source(&mut operator.session).await? == expected {
            sometimes!("live copy: the final state is compared");
            let Operator { copy, session, .. } = &mut operator;
            reference.check_final_state(copy, &expected, from_ns, session)?;
            break;
        }
    }
    drop_slots(&mut operator.session, "standby").await
}

impl Operator {
    async fn ask_source(&mut self, sql: &str) -> Outcome<Reply> {
        self.disconnect();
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
            self.disconnect();
            drop_slots(&mut self.session, "standby").await?;
            self.session.back_off(&mut retries, &format!("to subscribe with: {reply}")).await?;
        }
    }

    /// Relays the stream until the workloads have ended, and checks and crashes the copy meanwhile.
    async fn follow(&mut self, reference: &Reference) -> Outcome {
        // A slow copy receives several transactions in each batch.
        let pause_ns = STEP_NS << self.session.rng.below(5);
        let started_ns = self.session.now_ns();
        let (mut check_ns, mut crash_ns, mut reads) = (0, started_ns, 0..READS_MAX);
        crash_ns += self.session.rng.below(2 * CRASH_INTERVAL_NS);
        while !self.session.view().is_quiet {
            self.step().await?;
            let (now_ns, has_faults) = (self.session.now_ns(), !self.session.is_after_faults());
            if has_faults && now_ns >= crash_ns {
                crash_ns = now_ns + self.session.rng.below(2 * CRASH_INTERVAL_NS);
                let node = self.copy.crash().map_err(Problem::Feed)?;
                if self.connection.take_if(|connection| connection.node == node).is_some() {
                    self.session.close();
                }
            } else if has_faults && now_ns >= check_ns && self.is_waiting() {
                check_ns = now_ns + self.session.rng.below(2 * CHECK_INTERVAL_NS);
                let position = self.ask_copy(POSITION)?.and_then(|text| lsn::parse(&text).ok());
                let Some(position) = position.filter(|position| *position > 0) else { continue };
                sometimes!("live copy: a state is checked during the faults");
                let mut checked = reference.check_state(&mut self.copy, "the live copy", position);
                if checked.is_ok() && reference.has_one_log && reads.next().is_some() {
                    checked = reference.record_read(&mut self.copy, 0, now_ns);
                }
                checked.map_err(Problem::Feed)?;
            }
            self.wait_for_source().await;
            if !self.is_waiting() {
                self.receive(pause_ns).await;
            }
        }
        Ok(())
    }

    /// Waits until the slot has passed the source's current position. Returns `false` if the slot
    /// has been lost, which only `may_lose_slot` allows.
    async fn catch_up(&mut self, may_lose_slot: bool) -> Outcome<bool> {
        let position = self.ask_source("SELECT pg_current_wal_lsn()").await?;
        let progress = format!(
            "SELECT CASE WHEN wal_status = 'lost' THEN 'lost' WHEN confirmed_flush_lsn >= '{}' \
             THEN 'passed' END FROM pg_replication_slots WHERE slot_name = 'standby'",
            position.value().unwrap_or_default()
        );
        let deadline_ns = self.copy.cluster.now_ns + CATCH_UP_NS_MAX;
        // Each query breaks the copy's connection, so a large transaction needs longer intervals.
        for interval_ns in (0..9).map(|doublings| (SECOND_NS / 8) << doublings) {
            let until_ns = self.session.now_ns() + interval_ns;
            while self.session.now_ns() < until_ns && self.copy.cluster.now_ns < deadline_ns {
                self.relay().await?;
            }
            match self.ask_source(&progress).await?.value() {
                Some("lost") if may_lose_slot => return Ok(false),
                Some("passed") if self.ask_copy(IS_OPEN)?.as_deref() == Some("t") => {
                    return Ok(true);
                }
                _ => {}
            }
        }
        let error = self.ask_copy(LAST_ERROR)?;
        Err(Problem::Feed(format!("the live copy does not catch up. Last error: {error:?}")))
    }

    /// Returns whether the copy waits for the source, and so cannot commit anything.
    fn is_waiting(&self) -> bool {
        self.connection.as_ref().is_some_and(|connection| connection.receive.is_some())
    }

    async fn relay(&mut self) -> Outcome {
        self.step().await?;
        self.wait_for_source().await;
        Ok(())
    }

    /// Runs the copy for a step, and performs its network requests.
    async fn step(&mut self) -> Outcome {
        let step_ns = if self.connection.is_some() { STEP_NS } else { 10 * STEP_NS };
        self.copy.cluster.run_for(step_ns).map_err(Problem::Feed)?;
        for (node, number, request) in self.copy.cluster.take_network_requests() {
            if let Some(result) = self.perform(node, number, request).await {
                self.copy.cluster.complete_network_request(node, number, &result);
            }
        }
        Ok(())
    }

    /// Waits for the input that the copy needs, or only briefly if it can proceed.
    async fn wait_for_source(&mut self) {
        let has_input = self.connection.as_ref().is_some_and(|own| !own.unread.is_empty());
        self.receive(if self.is_waiting() && !has_input { 10 * STEP_NS } else { STEP_NS / 10 })
            .await;
    }

    /// Performs the request `number` of `node`. Returns its result, unless it waits for input.
    async fn perform(
        &mut self,
        node: u16,
        number: u64,
        request: NetworkRequest,
    ) -> Option<NetworkResult> {
        let now_ns = self.session.now_ns();
        match (request, self.connection.as_mut().filter(|own| own.node == node)) {
            (NetworkRequest::ConnectPostgres { .. }, _) => {
                self.disconnect();
                let source = self.session.choose_node().unwrap_or_default();
                if !self.session.dial(source, false).await {
                    return Some(Err("connection refused".to_owned()));
                }
                self.connection =
                    Some(Connection { node, id: number, receive: None, unread: Vec::new() });
                return Some(Ok(HostReply::Accepted { connection: number, peer: "source".into() }));
            }
            (NetworkRequest::Receive { connection }, Some(own)) if own.id == connection => {
                own.receive = Some((number, now_ns));
                return None;
            }
            (NetworkRequest::Send { connection, bytes }, Some(own)) if own.id == connection => {
                self.session.send_bytes(|out| out.extend_from_slice(&bytes));
            }
            (NetworkRequest::Close { connection }, Some(own)) if own.id == connection => {
                self.disconnect();
            }
            _ => return Some(Err("connection reset".to_owned())),
        }
        Some(Ok(HostReply::Done))
    }

    /// Waits up to `timeout_ns` for the source, and passes its bytes on if the copy waits for them.
    async fn receive(&mut self, timeout_ns: u64) {
        let input = self.session.raw_input(timeout_ns).await;
        let Some(own) = &mut self.connection else { return };
        match input {
            Some(Input::Bytes(bytes)) => own.unread.extend_from_slice(&bytes),
            Some(_) => return self.disconnect(),
            None => {}
        }
        let Some((number, since_ns)) = own.receive else { return };
        if !own.unread.is_empty() {
            let bytes = Ok(HostReply::Bytes(std::mem::take(&mut own.unread)));
            self.copy.cluster.complete_network_request(own.node, number, &bytes);
            own.receive = None;
        } else if self.session.now_ns() > since_ns + SILENCE_NS_MAX {
            self.disconnect();
        }
    }

    /// Breaks the copy's connection, if it has one.
    fn disconnect(&mut self) {
        let Some(Connection { node, receive, .. }) = self.connection.take() else { return };
        self.session.close();
        if let Some((number, _)) = receive {
            let end = Ok(HostReply::Bytes(Vec::new()));
            self.copy.cluster.complete_network_request(node, number, &end);
        }
    }
}
