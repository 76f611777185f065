//! Tests of [`basalt_sim::light_cluster`].

use basalt_core::base::format::{FormatVersion, probe};
use basalt_sim::light_cluster::*;

#[test]
fn its_frames_are_not_attributed_to_a_cluster_that_awaits_its_upgrade() {
    let mut cluster = Cluster::new(0, 7, 1);
    cluster.grow_to(1);
    cluster.run_for(3_000_000_000).unwrap();
    assert_eq!(probe::take_newest_encoded(), FormatVersion::BASE);
}
