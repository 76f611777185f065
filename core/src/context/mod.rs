//! The data of an instance, which knows nothing of the tasks that use it: time, randomness and
//! effects, the Raft replicas, the links to peers, and the state of every subsystem.

pub(crate) mod env;
pub(crate) mod read_only;
pub(crate) mod replicas;
pub(crate) mod state;
pub(crate) mod transport;
