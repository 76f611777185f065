//! The network between the nodes, which the nemesis can partition.

mod proxy;

pub use proxy::Network;
