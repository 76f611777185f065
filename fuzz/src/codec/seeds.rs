//! The seed corpus for the codec target: one value of each kind, in the current encoding.

use basalt_core::base::codec::Writer;
use basalt_core::base::{
    BucketId, CatalogVersion, DatabaseId, GroupId, InstanceId, LogIndex, SqlError, SqlState,
    TableId, Term, Timestamp, TransactionId, UserId,
};
use basalt_core::catalog::access::AccessOp;
use basalt_core::catalog::ddl::SchemaOp;
use basalt_core::catalog::roles::User;
use basalt_core::cluster::draft_registry::{DraftCommit, DraftEntry, ResolvedChange};
use basalt_core::cluster::ring_entry::Bootstrap;
use basalt_core::cluster::tiers::{TierDefinition, TierDefinitions};
use basalt_core::cluster::topology::{Endpoints, FailureDomain, InstanceSeed, ReplicasetSeed};
use basalt_core::cluster::{RingEntry, RingState};
use basalt_core::consensus::raft::{MemberChange, Membership};
use basalt_core::expr::Expr;
use basalt_core::message::stream::{Shipment, StreamRef};
use basalt_core::message::{
    Body, Envelope, Execute, Executed, Execution, ForwardedStatement, GroupReport, Hello, Join,
    JoinReply, Msg, Parameters, Report, Request, RequestKind, Response, ResponseKind,
    SnapshotChunk, SnapshotPull, StatementOutput, StatementTemplate, list_of,
};
use basalt_core::runtime::memory::MemoryUse;
use basalt_core::runtime::{
    ConnKind, Event, Lane, Mono, Now, RecordingHeader, RecordingWriter, Wall,
};
use basalt_core::session::Transaction;
use basalt_core::shard::schema_change::{SchemaChange, StorageOp};
use basalt_core::shard::txn::entry::ShardEntry;
use basalt_core::shard::txn::row_patch::{OmittedValue, RowPatch};
use basalt_core::storage::snapshot::SnapshotMeta;
use basalt_core::types::schema::TableRef;
use basalt_core::types::{Datum, RowWrite, SqlType};
use bytes::Bytes;

use super::{REPAIR, encode_expr};
use crate::Seeds;
use crate::schema::Schema;

/// Returns the seed inputs with their names.
pub fn seeds() -> Seeds {
    let mut seeds = Seeds::new();
    let mut add = |kind: u8, name: &str, bytes: &[u8]| {
        seeds.push((name.to_owned(), [&[kind], bytes].concat()));
    };
    for (name, body) in message_bodies() {
        let mut bytes = Vec::new();
        Msg::new(3, body).encode(&mut bytes);
        add(0, &format!("message-{name}"), &bytes);
    }
    for (name, bytes) in raft_messages() {
        add(0, &format!("raft-{name}"), &bytes);
    }
    for (name, entry) in ring_entries() {
        add(1, &format!("ring-{name}"), &entry.encode());
    }
    for (name, entry) in shard_entries() {
        add(2, &format!("shard-{name}"), &entry.encode());
    }
    add(3 | REPAIR, "snapshot-of-one-row", &snapshot());
    add(4 | REPAIR, "recording", &recording());
    let mut state = RingState::new();
    add(5, "ring-state-empty", &state.encode_snapshot());
    for (index, (_, entry)) in (1..).zip(ring_entries()) {
        let _ = state.apply(LogIndex(index), &entry);
    }
    add(5, "ring-state", &state.encode_snapshot());
    let operands = [Expr::column(1, SqlType::Bool), Expr::bool(true), Expr::literal("t")];
    add(6, "expression-and", &encode_expr(&Expr::and(operands)));
    for (name, change) in schema_changes() {
        add(7, &format!("schema-{name}"), &change.encode());
    }
    seeds
}

