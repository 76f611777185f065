//! The subscription statements that talk to the publisher before or after they change the catalog.

use std::rc::Rc;
use std::sync::Arc;

use basalt_backup::protocol::{Description, Request};
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::ddl::import::diverged;
use basalt_catalog::ddl::replication_request::{
    ReplicationRequest, SubscriptionChange, SubscriptionRequest,
};
use basalt_catalog::ddl::{DdlRequest, ObjectName, SchemaOp};
use basalt_catalog::replication::{ReplicationChange, SubscriptionDef, SubscriptionScope};
use basalt_cluster::draft::Change;
use basalt_exec::{NullSink, SqlRunner};
use basalt_pgwire::connection_string::ConnectionString;
use basalt_plan::{Ddl, Plan, Prepared};
use basalt_session::{Call, CommandCompletion, Notice, Tag, unless_interrupted};
use basalt_types::{Datum, SqlType};

use crate::engine::SubscriberEngine;
use crate::upstream::{SessionKind, Upstream};
use crate::worker_session::{self, literal, quoted, quoted_name};
use crate::{cluster_source, publisher_locale};

/// The oldest major version of PostgreSQL that can be a publisher.
const VERSION_MIN: u32 = 15;

/// A statement in progress.
struct Statement<'a> {
    engine: &'a Rc<dyn SubscriberEngine>,
    call: &'a Call<'a>,
    tag: &'static str,
    request: SubscriptionRequest,
    notices: Vec<Notice>,
}

/// Executes the statement of `call`, whose `request` may need the publisher.
pub async fn execute(
    engine: &Rc<dyn SubscriberEngine>,
    call: &Call<'_>,
    request: &SubscriptionRequest,
) -> SqlResult<CommandCompletion> {
    let tag = basalt_session::write_command(&call.prepared.plan).unwrap_or_default();
    let mut statement =
        Statement { engine, call, tag, request: request.clone(), notices: Vec::new() };
    statement.wait(engine.sync_with_ring(engine.leader_wait_deadline())).await?;
    match (&request.change, statement.definition()?) {
        (SubscriptionChange::Create { .. }, Some(def)) => statement.create(&def).await?,
        (SubscriptionChange::Drop { .. }, Some(def)) if def.slot.is_some() => {
            statement.drop_with_slot(&def).await?
        }
        // A copy of a cluster has no list of tables to refresh, and receives its sequences.
        (_, Some(def)) if def.scope != SubscriptionScope::Tables => {
            statement.change_catalog().await?
        }
        (SubscriptionChange::RefreshSequences, Some(def)) => {
            statement.refresh_sequences(&def).await?
        }
        (SubscriptionChange::Drop { .. }, _) | (_, None) => statement.change_catalog().await?,
        (_, Some(def)) => statement.refresh(&def).await?,
    }
    Ok(CommandCompletion { tag: Tag { command: tag, rows: None }, notices: statement.notices })
}

