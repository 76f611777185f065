//! The deviations that the explorer tries at each kind of point.

use crate::faults::FaultKind;
use crate::faults::points::{CLIENT_REPLY, DISK, ELECTION, Point, RESTART, STATEMENT, Trigger};
use crate::plan::scenario::{IN_DOUBT_MS, LEADER_WAIT_MS};
use crate::plan::{Fault, Topology};

/// The duration of a deviation that outlasts every timeout of the instances and of their links.
const LONG_MS: u64 = LEADER_WAIT_MS + 700;
/// The duration of one that outlasts only an election and the in-doubt timeout.
const SHORT_MS: u64 = 2 * IN_DOUBT_MS + 100;
/// The limit on a hold, which normally ends when the other session does.
const HOLD_MS: u64 = 60_000;

/// One way in which a run can leave its course at a point.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Deviation {
    /// The point is held while the session with this index runs, until that one ends or waits.
    Hold(u16),
    /// The message arrives after all timeouts.
    Delay,
    /// The link is cut in both directions until all timeouts have expired.
    Cut,
    SenderLosesPower,
    RecipientLosesPower,
    /// The sender is cut off from all instances, but not from its clients.
    IsolateSender,
    /// The recipient can act on the message, but cannot replicate the result.
    MuteRecipient,
    /// The disk stalls until all timeouts have expired.
    Stall,
    /// The disk stalls until transactions are in doubt, and the instance then loses power.
    StallAndLosePower,
    DiskError,
    /// The client's connection breaks, and the reply is lost.
    Reset,
}

impl Deviation {
    /// The deviations that every kind of request must meet.
    pub const REQUIRED: [Deviation; 5] = [
        Deviation::Hold(0),
        Deviation::Delay,
        Deviation::Cut,
        Deviation::SenderLosesPower,
        Deviation::RecipientLosesPower,
    ];

    /// Returns the deviations that can have an effect at `point` in a cluster of `topology`.
    pub fn all_at(point: &Point, topology: &Topology) -> Vec<Deviation> {
        use Deviation::*;
        let has_replicas = topology.replica_set_size() > 1;
        let faults: &[Deviation] = match point.name.as_str() {
            STATEMENT => &[],
            CLIENT_REPLY => &[Reset],
            ELECTION | RESTART => &[SenderLosesPower, IsolateSender],
            name if name.starts_with(DISK) => {
                &[SenderLosesPower, Stall, StallAndLosePower, DiskError]
            }
            _ if has_replicas => {
                &[Delay, Cut, SenderLosesPower, RecipientLosesPower, IsolateSender, MuteRecipient]
            }
            _ => &[Delay, Cut, SenderLosesPower, RecipientLosesPower],
        };
        let is_held = ![CLIENT_REPLY, ELECTION, RESTART].contains(&point.name.as_str());
        let holds = point.idle_sessions.iter().filter(|_| is_held).map(|session| Hold(*session));
        holds.chain(faults.iter().copied()).collect()
    }

    /// Returns the same deviation for all sessions.
    pub fn class(self) -> Deviation {
        if let Deviation::Hold(_) = self { Deviation::Hold(0) } else { self }
    }

    /// Returns the fault that applies this deviation to `point`, before which `skip` points have had
    /// the same name.
    pub fn fault(self, point: &Point, skip: u32) -> Fault {
        let (kind, for_ms, amount) = match self {
            Deviation::Hold(session) => (FaultKind::StepHold, HOLD_MS, session.into()),
            Deviation::Delay => (FaultKind::StepDelay, LONG_MS, 0),
            Deviation::Cut => (FaultKind::StepCut, LONG_MS, 0),
            Deviation::SenderLosesPower | Deviation::RecipientLosesPower => {
                (FaultKind::StepPowerLoss, SHORT_MS, 0)
            }
            Deviation::IsolateSender => (FaultKind::StepIsolate, LONG_MS, 0),
            Deviation::MuteRecipient => (FaultKind::StepMute, SHORT_MS, 0),
            Deviation::Stall => (FaultKind::StepStall, LONG_MS, 0),
            Deviation::StallAndLosePower => (FaultKind::StepPowerLoss, IN_DOUBT_MS, SHORT_MS),
            Deviation::DiskError => (FaultKind::DiskWriteError, IN_DOUBT_MS, 0),
            Deviation::Reset => (FaultKind::StepReset, 1, 0),
        };
        let hits_recipient =
            matches!(self, Deviation::RecipientLosesPower | Deviation::MuteRecipient);
        let trigger = Trigger { point: point.name.clone(), skip, hits_recipient };
        let nodes = vec![if hits_recipient { point.recipient } else { point.sender }];
        Fault { nodes, amount, ..Fault::at_point(kind, trigger, for_ms) }
    }
}