fn message_bodies() -> Vec<(&'static str, Body)> {
    let rest = Some(StreamRef { instance: InstanceId(2), id: 300 });
    let rows = Shipment { first: Bytes::from_static(&[1, 0, 1, 1, 4, 0, 0, 0, 0]), rest };
    let (group, id, index) = (GroupId(1), InstanceId(2), LogIndex(300));
    let error = SqlError::new(SqlState::UniqueViolation, "no").with_detail("because");
    let expel_error = error.clone();
    let hello = Hello {
        from: id,
        suspects: vec![id],
        reached: vec![(id, "h:1".into())],
        ..Hello::default()
    };
    let envelope = Envelope {
        from: "h:1".into(),
        to: "h:2".into(),
        lane: Lane::Fast,
        message: Bytes::from_static(b"a message"),
    };
    let request = |kind| Body::Request(Request { id: 7, boot: None, kind });
    let response = |kind| Body::Response(Response { id: 7, kind });
    let transaction = TransactionId { instance: id, number: 1 << 60 };
    let open_transaction = Transaction::begin(transaction, -1);
    open_transaction.advance(GroupId(1), true, None);
    let progress = open_transaction.progress(GroupId(1));
    let template = StatementTemplate {
        user: UserId(1),
        session_user: None,
        database: DatabaseId::DEFAULT,
        sql: "SELECT $1".into(),
        parameter_types: vec![SqlType::Int4],
        search_path: vec!["public".into()],
        settings: [("a".into(), "b".into())].into(),
        is_hot_standby: false,
        definitions: vec![CatalogVersion(3)],
        result_types: 7,
    };
    let statement = ForwardedStatement { handle: Some(4), template: Some(template.into()) };
    let execution = Execution {
        random_seed: Some([7; 32]),
        parameters: Parameters::encode(&[SqlType::Int4], &[Datum::Int4(1)]).unwrap_or_default(),
        formats: Some(basalt_core::exec::ColumnFormats(5)),
        ..Execution::default()
    };
    let execute = Execute {
        group,
        transaction: Some(progress),
        statements: list_of(statement),
        executions: list_of(execution),
        ..Execute::default()
    };
    let [for_client, statement] = [execute.clone(), Execute { is_format4: true, ..execute }]
        .map(|request| RequestKind::Execute(request.into()));
    let chunk = SnapshotChunk { group, index, chunk: 0, last: true, data: Bytes::new() };
    let accepted = JoinReply::Accepted {
        uuid: Default::default(),
        cluster: Default::default(),
        id,
        name: "n".into(),
        group,
        ring_founder: id,
        group_founder: id,
        addresses: vec![(id, "h:1".into())],
    };
    vec![
        ("join", Body::Join(Box::new(join()))),
        ("join-accepted", Body::JoinReply(accepted)),
        ("join-elsewhere", Body::JoinReply(JoinReply::Redirect(Some("h:1".into())))),
        ("statement", request(statement)),
        ("statement-for-client", request(for_client)),
        ("ring", request(RequestKind::Ring { entry: ring_entries()[1].1.encode() })),
        (
            "membership",
            request(RequestKind::Membership { group, changes: vec![MemberChange::AddVoter(id)] }),
        ),
        ("transfer", request(RequestKind::TransferLeadership { group, to: id })),
        ("ring-index", request(RequestKind::RingIndex)),
        ("finish", request(RequestKind::Commit { group, transaction: progress, catalog: None })),
        ("final-vote", response(ResponseKind::FinalVote(basalt_core::base::Timestamp(70)))),
        (
            "damaged-files",
            response(ResponseKind::Verify(Box::new(
                basalt_core::message::VerifyResponse::DamagedFiles(vec![
                    basalt_core::message::DamagedFile {
                        kind: basalt_core::message::FileKind::Cold,
                        path: "cold/1".into(),
                    },
                ]),
            ))),
        ),
        ("needs-prepare", response(ResponseKind::NeedsPrepare)),
        ("roll-back", request(RequestKind::RollBack { group, transaction: progress.id })),
        ("activity", request(RequestKind::Activity)),
        ("is-open", request(RequestKind::IsOpen { transaction })),
        (
            "held-transaction-ids",
            request(RequestKind::HeldTransactionIds {
                database: basalt_core::base::DatabaseId::DEFAULT,
                ids: vec![1 << 62],
            }),
        ),
        ("failed", response(ResponseKind::Failed(error.clone()))),
        (
            "rows",
            response(ResponseKind::Executed(Box::new(Executed {
                outputs: list_of(StatementOutput {
                    tag: basalt_core::exec::CommandTag::Select(1),
                    rows,
                    notices: vec![basalt_core::session::Notice::warning(error.clone())],
                    report: None,
                }),
                ..Executed::default()
            }))),
        ),
        ("not-leader", response(ResponseKind::NotLeader(Some(id)))),
        ("snapshot-pull", Body::SnapshotPull(SnapshotPull { group, index, chunk: 1, count: 8 })),
        ("snapshot-chunk", Body::SnapshotChunk(chunk)),
        (
            "report",
            Body::Report(Box::new(Report {
                health: Default::default(),
                from: id,
                leaving: false,
                memory: MemoryUse { limit: 1 << 30, counted: 1 << 20, held: 3 << 20, resident: 0 },
                disk: Default::default(),
                groups: vec![group_report()],
                clock: None,
                leaderless_boot: None,
                rows: None,
                load: None,
            })),
        ),
        ("status", Body::StatusReply { request: 1, text: "ok".into() }),
        ("hello", Body::Hello(hello)),
        ("stranger", Body::UnknownPeer { cluster: Some("other".into()) }),
        ("envelope", Body::Envelope(envelope)),
        ("expel", Body::Expel { request: 1, uuid: Default::default(), force: true }),
        ("expelled", Body::CommandReply { request: 1, outcome: Ok("i2".into()) }),
        ("not-expelled", Body::CommandReply { request: 1, outcome: Err(expel_error) }),
        ("join-later", Body::JoinReply(JoinReply::RetryLater("not yet".into()))),
        (
            "join-unjoined",
            Body::JoinReply(JoinReply::Unjoined {
                uuid: Default::default(),
                address: "h:2".into(),
                peers: vec!["h:1".into(), "h:2".into()],
            }),
        ),
    ]
}

