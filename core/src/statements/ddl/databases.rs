//! The work of statements about databases beyond the catalog: making sure that a database is not in
//! use, and copying the rows of a template.
//!
//! A database that is copied, renamed or dropped must have no other sessions, on any instance:
//!
//! ```text
//!   the statement's instance           ring                 every online instance
//!   exclude the database ────────────► the draft lists it ─► new sessions wait
//!   count its sessions ◄──────────────────────────────────── after applying that entry
//!   commit or abort ─────────────────► the draft is closed ► new sessions look up the name again
//! ```
//! The sessions of an offline instance cannot be counted. The statement's table locks keep them
//! from changing what it copies or drops, and their instance terminates them when it learns of a
//! drop.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use basalt_base::{DatabaseId, InstanceId, LogIndex, SqlError, SqlResult, SqlState, UserId};
use basalt_catalog::catalog::Catalog;
use basalt_catalog::ddl::{DatabaseAction, DatabaseRequest, DdlRequest, NewDatabase, Tables};
use basalt_cluster::RingEntry;
use basalt_cluster::activity::Backend;
use basalt_cluster::draft_registry::DraftEntry;
use basalt_exec::key_encoding;
use basalt_plan::{Ddl, Plan, Prepared, layout_of};
use basalt_runtime::Mono;
use basalt_session::Call;
use basalt_types::schema::TableDef;
use basalt_types::write_block::WriteBlock;
use basalt_types::{Array, Datum, Record, RowRef, RowWrite, SqlType};
use bytes::Bytes;

use super::backfill::{RowAccess, fill_from};
use super::message::SequenceOperation;
use crate::context::state::{InstanceHandle, State};
use crate::foundations::message::Signal;
use crate::services::rpc::broadcast;
use crate::services::rpc::propose::propose_repeatedly;
use crate::services::wait;
use crate::transactions::monitor::activity::collect_from_all;
use crate::transactions::monitor::signals::{self, check_may_signal};
use crate::transactions::txn::locks::table_owners::Owners;

/// How long a statement waits for other sessions to end, as in PostgreSQL.
const SESSION_WAIT: Duration = Duration::from_secs(5);
/// How long an instance may take to confirm an exclusion before it is asked again.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_millis(500);

fn request_of(prepared: &Prepared) -> Option<&DatabaseRequest> {
    match &prepared.plan {
        Plan::Ddl(Ddl { request: Some(DdlRequest::Database(request)), .. }, _) => Some(request),
        _ => None,
    }
}

/// Returns the database that must have no other sessions for `prepared` to run, if any.
pub fn must_be_unused(owners: Owners<'_>, prepared: &Prepared) -> SqlResult<Option<DatabaseId>> {
    let Some(name) = request_of(prepared).and_then(DatabaseRequest::unused_database) else {
        return Ok(None);
    };
    owners.with_draft(|_, ring| ring.catalog.databases.by_name(name).map(|def| def.id))
}

/// Keeps new sessions out of `database` until the transaction ends, and waits until the session of
/// `call` is the only one that may be left. For `DROP DATABASE … WITH (FORCE)`, terminates the
/// others.
///
/// # Errors
/// `55006` if sessions remain, `42501` if the user may not terminate them, or `57P03` if an online
/// instance has not responded by `deadline`.
pub async fn vacate(
    owners: Owners<'_>,
    call: &Call<'_>,
    database: DatabaseId,
    deadline: Mono,
) -> SqlResult<()> {
    let Owners { instance, transaction, interrupt } = owners;
    let Some(request) = request_of(call.prepared) else { return Ok(()) };
    let entry = RingEntry::Draft(DraftEntry::Exclude { transaction: transaction.id(), database });
    let index = propose_repeatedly(instance, interrupt, &entry, deadline).await?;
    let wait_end = instance.borrow().env.now.mono + SESSION_WAIT;
    loop {
        let (mut sessions, silent) = sessions_after(instance, index).await;
        interrupt.check()?;
        sessions.retain(|of| of.database == database && of.pid != call.context.values.backend_pid);
        let now = instance.borrow().env.now.mono;
        if sessions.is_empty() && silent.is_empty() {
            return Ok(());
        } else if !sessions.is_empty() && now >= wait_end {
            return Err(in_use(request, sessions.len()));
        } else if now >= deadline.max(wait_end) {
            let names = broadcast::instance_names(instance, &silent).join(", ");
            let message = format!("timed out waiting for instances: {names}");
            return Err(SqlError::new(SqlState::CannotConnectNow, message)
                .with_detail("They may have sessions that use the database."));
        }
        if matches!(request.action, DatabaseAction::Drop { force: true, .. }) {
            terminate(owners, call.context.user, &sessions).await?;
        }
        wait::pause(instance).await;
    }
}

