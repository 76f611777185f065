//! Tests of placement: replica set assignment, instance naming and the choice of ring voters.

use std::fmt::Write as _;

use basalt_base::SqlState;
use proptest::prelude::*;

use super::*;
use crate::placement::{VoterCandidate, choose_ring_voters, voter_count};
use crate::topology::Instance;

/// Runs a script of `join [tier=T] [domain=D] [name=N] [set=S]` and `expel NAME` commands, and
/// returns one line of output per command. The cluster has replication factor `factor` and starts
/// with one instance in the failure domain `first_domain`.
fn run(factor: u8, first_domain: &str, script: &str) -> String {
    let mut state = cluster(factor, first_domain);
    let mut out = String::new();
    for (k, line) in script.lines().map(str::trim).filter(|l| !l.is_empty()).enumerate() {
        let mut words = line.split_whitespace();
        let result = match words.next().unwrap() {
            "join" => join_line(&mut state, k as u64 + 2, words),
            "expel" => {
                let name = words.next().unwrap();
                let id = state.instance_by_name(name).unwrap().id;
                let entry = RingEntry::Expel { id, force: true, at: Wall(5) };
                apply(&mut state, entry).map(|_| format!("expelled {name}"))
            }
            other => panic!("{other}"),
        };
        match result {
            Ok(text) => writeln!(out, "{text}").unwrap(),
            Err(error) => writeln!(out, "{error}").unwrap(),
        }
    }
    out
}

fn join_line<'a>(
    state: &mut RingState,
    k: u64,
    words: impl Iterator<Item = &'a str>,
) -> SqlResult<String> {
    let mut request = join_request(k, "default", FailureDomain::default());
    for word in words {
        let (key, value) = word.split_once('=').unwrap();
        match key {
            "tier" => request.tier = value.into(),
            "domain" => request.failure_domain = parse_failure_domain(&value.replace(':', "="))?,
            "name" => request.instance_name = Some(value.into()),
            "set" => request.replicaset_name = Some(value.into()),
            other => panic!("{other}"),
        }
    }
    let id = join(state, &request)?;
    let instance = &state.instances[&id];
    let set = &state.replicasets[&instance.replicaset];
    Ok(format!("{} in {}", instance.name, set.name))
}

#[test]
fn three_instances_of_factor_three_fill_one_replica_set() {
    let out = run(3, "", "join\njoin\njoin");
    assert_eq!(
        out,
        "default_1_2 in default_1\ndefault_1_3 in default_1\ndefault_2_1 in default_2\n"
    );
}

#[test]
fn abandoned_replica_set_receives_no_instances() {
    let mut state = cluster(3, "");
    let joined = |state: &mut RingState, k| {
        let id = join(state, &join_request(k, "default", FailureDomain::default())).unwrap();
        (id, state.instances[&id].name.clone())
    };
    let ids = [2, 3, 4, 5].map(|k| joined(&mut state, k));
    assert_eq!(
        ids[3].1, "default_2_2",
        "the founder of the replica set is expected to come online"
    );
    for (id, _) in &ids {
        set_online(&mut state, *id);
    }
    let set_offline = |state: &mut RingState, id: InstanceId| {
        let offline = Some(InstanceState::Offline);
        let (reason, at) = ("unreachable".into(), Wall(4_000_000));
        let entry =
            RingEntry::SetInstanceState { id, current: offline, target: offline, reason, at };
        apply(state, entry).unwrap();
    };
    set_offline(&mut state, ids[2].0);
    assert_eq!(joined(&mut state, 6).1, "default_2_3");
    for (id, _) in &ids {
        set_offline(&mut state, *id);
    }
    let sixth = state.instance_by_name("default_2_3").unwrap().id;
    apply(&mut state, RingEntry::Expel { id: sixth, force: true, at: Wall(5) }).unwrap();
    assert_eq!(joined(&mut state, 7).1, "default_3_1");
    // The founder of the new replica set also goes offline, before it has ever been Online.
    let seventh = state.instance_by_name("default_3_1").unwrap().id;
    let (target, reason, at) = (Some(InstanceState::Online), "join".into(), Wall(6_000_000));
    let entry = RingEntry::SetInstanceState { id: seventh, current: None, target, reason, at };
    apply(&mut state, entry).unwrap();
    set_offline(&mut state, seventh);
    assert_eq!(joined(&mut state, 8).1, "default_4_1");
}

