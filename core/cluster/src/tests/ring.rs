//! Tests of the ring's state machine: bootstrap, joins, instance states, roles, parameters,
//! determinism and snapshots.

use basalt_base::format::FormatVersion;
use basalt_base::{SqlState, UserId};
use basalt_catalog::access::{
    Access, AccessChange, AccessOp, CreateRole, DropRoles, GrantSpec, MembershipChange,
    PrivilegeChange,
};
use basalt_catalog::ddl::DdlRequest;
use basalt_catalog::roles::{ADMIN, User};
use basalt_types::privilege::{AclKind, GrantAction, PrivilegeList, Privileges};
use proptest::prelude::*;

use super::*;
use crate::draft::{Change, Draft};
use crate::draft_registry::{DraftCommit, DraftEntry, ResolvedChange};
use crate::ring::Applied;
use crate::testing::run as run_ddl;
use crate::topology::IncarnationState;
use basalt_base::{CatalogVersion, DatabaseId, TransactionId};

fn user(name: &str) -> Change {
    access(AccessChange::CreateRole(CreateRole { name: name.into(), ..CreateRole::default() }))
}

fn create_user(state: &mut RingState, name: &str) -> UserId {
    run_change(state, user(name)).unwrap();
    state.catalog.users.by_name(name).unwrap().id
}

fn drop_user(name: &str) -> Change {
    access(AccessChange::DropRoles(DropRoles { names: vec![name.into()], if_exists: false }))
}

fn grant_role(role: &str, member: &str) -> Change {
    let (action, roles, members) = (GrantAction::default(), vec![role.into()], vec![member.into()]);
    access(AccessChange::Membership(MembershipChange { action, roles, members, granted_by: None }))
}

fn grant_on_table(whole: Privileges, table: u32, grantee: &str) -> Change {
    let privileges = PrivilegeList { whole, ..PrivilegeList::default() };
    let grant =
        GrantSpec { action: GrantAction::default(), privileges, grantees: vec![grantee.into()] };
    let (kind, objects) = (AclKind::Table, vec![table]);
    access(AccessChange::Privileges(PrivilegeChange { grant, kind, objects }))
}

fn state_of(state: &RingState, id: u64) -> String {
    let instance = &state.instances[&InstanceId(id)];
    format!("{} → {} {}", instance.current, instance.target, instance.target_reason)
}

fn set_target(state: &mut RingState, id: u64, target: InstanceState, reason: &str) -> ApplyOutcome {
    let entry = RingEntry::SetInstanceState {
        id: InstanceId(id),
        current: None,
        target: Some(target),
        reason: reason.into(),
        at: Wall(9),
    };
    apply(state, entry)
}

#[test]
fn bootstrap_must_come_first_and_only_once() {
    let mut state = RingState::new();
    assert!(apply(&mut state, RingEntry::AddNotifier { id: InstanceId(1) }).is_err());
    apply(&mut state, bootstrap(3, "")).unwrap();
    assert_eq!(state.bucket_owner("default", 1), Some(GroupId(1)));
    assert_eq!(state.bucket_owner("default", 3_000), Some(GroupId(1)));
    assert_eq!(state.bucket_owner("default", 3_001), None);
    assert_eq!(state.bucket_owner("cold", 1), None);
    assert_eq!(state.replicasets[&GroupId(1)].founder, Some(InstanceId(1)));
    let before = state.clone();
    assert!(apply(&mut state, bootstrap(1, "")).is_err());
    assert_eq!(RingState { applied: before.applied, ..state.clone() }, before);
}

