//! The built-in functions and system views that need the instance, and the context that dispatches
//! a statement's calls to them. The functions of [sequences](super::sequences) have their own
//! module.

mod bucket_function;
pub mod eval_context;
pub mod slot_functions;
pub(super) mod system_views;
mod untracked_ids;
pub mod waiting_functions;
