//! The services that every task uses: waiting, requests to other instances, logins, catalog
//! freshness, admission control and notifications.

pub(crate) mod catalog_lease;
pub(crate) mod disk_space;
pub(crate) mod fiber;
pub(crate) mod memory;
pub(crate) mod notify;
pub(crate) mod outbound;
pub(crate) mod readiness;
pub(crate) mod rpc;
pub mod security;
pub(crate) mod wait;