impl Statement<'_> {
    async fn create(&mut self, def: &SubscriptionDef) -> SqlResult<()> {
        let options = self.request.options.clone();
        if options.connects == Some(false) {
            self.warn("tables were not subscribed, you will have to run ALTER SUBSCRIPTION ... REFRESH PUBLICATION to subscribe the tables");
            return self.change_catalog().await;
        }
        let slot = def.slot.as_ref().filter(|_| options.creates_slot != Some(false));
        if slot.is_some() {
            self.check_autocommit("CREATE SUBSCRIPTION ... WITH (create_slot = true)")?;
        }
        let mut upstream = self.connect(def).await?;
        self.request.options.copies_cluster = self.publishes_cluster(&mut upstream, def).await?;
        if self.request.options.copies_cluster {
            upstream = self.wait(cluster_source::connect(self.engine, def)).await?;
            if options.copies_data == Some(false) {
                self.check_same_catalog(&mut upstream).await?;
            }
        } else {
            self.fetch_tables(&mut upstream, def).await?;
            self.compare_locales(&mut upstream).await?;
        }
        let Some(slot) = slot else { return self.change_catalog().await };
        // A missing table must not leave a slot behind.
        self.definition()?;
        let sql =
            format!("CREATE_REPLICATION_SLOT {} LOGICAL pgoutput NOEXPORT_SNAPSHOT", quoted(slot));
        let created = match self.request.options.copies_cluster {
            true => self.call(&mut upstream, Request::CreateSlot { slot: slot.clone() }).await,
            false => self.wait(upstream.query(&sql)).await.map(drop),
        };
        created.map_err(|error| {
            prefixed(error, &format!("could not create replication slot \"{slot}\""))
        })?;
        self.note(format!("created replication slot \"{slot}\" on publisher"));
        let changed = self.change_catalog().await;
        if changed
            .as_ref()
            .is_err_and(|error| error.state != SqlState::TransactionResolutionUnknown)
        {
            self.drop_slot(&mut upstream, slot).await;
        }
        changed
    }

    async fn refresh(&mut self, def: &SubscriptionDef) -> SqlResult<()> {
        let is_plain = self.request.change == SubscriptionChange::RefreshPublications;
        let command = if is_plain {
            "ALTER SUBSCRIPTION ... REFRESH"
        } else {
            "ALTER SUBSCRIPTION with refresh"
        };
        if !def.is_enabled {
            let message = format!("{command} is not allowed for disabled subscriptions");
            let mut error = SqlError::new(SqlState::ObjectNotInPrerequisiteState, message);
            let hint = "Use ALTER SUBSCRIPTION ... SET PUBLICATION ... WITH (refresh = false).";
            error.fields.hint = (!is_plain).then(|| hint.to_owned());
            return Err(error);
        }
        self.check_autocommit(command)?;
        let mut upstream = self.connect(def).await?;
        self.fetch_tables(&mut upstream, def).await?;
        self.change_catalog().await
    }

    /// Drops the subscription and its slot. The subscription goes first, because that stops the
    /// worker that uses the slot.
    async fn drop_with_slot(&mut self, def: &SubscriptionDef) -> SqlResult<()> {
        self.check_autocommit("DROP SUBSCRIPTION")?;
        self.request.options.copies_cluster = def.scope != SubscriptionScope::Tables;
        let connected = match def.scope {
            SubscriptionScope::Tables => self.connect(def).await,
            SubscriptionScope::Cluster { .. } => {
                self.wait(cluster_source::connect(self.engine, def)).await
            }
        };
        let mut upstream = connected.map_err(|error| {
            error.with_hint("Use ALTER SUBSCRIPTION ... DISABLE to disable the subscription, and then use ALTER SUBSCRIPTION ... SET (slot_name = NONE) to disassociate it from the slot.")
        })?;
        self.change_catalog().await?;
        self.drop_slot(&mut upstream, def.slot.as_deref().unwrap_or_default()).await;
        Ok(())
    }

    async fn drop_slot(&mut self, upstream: &mut Upstream, slot: &str) {
        let sql = format!("DROP_REPLICATION_SLOT {} WAIT", quoted(slot));
        let dropped = match self.request.options.copies_cluster {
            true => self.call(upstream, Request::DropSlot { slot: slot.to_owned() }).await,
            false => self.wait(upstream.query(&sql)).await.map(drop),
        };
        match dropped {
            Ok(()) => self.note(format!("dropped replication slot \"{slot}\" on publisher")),
            Err(error) => {
                self.warn(&format!(
                    "could not drop replication slot \"{slot}\" on publisher: {}",
                    error.message
                ));
            }
        }
    }

    /// Gives each local sequence the state of the publisher's sequence of the same name.
    async fn refresh_sequences(&mut self, def: &SubscriptionDef) -> SqlResult<()> {
        let mut upstream = self.connect(def).await?;
        let sql = "SELECT n.nspname, c.relname FROM pg_catalog.pg_class c \
                   JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace WHERE c.relkind = 'S'";
        let names = self.fetch_names(&mut upstream, sql).await?;
        let count = worker_session::run(&**self.engine, def, self.call.interrupt, |host| {
            let (catalog, mut count) = (worker_session::catalog(host)?, 0);
            let local =
                names.iter().filter_map(|name| catalog.lookup(Some(&name.schema), &name.name));
            for sequence in
                local.filter(|def| def.sequence().is_some() && !def.schema.starts_with("pg_"))
            {
                let name = quoted_name(sequence);
                let rows = host
                    .wait(upstream.query(&format!("SELECT last_value, is_called FROM {name}")))??;
                let state =
                    rows.into_iter().flatten().map(|value| value.map_or(Datum::Null, Datum::text));
                let params: Vec<Datum> =
                    [Datum::Oid(sequence.id.0)].into_iter().chain(state).collect();
                let params =
                    params.get(..3).ok_or_else(|| SqlError::internal("a sequence has no row"))?;
                let types = [SqlType::Oid, SqlType::Text, SqlType::Text];
                let setval =
                    host.prepare("SELECT pg_catalog.setval($1, $2::bigint, $3::boolean)", &types)?;
                count += host.execute(&setval, params, &mut NullSink)?;
            }
            Ok(count)
        });
        let count = count.await?;
        self.note(format!(
            "copied the state of {count} sequence{}",
            if count == 1 { "" } else { "s" }
        ));
        Ok(())
    }

    /// Checks the request, and returns the subscription as it will be, or as it was if it is
    /// dropped. Returns `None` if there is nothing to drop.
    fn definition(&self) -> SqlResult<Option<Arc<SubscriptionDef>>> {
        let context = self.call.context;
        let ring = self.engine.ring_for(context)?;
        let change =
            Change::Schema { requester: context.user, request: Box::new(self.ddl_request()) };
        let resolution = ring.resolve(&change, ring.catalog.next_oid, ring.catalog.version)?;
        let changed = resolution.ops().iter().find_map(|op| match op {
            SchemaOp::ChangeReplication(ReplicationChange::PutSubscription(def)) => Some(def),
            _ => None,
        });
        Ok(changed.or(ring.catalog.replication.subscription(&self.request.name)).cloned())
    }

    fn ddl_request(&self) -> DdlRequest {
        DdlRequest::Replication(Box::new(ReplicationRequest::Subscription(self.request.clone())))
    }

    async fn change_catalog(&mut self) -> SqlResult<()> {
        let plan = Plan::Ddl(Ddl::new(self.tag, self.ddl_request()), Default::default());
        let prepared = &Arc::new(Prepared { plan, ..Prepared::clone(self.call.prepared) });
        let done = self.engine.change_catalog(&Call { prepared, ..*self.call }).await?;
        self.notices.extend(done.notices);
        Ok(())
    }

    async fn connect(&self, def: &SubscriptionDef) -> SqlResult<Upstream> {
        let options = ConnectionString::parse(&def.connection.0)?;
        let connecting =
            Upstream::connect(self.engine, &options, &def.name, SessionKind::Replication);
        let upstream = self.wait(connecting).await?;
        if upstream.major_version() < VERSION_MIN {
            return Err(SqlError::unsupported(format_args!(
                "a publisher older than PostgreSQL {VERSION_MIN}"
            )));
        }
        Ok(upstream)
    }

    /// Returns whether a publication of `def` has the option `publish_schema`, which only Basalt
    /// has.
    async fn publishes_cluster(
        &self,
        upstream: &mut Upstream,
        def: &SubscriptionDef,
    ) -> SqlResult<bool> {
        // This brings the catalog of a Basalt instance up to date. An instance that is cut off from
        // the ring would otherwise miss a new publication.
        self.wait(upstream.query("IDENTIFY_SYSTEM")).await?;
        let listed =
            def.publications.iter().map(|name| literal(name)).collect::<Vec<_>>().join(", ");
        let sql = format!(
            "SELECT 1 FROM pg_catalog.pg_publication p \
             WHERE pubname IN ({listed}) AND pg_catalog.to_jsonb(p) ->> 'pubschema' = 'true'"
        );
        Ok(!self.wait(upstream.query(&sql)).await?.is_empty())
    }

    /// Fails with `55000` unless this cluster has the same catalog as `source`, and neither was
    /// writable as a copy.
    async fn check_same_catalog(&self, source: &mut Upstream) -> SqlResult<()> {
        let theirs: Description =
            self.wait(cluster_source::call(source, &Request::Describe)).await?;
        let ring = self.engine.ring_for(self.call.context)?;
        if theirs.is_modified_copy || ring.slots.live_copy.was_writable {
            let message = "the clusters may have different rows, because one was opened for \
                           writes while it was a live copy";
            return Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message)
                .with_hint("Make a new copy in an empty cluster, with copy_data = true."));
        }
        let own = ring.catalog.portable()?;
        if own.fingerprint() == theirs.fingerprint { Ok(()) } else { Err(diverged("the catalog")) }
    }

    async fn call(&self, source: &mut Upstream, request: Request) -> SqlResult<()> {
        self.wait(cluster_source::call::<bool>(source, &request)).await.map(drop)
    }

    /// Adds the tables of the publications to the request, and warns of missing publications.
    async fn fetch_tables(
        &mut self,
        upstream: &mut Upstream,
        def: &SubscriptionDef,
    ) -> SqlResult<()> {
        let listed =
            def.publications.iter().map(|name| literal(name)).collect::<Vec<_>>().join(", ");
        let sql =
            format!("SELECT pubname FROM pg_catalog.pg_publication WHERE pubname IN ({listed})");
        let found: Vec<String> =
            self.wait(upstream.query(&sql)).await?.into_iter().flatten().flatten().collect();
        for name in def.publications.iter().filter(|name| !found.contains(name)) {
            self.warn(&format!("publication \"{name}\" does not exist on the publisher"));
        }
        // If one publication lists a partition and another its ancestor, the copy of the ancestor
        // includes the partition's rows, and their changes arrive under the ancestor's name.
        let sql = format!(
            "WITH listed AS ( \
               SELECT DISTINCT c.oid, n.nspname, c.relname FROM pg_catalog.pg_publication_tables p \
               JOIN pg_catalog.pg_namespace n ON n.nspname = p.schemaname \
               JOIN pg_catalog.pg_class c ON c.relnamespace = n.oid AND c.relname = p.tablename \
               WHERE p.pubname IN ({listed})) \
             SELECT nspname, relname FROM listed EXCEPT \
             SELECT l.nspname, l.relname \
             FROM listed l CROSS JOIN LATERAL pg_catalog.pg_partition_ancestors(l.oid) a \
             JOIN listed ancestor ON ancestor.oid = a.relid::oid WHERE ancestor.oid <> l.oid"
        );
        self.request.tables = Some(self.fetch_names(upstream, &sql).await?);
        Ok(())
    }

    /// Warns if the publisher's database sorts text differently than this one.
    async fn compare_locales(&mut self, upstream: &mut Upstream) -> SqlResult<()> {
        let rows = self.wait(upstream.query(publisher_locale::QUERY)).await?;
        let own = self.engine.ring_for(self.call.context)?.catalog.locale();
        let warning = rows.first().and_then(|row| publisher_locale::difference(row, &own));
        self.notices.extend(warning.map(Notice::warning));
        Ok(())
    }

    /// Runs `sql`, which returns schemas and names.
    async fn fetch_names(&self, upstream: &mut Upstream, sql: &str) -> SqlResult<Vec<ObjectName>> {
        let name = |row: Vec<Option<String>>| {
            let [schema, name] = <[_; 2]>::try_from(row).ok()?;
            Some(ObjectName { schema: schema?, name: name? })
        };
        Ok(self.wait(upstream.query(sql)).await?.into_iter().filter_map(name).collect())
    }

    /// Waits for `future` unless the statement is interrupted.
    async fn wait<T>(&self, future: impl Future<Output = SqlResult<T>>) -> SqlResult<T> {
        let output = unless_interrupted(self.call.interrupt, future).await;
        output.unwrap_or_else(|| {
            self.call.interrupt.check().and(Err(SqlError::internal("interrupted")))
        })
    }

    /// Fails with `25001` in a transaction block, because a rollback would not undo `command`.
    fn check_autocommit(&self, command: &str) -> SqlResult<()> {
        if self.call.context.transaction.is_none() {
            return Ok(());
        }
        let message = format!("{command} cannot run inside a transaction block");
        Err(SqlError::new(SqlState::ActiveSqlTransaction, message))
    }

    fn note(&mut self, message: String) {
        let message = SqlError::new(SqlState::SuccessfulCompletion, message);
        self.notices.push(Notice { severity: "NOTICE", message });
    }

    fn warn(&mut self, message: &str) {
        self.notices.push(Notice::warning(SqlError::new(SqlState::Warning, message)));
    }
}

fn prefixed(error: SqlError, prefix: &str) -> SqlError {
    SqlError { message: format!("{prefix}: {}", error.message), ..error }
}
