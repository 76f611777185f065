//! Readiness: whether the local catalog is fresh enough to serve clients, and whether the local
//! replica has caught up.
//!
//! A starting instance accepts no clients until its ring replica has reached the ring leader's
//! commit index. The ring replica can also fall behind permanently later, for example if the disk
//! has no space for a snapshot, while the data replica keeps advancing. Statements are planned with
//! the catalog of the replica set's leader, so a leader whose catalog stays stale transfers
//! leadership.
//!
//! An instance also reports ready only after it has caught up with its replica set. A rolling
//! restart waits for readiness, and could otherwise stop the last replica that has the data.
//! Readiness is latched: an instance that has caught up once still counts as caught up if the ring
//! is lost later.

use std::collections::BTreeSet;
use std::time::Duration;

use basalt_base::{GroupId, InstanceId, LogIndex, Term};
use basalt_runtime::Mono;

use super::catalog_lag::CatalogLag;
use super::phase::Phase;
use crate::rpc::message::{RequestKind, ResponseKind};
use crate::rpc::pending::Answer;
use crate::rpc::{broadcast, client};
use crate::state::{Shared, State};
use crate::wait;

/// One catch-up attempt may take the leader wait timeout divided by this number.
const CATCH_UP_PART: u32 = 4;
/// The interval at which a starting instance checks whether it has caught up with its replica set.
const ROWS_LOOK: Duration = Duration::from_millis(100);
/// The number of election timeouts for which the replica set's schema may be ahead of the local
/// catalog before the catalog is suspected to be stale. The ring normally finishes a schema change
/// soon after the replica sets apply it.
const DOUBTFUL_TIMEOUTS: u32 = 16;
/// The number of election timeouts within which a candidate for leadership must confirm that its
/// catalog is current.
const CANDIDATE_TIMEOUTS: u32 = 2;

/// Waits until this instance has caught up, first with the ring and then with its replica set.
///
/// Until it has caught up with the ring, the instance neither accepts clients nor executes
/// statements as a leader, because its catalog may be stale. If that takes long, it transfers
/// leadership of its replica set.
pub async fn catch_up(me: Shared) {
    loop {
        let deadline = {
            let state = me.borrow();
            if matches!(state.phase, Phase::Damaged | Phase::Stopped) {
                return;
            }
            state.catch_up_deadline()
        };
        let index = ring_index(&me, deadline).await;
        if let Some(index) = index
            && reaches(&me, index, deadline).await
        {
            me.borrow_mut().caught_up = true;
            tracing::info!(ring = %index, "caught up with the ring: accepting clients");
            break;
        }
        give_way(&me, index).await;
        wait::pause(&me).await;
    }
    while !me.borrow().leads_own_group() {
        // The online state in the ring may stem from a previous incarnation, so check the log too.
        if me.borrow().is_called_online() && has_fetched_rows(&me).await {
            break;
        }
        wait::pause_for(&me, ROWS_LOOK).await;
    }
    me.borrow_mut().has_rows = true;
}

/// Fetches the commit index of this instance's replica set, and returns whether the local replica
/// applies it within one catch-up attempt.
async fn has_fetched_rows(me: &Shared) -> bool {
    let (group, deadline) = {
        let state = me.borrow();
        (state.own_group(), state.catch_up_deadline())
    };
    let what = RequestKind::Committed { group };
    let Answer::Response(ResponseKind::Applied { index }) =
        client::ask_leader(me, group, what, deadline).await
    else {
        return false;
    };
    let has_applied = |state: &State| state.shard.as_ref().is_some_and(|s| s.applied >= index);
    while !has_applied(&me.borrow()) && me.borrow().now.mono < deadline {
        wait::pause(me).await;
    }
    has_applied(&me.borrow())
}

/// Fetches the ring's commit index and waits until this instance has applied it. Returns the index,
/// or `None` if `deadline` passes first.
pub async fn reach_ring(me: &Shared, deadline: Mono) -> Option<LogIndex> {
    let index = ring_index(me, deadline).await?;
    reaches(me, index, deadline).await.then_some(index)
}

/// Fetches the ring's commit index from its leader. Returns `None` if there is no response by
/// `deadline`.
async fn ring_index(me: &Shared, deadline: Mono) -> Option<LogIndex> {
    loop {
        match client::ask_leader(me, GroupId::RING, RequestKind::RingIndex, deadline).await {
            Answer::Response(ResponseKind::Applied { index }) => return Some(index),
            // The response was lost. Retrying is safe because the request is read-only.
            Answer::Unknown if me.borrow().now.mono < deadline => wait::pause(me).await,
            _ => return None,
        }
    }
}

