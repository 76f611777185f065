//! Schedules the sessions of a [scenario](crate::plan::scenario).
//!
//! As in PostgreSQL's isolation tester, one session at a time takes steps, until it ends or waits.
//! The first idle session then continues. A `step.hold` deviation preempts the current session at
//! any point, in favor of the session that its amount names:
//!
//! ```text
//!   a ── step ── step ─┐ held              ┌─ the rest of the step ── step
//!   b                  └─ step ── step ────┘ ends or waits
//! ```
//!
//! The fault phase ends once all sessions and faults have, and the cluster has been calm for a
//! moment. The messages that follow a reply or a recovery are thus points too.

use basalt_core::base::BucketId;
use basalt_core::message::Body;
use basalt_core::{Control, MoveSubject};

use super::phases::Phase;
use super::sessions::{self, Status};
use super::{SimEvent, World};
use crate::basalt::Basalt;
use crate::check::Check;
use crate::faults::FaultKind;
use crate::faults::points::{CLIENT_REPLY, STATEMENT};
use crate::plan::scenario::{Action, Command, Step};
use crate::workload::Input;

/// The time after which a step counts as waiting. It is far above the latency of a statement, and
/// below the election timeout and the shortest reservation.
pub(super) const WAIT_MS: u64 = 50;
/// The interval at which the director looks at sessions that report nothing.
const POLL_NS: u64 = 10_000_000;
/// The calm time that ends the fault phase. After a fault, it covers an in-doubt timeout.
const LINGER_NS: u64 = 50_000_000;
const LINGER_AFTER_FAULT_NS: u64 = 400_000_000;
/// The longest that the fault phase waits for a recovery. The next phase judges the delay.
const RECOVERY_NS_MAX: u64 = 5_000_000_000;

/// The state of the schedule.
pub(super) struct Director {
    /// The client ID of the first session.
    first_id: u16,
    /// The index of the observer, which follows those of the other sessions.
    observer: usize,
    has_started: bool,
    current: usize,
    /// The time at which the current session got its turn or began its step.
    since_ns: u64,
    /// Whether the observer has been asked for one evaluation of the invariants.
    wants_observer: bool,
    /// The number of sessions that had ended when the observer last ran beside a fault.
    observed_after: Option<usize>,
    /// The preempted sessions, each with the deviation that holds it.
    preempted: Vec<(usize, u32)>,
    /// The last time at which a session or a fault was active.
    busy_ns: u64,
    /// The last time at which, in addition, the cluster had not recovered.
    unsettled_ns: u64,
}

