//! Runs the turns of a process: delivers its events and executes the resulting effects in order.

use basalt_core::Msg;
use basalt_core::base::OpId;
use basalt_core::message::Body;
use basalt_core::runtime::{Effect, Event, Lane, PeerAddr};
use bytes::Bytes;

use super::connections::report_flushed;
use super::deviations::Transmission;
use super::host::InboxItem;
use super::power_loss::IoPoint;
use super::{CHECKPOINT_EVERY, SimEvent, World};
use crate::basalt::Basalt;
use crate::check::Gauge;
use crate::disk::Disk;
use crate::faults::points::{ELECTION, RESTART};
use crate::heap;
use crate::network::{LinkEvent, LinkOutcome};
use crate::node::GroupView;

/// The fixed cost of a turn on a healthy CPU, in nanoseconds. `EVENT_NS` per event and the work
/// that the instance reports are added to it.
const TURN_NS: u64 = 3_000;
const EVENT_NS: u64 = 1_500;

impl World<'_> {
    /// Adds an event to the inbox of the process on `host`. The event is dropped if no process is
    /// running.
    pub(super) fn deliver(&mut self, host: u16, event: Event<Msg>) {
        self.enqueue(host, InboxItem::Event(event));
    }

    pub(super) fn enqueue(&mut self, host: u16, arrival: InboxItem) {
        let Some(process) = &mut self.hosts[usize::from(host)].process else { return };
        process.inbox.push(arrival);
        self.schedule_turn(host);
    }

    pub(super) fn schedule_turn(&mut self, host: u16) {
        let machine = &mut self.hosts[usize::from(host)];
        let incarnation = machine.incarnation;
        if machine.paused > 0 {
            return;
        }
        let Some(process) = &mut machine.process else { return };
        if !process.turn_scheduled && (!process.inbox.is_empty() || process.is_woken) {
            process.turn_scheduled = true;
            let at_ns = process.busy_until_ns.max(self.now_ns);
            if at_ns == self.now_ns && self.turn_now.is_none() {
                self.turn_now = Some((host, incarnation));
            } else {
                self.queue.push(at_ns, SimEvent::Turn { host, incarnation });
            }
        }
    }

    pub(super) fn turn(&mut self, host: u16, incarnation: u32) {
        let machine = &mut self.hosts[usize::from(host)];
        if machine.incarnation != incarnation {
            return;
        }
        let Some(process) = &mut machine.process else { return };
        process.turn_scheduled = false;
        if machine.paused > 0 {
            return;
        }
        let now = machine.clock.read(self.now_ns);
        process.is_woken = false;
        if process.wake.is_some_and(|wake| now.mono >= wake) {
            process.wake = None;
            report_flushed(&mut self.connections, process);
            process.inbox.push(InboxItem::Event(Event::Tick));
        }
        let mut events = std::mem::take(&mut process.inbox);
        let mut effects = std::mem::take(&mut self.effects);
        let events_ns = EVENT_NS * events.len() as u64;
        self.trace.number(u64::from(host));
        let memory = process.node.instance.memory_view();
        heap::start();
        for arrival in events.drain(..) {
            let event = match arrival {
                InboxItem::Event(event) => {
                    self.trace.event(now, &event);
                    event
                }
                InboxItem::Message { from, wire } => {
                    self.trace.peer_event(now, &from, &wire);
                    let msg = Msg::decode(wire).expect("an undamaged message decodes");
                    Basalt::for_each_body(&msg, &mut |body| {
                        self.disturbances.record_arrival(self.now_ns, host, body);
                    });
                    Event::Peer { from, msg }
                }
            };
            if let Some(record) = &mut self.recorder {
                record(self.now_ns, host, format!("{event:?}"));
            }
            process.contract.event(now, &event).expect("the simulator obeys the runtime contract");
            write_recording(&self.recordings, host, |writer| {
                writer.event(now, &event).expect("an event can be recorded")
            });
            process.node.instance.step(now, event, &mut effects);
        }
        process.node.instance.end_turn(now, &mut effects);
        self.monitor.check_memory(host, &process.node.instance, memory, heap::growth());
        let work = process.node.instance.take_work();
        let healthy_ns = TURN_NS + events_ns + work.cost_ns();
        let cost_ns = healthy_ns * machine.cpu_factor * machine.base_cpu_factor;
        process.busy_until_ns = self.now_ns + cost_ns;
        effects.iter().for_each(|effect| process.contract.effect(effect));
        process.contract.end_turn();
        write_recording(&self.recordings, host, |writer| writer.end_turn(now, &effects));
        process.inbox = events;
        if self.plan.has(crate::feature::Feature::Past) {
            let (history, used) =
                (&mut self.history.borrow_mut(), process.node.instance.used_time());
            crate::check::past_reads::record_time(history, self.now_ns, used.0);
        }
        self.monitor.check_turn(host, &work);
        self.check_groups(host);
        self.observe_finalization(host);
        self.execute_effects(host, incarnation, cost_ns, &mut effects);
        self.check_formats(host);
        effects.clear();
        self.effects = effects;
        self.checkpoint();
        self.sample_before_shadow(host);
        self.shadow_after_membership_change(host);
    }

    fn check_groups(&mut self, host: u16) {
        let machine = &mut self.hosts[usize::from(host)];
        let Some(process) = &machine.process else { return };
        let now = machine.clock.read(self.now_ns);
        let log_end = |views: &[GroupView]| views.last().map(|view| view.last);
        let led = |views: &[GroupView]| views.iter().filter(|view| view.is_leader).count();
        let (before, led_before) = (log_end(&machine.views), led(&machine.views));
        let ring_applied = |views: &[GroupView]| views.first().map(|view| view.applied);
        let applied_before = ring_applied(&machine.views);
        machine.views.clear();
        process.node.instance.members(now, &mut |view| machine.views.push(view));
        let degraded = machine.views.iter().find(|view| view.is_degraded);
        machine.degraded_group = degraded.map(|view| view.group).or(machine.degraded_group);
        if log_end(&machine.views) != before {
            machine.appended_ns = self.now_ns;
        }
        if !machine.views.is_empty() {
            let led_now = led(&machine.views);
            let has_new_ring_entries = ring_applied(&machine.views) != applied_before;
            self.disturbances.lock_waits.observe(self.now_ns, host, &process.node.instance);
            self.logged_writes.observe(&machine.views, &process.node.instance);
            self.monitor.observe(
                self.now_ns,
                host,
                &machine.views,
                &machine.clock,
                &process.node.instance,
            );
            self.take_failure();
            self.observe_leases(host);
            self.read_gauges(host, has_new_ring_entries);
            self.check_freezes();
            if before.is_none() {
                self.visit_step(host, RESTART);
            } else if led_now > led_before {
                self.visit_step(host, ELECTION);
            }
            if self.monitor.ownership.changed_ns == self.now_ns {
                self.disturbances.last_migration_ns = Some(self.now_ns);
            }
        }
    }

    fn checkpoint(&mut self) {
        let due = (self.checkpoints.len() as u64 + 1) * CHECKPOINT_EVERY;
        if self.trace.count() >= due {
            self.checkpoints.push(self.trace.digest());
        }
    }

    fn execute_effects(
        &mut self,
        host: u16,
        incarnation: u32,
        cost_ns: u64,
        effects: &mut Vec<Effect<Msg>>,
    ) {
        let at_ns = self.now_ns + cost_ns;
        for effect in effects.drain(..) {
            if self.power_fails_before(host, &effect) {
                return;
            }
            let uses_disk = matches!(effect, Effect::Disk { .. });
            if let Some(record) = &mut self.recorder {
                record(at_ns, host, format!("=> {effect:?}"));
            }
            if let Effect::Send { to, lane, msg } = &effect {
                self.send(host, at_ns, to, *lane, msg);
            } else {
                self.trace.effect(&effect);
                self.execute_effect(host, at_ns, effect);
            }
            if uses_disk && self.power_fails_at(host, IoPoint::Issued) {
                return;
            }
            if self.hosts[usize::from(host)].incarnation != incarnation {
                return;
            }
        }
    }

    /// Sends `msg` from `host` to the peer address `to` at `at_ns`, and adds it to the trace. The
    /// message is dropped if no machine has that address.
    fn send(&mut self, host: u16, at_ns: u64, to: &PeerAddr, lane: Lane, msg: &Msg) {
        self.encoded.clear();
        msg.encode(&mut self.encoded);
        self.trace.send_effect(to, lane, &self.encoded);
        let Some(to) = self.by_address.get(to) else {
            self.send_to_duplicate(host, to, msg);
            return self.operator_receives(msg);
        };
        self.disturbances.record_catalog(self.now_ns, msg.catalog);
        Basalt::for_each_body(msg, &mut |body| {
            if let Body::Request(request) = body {
                self.disturbances.record_call(self.now_ns, host, to, Some(request.id));
            }
        });
        let bytes = Bytes::copy_from_slice(&self.encoded);
        self.send_frame(Transmission { from: host, to, at_ns }, lane, msg, bytes);
    }

    fn execute_effect(&mut self, host: u16, at_ns: u64, effect: Effect<Msg>) {
        match effect {
            Effect::Send { .. } => unreachable!("sent by `send`"),
            Effect::Write { conn, bytes } => self.node_writes(host, at_ns, conn, bytes),
            Effect::Close { conn } => self.node_closes(host, at_ns, conn),
            Effect::Throttle { conn, paused } => self.throttle(host, conn, paused),
            // Simulated connections have no acknowledgments.
            Effect::SetAckTimeout { .. } => {}
            Effect::Disk { op, operation } => {
                let fails = self.visit_disk(host, at_ns, &operation);
                let machine = &mut self.hosts[usize::from(host)];
                let issue = if fails { Disk::issue_failing } else { Disk::issue };
                let issued = issue(&mut machine.disk, at_ns, operation);
                let incarnation = machine.incarnation;
                let done = SimEvent::Disk { host, incarnation, op, token: issued.token };
                self.queue.push(issued.done_ns, done);
            }
            Effect::Wake { at } => {
                if let Some(process) = &mut self.hosts[usize::from(host)].process {
                    process.wake = Some(at);
                }
                self.schedule_wake(host, at_ns);
            }
            Effect::Plugin { exchange, message } => {
                self.node_sends_for_plugin(host, at_ns, exchange, message)
            }
            Effect::Inspected { .. } => {}
            Effect::Stop(reason) => self.instance_stopped(host, reason),
        }
    }

    /// Ensures that an event is queued to wake the process on `host` by the time that it requested.
    /// The event is not scheduled earlier than `not_before_ns`.
    pub(super) fn schedule_wake(&mut self, host: u16, not_before_ns: u64) {
        let machine = &mut self.hosts[usize::from(host)];
        let Some(process) = &mut machine.process else { return };
        let Some(when_ns) = process.wake.and_then(|wake| machine.clock.true_time_of(wake)) else {
            return;
        };
        let when_ns = when_ns.max(not_before_ns);
        if when_ns < process.wake_check_ns {
            process.wake_check_ns = when_ns;
            let incarnation = machine.incarnation;
            self.queue.push(when_ns, SimEvent::Wake { host, incarnation });
        }
    }

    pub(super) fn check_wake(&mut self, host: u16, incarnation: u32) {
        let machine = &mut self.hosts[usize::from(host)];
        if machine.incarnation != incarnation {
            return;
        }
        let Some(process) = &mut machine.process else { return };
        if self.now_ns < process.wake_check_ns {
            return;
        }
        process.wake_check_ns = u64::MAX;
        let Some(wake) = process.wake else { return };
        if machine.clock.mono(self.now_ns) >= wake {
            process.is_woken = true;
            self.schedule_turn(host);
        } else {
            self.schedule_wake(host, self.now_ns);
        }
    }

    pub(super) fn disk_done(&mut self, host: u16, incarnation: u32, op: OpId, token: u64) {
        let machine = &mut self.hosts[usize::from(host)];
        if machine.incarnation != incarnation {
            return;
        }
        if machine.disk.makes_durable(token) && self.power_fails_at(host, IoPoint::BeforeSync) {
            return;
        }
        let machine = &mut self.hosts[usize::from(host)];
        match machine.disk.complete(self.now_ns, token) {
            Ok(Some(result)) => self.deliver(host, Event::DiskDone { op, result }),
            Ok(None) => {}
            Err(when_ns) => {
                self.queue.push(when_ns, SimEvent::Disk { host, incarnation, op, token });
            }
        }
    }

    pub(super) fn link_event(&mut self, link: u32, epoch: u32, event: LinkEvent) {
        let (from, to) = self.network.endpoints(link);
        let alive = self.hosts[usize::from(to)].is_running();
        let outcome =
            self.network.handle_event(self.now_ns, link, epoch, event, alive, &mut self.queue);
        let address = |host: u16| self.hosts[usize::from(host)].config.address.clone();
        match outcome {
            LinkOutcome::Nothing => {}
            LinkOutcome::Deliver { bytes } => {
                self.enqueue(to, InboxItem::Message { from: address(from), wire: bytes })
            }
            // Link state changes are not reported for an instance's link to itself.
            LinkOutcome::Up | LinkOutcome::Down if from == to => {}
            LinkOutcome::Up => {
                self.disturbances.set(self.now_ns, from, Gauge::Link(to), 1);
                self.deliver(from, Event::LinkUp { peer: address(to) });
            }
            LinkOutcome::Down => {
                let peer = address(to);
                self.observe_touched(self.now_ns, to);
                self.disturbances.set(self.now_ns, to, Gauge::LinkFailure, self.now_ns);
                self.disturbances.set(self.now_ns, from, Gauge::Link(to), 0);
                self.deliver(from, Event::LinkDown { peer });
            }
            LinkOutcome::Damaged { bytes } => {
                // The frame checksum would reject these bytes. Decode them anyway, to check that
                // the decoder does not panic.
                let _ = Msg::decode(bytes);
            }
        }
    }
}

/// Calls `write` with the recording of the current process of `host`, if the run makes recordings.
fn write_recording(
    recordings: &Option<super::Recordings>,
    host: u16,
    write: impl FnOnce(&mut basalt_core::runtime::RecordingWriter),
) {
    let Some(recordings) = recordings else { return };
    let mut recordings = recordings.borrow_mut();
    let newest = recordings.iter_mut().rfind(|(own, _)| *own == host);
    write(&mut newest.expect("the process has started").1);
}
