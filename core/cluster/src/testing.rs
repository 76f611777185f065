//! Fixtures that build a small cluster, for the tests of this crate and of the crates above it.

use crate::draft::{Change, Draft};
use crate::draft_registry::DraftEntry;
use basalt_base::format::{FormatRange, FormatVersion};
use basalt_base::{DatabaseId, GroupId, InstanceId, LogIndex, SqlResult};
use basalt_base::{SqlError, TransactionId, UserId};
use basalt_catalog::access::{AccessChange, AccessRequest};
use basalt_catalog::ddl::{CreateTableRequest, DdlRequest};
use basalt_catalog::roles::ADMIN;
use basalt_runtime::Wall;
use basalt_types::SqlType;
use basalt_types::schema::ColumnDef;
use uuid::Uuid;

use super::RingEntry;
use super::placement::{JoinPlan, JoinRequest, parse_failure_domain, plan_join};
use super::ring::{ApplyOutcome, RingState};
use crate::ring_entry::Bootstrap;
use crate::tiers::{TierDefinition, TierDefinitions};
use crate::topology::{Endpoints, FailureDomain, InstanceSeed, InstanceState, ReplicasetSeed};

pub fn uuid(n: u64) -> Uuid {
    Uuid::from_u64_pair(0, n)
}

pub fn bootstrap(factor: u8, domain: &str) -> RingEntry {
    let tier = TierDefinition { replication_factor: Some(factor), ..TierDefinition::default() };
    let bootstrap = Box::new(Bootstrap {
        cluster_uuid: uuid(1),
        cluster_name: "demo".into(),
        locale: Default::default(),
        version: FormatVersion::BASE,
        tiers: [("default".into(), tier)].into(),
        replicaset: ReplicasetSeed {
            id: GroupId(1),
            name: "default_1".into(),
            uuid: uuid(2),
            tier: "default".into(),
        },
        instance: InstanceSeed {
            id: InstanceId(1),
            name: "default_1_1".into(),
            uuid: uuid(101),
            replicaset: GroupId(1),
            failure_domain: parse_failure_domain(domain).expect("the fixture is valid"),
            endpoints: endpoints(1),
            version: "0.1.0".into(),
            format_version: FormatVersion::BASE,
        },
        admin: None,
        parameters: Default::default(),
        at: Wall(1_000_000),
    });
    RingEntry::Bootstrap(bootstrap, None)
}

pub fn endpoints(k: u64) -> Endpoints {
    Endpoints { peer: format!("h{k}:3301"), pg: format!("h{k}:4327"), http: format!("h{k}:5327") }
}

/// Returns the state of a newly bootstrapped cluster with replication factor `factor` and one
/// instance, whose failure domain is `domain`.
pub fn cluster(factor: u8, domain: &str) -> RingState {
    let mut state = RingState::new();
    apply(&mut state, bootstrap(factor, domain)).expect("the fixture is valid");
    state
}

/// Applies an entry at the next log index.
pub fn apply(state: &mut RingState, entry: RingEntry) -> ApplyOutcome {
    let index = LogIndex(state.applied.0 + 1);
    state.apply(index, &entry)
}

pub fn join_request(k: u64, tier: &str, domain: FailureDomain) -> JoinRequest {
    JoinRequest {
        uuid: uuid(100 + k),
        new_replicaset_uuid: uuid(1_000 + k),
        tier: tier.into(),
        tiers: TierDefinitions::new(),
        choices: Default::default(),
        failure_domain: domain,
        replaces: None,
        instance_name: None,
        replicaset_name: None,
        endpoints: endpoints(k),
        version: "0.1.0".into(),
        formats: FormatRange { oldest: FormatVersion::BASE, newest: FormatVersion::BASE },
    }
}

