//! The facilities that every subsystem uses: configuration, time, randomness, timers and effects.
//!
//! An [`Env`] is the only way for a subsystem to observe or affect the world outside the instance.
//! A function that takes `&Env` can read the time and spawn tasks. Only one that takes `&mut Env`
//! can draw random numbers, set timers or emit effects.

use std::rc::Rc;

use basalt_base::InstanceId;
use basalt_base::format::FormatMismatch;
use basalt_exec::{Budget, Memory, Slice, SpoolSpace};
use basalt_fiber::garbage::GarbageQueue;
use basalt_runtime::{
    Completion, Effect, Effects, Mono, Now, Rng, Spawner, StopReason, WorkKind, WorkMeter,
};
use basalt_storage::SpillSpace;
use basalt_storage::disk::DiskHandle;

use crate::foundations::cluster_clock::ClusterClock;
use crate::foundations::config::Config;
use crate::foundations::deadline::{LeaderDeadline, WaitAllowance};
use crate::foundations::identity::Identity;
use crate::foundations::message::Msg;
use crate::foundations::metrics::MetricsCollector;
use crate::foundations::phase::Phase;
use crate::foundations::scheduler::SliceScheduler;
use crate::foundations::timers::Timers;

/// The environment in which the subsystems of an instance run.
pub struct Env {
    pub config: Config,
    /// The identity of this instance, or `None` until it has joined or bootstrapped a cluster.
    pub identity: Option<Identity>,
    pub phase: Phase,
    /// The time of the current turn. `clock` has corrected its wall-clock time if that was wrong.
    pub now: Now,
    pub clock: ClusterClock,
    pub rng: Rng,
    /// The effects that the host has yet to receive.
    pub effects: Effects<Msg>,
    /// The time of the pending wakeup request, or `Mono::NEVER` if there is none.
    pub requested_wake: Mono,
    pub timers: Timers,
    pub spawner: Spawner,
    pub scheduler: SliceScheduler,
    /// The trees that are being freed in time slices.
    pub garbage: GarbageQueue,
    pub disk: DiskHandle,
    /// The temporary files to which statements spill.
    pub temporary: SpillSpace,
    /// The counters of the work done in this turn.
    pub work: WorkMeter,
    /// The metrics served at `/metrics`.
    pub collector: MetricsCollector,
}

impl Env {
    /// Creates the environment of an instance that has not booted yet.
    pub fn new(config: Config, rng: Rng, spawner: Spawner) -> Env {
        let disk = DiskHandle::new(spawner.clone());
        Env {
            temporary: SpillSpace::new(&disk, config.limits.temporary),
            config,
            identity: None,
            phase: Phase::Booting,
            now: Now::default(),
            clock: ClusterClock::default(),
            rng,
            effects: Vec::new(),
            requested_wake: Mono::NEVER,
            timers: Timers::default(),
            spawner,
            scheduler: SliceScheduler::default(),
            garbage: GarbageQueue::default(),
            disk,
            work: WorkMeter::default(),
            collector: MetricsCollector::default(),
        }
    }

    /// Returns this instance's ID, or 0 before it has an identity.
    pub fn instance_id(&self) -> InstanceId {
        self.identity.as_ref().map_or(InstanceId(0), |i| i.id)
    }

    /// Returns the tag of this instance's cluster in peer messages, or 0 before it has an identity.
    pub fn cluster_tag(&self) -> u64 {
        self.identity.as_ref().map_or(0, |i| Msg::cluster_tag(i.cluster))
    }

    /// Stops this instance. Nothing is acknowledged afterward.
    pub fn stop(&mut self, reason: StopReason) {
        if self.phase != Phase::Stopped {
            if let StopReason::IncompatibleRelease(text) = &reason {
                tracing::error!(reason = %text, "incompatible release; stopping");
            } else {
                tracing::info!(?reason, "stopping");
            }
            self.phase = Phase::Stopped;
            self.effects.push(Effect::Stop(reason));
        }
    }

    /// Stops the instance because its release cannot be a member of the cluster.
    pub fn stop_incompatible(&mut self, mismatch: FormatMismatch) {
        basalt_runtime::sometimes!("upgrade: an old release learns of the finalization");
        self.stop(StopReason::IncompatibleRelease(mismatch.to_string()));
    }

    pub fn sleep_until(&mut self, at: Mono) -> Completion<()> {
        self.timers.sleep_until(&self.spawner, at)
    }

    /// Returns a completion that resolves at `at`, for use as the timeout of another wait. Unlike
    /// with [`Env::sleep_until`], the awaiting task does not count as asleep, so the simulator's
    /// leak check still reports it.
    pub fn deadline(&mut self, at: Mono) -> Completion<()> {
        self.timers.deadline(&self.spawner, at)
    }

    /// Requests a wakeup at `at`, unless one that is at least as early is pending. That turn then
    /// schedules the next one.
    pub fn wake_at(&mut self, at: Mono) {
        if at < self.requested_wake && self.phase != Phase::Stopped {
            self.requested_wake = at;
            self.effects.push(Effect::Wake { at });
        }
    }

    /// Returns the deadline for a search for a leader that starts now, and may take several
    /// attempts.
    pub fn leader_search(&self) -> LeaderDeadline {
        LeaderDeadline::new(self.now.mono, self.config.times.leader_wait_timeout)
    }

    /// Returns the allowance of a statement that has not waited yet.
    pub fn wait_allowance(&self) -> WaitAllowance {
        WaitAllowance::new(self.config.times.leader_wait_timeout)
    }

    /// Returns the deadline for a single wait for a leader that starts now.
    pub fn leader_wait_deadline(&self) -> Mono {
        self.now.mono + self.config.times.leader_wait_timeout
    }

    /// Returns `N` bytes from the instance's seeded random number generator.
    pub fn random<const N: usize>(&mut self) -> [u8; N] {
        let mut bytes = [0; N];
        self.rng.fill(&mut bytes);
        bytes
    }

    /// Returns a version 4 UUID from the instance's seeded random number generator.
    pub fn random_uuid(&mut self) -> uuid::Uuid {
        uuid::Builder::from_random_bytes(self.random()).into_uuid()
    }

    /// Charges the work done in `slice` to the current turn.
    pub fn charge_slice(&self, slice: &Slice) {
        self.charge_rows(slice.rows_charged());
        self.charge_steps(slice.work().spent());
    }

    /// Charges `steps` of expression evaluation or planning to the current turn. They count toward
    /// its rows, so that further statements are deferred after a costly one.
    pub fn charge_steps(&self, steps: u64) {
        self.scheduler.count_steps(steps);
        self.work.add(WorkKind::Evaluate, steps as usize);
    }

    /// Charges `rows` scanned rows to the current turn.
    pub fn charge_rows(&self, rows: usize) {
        self.scheduler.rows_this_turn.set(self.scheduler.rows_this_turn.get() + rows);
        self.work.add(WorkKind::Scan, rows);
    }

    /// Returns an account in `budget` for a time-sliced statement. Operators that can spill use
    /// temporary files above the spill threshold.
    pub fn statement_memory(&self, budget: &Rc<Budget>) -> Memory {
        let limits = &self.config.limits;
        let memory = Memory::new(limits.statement_memory, budget);
        memory.with_spill(&self.temporary, limits.spill_from)
    }

    /// Returns the space in which statements buffer their results and the rows of their motions.
    /// Its memory is charged to `budget`.
    pub fn spool_space(&self, budget: &std::rc::Rc<Budget>) -> SpoolSpace {
        SpoolSpace::new(budget, &self.temporary, self.config.limits.spill_from)
    }
}
