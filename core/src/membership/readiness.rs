//! Whether the catalog here is new enough to answer by, and the rows to take another's place.
//!
//! An instance that starts takes no clients before its ring member is where the ring's leader was. Later the
//! member may stay behind for good, on a disk without room for a snapshot, say, and the rows here go on in the
//! same log all the same. Statements are planned by the catalog where the rows are led: where that is too old
//! for too long, somebody else is to lead them.
//!
//! Nor is an instance ready before it has the rows of its replica set: whoever restarts one after the other waits for
//! that, and would stop the last that has them. What it had once it is taken to have: where the ring is lost later,
//! no instance is less ready for it.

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

/// An attempt to catch up with the ring takes this part of what a statement is given.
const CATCH_UP_PART: u32 = 4;
/// How often an instance without all of its rows looks whether it has them.
const ROWS_LOOK: Duration = Duration::from_millis(100);
/// Rows that are ahead of the catalog for so many election timeouts are doubtful: a schema change is finished
/// soon after they carry it out.
const DOUBTFUL_TIMEOUTS: u32 = 16;
/// Whoever could lead the rows has so many election timeouts to say that it has the catalog.
const CANDIDATE_TIMEOUTS: u32 = 2;

/// Asks the ring's leader how far the ring is, and waits until this instance is there. Until then it
/// takes no clients: what it remembers of the catalog may be long outdated. Nor does it run statements
/// as the leader of its replica set, so where this takes long, somebody else is to lead it.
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
            tracing::info!(ring = %index, "caught up with the ring: taking clients");
            break;
        }
        give_way(&me, index).await;
        wait::pause(&me).await;
    }
    while !me.borrow().leads_own_group() {
        // The ring may say so of an earlier life.
        if me.borrow().is_called_online() && has_fetched_rows(&me).await {
            break;
        }
        wait::pause_for(&me, ROWS_LOOK).await;
    }
    me.borrow_mut().has_rows = true;
}

/// Whether this instance has, in a while, applied what the leader of its replica set has committed by now.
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

/// Where the ring stood a moment ago, once this instance is there; `None` at `deadline`.
pub async fn reach_ring(me: &Shared, deadline: Mono) -> Option<LogIndex> {
    let index = ring_index(me, deadline).await?;
    reaches(me, index, deadline).await.then_some(index)
}

/// Where the ring is now, by its leader; `None` if nobody says so before `deadline`.
async fn ring_index(me: &Shared, deadline: Mono) -> Option<LogIndex> {
    loop {
        match client::ask_leader(me, GroupId::RING, RequestKind::RingIndex, deadline).await {
            Answer::Response(ResponseKind::Applied { index }) => return Some(index),
            // An answer was lost, and nothing is changed by asking again.
            Answer::Unknown if me.borrow().now.mono < deadline => wait::pause(me).await,
            _ => return None,
        }
    }
}

/// Whether this instance has applied the ring's log up to `index` before `deadline`.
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

/// Runs in every housekeeping turn: looks whether the catalog here has fallen behind the rows led here, and acts on it.
pub fn advance(me: &Shared) {
    if me.borrow_mut().doubts_catalog() {
        let task = give_way_if_behind(me.clone());
        me.borrow().spawner.spawn(task);
    }
}

/// Where nobody leads the ring, nobody can say who has a newer catalog.
async fn give_way_if_behind(me: Shared) {
    let deadline = me.borrow().catch_up_deadline();
    if let Some(index) = ring_index(&me, deadline).await {
        let deadline = me.borrow().catch_up_deadline();
        if !reaches(&me, index, deadline).await {
            basalt_runtime::sometimes!("catch-up: a catalog that stays behind the rows");
            give_way(&me, Some(index)).await;
        }
    }
    me.borrow_mut().catalog_lag = CatalogLag::None;
}

/// Hands the lead of the rows to somebody who has the ring's log up to `index`; where that is not known, to
/// whoever may have it. Who lacks it as well would only hand the lead back.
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
    /// Whether this instance leads its replica set: then it has the rows, whatever the ring says of it.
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

    /// Whether to ask the ring's leader now: rows led here have long had a schema that the catalog lacks.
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

    /// Who could lead the rows that this instance leads in the term given.
    fn transfer_candidates(&self) -> Option<(Term, BTreeSet<InstanceId>)> {
        let group = &self.shard.as_ref().filter(|shard| shard.group.is_leader())?.group;
        Some((group.term(), group.transfer_candidates().map(|member| member.id).collect()))
    }

    /// Unless somebody leads them meanwhile, or this instance anew.
    fn hand_rows_over(&mut self, term: Term, to: &BTreeSet<InstanceId>) {
        let Some(shard) = &mut self.shard else { return };
        if !shard.group.is_leader() || shard.group.term() != term {
            return;
        }
        if let Some(successor) = shard.group.successor_of(|id| to.contains(&id)) {
            basalt_runtime::sometimes!("catch-up: the lead handed over for want of a catalog");
            tracing::warn!(to = %successor, "behind the ring: handing the replica set over");
            shard.group.transfer_leader(successor);
        }
    }
}
