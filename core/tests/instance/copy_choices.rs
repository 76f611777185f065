//! Tests of the choices without which a cluster never keeps a single copy of new rows.

use basalt_core::Config;

use super::operations::status;
use super::upgrades::{finalize, restart_with};
use super::*;
use basalt_base::format::FormatRange;

const A: ConnId = ConnId(1);
const ARBITER: &str = r#"{"arbiter": {"arbiter": true}}"#;

/// Starts an instance at `address` that has only defaults, except as `change` configures it.
/// Returns the reason for which it was refused, or an empty string if it has joined.
fn start(world: &mut World, address: &str, change: impl FnOnce(&mut Config)) -> String {
    let first = world.nodes.first().map(|node| node.config.address.clone());
    let at = world.add_with(|config| {
        (config.address, config.peers) = (address.into(), Vec::from_iter(first));
        (config.has_default_factor, config.limits.buckets) = (true, 60);
        config.parameters.clear();
        config.failure_domain.clear();
        change(config);
    });
    world.run(Duration::from_secs(2));
    if let Some(StopReason::Rejected(reason)) = &world.nodes[at].stopped {
        return reason.clone();
    }
    assert!(world.state(at, State::is_ready), "{address}");
    String::new()
}

fn factor(factor: u8) -> impl Fn(&mut Config) {
    move |config| (config.replication_factor, config.has_default_factor) = (factor, false)
}

fn label(key: &'static str, value: &'static str) -> impl Fn(&mut Config) {
    move |config| config.failure_domain = [(key.into(), value.into())].into()
}

fn tier(name: &'static str, definitions: &'static str) -> impl Fn(&mut Config) {
    move |config| {
        (config.tier, config.tiers) = (name.into(), serde_json::from_str(definitions).unwrap());
    }
}

fn arbiter(degraded_writes: Option<bool>) -> impl Fn(&mut Config) {
    move |config| {
        tier("arbiter", ARBITER)(config);
        let parameter = degraded_writes.map(|value| ("degraded_writes".into(), value.to_string()));
        config.parameters.extend(parameter);
    }
}

/// Returns a cluster of one instance at `a:1`, which `change` configures.
fn founded(change: impl FnOnce(&mut Config)) -> World {
    let mut world = World::new();
    assert_eq!(start(&mut world, "a:1", change), "");
    world.connect(0, A);
    world
}

fn replica_set_count(world: &World) -> usize {
    world.state(0, |state| state.replicas.ring.as_ref().unwrap().state.replicasets.len())
}