#[test]
fn incarnation_counts_transitions_to_online() {
    let mut state = cluster(1, "");
    assert_eq!(state_of(&state, 1), "Offline(0) → Offline(0) join");
    set_target(&mut state, 1, InstanceState::Online, "join").unwrap();
    assert_eq!(state_of(&state, 1), "Offline(0) → Online(1) join");
    set_online(&mut state, InstanceId(1));
    assert_eq!(state_of(&state, 1), "Online(1) → Online(1) join");
    let again = set_target(&mut state, 1, InstanceState::Online, "wakeup");
    assert_eq!(again, Ok(Applied::NoChange(String::new())));
    set_target(&mut state, 1, InstanceState::Offline, "shutdown").unwrap();
    set_target(&mut state, 1, InstanceState::Online, "wakeup").unwrap();
    assert_eq!(state_of(&state, 1), "Online(1) → Online(2) wakeup");
    assert_eq!(
        state.instances[&InstanceId(1)].current,
        IncarnationState { state: InstanceState::Online, incarnation: 1 },
        "the governor has not confirmed the second incarnation yet"
    );
}

#[test]
fn expel_rejects_online_instance_and_last_bucket_owner() {
    let mut state = cluster(2, "");
    let expel = |id, force| RingEntry::Expel { id: InstanceId(id), force, at: Wall(9) };
    let error = apply(&mut state, expel(1, true)).unwrap_err();
    assert_eq!(error.state, SqlState::DependentObjectsStillExist);
    set_target(&mut state, 1, InstanceState::Online, "join").unwrap();
    set_online(&mut state, InstanceId(1));
    join(&mut state, &join_request(2, "default", FailureDomain::default())).unwrap();
    let error = apply(&mut state, expel(1, true)).unwrap_err();
    assert_eq!(error.state, SqlState::DependentObjectsStillExist, "the other has no rows yet");
    set_online(&mut state, InstanceId(2));
    assert_eq!(apply(&mut state, expel(2, false)).unwrap_err().state, SqlState::ObjectInUse);
    apply(&mut state, expel(2, true)).unwrap();
    assert_eq!(state_of(&state, 2), "Online(1) → Expelled(1) expel");
    assert!(matches!(apply(&mut state, expel(2, true)), Ok(Applied::NoChange(_))));
    assert!(set_target(&mut state, 2, InstanceState::Online, "wakeup").is_err());
}

#[test]
fn expel_is_rejected_without_quorum() {
    let mut state = cluster(3, "");
    for k in [2, 3] {
        join(&mut state, &join_request(k, "default", FailureDomain::default())).unwrap();
    }
    let report = |state: &mut RingState, id, instance_state| {
        let (id, current) = (InstanceId(id), Some(instance_state));
        state.set_instance_state(id, current, current, "test", Wall(8)).unwrap();
    };
    (1..=3).for_each(|id| report(&mut state, id, InstanceState::Online));
    (2..=3).for_each(|id| report(&mut state, id, InstanceState::Offline));
    let expel = RingEntry::Expel { id: InstanceId(3), force: false, at: Wall(9) };
    let error = apply(&mut state, expel.clone()).unwrap_err();
    assert_eq!(error.state, SqlState::ObjectNotInPrerequisiteState);
    report(&mut state, 2, InstanceState::Online);
    apply(&mut state, expel).unwrap();
}

#[test]
fn second_of_two_concurrent_joins_is_rejected() {
    let mut state = cluster(2, "");
    let plan = |state: &RingState, k| {
        let request = join_request(k, "default", FailureDomain::default());
        match plan_join(state, &request, Wall(5)).unwrap() {
            JoinPlan::Propose(entries) => entries,
            other => panic!("{other:?}"),
        }
    };
    let (first, second) = (plan(&state, 2), plan(&state, 3));
    for entry in first {
        apply(&mut state, entry).unwrap();
    }
    let error = apply(&mut state, second[0].clone()).unwrap_err();
    assert_eq!(error.state, SqlState::SerializationFailure);
    for entry in plan(&state, 3) {
        apply(&mut state, entry).unwrap();
    }
    assert_eq!(state.replicasets[&GroupId(2)].founder, Some(InstanceId(3)));
}