fn tiers() -> TierDefinitions {
    let tier = TierDefinition { replication_factor: Some(2), ..TierDefinition::default() };
    [("default".into(), tier)].into()
}

fn join() -> Join {
    Join {
        uuid: Default::default(),
        address: "h:1".into(),
        pg_address: "h:2".into(),
        http_address: "h:3".into(),
        name: Some("n".into()),
        replicaset: None,
        tier: "default".into(),
        tiers: tiers(),
        failure_domain: vec![("DC".into(), "A".into())],
        version: "1".into(),
        formats: Default::default(),
        cluster_name: None,
        replaces: None,
        choices: None,
    }
}

fn group_report() -> GroupReport {
    let (id, index) = (InstanceId(2), LogIndex(300));
    GroupReport {
        group: GroupId(1),
        term: Term(2),
        is_leader: true,
        committed: index,
        applied: index,
        schema: CatalogVersion(1),
        membership: Some(Membership { voters: vec![id], ..Membership::default() }),
        progress: vec![(id, index, true)],
        changing: false,
        is_degraded: false,
        is_needed: true,
    }
}

/// Returns Raft messages as `(name, encoding)` pairs for the seed corpus. They are encoded field by
/// field, because only the Raft module can construct them.
fn raft_messages() -> Vec<(&'static str, Vec<u8>)> {
    const APPEND: u8 = 3;
    const APPEND_RESPONSE: u8 = 4;
    const REQUEST_VOTE: u8 = 5;
    const SNAPSHOT: u8 = 7;
    const HEARTBEAT: u8 = 8;
    let message = |kind: u8, flags: u8, rest: &dyn Fn(&mut Writer)| {
        let mut w = Writer::new();
        w.u8(2);
        w.u64(3);
        w.u8(1);
        // A batch with one message for group 1.
        w.varint(1);
        w.varint(1);
        w.raw(&[1, kind, flags]);
        for field in [2, 1, 300, 3, 7, 6, 0, 0, 0, 3] {
            w.varint(field);
        }
        rest(&mut w);
        w.into_vec()
    };
    let no_entries: &dyn Fn(&mut Writer) = &|w| w.varint(0);
    vec![
        (
            "append",
            message(APPEND, 0, &|w| {
                w.varint(2);
                for index in [8, 9] {
                    w.u8(0);
                    w.varint(300);
                    w.varint(index);
                    w.bytes(b"row");
                }
            }),
        ),
        ("append-refused", message(APPEND_RESPONSE, 1, no_entries)),
        ("vote", message(REQUEST_VOTE, 0, no_entries)),
        (
            "snapshot",
            message(SNAPSHOT, 2, &|w| {
                w.varint(9);
                w.varint(2);
                let voters = vec![InstanceId(1), InstanceId(2)];
                Membership { voters, ..Membership::default() }.encode(w);
                w.varint(0);
            }),
        ),
        (
            "heartbeat-with-context",
            message(HEARTBEAT, 4, &|w| {
                w.bytes(b"read 7");
                w.varint(0);
            }),
        ),
    ]
}

fn ring_entries() -> Vec<(&'static str, RingEntry)> {
    let transaction = TransactionId { instance: InstanceId(2), number: 7 };
    let create = SchemaOp::CreateTable(Schema::get().accounts().clone());
    let commit = DraftCommit {
        transaction,
        opened_at: LogIndex(5),
        base: CatalogVersion(129),
        database: DatabaseId::DEFAULT,
        participants: vec![GroupId(1)],
        clock: Default::default(),
        changes: vec![ResolvedChange::Schema(create)],
        statements: vec![Default::default()],
    };
    let role = AccessOp::PutRole(User::new(UserId(16_384), "u", UserId(10)));
    let user = DraftCommit { changes: vec![ResolvedChange::Access(vec![role])], ..commit.clone() };
    vec![
        ("bootstrap", RingEntry::Bootstrap(Box::new(bootstrap()), None)),
        (
            "ddl-prepare",
            RingEntry::Draft(DraftEntry::Reserve { transaction, oids: 2, versions: 1 }),
        ),
        ("ddl-commit", RingEntry::Draft(DraftEntry::Commit(Box::new(commit)))),
        ("ddl-abort", RingEntry::Draft(DraftEntry::Abort { transaction })),
        ("create-user", RingEntry::Draft(DraftEntry::Commit(Box::new(user)))),
        ("expel", RingEntry::Expel { id: InstanceId(3), force: true, at: Wall(300) }),
        (
            "set-config",
            RingEntry::SetConfig { key: "k".into(), tier: String::new(), value: Some("v".into()) },
        ),
    ]
}

