//! The state of the security subsystem.

pub mod hba;
pub mod lockout;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use basalt_pgwire::scram::Fingerprint;
use basalt_runtime::Mono;
use basalt_session::audit::AuditLog;

use self::hba::Rules;
use self::lockout::{FailedLogins, Source};

/// An instance's host-based rules, its audit log and its memory of recent logins.
#[derive(Default)]
pub struct SecurityState {
    /// The host's audit log, or `None` if auditing is off.
    pub(super) audit: Option<Rc<dyn AuditLog>>,
    /// The host-based rules, or `None` if the instance has no rule file.
    pub(super) rules: Option<Rules>,
    /// The end of the current second of refused logins, and the number that were recorded in it.
    pub(super) recorded_refusals: (Mono, u32),
    pub(super) failed_logins: FailedLogins,
    /// The correct passwords that need not be hashed again, by the fingerprint of the role's name.
    pub(super) verified: BTreeMap<Fingerprint, VerifiedPassword>,
    /// The earliest time at which another password may be hashed.
    pub(super) next_hash_at: Mono,
}

impl SecurityState {
    /// Sets the host's audit log. `None` turns auditing off.
    pub fn set_audit_log(&mut self, log: Option<Rc<dyn AuditLog>>) {
        self.audit = log;
    }
}

/// The fingerprint of a role's correct password, and the time at which it is forgotten.
pub struct VerifiedPassword {
    pub(super) password: Fingerprint,
    pub(super) until: Mono,
    /// The addresses whose successful login with this password has been recorded.
    pub(super) sources: BTreeSet<Source>,
}
