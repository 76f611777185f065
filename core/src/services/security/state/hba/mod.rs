//! Host-based authentication: the rules that decide who may log in from where, and how.
//!
//! ```text
//!   # TYPE    DATABASE  USER     ADDRESS      METHOD
//!   local     all       admin                 trust
//!   hostssl   all       +staff   10.0.0.0/8   ldap ldapserver=ldap1 ldapbasedn="o=example"
//!   hostssl   shop      shop     all          cert
//! ```
//!
//! The syntax and its meaning are those of PostgreSQL 15 (manual section 21.1, "The pg_hba.conf
//! File"). Anything that is not implemented is an error, because skipping a line would let a later,
//! weaker line match. Parsing and matching are pure functions.

mod parse;
mod rules;
mod tokens;

pub use parse::{ParseError, parse};
pub use rules::{Client, ClientCertificate, ConnectionType, Method, Origin, Rule, Rules};