fn bootstrap() -> Bootstrap {
    Bootstrap {
        locale: Default::default(),
        parameters: [("k".to_owned(), "v".to_owned())].into(),
        cluster_uuid: Default::default(),
        cluster_name: "demo".into(),
        version: Default::default(),
        tiers: tiers(),
        replicaset: ReplicasetSeed {
            id: GroupId(1),
            name: "default_1".into(),
            uuid: Default::default(),
            tier: "default".into(),
        },
        instance: InstanceSeed {
            id: InstanceId(1),
            name: "default_1_1".into(),
            uuid: Default::default(),
            replicaset: GroupId(1),
            failure_domain: FailureDomain::default(),
            endpoints: Endpoints { peer: "h:1".into(), pg: "h:2".into(), http: "h:3".into() },
            version: "0.1.0".into(),
            format_version: Default::default(),
        },
        admin: None,
        at: Wall(1_000_000),
    }
}

fn shard_entries() -> Vec<(&'static str, ShardEntry)> {
    let write = |row| RowWrite {
        table: TableId(16_400),
        bucket: BucketId(7),
        key: Bytes::from_static(b"k"),
        row,
    };
    let writes = vec![write(Some(Bytes::from_static(b"row").into())), write(None)];
    let (_, change) = schema_changes().remove(0);
    let value = OmittedValue { offset: 2, base_offset: 4, bytes: 3_000 };
    let patches = vec![RowPatch { position: 0, base_bytes: 3_005, values: vec![value] }];
    let (timestamp, history) = (Timestamp(9), Default::default());
    let entry = Box::new(ShardEntry::Write { timestamp, writes: writes.clone(), history });
    vec![
        ("patched", ShardEntry::Patched { entry, patches }),
        (
            "write",
            ShardEntry::Write { timestamp: Timestamp(9), writes, history: Default::default() },
        ),
        ("schema", ShardEntry::Schema { version: CatalogVersion(2), change: change.encode() }),
    ]
}

fn schema_changes() -> Vec<(&'static str, SchemaChange)> {
    let table: TableRef = Schema::get().accounts().clone();
    let change = |op| SchemaChange(vec![op]);
    let index = table.indexes[0].id;
    vec![
        ("create-index", change(StorageOp::BuildIndex { table: table.clone(), index })),
        ("truncate", change(StorageOp::SwapIn { table: table.clone(), storage: TableId(16_500) })),
        ("everything", change(StorageOp::PutTable(table))),
    ]
}

/// Returns a serialized snapshot with one row, for the seed corpus. The row chunk's checksum is
/// left zero, because the fuzz target recomputes it.
fn snapshot() -> Vec<u8> {
    let meta = SnapshotMeta {
        group: GroupId(1),
        index: LogIndex(5),
        term: Term(2),
        ts: Timestamp(9),
        state: Bytes::from_static(b"state"),
    };
    let mut w = Writer::new();
    for field in [16_400, 7] {
        w.varint(field);
    }
    w.bytes(b"key");
    w.varint(8);
    w.varint(4);
    w.bytes(b"row");
    let payload = w.into_vec();
    let mut bytes = meta.to_chunk().to_vec();
    bytes.extend_from_slice(b"BSNP\x01\x00\x02\x00\x01\0\0\0\0\0\0\0");
    bytes.extend_from_slice(&(payload.len() as u32).to_le_bytes());
    bytes.extend_from_slice(&[0; 4]);
    bytes.extend_from_slice(&payload);
    bytes
}

fn recording() -> Vec<u8> {
    let now = Now { mono: Mono(1), wall: Wall(2) };
    let conn = basalt_core::base::ConnId(4);
    let header = RecordingHeader { seed: [7; 32], program: "1".into(), config: "{}".into() };
    let mut writer = RecordingWriter::new(&header).expect("a short start");
    let peer = Event::Peer {
        from: basalt_core::runtime::PeerAddr::new("h:1"),
        msg: Msg::new(3, Body::Status { request: 1 }),
    };
    let events = [
        Event::Boot,
        Event::Accepted { conn, kind: ConnKind::Postgres, remote: "h".into() },
        Event::Bytes { conn, bytes: Bytes::from_static(b"Q") },
        peer,
    ];
    for event in events {
        writer.event(now, &event).expect("a short event");
        writer.end_turn::<Msg>(now, &[]);
    }
    writer.bytes().to_vec()
}