#[test]
fn wiped_instance_replaces_its_previous_identity() {
    let mut state = cluster(2, "");
    join(&mut state, &join_request(2, "default", FailureDomain::default())).unwrap();
    let again = JoinRequest {
        endpoints: join_request(2, "default", FailureDomain::default()).endpoints,
        ..join_request(7, "default", FailureDomain::default())
    };
    assert_eq!(replaced_instance(&state, &again).map(|i| i.id), Some(InstanceId(2)));
    let id = join(&mut state, &again).unwrap();
    assert_eq!(id, InstanceId(3));
    assert_eq!(state.instances[&id].replicaset, GroupId(1));
    assert!(!state.instances[&InstanceId(2)].is_member());
    assert_eq!(
        replaced_instance(&state, &again),
        None,
        "on a retry, the instance is already a member"
    );
}

#[test]
fn explicit_replacement_may_reuse_instance_name() {
    let mut state = cluster(2, "");
    let named = |k, replaces| JoinRequest {
        instance_name: Some("left".into()),
        replaces,
        ..join_request(k, "default", FailureDomain::default())
    };
    join(&mut state, &named(2, None)).unwrap();
    let taken = plan_join(&state, &named(3, None), Wall(5)).unwrap_err();
    assert_eq!(taken.message, "instance name \"left\" is taken");
    assert!(taken.fields.hint.as_ref().is_some_and(|hint| hint.contains("--instance-name")));
    let id = join(&mut state, &named(3, Some(named(2, None).uuid))).unwrap();
    assert_eq!(state.instance_by_name("left").map(|i| i.id), Some(id));
    assert_eq!(state.instances[&id].replicaset, GroupId(1));
}

#[test]
fn the_only_copy_is_not_replaced_by_an_empty_disk() {
    let mut state = cluster(1, "");
    let first = state.instances.values().next().unwrap().clone();
    set_online(&mut state, first.id);
    let again = JoinRequest {
        endpoints: first.endpoints,
        ..join_request(2, "default", FailureDomain::default())
    };
    let refused = plan_join(&state, &again, Wall(5)).unwrap_err();
    assert!(refused.message.contains("the only copy of replica set"), "{}", refused.message);
}

#[test]
fn instance_that_was_never_online_is_not_a_copy() {
    let mut state = cluster(2, "");
    let first = state.instances.values().next().unwrap().clone();
    set_online(&mut state, first.id);
    join(&mut state, &join_request(2, "default", FailureDomain::default())).unwrap();
    set_target(&mut state, 2, InstanceState::Online, "join").unwrap();
    let offline = Some(InstanceState::Offline);
    let (id, reason) = (InstanceId(2), "unreachable".into());
    let gone =
        RingEntry::SetInstanceState { id, current: offline, target: offline, reason, at: Wall(9) };
    apply(&mut state, gone).unwrap();
    assert_eq!(state_of(&state, 2), "Offline(0) → Offline(1) unreachable");
    let again = JoinRequest {
        endpoints: first.endpoints,
        ..join_request(3, "default", FailureDomain::default())
    };
    let refused = plan_join(&state, &again, Wall(5)).unwrap_err();
    assert!(refused.message.contains("the only copy of replica set"), "{}", refused.message);
}