#[test]
fn default_factor_admits_only_the_same_machine() {
    let mut world = founded(|_| {});
    for refusal in [start(&mut world, "b:1", |_| {}), start(&mut world, "a:2", label("DC", "b"))] {
        assert!(refusal.contains("only copy") && refusal.contains("factor = 3"), "{refusal}");
    }
    let refusal = start(&mut world, "b:2", tier("cold", r#"{"cold": {}}"#));
    assert!(refusal.contains("Add a replication_factor"), "{refusal}");
    assert_eq!(replica_set_count(&world), 1);
    assert_eq!(start(&mut world, "a:3", label("PROCESS", "a:3")), "");
    assert_eq!(start(&mut world, "127.0.0.1:4", |_| {}), "");
    assert_eq!(
        start(&mut world, "b:3", tier("compute", r#"{"compute": {"bucket_count": 0}}"#)),
        ""
    );
}

#[test]
fn chosen_factor_of_one_tier_does_not_apply_to_another() {
    let mut world = founded(tier("hot", r#"{"warm": {}}"#));
    assert_eq!(
        start(&mut world, "b:1", tier("cold", r#"{"cold": {"replication_factor": 1}}"#)),
        ""
    );
    assert!(start(&mut world, "b:2", tier("hot", "{}")).contains("only copy"));
    assert_eq!(start(&mut world, "a:2", tier("late", r#"{"late": {}}"#)), "");
    world.expect(0, A, &[("alter system set replication_factor = 3 for tier hot", "ALTER")]);
    assert!(start(&mut world, "b:3", tier("warm", "{}")).contains("only copy"));
    assert!(start(&mut world, "b:4", tier("late", "{}")).contains("only copy"));
}

#[test]
fn factor_of_1_is_chosen_by_the_founder_a_joiner_or_a_statement() {
    let (by_founder, mut by_joiner, mut by_statement) =
        (founded(factor(1)), founded(|_| {}), founded(|_| {}));
    assert_eq!(start(&mut by_joiner, "b:1", factor(1)), "");
    by_statement.expect(0, A, &[("alter system set replication_factor = 1", "ALTER")]);
    for mut world in [by_founder, by_joiner, by_statement] {
        assert_eq!(start(&mut world, "c:1", |_| {}), "");
        assert_eq!(replica_set_count(&world), world.online_count(0));
    }
}

#[test]
fn higher_factor_of_a_joiner_is_refused_with_the_command_that_raises_it() {
    for mut world in [founded(|_| {}), founded(factor(1))] {
        let defined = tier("default", r#"{"default": {"replication_factor": 3}}"#);
        let refusal = start(&mut world, "b:1", factor(3));
        assert_eq!(start(&mut world, "b:2", defined), refusal);
        let command = refusal.split_once("run ").unwrap().1.split_once(" and start").unwrap().0;
        world.expect(0, A, &[(command, "ALTER SYSTEM")]);
        world.start(1);
        // A configuration from before the change has a lower factor.
        assert_eq!(start(&mut world, "c:1", factor(1)), "");
        assert!(status(&mut world).contains(" 3/3 "));
    }
}

#[test]
fn cores_are_added_together_with_a_new_address_and_location() {
    let mut world = founded(|_| {});
    let labels =
        [("DC", "east"), ("PROCESS", "db1:1")].map(|(key, value)| (key.into(), value.into()));
    world.kill(0);
    world.nodes[0].config.address = "db1:1".into();
    world.nodes[0].config.peers.clear();
    world.nodes[0].config.failure_domain = labels.clone().into();
    world.start(0);
    let second = world.add_with(|config| {
        (config.address, config.peers) = ("db1:2".into(), vec!["db1:1".into()]);
        (config.has_default_factor, config.failure_domain) = (true, labels.into());
    });
    world.run(Duration::from_secs(5));
    assert_eq!((&world.nodes[second].stopped, world.online_count(0)), (&None, 2));
}

#[test]
fn arbiter_joins_only_with_a_choice_which_then_applies() {
    for (choice, outcome) in [(true, "INSERT 0 1"), (false, "25006")] {
        let mut world = founded(factor(2));
        world.expect(0, A, &[("create table t (id int primary key)", "CREATE TABLE")]);
        assert_eq!(start(&mut world, "b:1", |_| {}), "");
        let refusal = start(&mut world, "c:1", arbiter(None));
        assert!(refusal.contains("one copy") && refusal.contains("are rejected"), "{refusal}");
        assert_eq!(start(&mut world, "c:2", arbiter(Some(choice))), "");
        let contradiction = start(&mut world, "c:3", arbiter(Some(!choice)));
        assert_eq!(contradiction.contains("the cluster has it on"), choice, "{contradiction}");
        world.kill(1);
        world.run(Duration::from_secs(2));
        world.expect(0, A, &[("insert into t values (1)", outcome)]);
    }
}

#[test]
fn upgraded_cluster_keeps_the_choices_that_it_depends_on() {
    for is_grown in [false, true] {
        let old = |config: &mut Config| config.formats = FormatRange::PREVIOUS_RELEASE;
        let mut world = founded(old);
        if is_grown {
            assert_eq!(start(&mut world, "b:1", old), "");
            // A new release must send nothing that the leader cannot read.
            assert_eq!(start(&mut world, "c:1", arbiter(None)), "");
        }
        (0..world.nodes.len()).for_each(|at| restart_with(&mut world, at, FormatRange::RELEASE));
        finalize(&mut world).unwrap();
        world.connect(0, A);
        let query = "select '[' || value || ']' from _pico_db_config where key = 'degraded_writes'";
        world.expect(0, A, &[(query, if is_grown { "[true]" } else { "[]" })]);
        assert_eq!(start(&mut world, "d:1", |_| {}).is_empty(), is_grown);
        assert_eq!(start(&mut world, "e:1", arbiter(None)).is_empty(), is_grown);
    }
}