#[test]
fn a_replica_set_never_gets_two_members_of_one_failure_domain() {
    let out = run(
        2,
        "dc=a",
        "join domain=dc:a
         join domain=DC:b
         join domain=dc:b
         join domain=dc:c",
    );
    assert_eq!(
        out,
        "default_2_1 in default_2
default_1_2 in default_1
default_2_2 in default_2
default_3_1 in default_3
"
    );
}

#[test]
fn an_instance_without_a_domain_fits_anywhere() {
    assert_eq!(run(2, r#"{"dc": "dc1"}"#, "join"), "default_1_2 in default_1\n");
}

#[test]
fn requested_names_are_granted_or_rejected() {
    let out = run(
        2,
        "",
        "join name=i2 set=default_1
         join name=i2
         join set=default_1
         join set=storage
         join tier=cold
         join name=default_2_1
         join",
    );
    assert_eq!(
        out,
        "i2 in default_1
instance name \"i2\" is taken (SQLSTATE 55000)
replica set \"default_1\" is full: it has 2 of 2 instances (SQLSTATE 55000)
storage_1 in storage
tier \"cold\" does not exist (SQLSTATE 55000)
default_2_1 in storage
default_2_2 in default_2
"
    );
}

#[test]
fn slot_of_expelled_instance_is_refilled_under_new_name() {
    let out = run(2, "", "join\nexpel default_1_2\njoin");
    assert_eq!(out, "default_1_2 in default_1\nexpelled default_1_2\ndefault_1_3 in default_1\n");
}

#[test]
fn replica_set_without_members_accepts_no_joins() {
    let out = run(1, "", "join\nexpel default_2_1\njoin\njoin set=default_2");
    assert_eq!(
        out,
        "default_2_1 in default_2
expelled default_2_1
default_3_1 in default_3
replica set \"default_2\" was expelled (SQLSTATE 55000)
"
    );
}

#[test]
fn join_is_replanned_if_only_peer_was_expelled() {
    let mut state = cluster(2, "");
    for k in 2..4 {
        join(&mut state, &join_request(k, "default", FailureDomain::default())).unwrap();
    }
    let request = join_request(4, "default", FailureDomain::default());
    let JoinPlan::Propose(entries) = plan_join(&state, &request, Wall(5)).unwrap() else {
        panic!("not a member yet");
    };
    let alone = state.instance_by_name("default_2_1").unwrap().id;
    apply(&mut state, RingEntry::Expel { id: alone, force: true, at: Wall(5) }).unwrap();
    let rejected = apply(&mut state, entries.last().unwrap().clone()).unwrap_err();
    assert_eq!(rejected.state, SqlState::SerializationFailure);
    let id = join(&mut state, &request).unwrap();
    assert_eq!(state.instances[&id].name, "default_3_1");
}

#[test]
fn sole_instance_without_buckets_can_be_replaced() {
    let set_of =
        |state: &RingState, id| state.replicasets[&state.instances[&id].replicaset].name.clone();
    // On every start, the instance either names no replica set or names the one that it founded.
    for (set, sets) in [
        (None, ["default_2", "default_3", "default_4"]),
        (Some("default_2"), ["default_2", "default_3", "default_4"]),
        (Some("rows"), ["rows", "default_2", "default_3"]),
    ] {
        let mut state = cluster(1, "");
        let again = |k: u64| JoinRequest {
            replicaset_name: set.map(str::to_owned),
            endpoints: join_request(2, "default", FailureDomain::default()).endpoints,
            ..join_request(k, "default", FailureDomain::default())
        };
        let mut ids = Vec::new();
        for k in 2..5 {
            let id = join(&mut state, &again(k)).unwrap();
            set_online(&mut state, id);
            ids.push(id);
        }
        assert_eq!(ids.iter().map(|id| set_of(&state, *id)).collect::<Vec<_>>(), sets);
        let members = ids.iter().map(|id| state.instances[id].is_member());
        assert_eq!(members.collect::<Vec<_>>(), [false, false, true], "{set:?}");
    }
}

/// A test case for placing a joining instance. The cluster has an existing instance with ID 2, and
/// the joining instance either replaces it or is unrelated to it.
struct RejoinScenario {
    factor: u8,
    /// The name of the replica set of instance 2, the existing instance that may be replaced.
    first: &'static str,
    /// The number of other instances in the replica set of instance 2, the instance that may be
    /// replaced.
    peers: u64,
    /// The replica set that the joining instance requests.
    set: Option<&'static str>,
    /// Whether the joining instance reuses the peer address of instance 2, which implicitly makes
    /// it that instance's replacement.
    has_address: bool,
    replaces: bool,
    /// The expected replica set if the join is not interrupted.
    expected_set: &'static str,
}

impl RejoinScenario {
    fn new(factor: u8, first: &'static str, expected_set: &'static str) -> RejoinScenario {
        let set = Some(first);
        let (has_address, replaces) = (true, false);
        RejoinScenario { factor, first, peers: 0, set, has_address, replaces, expected_set }
    }

    /// Builds a cluster in which the first replica set is full and the second holds instance 2 and
    /// its peers.
    fn state(&self) -> RingState {
        let mut state = cluster(self.factor, "");
        for k in 0..u64::from(self.factor) - 1 {
            let other = join_request(30 + k, "default", FailureDomain::default());
            join(&mut state, &other).unwrap();
        }
        for k in (2..3).chain((0..self.peers).map(|k| 20 + k)) {
            let request = JoinRequest {
                replicaset_name: Some(self.first.to_owned()),
                ..join_request(k, "default", FailureDomain::default())
            };
            let id = join(&mut state, &request).unwrap();
            set_online(&mut state, id);
        }
        state
    }

    fn request(&self, k: u64) -> JoinRequest {
        let place = if self.has_address { 2 } else { 5 };
        JoinRequest {
            replicaset_name: self.set.map(str::to_owned),
            endpoints: join_request(place, "default", FailureDomain::default()).endpoints,
            replaces: self.replaces.then(|| uuid(102)),
            ..join_request(k, "default", FailureDomain::default())
        }
    }
}

#[test]
fn join_can_be_replanned_after_any_applied_prefix() {
    let alone = |factor| RejoinScenario::new(factor, "rows", "default_2");
    let with = |peers| RejoinScenario { peers, ..RejoinScenario::new(3, "rows", "rows") };
    let all = [
        alone(1),
        alone(3),
        RejoinScenario { replaces: true, has_address: false, ..alone(3) },
        RejoinScenario { set: None, ..alone(1) },
        RejoinScenario { set: None, ..alone(3) },
        RejoinScenario { set: Some("storage"), expected_set: "storage", ..alone(1) },
        with(1),
        RejoinScenario { set: None, ..with(1) },
        RejoinScenario { replaces: true, has_address: false, set: None, ..with(2) },
        // The joining instance is unrelated to instance 2.
        RejoinScenario {
            has_address: false,
            set: Some("storage"),
            expected_set: "storage",
            ..alone(1)
        },
        RejoinScenario { has_address: false, set: None, expected_set: "rows", ..alone(3) },
    ];
    for (case, scenario) in all.iter().enumerate() {
        let JoinPlan::Propose(entries) =
            plan_join(&scenario.state(), &scenario.request(3), Wall(5)).unwrap()
        else {
            panic!("not a member yet");
        };
        for applied in 0..=entries.len() {
            for (another_joins, restarts) in
                [(false, false), (true, false), (false, true), (true, true)]
            {
                let context = format!(
                    "case {case}, {applied} of {} entries, another joins: {another_joins}, starts again: \
                     {restarts}",
                    entries.len()
                );
                let mut state = scenario.state();
                for entry in &entries[..applied] {
                    apply(&mut state, entry.clone()).unwrap();
                }
                if another_joins {
                    let another = join_request(40, "default", FailureDomain::default());
                    join(&mut state, &another).unwrap();
                }
                let request = scenario.request(if restarts { 4 } else { 3 });
                join(&mut state, &request).unwrap_or_else(|error| panic!("{context}: {error}"));
                let joined_instance =
                    state.instances.values().find(|i| i.uuid == request.uuid).unwrap();
                assert!(joined_instance.is_member(), "{context}");
                let is_at_address =
                    |i: &&Instance| i.is_member() && i.endpoints == request.endpoints;
                assert_eq!(state.instances.values().filter(is_at_address).count(), 1, "{context}");
                let old = state.instances.values().find(|i| i.uuid == uuid(102)).unwrap();
                let stays = !scenario.has_address && !scenario.replaces;
                assert_eq!(old.is_member(), stays, "{context}");
                if !another_joins && !restarts {
                    let set = &state.replicasets[&joined_instance.replicaset];
                    assert_eq!(set.name, scenario.expected_set, "{context}");
                    let unused = state.replicasets.values().find(|set| set.founder.is_none());
                    assert_eq!(unused, None, "{context}");
                }
            }
        }
    }
}

#[test]
fn replacement_of_expelled_instance_prefers_previous_replica_set() {
    let back = RejoinScenario { peers: 1, set: None, ..RejoinScenario::new(3, "rows", "rows") };
    let unrelated = RejoinScenario {
        peers: 1,
        set: None,
        has_address: false,
        ..RejoinScenario::new(3, "rows", "default_1")
    };
    for scenario in [back, unrelated] {
        let mut state = scenario.state();
        for name in ["default_1_3", "rows_1"] {
            let id = state.instance_by_name(name).unwrap().id;
            apply(&mut state, RingEntry::Expel { id, force: true, at: Wall(5) }).unwrap();
        }
        let id = join(&mut state, &scenario.request(3)).unwrap();
        let set = &state.replicasets[&state.instances[&id].replicaset];
        assert_eq!(set.name, scenario.expected_set);
    }
}

#[test]
fn instance_of_retired_replica_set_rejoins_its_later_replica_set() {
    let mut state = cluster(2, "");
    join(&mut state, &join_request(30, "default", FailureDomain::default())).unwrap();
    let again = |k: u64| JoinRequest {
        replicaset_name: Some("rows".into()),
        endpoints: join_request(2, "default", FailureDomain::default()).endpoints,
        ..join_request(k, "default", FailureDomain::default())
    };
    let set_of =
        |state: &RingState, id| state.replicasets[&state.instances[&id].replicaset].name.clone();
    let mut sets = Vec::new();
    for k in 2..5 {
        let id = join(&mut state, &again(k)).unwrap();
        sets.push(set_of(&state, id));
        if k == 3 {
            let other =
                join(&mut state, &join_request(20, "default", FailureDomain::default())).unwrap();
            assert_eq!(set_of(&state, other), "default_2");
        }
    }
    assert_eq!(sets, ["rows", "default_2", "default_2"]);
    // An instance that was never in the replica set is rejected.
    let unrelated = JoinRequest {
        endpoints: join_request(9, "default", FailureDomain::default()).endpoints,
        ..again(9)
    };
    let error = join(&mut state, &unrelated).unwrap_err();
    assert_eq!(error.message, "replica set \"rows\" was expelled");
}

#[test]
fn join_is_idempotent_and_expelled_instance_is_rejected() {
    let mut state = cluster(2, "");
    let request = join_request(2, "default", FailureDomain::default());
    let id = join(&mut state, &request).unwrap();
    assert_eq!(join(&mut state, &request).unwrap(), id);
    apply(&mut state, RingEntry::Expel { id, force: false, at: Wall(5) }).unwrap();
    let error = join(&mut state, &request).unwrap_err();
    assert_eq!(error.message, "instance default_1_2 was expelled");
}

#[test]
fn instance_with_older_format_version_is_rejected() {
    let mut state = cluster(2, "");
    state.cluster.as_mut().unwrap().version = basalt_base::format::FormatVersion(3);
    let request = join_request(2, "default", FailureDomain::default());
    assert!(join(&mut state, &request).unwrap_err().message.contains("too old"));
}

#[test]
fn failure_domains_parse_from_json_and_key_value_lists() {
    let show = |text: &str| match parse_failure_domain(text) {
        Ok(domain) => format!("{:?}", domain.0),
        Err(error) => error.message,
    };
    assert_eq!(show(r#"{"dc": "dc1", "Rack": 7}"#), r#"{"DC": "dc1", "RACK": "7"}"#);
    assert_eq!(show("dc=dc1, rack=7"), r#"{"DC": "dc1", "RACK": "7"}"#);
    assert_eq!(show(""), "{}");
    assert_eq!(show("{}"), "{}");
    assert_eq!(show("dc"), "invalid failure domain: \"dc\" has no '='");
    assert_eq!(show("dc=a,DC=b"), "invalid failure domain: DC is given twice");
    assert_eq!(show("dc="), "invalid failure domain: \"\" is not a label");
    assert!(show("{\"dc\": [1]}").contains("neither text nor a number"));
    assert!(show("{\"dc\"").starts_with("invalid failure domain: "));
}

fn candidate(id: u64, dc: &str, online: bool, is_voter: bool) -> VoterCandidate {
    let failure_domain = parse_failure_domain(&format!("dc={dc}")).unwrap();
    VoterCandidate { id: InstanceId(id), failure_domain, online, is_voter }
}

fn ids(candidates: &[VoterCandidate]) -> Vec<u64> {
    choose_ring_voters(candidates).into_iter().map(|id| id.0).collect()
}

#[test]
fn voters_are_spread_across_data_centers() {
    let on = |id, dc| candidate(id, dc, true, false);
    assert_eq!(ids(&[on(1, "a")]), [1]);
    assert_eq!(ids(&[on(1, "a"), on(2, "a")]), [1, 2]);
    assert_eq!(ids(&[on(1, "a"), on(2, "a"), on(3, "b"), on(4, "c")]), [1, 3, 4]);
    assert_eq!(
        ids(&[on(1, "a"), on(2, "a"), on(3, "a"), on(4, "b"), on(5, "b"), on(6, "c")]),
        [1, 2, 4, 5, 6]
    );
}

#[test]
fn offline_voter_is_replaced_only_if_candidate_exists() {
    let three = [
        candidate(1, "a", true, true),
        candidate(2, "b", false, true),
        candidate(3, "c", true, true),
    ];
    assert_eq!(ids(&three), [1, 2, 3]);
    let mut four = three.to_vec();
    four.push(candidate(4, "c", true, false));
    assert_eq!(ids(&four), [1, 3, 4]);
}

fn candidates() -> impl Strategy<Value = Vec<VoterCandidate>> {
    proptest::collection::vec((0..3usize, any::<bool>(), any::<bool>()), 0..9).prop_map(|all| {
        let one = |(k, (dc, online, votes)): (usize, (usize, bool, bool))| {
            candidate(k as u64 + 1, ["a", "b", "c"][dc], online, votes)
        };
        all.into_iter().enumerate().map(one).collect()
    })
}

/// Generates up to eight candidates, each in one of three data centers and one of three racks that
/// span the data centers.
fn crossed_candidates() -> impl Strategy<Value = Vec<VoterCandidate>> {
    let one = (0..3u8, 0..3u8, any::<bool>(), any::<bool>());
    proptest::collection::vec(one, 1..9).prop_map(|all| {
        let place = |(k, (dc, rack, online, is_voter)): (usize, (u8, u8, bool, bool))| {
            let domain = format!("dc={dc},rack={rack}");
            VoterCandidate {
                id: InstanceId(k as u64 + 1),
                failure_domain: parse_failure_domain(&domain).unwrap(),
                online,
                is_voter,
            }
        };
        all.into_iter().enumerate().map(place).collect()
    })
}

/// Scores `set`, a choice of ring voters among `candidates`, as (offline voters, voter pairs that
/// share a failure domain). Lower is better, compared in that order.
fn cost(
    candidates: &[VoterCandidate],
    set: &std::collections::BTreeSet<InstanceId>,
) -> (usize, usize) {
    let members: Vec<_> = candidates.iter().filter(|c| set.contains(&c.id)).collect();
    let mut pairs = 0;
    for (k, one) in members.iter().enumerate() {
        let shares = |other: &&&VoterCandidate| other.failure_domain.overlaps(&one.failure_domain);
        pairs += members[k + 1..].iter().filter(shares).count();
    }
    (members.iter().filter(|c| !c.online).count(), pairs)
}

proptest! {
    // Many cases are needed, because few random voter sets have the right size, and fewer still
    // would expose an unnecessary change.
    #![proptest_config(ProptestConfig::with_cases(50_000))]
    #[test]
    fn voters_are_only_changed_for_better_ones(all in crossed_candidates()) {
        let now: std::collections::BTreeSet<_> =
            all.iter().filter(|c| c.is_voter).map(|c| c.id).collect();
        let chosen = choose_ring_voters(&all);
        if now.len() == voter_count(all.len()) && chosen != now {
            prop_assert!(cost(&all, &chosen) < cost(&all, &now), "{now:?} to {chosen:?}");
        }
    }
}

proptest! {
    #[test]
    fn a_choice_of_voters_is_stable(mut all in candidates()) {
        let chosen = choose_ring_voters(&all);
        for candidate in &mut all {
            candidate.is_voter = chosen.contains(&candidate.id);
        }
        prop_assert_eq!(choose_ring_voters(&all), chosen);
    }

    #[test]
    fn three_voters_replace_five_only_to_avoid_a_dominant_data_center(mut all in candidates()) {
        all.iter_mut().for_each(|candidate| candidate.online = true);
        let mut sizes = std::collections::BTreeMap::new();
        all.iter().for_each(|one| *sizes.entry(&one.failure_domain).or_insert(0) += 1);
        // Five voters need two in each of two data centers, and one in the third.
        let is_lopsided = sizes.len() == 3 && sizes.values().filter(|size| **size > 1).count() < 2;
        let expected = if is_lopsided { 3 } else { voter_count(all.len()) };
        prop_assert_eq!(choose_ring_voters(&all).len(), expected);
    }

    #[test]
    fn failure_domain_parser_does_not_panic(text in "\\PC{0,40}") {
        let _ = parse_failure_domain(&text);
    }
}