/// Waits until this instance has applied the ring log up to `index`. Returns `false` if `deadline`
/// passes or the instance stops first.
async fn reaches(me: &Shared, index: LogIndex, deadline: Mono) -> bool {
    loop {
        {
            let state = me.borrow();
            if state.ring.as_ref().is_some_and(|ring| ring.applied >= index) {
                return true;
            }
            if state.phase == Phase::Stopped || state.now.mono >= deadline {
                return false;
            }
        }
        wait::pause(me).await;
    }
}

/// Checks, as part of housekeeping, whether this leader's catalog lags behind its replica set's
/// schema, and if so starts a task that may transfer leadership.
pub fn advance(me: &Shared) {
    if me.borrow_mut().doubts_catalog() {
        let task = give_way_if_behind(me.clone());
        me.borrow().spawner.spawn(task);
    }
}

/// Transfers leadership of the replica set if the local ring replica cannot catch up. Does nothing
/// while the ring has no leader, because no replica is then known to have a newer catalog.
async fn give_way_if_behind(me: Shared) {
    let deadline = me.borrow().catch_up_deadline();
    if let Some(index) = ring_index(&me, deadline).await {
        let deadline = me.borrow().catch_up_deadline();
        if !reaches(&me, index, deadline).await {
            basalt_runtime::sometimes!("catch-up: catalog lags the replica set's schema");
            give_way(&me, Some(index)).await;
        }
    }
    me.borrow_mut().catalog_lag = CatalogLag::None;
}

/// Transfers leadership of the replica set to a replica that has applied the ring log up to
/// `index`, because an equally stale replica would only transfer it back. If `index` is `None`, any
/// candidate qualifies.
pub async fn give_way(me: &Shared, index: Option<LogIndex>) {
    let Some((term, candidates)) = me.borrow().transfer_candidates() else { return };
    let late = match index {
        Some(index) => {
            let soon = {
                let state = me.borrow();
                state.now.mono + state.config.times.group.election_timeout() * CANDIDATE_TIMEOUTS
            };
            broadcast::who_is_late(me, index, &candidates, soon).await
        }
        None => BTreeSet::new(),
    };
    let state = &mut *me.borrow_mut();
    let is_here = |index| state.ring.as_ref().is_some_and(|ring| ring.applied >= index);
    if !index.is_some_and(is_here) {
        state.hand_rows_over(term, &(&candidates - &late));
    }
}

impl State {
    /// Returns whether this instance is the Raft leader of its replica set, which implies that its
    /// log is complete.
    pub fn leads_own_group(&self) -> bool {
        self.shard.as_ref().is_some_and(|shard| shard.group.is_leader())
    }

    fn is_called_online(&self) -> bool {
        let own = self.ring.as_ref().and_then(|ring| ring.state.instances.get(&self.me()));
        own.is_some_and(|own| own.is_online() && own.current == own.target)
    }

    fn catch_up_deadline(&self) -> Mono {
        self.now.mono + self.config.times.statement_patience / CATCH_UP_PART
    }

    /// Updates the catalog lag state. Returns `true` when the replica set's schema has been ahead
    /// of the local catalog for so long that the ring leader should be consulted.
    fn doubts_catalog(&mut self) -> bool {
        let is_ahead = match (&self.ring, &self.shard) {
            (Some(ring), Some(shard)) if self.caught_up && shard.group.is_leader() => {
                shard.schema > ring.state.catalog.schema_version
            }
            _ => false,
        };
        let now = self.now.mono;
        let long = self.config.times.group.election_timeout() * DOUBTFUL_TIMEOUTS;
        self.catalog_lag = match self.catalog_lag {
            CatalogLag::Asking => return false,
            _ if !is_ahead => CatalogLag::None,
            CatalogLag::None => CatalogLag::Since(now),
            CatalogLag::Since(since) if now.since(since) > long => CatalogLag::Asking,
            waits => waits,
        };
        matches!(self.catalog_lag, CatalogLag::Asking)
    }

    /// Returns the current term and the replicas that could take over leadership, or `None` if this
    /// instance does not lead its replica set.
    fn transfer_candidates(&self) -> Option<(Term, BTreeSet<InstanceId>)> {
        let group = &self.shard.as_ref().filter(|shard| shard.group.is_leader())?.group;
        Some((group.term(), group.transfer_candidates().map(|member| member.id).collect()))
    }

    /// Transfers leadership of the replica set to one of `to`, provided that this instance is still
    /// the leader in `term`.
    fn hand_rows_over(&mut self, term: Term, to: &BTreeSet<InstanceId>) {
        let Some(shard) = &mut self.shard else { return };
        if !shard.group.is_leader() || shard.group.term() != term {
            return;
        }
        if let Some(successor) = shard.group.successor_of(|id| to.contains(&id)) {
            basalt_runtime::sometimes!("catch-up: leadership transferred due to a stale catalog");
            tracing::warn!(to = %successor, "catalog is stale: transferring leadership");
            shard.group.transfer_leader(successor);
        }
    }
}