#[test]
fn access_checks_follow_grants_and_ownership() {
    let mut state = cluster(1, "");
    let ann = create_user(&mut state, "ann");
    assert_eq!(run_change(&mut state, user("ann")).unwrap_err().state, SqlState::DuplicateObject);
    run_ddl(&mut state, DdlRequest::CreateTable(table("t"))).unwrap();
    let t = state.catalog.table(None, "t").unwrap().clone();
    let denial = |state: &RingState, access| {
        state.catalog.check(ann, access).err().map(|e| format!("{} {}", e.state.code(), e.message))
    };
    assert_eq!(
        denial(&state, Access::Relation(&t, Privileges::SELECT)).as_deref(),
        Some("42501 permission denied for table t")
    );
    let public = state.catalog.namespaces.get("public").unwrap().clone();
    assert_eq!(denial(&state, Access::UseSchema(&public)), None);
    assert_eq!(
        denial(&state, Access::CreateIn(&public)).as_deref(),
        Some("42501 permission denied for schema public")
    );
    assert_eq!(
        denial(&state, Access::DropTable(&t)).as_deref(),
        Some("42501 must be owner of table t")
    );
    run_change(&mut state, grant_role("pg_create_tables", "ann")).unwrap();
    run_change(&mut state, grant_on_table(Privileges::SELECT, t.id.0, "ann")).unwrap();
    assert_eq!(denial(&state, Access::CreateIn(&public)), None);
    assert_eq!(denial(&state, Access::Relation(&t, Privileges::SELECT)), None);
    assert!(denial(&state, Access::Relation(&t, Privileges::WRITE)).is_some());
    assert!(run_change(&mut state, grant_on_table(Privileges::EXECUTE, t.id.0, "ann")).is_err());
    assert!(run_change(&mut state, grant_on_table(Privileges::SELECT, 1, "ann")).is_err());

    let own = basalt_catalog::ddl::CreateTableRequest { owner: ann, ..table("own") };
    run_ddl(&mut state, DdlRequest::CreateTable(own)).unwrap();
    let own = state.catalog.table(None, "own").unwrap().clone();
    assert_eq!(denial(&state, Access::DropTable(&own)), None);
    let error = run_change(&mut state, drop_user("ann")).unwrap_err();
    assert_eq!(error.state, SqlState::DependentObjectsStillExist);
}

#[test]
fn parameters_are_checked_and_fall_back() {
    let mut state = cluster(1, "");
    let set = |tier: &str, value: Option<&str>| RingEntry::SetConfig {
        key: "degraded_writes".into(),
        tier: tier.into(),
        value: value.map(str::to_owned),
    };
    let value = |state: &RingState, tier| state.config_value("degraded_writes", tier).unwrap();
    assert_eq!(value(&state, ""), "true");
    apply(&mut state, set("", Some("false"))).unwrap();
    apply(&mut state, set("default", Some("true"))).unwrap();
    assert_eq!((value(&state, ""), value(&state, "default")), ("false".into(), "true".into()));
    apply(&mut state, set("default", None)).unwrap();
    assert_eq!(value(&state, "default"), "false");
    assert!(apply(&mut state, set("cold", Some("true"))).is_err());
    assert!(apply(&mut state, set("", Some("soon"))).is_err());
}

#[test]
fn cluster_version_requires_all_members_and_never_decreases() {
    let mut state = cluster(1, "");
    set_online(&mut state, InstanceId(1));
    let to = |version| RingEntry::SetClusterVersion { version: FormatVersion(version) };
    assert!(apply(&mut state, to(3)).is_err());
    let update = RingEntry::UpdateInstance {
        id: InstanceId(1),
        endpoints: endpoints(1),
        failure_domain: FailureDomain::default(),
        version: "0.2.0".into(),
        format_version: FormatVersion(3),
    };
    apply(&mut state, update).unwrap();
    let request = join_request(2, "default", FailureDomain::default());
    let Ok(JoinPlan::Propose(old_join)) = plan_join(&state, &request, Wall(1)) else {
        panic!("no join")
    };
    apply(&mut state, to(3)).unwrap();
    assert!(matches!(apply(&mut state, to(2)), Ok(Applied::NoChange(_))));
    assert_eq!(state.format(), FormatVersion(3));
    for entry in old_join {
        let is_instance = matches!(entry, RingEntry::AddInstance { .. });
        assert_eq!(apply(&mut state, entry).is_err(), is_instance, "a join raced the finalization");
    }
}

