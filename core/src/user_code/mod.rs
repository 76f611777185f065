//! The work that runs SQL through the engine: routines, plugins, subscriptions, the deletion of
//! expired rows and the migrations of old formats.

pub(crate) mod background;
pub(crate) mod call;
pub(crate) mod expiry;
pub(crate) mod migrations;