/// Returns the sessions of all online instances, and the instances that may have others because
/// they have not reported them after applying the ring up to `index`.
async fn sessions_after(
    instance: &InstanceHandle,
    index: LogIndex,
) -> (Vec<Backend>, BTreeSet<InstanceId>) {
    let (peers, deadline) =
        (broadcast::online_peers(instance), instance.borrow().env.now.mono + CONFIRMATION_TIMEOUT);
    let lagging = broadcast::lagging_instances(instance, index, &peers, deadline).await;
    // An instance that comes online later has applied `index`, because the ring entry that marks it
    // online follows that one.
    let (activity, unresponsive) = collect_from_all(instance).await;
    (activity.backends, &lagging | &unresponsive)
}

/// Terminates all of `sessions`, or none if the user `by` may not terminate one of them.
async fn terminate(owners: Owners<'_>, by: UserId, sessions: &[Backend]) -> SqlResult<()> {
    let words = ["terminate", "process", "terminated"];
    for session in sessions {
        check_may_signal(&owners.instance.borrow().replicas, by, Some(session.user), words)?;
    }
    let send = |session: &Backend| {
        let signal = Signal::Terminate { by, wait_ms: 0 };
        signals::send(owners.instance, session.pid, signal, owners.interrupt)
    };
    wait::join(sessions.iter().map(send)).await.into_iter().try_for_each(|sent| sent.map(drop))
}

/// Returns the `55006` error for a statement whose database has `count` other sessions.
fn in_use(request: &DatabaseRequest, count: usize) -> SqlError {
    let subject = match &request.action {
        DatabaseAction::Create { template, .. } => format!("source database \"{template}\""),
        _ => format!("database \"{}\"", request.name),
    };
    let detail = match count {
        1 => "There is 1 other session using the database.".to_owned(),
        _ => format!("There are {count} other sessions using the database."),
    };
    SqlError::new(SqlState::ObjectInUse, format!("{subject} is being accessed by other users"))
        .with_detail(detail)
}

/// Gives the tables and sequences of `new` the contents of those of its template, which must be
/// locked. `catalog` includes the new database.
pub async fn copy_rows(owners: Owners<'_>, catalog: &Catalog, new: &NewDatabase) -> SqlResult<()> {
    owners.install(new.sources.keys().copied()).await?;
    let oids = relation_oids(catalog, new);
    for (copy, source) in &new.sources {
        let table = |id| catalog.databases.table(id).ok_or_else(SqlError::table_changed);
        let (copy, source) = (table(*copy)?, table(*source)?);
        if source.sequence().is_some() {
            copy_sequence(owners, source, copy).await?;
        } else {
            copy_table(owners, source, copy, &oids).await?;
        }
    }
    Ok(())
}

/// Returns the OID in `new` of each relation and index of its template.
fn relation_oids(catalog: &Catalog, new: &NewDatabase) -> BTreeMap<u32, u32> {
    let has_sources = |tables: &&Tables| new.sources.values().any(|id| tables.get(*id).is_some());
    let mut databases =
        catalog.databases.iter().map(|def| &catalog.databases.objects(def.id).tables);
    let mut oids = BTreeMap::new();
    for source in databases.find(has_sources).into_iter().flat_map(Tables::iter) {
        let Some(copy) = new.objects.tables.by_name(&source.schema, &source.name) else { continue };
        oids.extend([(source.id.0, copy.id.0), (source.primary_key_id.0, copy.primary_key_id.0)]);
        oids.extend(
            source.indexes.iter().zip(&copy.indexes).map(|(old, new)| (old.id.0, new.id.0)),
        );
    }
    oids
}

/// Returns whether a value of type `ty` can name a relation, its row type or a role.
pub fn has_oids(ty: SqlType) -> bool {
    use SqlType::{Oid, Regclass, Regrole, Regtype};
    ty.contains(&|ty| matches!(ty.element().unwrap_or(ty), Oid | Regclass | Regtype | Regrole))
}