#[test]
fn rollback_to_a_savepoint_keeps_a_concurrent_grant() {
    let mut state = cluster(1, "");
    let [ann, bob] = ["ann", "bob"].map(|name| create_user(&mut state, name));
    run_ddl(&mut state, DdlRequest::CreateTable(table("t"))).unwrap();
    let t = state.catalog.table(None, "t").unwrap().clone();
    let transaction = TransactionId { instance: InstanceId(2), number: 1 };
    apply(&mut state, RingEntry::Draft(DraftEntry::Reserve { transaction, oids: 1, versions: 2 }))
        .unwrap();
    let mut draft = Draft::new(&state, DatabaseId::DEFAULT, &state.drafts.open[&transaction]);
    for (statement, change) in
        [(1, grant_on_table(Privileges::SELECT, t.id.0, "ann")), (2, user("cy"))]
    {
        draft.push(statement, &draft.resolve(&change).unwrap()).unwrap();
    }
    run_change(&mut state, grant_on_table(Privileges::SELECT, t.id.0, "bob")).unwrap();
    draft.state(&state);
    draft.roll_back_to(1);
    let view = draft.state(&state);
    commit_draft(&mut state, transaction, &draft).unwrap();
    for (catalog, role) in
        [&view.catalog, &state.catalog].into_iter().flat_map(|c| [(c, ann), (c, bob)])
    {
        catalog.check(role, Access::Relation(&t, Privileges::SELECT)).unwrap();
    }
}

/// Returns the entry that commits the creation of table `name`, for a draft that was opened `after`
/// entries after the bootstrap and last resolved at catalog version `base`.
fn commit_entry((name, transaction, after, base): (&str, TransactionId, u64, u64)) -> RingEntry {
    let state = cluster(2, "");
    let request = Box::new(DdlRequest::CreateTable(table(name)));
    let change = Change::Schema { requester: ADMIN, request };
    let first_oid = state.catalog.next_oid + 2 * base as u32;
    let resolution = state.resolve(&change, first_oid, CatalogVersion(base + 1)).unwrap();
    RingEntry::Draft(DraftEntry::Commit(Box::new(DraftCommit {
        transaction,
        opened_at: LogIndex(state.applied.0 + after),
        base: CatalogVersion(base),
        database: basalt_base::DatabaseId::DEFAULT,
        participants: Vec::new(),
        clock: Default::default(),
        changes: resolution.effect.into_iter().collect(),
        statements: Vec::new(),
    })))
}

/// Returns a commit like that of [`commit_entry`], which creates or drops the role `name`.
fn role_entry((name, is_drop, after, base): (&str, bool, u64, u64)) -> RingEntry {
    let transaction = TransactionId { instance: InstanceId(1), number: 1 };
    let mut entry = commit_entry((name, transaction, after, base));
    let id = UserId(20_000 + u32::from(name.as_bytes()[0]));
    let op = if is_drop {
        AccessOp::DropRole(id)
    } else {
        AccessOp::PutRole(User::new(id, name, ADMIN))
    };
    if let RingEntry::Draft(DraftEntry::Commit(commit)) = &mut entry {
        commit.changes = vec![ResolvedChange::Access(vec![op])];
    }
    entry
}

/// Generates entries from a small set of names and IDs, so that they often conflict.
pub(super) fn entries() -> impl Strategy<Value = RingEntry> {
    let name = prop_oneof![Just("t"), Just("u"), Just("ann"), Just("bob")];
    let id = (1..5u64).prop_map(InstanceId);
    let instance_state = prop_oneof![
        Just(InstanceState::Offline),
        Just(InstanceState::Online),
        Just(InstanceState::Expelled)
    ];
    let transaction =
        (1..3u64).prop_map(|number| TransactionId { instance: InstanceId(1), number });
    prop_oneof![
        (transaction.clone(), 0..3u32).prop_map(|(transaction, oids)| {
            RingEntry::Draft(DraftEntry::Reserve { transaction, oids, versions: 1 })
        }),
        (name.clone(), transaction.clone(), 0..8u64, 0..3u64).prop_map(commit_entry),
        transaction.clone().prop_map(|t| RingEntry::Draft(DraftEntry::Abort { transaction: t })),
        transaction.prop_map(|t| RingEntry::Draft(DraftEntry::Forget { transactions: vec![t] })),
        (name, any::<bool>(), 0..8u64, 0..3u64).prop_map(role_entry),
        (
            id.clone(),
            proptest::option::of(instance_state.clone()),
            proptest::option::of(instance_state)
        )
            .prop_map(|(id, current, target)| RingEntry::SetInstanceState {
                id,
                current,
                target,
                reason: "test".into(),
                at: Wall(7),
            }),
        (id, any::<bool>()).prop_map(|(id, force)| RingEntry::Expel { id, force, at: Wall(8) }),
        (2..5u64, 1..4u64).prop_map(|(id, set)| RingEntry::AddInstance {
            seed: Box::new(InstanceSeed {
                id: InstanceId(id),
                name: format!("i{id}"),
                uuid: uuid(id),
                replicaset: GroupId(set),
                failure_domain: FailureDomain::default(),
                endpoints: endpoints(id),
                version: "0.1.0".into(),
                format_version: FormatVersion::BASE,
            }),
            at: Wall(9),
        }),
        (1..4u64).prop_map(|id| RingEntry::AddReplicaset(ReplicasetSeed {
            id: GroupId(id),
            name: format!("r{id}"),
            uuid: uuid(id),
            tier: "default".into(),
        })),
    ]
}

