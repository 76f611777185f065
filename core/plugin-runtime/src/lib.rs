//! Plugins: libraries whose services run inside every instance of a tier.
//!
//! The catalog says which version of each plugin is enabled, where its services run and how they
//! are configured. A lifecycle statement changes that in one transaction, together with the
//! plugin's migrations, so a crash leaves it done everywhere or nowhere. Each instance makes its
//! own services match the catalog.
//!
//! ```text
//!   client's instance                     every online instance except arbiters
//!   begin; migrations; change the draft
//!   Prepare ────────────────────────────► load the library, start new services (staged), or hold
//!   commit (one ring entry)               calls if the configuration changes
//!   Settle ─────────────────────────────► serve the new version; drain and stop the old one
//! ```
//!
//! Staged services and held calls last exactly as long as the ring lists the transaction's draft as
//! open, so they need no timeout of their own.
//!
//! | module | contents |
//! |---|---|
//! | `statement`, `definition`, `migrations` | the lifecycle statements |
//! | `engine`, `manager`, `state`, `loader` | the instance, and its loaded plugins |
//! | `message`, `peer` | the requests between instances |
//! | `supervisor`, `modules` | starting, configuring and stopping this instance's services |
//! | `admission` | the choice of a running service for a call |
//! | `invoke`, `host_calls` | running plugin code on a fiber, and its requests |
//! | `queries`, `tables`, `values` | SQL and typed access for plugin code |
//! | `network` | outbound HTTP requests, and the TCP connections of services |
//! | `procedure`, `http`, `rpc`, `metrics` | the ways in which services are called |
//! | `remote_call` | a `CALL` from a tier that does not run the procedure's service |
//!
//! # Invariants
//!
//! - Libraries and files come from a [`Loader`], which the host provides. They are inputs of the
//!   state machine like its configuration, and a plugin must be deterministic for the instance to
//!   be.
//! - The lifecycle callbacks of one plugin never overlap.
//!
//! # Boundaries
//!
//! This crate reaches its instance only through a [routine context](basalt_routine::RoutineContext)
//! and [`PluginEngine`]. It must not know how log entries are replicated or how requests travel.

mod admission;
mod definition;
mod engine;
mod host_calls;
pub mod http;
mod invoke;
mod loader;
mod manager;
mod message;
pub mod metrics;
pub mod migrations;
mod modules;
mod network;
pub mod peer;
pub mod procedure;
mod queries;
pub mod remote_call;
mod rpc;
mod state;
pub mod statement;
pub mod supervisor;
mod tables;
mod values;

pub use basalt_plugin_abi as abi;
pub use engine::{BucketLocation, Delivery, PluginEngine};
pub use invoke::RESERVED_PATHS;
pub use loader::{Library, LoadError, Loader, Loading};
pub use manager::PluginManager;
pub use message::{PluginRequest, PluginResponse};
pub use state::PluginState;