impl World<'_> {
    /// Connects the sessions of the plan's scenario, if it has one.
    pub(super) fn start_scenario(&mut self) {
        let Some(scenario) = &self.plan.scenario else { return };
        self.director = Some(Director {
            first_id: self.endpoints.len() as u16,
            observer: scenario.sessions.len(),
            has_started: false,
            current: 0,
            since_ns: self.now_ns,
            wants_observer: false,
            observed_after: None,
            preempted: Vec::new(),
            busy_ns: self.now_ns,
            unsettled_ns: self.now_ns,
        });
        for client in sessions::sessions(self.plan, scenario, &self.stage, &self.root) {
            self.add_endpoint(0, Some(client));
        }
        self.queue.push(self.now_ns + POLL_NS, SimEvent::Direct { repeats: true });
    }

    fn director(&mut self) -> &mut Director {
        self.director.as_mut().expect("a scenario is running")
    }

    fn status(&self, session: usize) -> Status {
        self.stage.borrow().sessions[session].status
    }

    /// Returns the index of the session or observer that is the client `id`, if it is one.
    fn session_of(&self, id: u16) -> Option<usize> {
        let director = self.director.as_ref()?;
        Some(usize::from(id.checked_sub(director.first_id)?)).filter(|at| *at <= director.observer)
    }

    /// Executes the commands of the client `id`, which has just run, and continues the schedule.
    pub(super) fn follow_client(&mut self, id: u16) {
        let commands = std::mem::take(&mut self.stage.borrow_mut().commands);
        for step in commands {
            self.execute_command(&step);
        }
        if self.session_of(id).is_some() {
            self.queue.push(self.now_ns, SimEvent::Direct { repeats: false });
        }
    }

    fn execute_command(&mut self, step: &Step) {
        let (command, node) = match step.action {
            Action::Fault { index } => {
                let kind = self.plan.faults[index as usize].kind;
                self.stage.borrow_mut().has_fault |= kind.may_cause_errors();
                return self.start_fault(index);
            }
            Action::Command { command, node } => (command, node),
            _ => unreachable!("the session executes {step:?} itself"),
        };
        let argument = step.text.rsplit(' ').next().unwrap_or_default();
        match command {
            Command::Promote => self.command(node, Basalt::promotion),
            Command::Weight => match argument.parse() {
                Ok(weight) => self.command(node, |node| node.reweighting(weight)),
                Err(_) => self.fail(Check::Sql, format!("line {}: invalid weight", step.line)),
            },
            Command::Move => self.command(node, |node| {
                let home = |_| MoveSubject::Home(argument.to_owned());
                let subject = argument.parse().map(BucketId).map_or_else(home, MoveSubject::Bucket);
                let command = Control::Move { subject, to: Some(node.instance.replicaset_name()?) };
                Some(Body::Control { request: 1, command })
            }),
            Command::Verify => self.command(node, |_| Some(Body::Verify { request: 1 })),
            Command::Status => self.command(node, |_| Some(Body::Status { request: 1 })),
        }
    }

    /// Returns the sessions other than the current one that could take a step now.
    pub(super) fn idle_sessions(&self) -> Vec<u16> {
        let (Some(director), Some(scenario)) = (&self.director, &self.plan.scenario) else {
            return Vec::new();
        };
        let count = director.observer + usize::from(!scenario.invariants.is_empty());
        let is_idle = |at: &usize| *at != director.current && self.status(*at) == Status::Idle;
        (0..count).filter(is_idle).map(|at| at as u16).collect()
    }

    /// Passes the point at which `host` replies to the client `id`. Returns whether the connection
    /// breaks instead.
    pub(super) fn loses_reply(&mut self, host: u16, id: u16) -> bool {
        self.session_of(id).is_some_and(|session| session != self.director().observer)
            && self.visit_step(host, CLIENT_REPLY) == Some(FaultKind::StepReset)
    }

    /// Tells the scenario, if there is one, that the deviation `index` has fired at `point`.
    pub(super) fn narrate_deviation(&mut self, index: u32, point: &str, text: &str) {
        if self.plan.scenario.is_none() {
            return;
        }
        let (fault, mut stage) = (&self.plan.faults[index as usize], self.stage.borrow_mut());
        // The order of the lines already shows a switch between two steps.
        if point != STATEMENT {
            stage.transcript.push(format!("-- {text}"));
        }
        if let (FaultKind::StepHold, Some(director)) = (fault.kind, &mut self.director) {
            director.preempted.push((director.current, index));
            (director.current, director.since_ns) = (fault.amount as usize, self.now_ns);
            director.wants_observer |= director.current == director.observer;
            self.queue.push(self.now_ns, SimEvent::Direct { repeats: false });
        } else {
            stage.has_fault = true;
        }
    }

    /// Lets sessions take steps, until one is running or all have ended or wait.
    pub(super) fn direct(&mut self, repeats: bool) {
        if self.phase != Phase::Chaos {
            return;
        }
        if repeats {
            self.queue.push(self.now_ns + POLL_NS, SimEvent::Direct { repeats });
        }
        if !self.director().has_started && !self.start_schedule() {
            return;
        }
        while self.failure.is_none() {
            let Director { current, observer, since_ns, wants_observer, .. } = *self.director();
            match self.status(current) {
                Status::Running if self.now_ns < since_ns + WAIT_MS * 1_000_000 => return,
                Status::Idle if current != observer || wants_observer => self.take_step(),
                _ if self.pass_turn() => {}
                _ => return self.end_when_calm(),
            }
        }
    }

    /// Arms the deviations once all sessions have connected. Returns whether they have.
    fn start_schedule(&mut self) -> bool {
        if self.stage.borrow().sessions.iter().any(|session| session.status == Status::Running) {
            return false;
        }
        self.director().has_started = true;
        self.deviations.points = Some(Vec::new());
        let faults = (0..).zip(&self.plan.faults);
        for (index, _) in faults.filter(|(_, fault)| fault.trigger.is_some()) {
            self.start_fault(index);
        }
        true
    }

    /// Releases the current session for one step, unless a deviation preempts it.
    fn take_step(&mut self) {
        let Director { current, observer, first_id, .. } = *self.director();
        let id = first_id + current as u16;
        if current == observer {
            self.director().wants_observer = false;
        } else if self.visit_step(self.live_connection_of(id).unwrap_or(0), STATEMENT).is_some() {
            return;
        }
        self.director().since_ns = self.now_ns;
        self.stage.borrow_mut().sessions[current].status = Status::Running;
        self.drive_client(id, Input::Timer);
    }

    /// Selects the successor of a session that has ended or waits. Returns whether there is one.
    fn pass_turn(&mut self) -> bool {
        let observer = self.director().observer;
        let ended = (0..observer).filter(|at| self.status(*at) == Status::Ended).count();
        let next = if let Some((session, hold)) = self.director().preempted.pop() {
            self.end_fault(hold);
            session
        } else if let Some(session) = (0..observer).find(|at| self.status(*at) == Status::Idle) {
            session
        } else if self.stage.borrow().has_fault
            && self.status(observer) == Status::Idle
            && self.director.as_ref().is_some_and(|director| director.observed_after != Some(ended))
        {
            // Look at the data while the fault lasts, and again whenever a session has ended.
            (self.director().observed_after, self.director().wants_observer) = (Some(ended), true);
            observer
        } else {
            return false;
        };
        (self.director().current, self.director().since_ns) = (next, self.now_ns);
        true
    }

    fn end_when_calm(&mut self) {
        let is_busy = self.stage.borrow().sessions.iter().any(|at| at.status == Status::Running)
            || self.active_faults.iter().any(|(_, fault, _)| fault.for_ms.is_some());
        let is_unsettled = is_busy || !self.is_recovered();
        let linger_ns =
            if self.stage.borrow().has_fault { LINGER_AFTER_FAULT_NS } else { LINGER_NS };
        let now_ns = self.now_ns;
        let director = self.director();
        director.busy_ns = if is_busy { now_ns } else { director.busy_ns.max(director.since_ns) };
        director.unsettled_ns = if is_unsettled { now_ns } else { director.unsettled_ns };
        if now_ns >= director.unsettled_ns.max(director.busy_ns) + linger_ns
            || now_ns >= director.busy_ns + RECOVERY_NS_MAX
        {
            self.begin_heal();
        }
    }
}
