//! The guards around logins, and the audit log. `docs/SECURITY.md` has the threat model.
//!
//! ```text
//!   PostgreSQL client ──┐            ┌─► SCRAM, in the session ─┐
//!   HTTP client ─ http ─┼─► access ──┴─► passwords, LDAP ───────┴─► logins ─► lockout
//!   plugin ─────────────┘   (hba)                                     │
//!   DDL, roles, privileges, parameters ─► statements ─────────────────┴─► the host's audit log
//! ```
//!
//! All of this state is local to the instance and in memory, so a failed login costs no Raft entry
//! and logins need no quorum.

pub(crate) mod access;
pub mod http;
pub(crate) mod logins;
pub(crate) mod passwords;
pub(crate) mod state;
pub(crate) mod statements;

pub use self::state::hba;
