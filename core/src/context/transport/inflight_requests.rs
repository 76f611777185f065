//! Tracking of the requests that this instance is executing for other instances.
//!
//! The caller gets periodic keepalives, so it can wait for a long statement and still notice
//! quickly if the request is no longer being executed. The caller can cancel a request. A failed
//! link to the caller also interrupts it, because the caller may have crashed and would never
//! cancel it. A caller that is still alive is told that the request was not executed and retries,
//! so its client sees only a delay.

use std::rc::Rc;
use std::time::Duration;

use basalt_base::SqlState;
use basalt_runtime::{Mono, PeerAddr, Resolver};
use basalt_session::{Interrupt, InterruptReason};
use slab::Slab;

use crate::foundations::message::ResponseKind;

/// The interval between keepalives.
pub const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// The time without a response or keepalive after which a request was probably lost. The first
/// keepalive takes up to two intervals.
pub const KEEPALIVE_TIMEOUT: Duration = KEEPALIVE_INTERVAL.saturating_mul(3);
/// The time after which a read on a follower gets its first keepalive. Its caller can turn to
/// another replica, and therefore does not wait long for a response that may have been lost.
const FOLLOWER_KEEPALIVE_DELAY: Duration = Duration::from_millis(150);

#[derive(Debug)]
struct InflightRequest {
    from: PeerAddr,
    id: u64,
    /// The time from which the request gets keepalives.
    keepalives_from: Mono,
    interrupt: Rc<Interrupt>,
    /// Wakes the task that executes the request. `None` if there is no task, or once the request
    /// has been interrupted.
    waker: Option<Resolver<()>>,
}

impl InflightRequest {
    fn raise(&mut self, reason: InterruptReason) {
        self.interrupt.raise(reason);
        if let Some(waker) = self.waker.take() {
            waker.resolve(());
        }
    }
}

/// The registration of an incoming request, which [`InflightRequests::end`] takes back.
#[derive(Debug)]
pub struct InflightKey(usize);

/// The sender of a registered request, which waits for the response.
pub struct Caller {
    pub address: PeerAddr,
    /// The ID of the request.
    pub id: u64,
    pub key: InflightKey,
    pub interrupt: Rc<Interrupt>,
    /// Whether a success can wait for a later frame.
    pub may_defer: bool,
}

/// The incoming requests being executed. Nearly all end without being looked up by their caller and
/// ID, so there is no index for that.
#[derive(Debug, Default)]
pub struct InflightRequests {
    running: Slab<InflightRequest>,
    next_keepalive: Mono,
    /// The number of requests that have ever been registered with a task.
    #[cfg(feature = "testing")]
    tasks: u64,
}

impl InflightRequests {
    /// Registers that the request `id` from the peer `from` starts executing at `now`. Returns its
    /// key, and the interrupt that is raised to cancel it, at which point the `waker` of its task,
    /// if it has one, is resolved.
    pub fn begin(
        &mut self,
        from: &PeerAddr,
        id: u64,
        now: Mono,
        waker: Option<Resolver<()>>,
    ) -> (InflightKey, Rc<Interrupt>) {
        #[cfg(feature = "testing")]
        {
            self.tasks += u64::from(waker.is_some());
        }
        let interrupt = Rc::new(Interrupt::default());
        if self.running.is_empty() {
            self.next_keepalive = now + KEEPALIVE_INTERVAL;
        }
        let (from, keepalives_from) = (from.clone(), now + KEEPALIVE_INTERVAL);
        let running =
            InflightRequest { from, id, keepalives_from, interrupt: interrupt.clone(), waker };
        (InflightKey(self.running.insert(running)), interrupt)
    }

    /// Brings the first keepalive of a read on this follower forward. The read has begun at `now`.
    pub fn hasten_keepalive(&mut self, key: &InflightKey, now: Mono) {
        let due = now + FOLLOWER_KEEPALIVE_DELAY;
        self.running[key.0].keepalives_from = due;
        self.next_keepalive = self.next_keepalive.min(due);
    }

    /// Returns whether no requests are being executed.
    pub fn is_idle(&self) -> bool {
        self.running.is_empty()
    }

    pub fn end(&mut self, key: InflightKey) {
        self.running.remove(key.0);
        if self.running.is_empty() {
            // Searches visit every slot that has been used since.
            self.running.clear();
        }
    }

    /// Returns the number of requests being executed.
    pub fn count(&self) -> usize {
        self.running.len()
    }

    /// Interrupts a request that its caller has canceled.
    pub fn cancel(&mut self, from: &PeerAddr, id: u64) {
        let mut all = self.running.iter_mut().map(|(_, running)| running);
        if let Some(running) = all.find(|running| running.id == id && running.from == *from) {
            running.raise(InterruptReason::Cancelled);
        }
    }

    /// Interrupts all requests from `peer`, because the link to it has failed.
    pub fn link_down(&mut self, peer: &PeerAddr) {
        for (_, running) in self.running.iter_mut().filter(|(_, running)| running.from == *peer) {
            running.raise(InterruptReason::Disconnected);
        }
    }

    /// Returns the caller address and request ID of each long-running request for which a keepalive
    /// is due at `now`, and schedules the next round of keepalives.
    pub fn due_keepalives(&mut self, now: Mono) -> Vec<(PeerAddr, u64)> {
        if now < self.next_wake() {
            return Vec::new();
        }
        // A hastened keepalive that is not due yet must not wait for the next regular round.
        let is_soon = |from: &Mono| now < *from && *from <= now + FOLLOWER_KEEPALIVE_DELAY;
        let has_soon = self.running.iter().any(|(_, running)| is_soon(&running.keepalives_from));
        self.next_keepalive =
            now + if has_soon { FOLLOWER_KEEPALIVE_DELAY } else { KEEPALIVE_INTERVAL };
        let old = self.running.iter().filter(|(_, running)| running.keepalives_from <= now);
        old.map(|(_, running)| (running.from.clone(), running.id)).collect()
    }

    /// Returns the time at which [`InflightRequests::due_keepalives`] must be called next.
    pub fn next_wake(&self) -> Mono {
        if self.running.is_empty() { Mono::NEVER } else { self.next_keepalive }
    }

    #[cfg(feature = "testing")]
    pub fn task_count(&self) -> u64 {
        self.tasks
    }
}

/// Converts the error of a request that was interrupted by a link failure into `NotLeader`, so that
/// the caller retries. This is safe because a statement can be interrupted only before it has
/// changed anything.
pub fn retryable_if_disconnected(response: ResponseKind, interrupt: &Interrupt) -> ResponseKind {
    match response {
        ResponseKind::Failed(error)
            if interrupt.reason() == Some(InterruptReason::Disconnected)
                && error.state == SqlState::ConnectionFailure =>
        {
            basalt_runtime::sometimes!("serving: interrupted by a link failure, caller retries");
            ResponseKind::NotLeader(None)
        }
        response => response,
    }
}
