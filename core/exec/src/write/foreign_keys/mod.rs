//! Foreign keys, which the [final stages](super::final_stages) of a statement enforce.
//!
//! Each change is queued for both sides of the foreign keys in which its row takes part:
//!
//! ```text
//!   as a parent   its referenced key is gone    find the children and cascade, set or reject
//!   as a child    its referencing key is new    the parent must exist, or else 23503
//! ```
//!
//! A referential action is a command like any other, so its changes join the same queue. As in
//! PostgreSQL, the actions for an earlier command come first, and those for one command run in the
//! order in which their keys were created. New references and `NO ACTION` are checked last, because
//! by then an action may have changed the child, or another parent may have taken over the key.
//!
//! The work is divided into tasks for many rows each, so the number of round trips depends
//! on the depth of a cascade and not on its width. Where a row trigger could observe this
//! batching, each row gets its own tasks, unless the rows take each other's keys. A procedural
//! statement [spills](spilled_work) its queue, and then has separate tasks for each batch. If the
//! rows of different batches take each other's keys, they share one task, which finds all children
//! before it changes any.

mod deferred_checks;
mod modes;
pub mod parents;
mod queue;
mod spilled_work;
pub mod values;

pub use deferred_checks::{CheckRun, DeferredChecks};
pub use modes::{ConstraintMode, ConstraintModes, ConstraintName, PendingChildren};
pub use parents::DeferredFkCheck;
pub use queue::{KeyQueue, QueuedTask};