/// Plans a join, applies its entries and returns the instance's ID.
pub fn join(state: &mut RingState, request: &JoinRequest) -> SqlResult<InstanceId> {
    match plan_join(state, request, Wall(2_000_000))? {
        JoinPlan::Member(id) => Ok(id),
        JoinPlan::Propose(entries) => {
            for entry in entries {
                apply(state, entry)?;
            }
            Ok(*state.instances.keys().next_back().expect("the fixture is valid"))
        }
    }
}

/// Marks an instance Online, as the governor does once the instance has caught up.
pub fn set_online(state: &mut RingState, id: InstanceId) {
    let online = Some(InstanceState::Online);
    let entry = RingEntry::SetInstanceState {
        id,
        current: online,
        target: online,
        reason: "wakeup".into(),
        at: Wall(3_000_000),
    };
    apply(state, entry).expect("the fixture is valid");
}

/// Returns a request for a table `(a int4 PRIMARY KEY, b text, c json)`, sharded by its primary
/// key.
pub fn table(name: &str) -> CreateTableRequest {
    let columns =
        vec![column("a", SqlType::Int4), column("b", SqlType::Text), column("c", SqlType::Json)];
    CreateTableRequest {
        columns,
        primary_key: vec![0],
        ..CreateTableRequest::new("public".into(), name.into(), ADMIN)
    }
}

/// Runs a DDL request as a transaction of the superuser, and returns its notices.
pub fn run(state: &mut RingState, request: DdlRequest) -> SqlResult<Vec<SqlError>> {
    run_as(state, ADMIN, request)
}

/// Runs a DDL request as a transaction of `requester`, and returns its notices.
pub fn run_as(
    state: &mut RingState,
    requester: UserId,
    request: DdlRequest,
) -> SqlResult<Vec<SqlError>> {
    run_change(state, Change::Schema { requester, request: Box::new(request) })
}

/// Returns the change that a role or privilege statement of the superuser requests.
pub fn access(change: AccessChange) -> Change {
    Change::Access(Box::new(AccessRequest { requester: ADMIN, session_user: ADMIN, change }))
}

/// Makes `change` in a transaction of its own, and returns its notices.
pub fn run_change(state: &mut RingState, change: Change) -> SqlResult<Vec<SqlError>> {
    let trial = state.resolve(&change, state.catalog.next_oid, state.catalog.version)?;
    if trial.effect.is_some() {
        let transaction = TransactionId { instance: InstanceId(1), number: state.applied.0 };
        let mut draft = open_draft(state, transaction, trial.oids)?;
        draft.push(1, &draft.resolve(&change)?)?;
        commit_draft(state, transaction, &draft)?;
    }
    Ok(trial.notices)
}

/// Opens the draft of `transaction`, with `oids` OIDs and one version.
pub fn open_draft(
    state: &mut RingState,
    transaction: TransactionId,
    oids: u32,
) -> SqlResult<Draft> {
    apply(state, RingEntry::Draft(DraftEntry::Reserve { transaction, oids, versions: 1 }))?;
    Ok(Draft::new(state, DatabaseId::DEFAULT, &state.drafts.open[&transaction]))
}

/// Commits the draft of `transaction`, which has no participants.
pub fn commit_draft(
    state: &mut RingState,
    transaction: TransactionId,
    draft: &Draft,
) -> ApplyOutcome {
    let entry = commit_entry(state, transaction, draft)?;
    apply(state, entry)
}

/// Returns the entry that commits the draft of `transaction` on top of `state`.
pub fn commit_entry(
    state: &RingState,
    transaction: TransactionId,
    draft: &Draft,
) -> SqlResult<RingEntry> {
    let request = draft.commit_request(transaction, Vec::new(), Default::default());
    let mut replay = request.replay(state);
    while !replay.advance(1)? {}
    Ok(RingEntry::Draft(DraftEntry::Commit(Box::new(replay.commit))))
}

pub fn column(name: &str, ty: SqlType) -> ColumnDef {
    ColumnDef::plain(name, ty, -1)
}
