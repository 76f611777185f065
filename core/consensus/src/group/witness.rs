//! The leader's side of replication to a *witness*: a voter that stores log positions but no
//! commands.
//!
//! A witness lets two replicas survive the loss of either. However, it refuses its vote to a
//! replica whose log is behind its own, and cannot supply the missing entries. The leader therefore
//! holds each entry back from the witness until the replicas alone could commit it:
//!
//! ```text
//!   normal     leader ── entry ──► replica ── ack ──► leader ── position ──► witness
//!   degraded   leader ── entry ──► own disk ─ sync ─► leader ── position ──► witness ── ack: commit
//! ```
//!
//! The group becomes *degraded* when the other replicas are silent, or acknowledge nothing for an
//! election timeout. It then commits with the witness, so new entries have fewer copies, and a
//! replica that lacks them cannot be elected. Even then an entry must first be durable on the
//! leader, because a crash would otherwise leave the witness ahead of every replica.
//!
//! To Raft, a held message is only a delayed one, so none of this affects safety.
//!
//! Source: J.-F. Pâris, "Voting with Witnesses: A Consistency Scheme for Replicated Files", 1986.

use std::collections::VecDeque;
use std::time::Duration;

use basalt_base::LogIndex;
use basalt_runtime::Mono;

use crate::raft::Message;

/// The maximum number of held messages. Further ones are dropped, and Raft resends them.
const HELD_MAX: usize = 512;

/// The leader's observations from which the gate decides.
#[derive(Clone, Copy, Debug)]
pub struct Replication {
    /// The highest index that enough other replicas have for a quorum without the witness.
    pub replicated: LogIndex,
    /// Whether that many other replicas have been heard from recently.
    pub has_contact: bool,
    /// The end of the leader's log, and of its durable part.
    pub last: LogIndex,
    pub durable: LogIndex,
}

#[derive(Clone, Copy, Debug)]
enum Mode {
    /// The other replicas had reached `replicated` when they last made progress or had nothing to
    /// do.
    Normal { replicated: LogIndex, since: Mono },
    /// The group returns to normal if the other replicas reach `target` soon after `since`.
    Degraded { target: LogIndex, since: Mono },
}

/// A message for the witness that must not be sent yet.
#[derive(Debug)]
struct HeldMessage {
    message: Message,
    through: LogIndex,
    /// Whether the entries include a command that this leader has accepted.
    has_commands: bool,
}

/// The messages that the leader of one term holds back from the witness.
#[derive(Debug)]
pub struct WitnessGate {
    mode: Mode,
    held: VecDeque<HeldMessage>,
}

impl WitnessGate {
    pub fn new(now: Mono) -> WitnessGate {
        WitnessGate {
            mode: Mode::Normal { replicated: LogIndex(0), since: now },
            held: VecDeque::new(),
        }
    }

    pub fn is_degraded(&self) -> bool {
        matches!(self.mode, Mode::Degraded { .. })
    }

    /// Holds `message`, which extends the witness's log to `through`, after removing its commands.
    pub fn hold(&mut self, mut message: Message, through: LogIndex) {
        let has_commands = message.strip_commands();
        if self.held.len() < HELD_MAX {
            self.held.push_back(HeldMessage { message, through, has_commands });
        }
    }

    /// Enters or leaves degraded mode. `timeout` is how long the other replicas may make no
    /// progress.
    pub fn update(&mut self, now: Mono, timeout: Duration, log: Replication) {
        let normal = Mode::Normal { replicated: log.replicated, since: now };
        let degraded = Mode::Degraded { target: log.last, since: now };
        self.mode = match self.mode {
            Mode::Normal { .. } if !log.has_contact => degraded,
            Mode::Normal { replicated, .. } if log.replicated > replicated => normal,
            Mode::Normal { .. } if log.replicated >= log.last => normal,
            Mode::Degraded { target, .. } if log.has_contact && log.replicated >= target => normal,
            Mode::Normal { since, .. } | Mode::Degraded { since, .. } => {
                if now.since(since) > timeout { degraded } else { self.mode }
            }
        };
    }

    /// Returns the next message that may be sent. Unless `allows_degraded_writes`, the commands
    /// that this leader has accepted wait for the other replicas indefinitely.
    pub fn release(&mut self, log: Replication, allows_degraded_writes: bool) -> Option<Message> {
        let next = self.held.front()?;
        let is_durable = next.through <= log.durable;
        let may_send = next.through <= log.replicated
            || self.is_degraded() && is_durable && (allows_degraded_writes || !next.has_commands);
        if may_send { self.held.pop_front().map(|held| held.message) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gate_degrades_without_progress_and_recovers_after_catching_up() {
        let mut gate = WitnessGate::new(Mono(0));
        let mut degraded_at = |ms: u64, replicated: u64, last: u64, has_contact: bool| {
            let (replicated, last) = (LogIndex(replicated), LogIndex(last));
            let log = Replication { replicated, has_contact, last, durable: last };
            gate.update(Mono(ms * 1_000_000), Duration::from_millis(300), log);
            gate.is_degraded()
        };
        assert!(!degraded_at(1_000, 5, 5, true), "idle");
        assert!(!degraded_at(1_290, 6, 90, true) && !degraded_at(1_580, 7, 90, true), "slow");
        assert!(degraded_at(1_890, 7, 90, true), "stalled");
        assert!(degraded_at(2_200, 80, 200, true), "far behind");
        assert!(degraded_at(2_300, 150, 210, true), "has passed only an outdated target");
        assert!(!degraded_at(2_400, 200, 220, true), "caught up");
        assert!(degraded_at(2_410, 220, 220, false), "silent");
    }
}