/// Returns `value`, of type `ty`, with `new(type, oid)` in place of each OID that may name a
/// relation or a role.
pub fn with_oids(
    ty: SqlType,
    value: &Datum,
    new: &dyn Fn(SqlType, u32) -> SqlResult<u32>,
) -> SqlResult<Datum> {
    let element = ty.element().unwrap_or(ty);
    Ok(match value {
        _ if !has_oids(ty) => value.clone(),
        Datum::Oid(oid) => Datum::Oid(new(element, *oid)?),
        Datum::Object { oid, name } => {
            Datum::Object { oid: new(element, *oid)?, name: name.clone() }
        }
        Datum::Array(array) => {
            let elements = array.iter().map(|element| with_oids(ty, element, new));
            Datum::Array(Array::new(array.lengths(), elements.collect::<SqlResult<_>>()?))
        }
        Datum::Record(record) => {
            let fields = record.entries().map(|(field, value)| with_oids(field.ty, value, new));
            Datum::Record(Record::new(record.ty(), fields.collect::<SqlResult<Vec<_>>>()?))
        }
        _ => value.clone(),
    })
}

/// Returns the OID in a copy for the value `oid` of type `ty`. `oids` has those of the relations.
///
/// # Errors
/// 0A000 for a plain `oid` of such a relation, because it can also be an unrelated number.
fn copied_oid(oids: &BTreeMap<u32, u32>, ty: SqlType, oid: u32) -> SqlResult<u32> {
    match (ty, oids.get(&oid)) {
        (SqlType::Oid, Some(_)) => {
            let feature = "copying a value of type oid that names a relation of the template";
            Err(SqlError::unsupported(feature).with_hint("Use the type regclass instead."))
        }
        (SqlType::Regclass | SqlType::Regtype, Some(new)) => Ok(*new),
        _ => Ok(oid),
    }
}

async fn copy_table(
    owners: Owners<'_>,
    source: &TableDef,
    copy: &TableDef,
    oids: &BTreeMap<u32, u32>,
) -> SqlResult<()> {
    let layout = layout_of(source);
    // The definitions differ only in their IDs, so any other row keeps its encoding.
    let has_names = source.columns.iter().any(|column| has_oids(column.ty));
    let write = |row: &Bytes| {
        let (mut values, mut row) = (RowRef::new(&layout, row)?.datums()?, row.clone());
        if has_names {
            for (value, column) in values.iter_mut().zip(&source.columns) {
                *value = with_oids(column.ty, value, &|ty, oid| copied_oid(oids, ty, oid))?;
            }
            let mut encoded = Vec::new();
            layout.encode(&values, &mut encoded)?;
            row = encoded.into();
        }
        let bucket = key_encoding::bucket(copy, |column| &values[usize::from(column)])?;
        let key = key_encoding::primary_key(copy, &values)?.into();
        Ok(RowWrite { table: copy.id, bucket, key, row: Some(row.into()) })
    };
    let convert = async |rows: &[Bytes]| {
        owners.instance.borrow().env.charge_rows(rows.len());
        let writes: Vec<RowWrite> = rows.iter().map(write).collect::<SqlResult<_>>()?;
        Ok(WriteBlock::of(&writes))
    };
    fill_from(owners, source, RowAccess::Exclusive, convert).await
}

/// Copies the value of a sequence. Its row cannot be copied, because it contains the sequence's ID.
async fn copy_sequence(owners: Owners<'_>, source: &TableDef, copy: &TableDef) -> SqlResult<()> {
    let (layout, mut values) = (layout_of(source), Vec::new());
    let read = async |rows: &[Bytes]| {
        if let Some(row) = rows.first() {
            values = RowRef::new(&layout, row)?.datums()?;
        }
        Ok(WriteBlock::default())
    };
    fill_from(owners, source, RowAccess::Exclusive, read).await?;
    // A sequence that has never been used has no row.
    if let [Datum::Int8(last), _, Datum::Bool(is_called), ..] = values[..] {
        owners.change_sequence(copy.id, SequenceOperation::Set { last, is_called }).await?;
    }
    Ok(())
}

impl State {
    /// Terminates the sessions whose database was dropped while this instance was offline.
    pub fn close_dropped_databases(&self) {
        let (Some(ring), Some(sessions)) = (&self.replicas.ring, self.clients.sessions()) else {
            return;
        };
        sessions.close_dropped_databases(|id| ring.state.catalog.databases.get(id).is_some());
    }
}
