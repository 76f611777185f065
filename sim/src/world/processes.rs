//! The process lifecycle: boot, crash, voluntary stop and restart.

use basalt_core::runtime::{DiskErrorKind, Event, PeerAddr, StopReason};

use super::host::Process;
use super::{SimEvent, World};
use crate::basalt::Basalt;
use crate::check::{Check, Gauge};
use crate::disk::PowerLoss;
use crate::faults::{Damage, FaultArea, FaultKind};

/// The delay before the simulated supervisor restarts a stopped instance, in nanoseconds.
const RESTART_DELAY_NS: u64 = 400_000_000;

impl World<'_> {
    /// Starts a process on `host`, unless one is running or a fault keeps the machine off.
    pub(super) fn boot(&mut self, host: u16) {
        let machine = &self.hosts[usize::from(host)];
        if machine.is_running() || machine.held_down > 0 {
            return;
        }
        self.choose_release(host);
        let machine = &mut self.hosts[usize::from(host)];
        machine.incarnation += 1;
        machine.stopped = None;
        machine.earlier_shutdown = machine.disk.contents(basalt_core::SHUTDOWN_FILE);
        let name = format!("node/{}/{}", machine.config.name, machine.incarnation);
        let mut seed = [0; 32];
        self.root.fork(&name).fill(&mut seed);
        machine.process = Some(Process::new(Basalt::boot(&machine.config, seed)));
        if let Some(recordings) = &self.recordings {
            let writer = crate::basalt::config(&machine.config).begin_recording(seed);
            recordings.borrow_mut().push((host, writer.expect("the configuration is valid")));
        }
        machine.started_ns = self.now_ns;
        self.monitor.process_started(host);
        self.network.process_started(self.now_ns, host, &mut self.queue);
        self.deliver(host, Event::Boot);
    }

    /// Gives a stopped machine a new address. Processes that start later are configured with it,
    /// and running ones must discover it.
    pub(super) fn change_address(&mut self, host: u16) {
        let machine = &mut self.hosts[usize::from(host)];
        let identity = &mut machine.config;
        let address = PeerAddr::new(format!("{}-{}:3301", identity.name, machine.incarnation));
        let old = std::mem::replace(&mut identity.address, address.clone());
        // An instance that changes its address restarts with the peer list, unless it is the only
        // one.
        identity.may_bootstrap &= identity.peers.len() == 1;
        for other in &mut self.hosts {
            other.config.peers[usize::from(host)] = address.clone();
        }
        self.by_address.set(host, address);
        for linked in self.network.forget_links_to(host) {
            self.deliver(linked, Event::LinkDown { peer: old.clone() });
        }
    }

    /// Kills the process on `host`. If `power` is set, the machine also loses power with that
    /// effect on its disk.
    pub(super) fn kill(&mut self, host: u16, power: Option<PowerLoss>) {
        let machine = &mut self.hosts[usize::from(host)];
        // Increment even if no process is running, to invalidate events scheduled for the last one.
        machine.incarnation += 1;
        machine.remember_groups();
        let was_running = machine.process.take().is_some();
        machine.views.clear();
        machine.power_trigger = None;
        match power {
            Some(loss) => machine.disk.power_failed(loss),
            None => machine.disk.process_died(),
        }
        if was_running {
            self.observe_disturbed(Some(host));
            for gauge in [Gauge::Running, Gauge::Lease, Gauge::RingLease] {
                self.disturbances.set(self.now_ns, host, gauge, 0);
            }
            self.monitor.process_ended(host);
            self.network.process_ended(self.now_ns, host, power.is_some(), &mut self.queue);
            // The clients of a scenario have no timeouts, and rely on TCP's keepalives instead.
            self.close_connections_of(host, power.is_some() && self.plan.scenario.is_none());
            self.close_upstreams_of(host);
        }
    }

    /// Handles an instance that stops itself. Fails the run if no fault justifies the stop, and
    /// schedules a restart unless the reason is permanent.
    pub(super) fn instance_stopped(&mut self, host: u16, reason: StopReason) {
        let name = self.hosts[usize::from(host)].config.name.clone();
        self.log(format!("{name} stops: {reason:?}"));
        if self.replace_refused_release(host, &reason) {
            return;
        }
        let is_explained = self.explains_stop(host, &reason);
        let views = &self.hosts[usize::from(host)].views;
        let was_busy = views.iter().any(|view| view.applied < view.last);
        self.kill(host, None);
        if reason == StopReason::Shutdown {
            self.damage_wal_after_shutdown(host, was_busy);
        }
        let machine = &mut self.hosts[usize::from(host)];
        let incarnation = machine.incarnation;
        machine.stopped = Some(reason.clone());
        self.coverage.record_if(reason == StopReason::Shutdown, FaultKind::ProcessStop);
        self.coverage.record_if(reason == StopReason::Expelled, FaultKind::Expel);
        match &reason {
            _ if !is_explained => {
                return self
                    .fail(Check::Acks, format!("{name} stopped without a fault: {reason:?}"));
            }
            StopReason::Unusable(text) | StopReason::NeedsPeer(text) if !machine.is_damaged => {
                return self
                    .fail(Check::Acks, format!("{name} rejected an undamaged disk: {text}"));
            }
            StopReason::LostEntries(text) if !machine.is_damaged => {
                let message = format!("{name} lost entries on an undamaged disk: {text}");
                return self.fail(Check::Acks, message);
            }
            StopReason::IncompatibleRelease(text) if !machine.is_damaged => {
                let message = format!("{name} refused to run its release: {text}");
                return self.fail(Check::Upgrade, message);
            }
            // Follow the error's advice, as an operator would, and restart with a peer list.
            StopReason::NeedsPeer(_) => machine.config.may_bootstrap = false,
            // These need manual intervention, so the instance stays down.
            StopReason::Unusable(_) | StopReason::IncompatibleRelease(_) | StopReason::Expelled => {
                return;
            }
            // Follow the error's advice, and restart with the limit of the other replicas.
            StopReason::OutOfMemory => machine.config.limits.clone_from(&self.plan.limits),
            StopReason::DiskFailed(_) | StopReason::LostEntries(_) | StopReason::Rejected(_) => {
                self.stopped_after_healing(host, &format!("{reason:?}"))
            }
            StopReason::Shutdown => {}
        }
        self.queue.push(self.now_ns + RESTART_DELAY_NS, SimEvent::Restart { host, incarnation });
    }

    /// Returns whether the plan contains a fault that justifies `host` stopping for `reason`.
    pub fn explains_stop(&self, host: u16, reason: &StopReason) -> bool {
        let mut faults = self.plan.faults.iter();
        let has_groups = !self.hosts[usize::from(host)].views.is_empty();
        match reason {
            // An instance that has started its groups waits for disk space.
            StopReason::DiskFailed(error) if error.kind == DiskErrorKind::NoSpace && has_groups => {
                false
            }
            StopReason::DiskFailed(_) => faults.any(|fault| {
                matches!(fault.kind.area(), FaultArea::Disk | FaultArea::Files)
                    && fault.nodes.contains(&host)
            }),
            // An instance that rejoins with a new identity or at an already known address may be
            // rejected and have to retry.
            StopReason::Rejected(_) => faults.any(|fault| {
                let membership_faults =
                    [FaultKind::Expel, FaultKind::LateJoin, FaultKind::ProcessMoved];
                fault.kind.damage() != Damage::None || membership_faults.contains(&fault.kind)
            }),
            StopReason::OutOfMemory => self.has_lowered_limit(host),
            _ => true,
        }
    }

    pub(super) fn restart(&mut self, host: u16, incarnation: u32) {
        if self.hosts[usize::from(host)].incarnation == incarnation {
            self.boot(host);
        }
    }
}
