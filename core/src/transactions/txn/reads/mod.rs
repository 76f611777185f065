//! The rules by which a read is known to be recent enough: on a follower, on a leader, and in the
//! ring.

pub mod follower_client;
pub mod follower_read_index;
pub mod read_age;
pub mod ring_reads;