proptest! {
    #[test]
    fn replicas_converge_to_same_state(log in proptest::collection::vec(entries(), 0..60), cut in 0..60usize) {
        let mut one = cluster(2, "");
        let mut two = cluster(2, "");
        for (k, entry) in log.iter().enumerate() {
            if k == cut {
                two = RingState::decode_snapshot(one.encode_snapshot()).unwrap();
                prop_assert_eq!(&two, &one);
            }
            let before = one.clone();
            let index = LogIndex(one.applied.0 + 1);
            let outcome = one.apply(index, entry);
            prop_assert_eq!(&two.apply(index, &RingEntry::decode(entry.encode()).unwrap()), &outcome);
            if !matches!(outcome, Ok(Applied::Done)) {
                let unchanged = RingState { applied: index, ..before };
                prop_assert_eq!(&unchanged, &one, "a rejection changed something");
            }
        }
        prop_assert_eq!(one.hash(), two.hash());
    }
}

#[test]
fn migration_destination_cannot_be_expelled() {
    let mut state = cluster(1, "");
    let newcomer = join(&mut state, &join_request(2, "default", Default::default())).unwrap();
    let (source, destination) = (GroupId(1), GroupId(2));
    let set_destinations = |state: &mut RingState, order, destinations: &[GroupId]| {
        apply(
            state,
            RingEntry::SetMigrationDestinations {
                source,
                order,
                destinations: destinations.to_vec(),
            },
        )
    };
    let expel = RingEntry::Expel { id: newcomer, force: true, at: Wall(9) };
    assert_eq!(set_destinations(&mut state, 7, &[destination]), Ok(Applied::Done));
    assert_eq!(RingState::decode_snapshot(state.encode_snapshot()), Ok(state.clone()));
    assert!(state.owns_buckets(destination));
    assert_eq!(
        apply(&mut state, expel.clone()).unwrap_err().state,
        SqlState::DependentObjectsStillExist
    );
    assert_eq!(
        set_destinations(&mut state, 6, &[]),
        Ok(Applied::NoChange(String::new())),
        "a stale entry is ignored"
    );
    assert!(state.owns_buckets(destination));
    assert_eq!(set_destinations(&mut state, 8, &[]), Ok(Applied::Done));
    apply(&mut state, expel).unwrap();
    assert!(
        set_destinations(&mut state, 9, &[destination]).is_err(),
        "the destination has no instances"
    );
}

#[test]
fn finalization_waits_until_an_expelled_instance_has_left() {
    let mut state = cluster(2, "");
    set_online(&mut state, InstanceId(1));
    let id = join(&mut state, &join_request(2, "default", FailureDomain::default())).unwrap();
    state.instances.get_mut(&InstanceId(1)).unwrap().format_version = FormatVersion(3);
    apply(&mut state, RingEntry::Expel { id, force: true, at: Wall(1) }).unwrap();
    let finalize = || RingEntry::SetClusterVersion { version: FormatVersion(3) };
    assert!(apply(&mut state, finalize()).is_err());
    state.instances.get_mut(&id).unwrap().current.state = InstanceState::Expelled;
    assert_eq!(apply(&mut state, finalize()), Ok(Applied::Done));
}
