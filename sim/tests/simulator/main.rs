//! Tests of the simulator: whole runs in `runs`, and one module for each module of the library.

#![allow(clippy::unwrap_used, reason = "a panic in a test helper should fail the test")]

mod basalt;
mod check_accounts;
mod check_acknowledged_writes;
mod check_bucket_ownership;
mod check_conflict_evidence;
mod check_databases;
mod check_disturbances;
mod check_error_causes;
mod check_exported_snapshots;
mod check_handovers;
mod check_leases;
mod check_linearizability;
mod check_memory;
mod check_outcomes;
mod check_past_reads;
mod check_possible_states;
mod check_raft;
mod check_replicas;
mod check_sequences_fk;
mod check_staleness;
mod check_transactions;
mod check_turn_duration;
mod check_waivers;
mod clock;
mod comparison;
mod comparison_accepted;
mod copies_dump;
mod copies_target;
mod disk;
mod disk_content;
mod failure_report;
mod faults_kind;
mod faults_points;
mod faults_swarm;
mod generator;
mod generator_features;
mod light_cluster;
mod network;
mod oracle;
mod plan;
mod queue;
mod replay;
mod runs;
mod scale;
mod scenario;
mod sweep;
mod workload_feed_history;
mod workload_feed_replica;
mod workload_locks;
mod workload_op;
mod workload_pg;
mod workload_transaction;
mod workload_transaction_driver;
mod workload_transaction_generate;
mod world_healing;
mod world_phases;
mod world_power_loss;
mod world_processes;
mod world_upstreams;

use basalt_core::base::{GroupId, InstanceId, LogIndex, Term};
use basalt_sim::node::GroupView;

#[global_allocator]
static ALLOCATOR: basalt_sim::heap::CountingAllocator = basalt_sim::heap::CountingAllocator;

/// Returns the view of a voter that follows in term 1 of group 1, and has applied its one entry.
fn follower_view() -> GroupView {
    GroupView {
        group: GroupId(1),
        member: InstanceId(7),
        term: Term(1),
        vote: None,
        is_leader: false,
        last: LogIndex(1),
        last_term: Some(Term(1)),
        commit: LogIndex(1),
        applied: LogIndex(1),
        lease_until: None,
        voters: 3,
        has_witness: false,
        is_degraded: false,
        is_voter: true,
        changing: false,
    }
}
