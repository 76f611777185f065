//! `CREATE PLUGIN`, `ALTER PLUGIN` and `DROP PLUGIN`.
//!
//! Each is one transaction on the client's instance. It runs ordinary SQL for the plugin's role,
//! schema and migrations, replaces the plugin's definition in its draft, and commits once every
//! online instance has prepared for the change.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use basalt_base::{InstanceId, SqlError, SqlResult, SqlState, UserId};
use basalt_catalog::access::Access;
use basalt_catalog::catalog::Catalog;
use basalt_catalog::ddl::DdlRequest;
use basalt_catalog::plugins::{PluginChange, PluginDef, PluginVersion, role_name};
use basalt_exec::{NullSink, SqlRunner};
use basalt_parser::{DdlOptions, PluginAction, PluginSetting, PluginStmt};
use basalt_plan::{Ddl, Plan, Prepared};
use basalt_plugin_abi::protocol::Callback;
use basalt_routine::{RoutineContext, random_bytes};
use basalt_runtime::Mono;
use basalt_runtime::futures::{join, with_timeout};
use basalt_session::{Call, CommandCompletion, Notice, Tag};
use basalt_types::quote_identifier;
use itertools::Itertools;

use crate::definition::{self, MIGRATION_CONTEXT, describe, installed};
use crate::engine::Delivery;
use crate::manager::PluginManager;
use crate::message::{PluginRequest, PluginResponse, Proposal};
use crate::migrations::{self, Migration, MigrationStatement};
use crate::state::{Module, config_json};
use crate::{invoke, modules};

/// The time after which a request is repeated, if its recipient is still online.
const ROUND_TIMEOUT: Duration = Duration::from_secs(3);

/// Executes the lifecycle statement of `call`.
///
/// # Errors
/// After any error other than `08007`, nothing has changed.
pub async fn execute(manager: &PluginManager, call: &Call<'_>) -> SqlResult<CommandCompletion> {
    let Plan::Plugin(stmt) = &call.prepared.plan else {
        return Err(SqlError::internal("the statement does not change a plugin"));
    };
    manager.engine.ring_for(call.context)?.catalog.check(call.context.user, Access::Administer)?;
    definition::check_name(&stmt.name)?;
    let notices = RoutineContext::run(
        manager.routine_engine(),
        call.interrupt,
        call.context.clone(),
        |routine_context| {
            let mut retries = routine_context.retry_policy();
            while let Err(error) =
                Change::new(manager, routine_context, call.prepared, stmt).and_then(Change::commit)
            {
                let error = routine_context.abort(error);
                routine_context.notices.clear();
                routine_context.retry(error, &mut retries)?;
            }
            routine_context.send_notifications();
            announce(manager, routine_context, stmt);
            Ok(std::mem::take(&mut routine_context.notices))
        },
    );
    Ok(CommandCompletion { tag: Tag { command: stmt.tag(), rows: None }, notices: notices.await? })
}

/// One attempt to change a plugin.
struct Change<'a, 'h> {
    manager: &'a PluginManager,
    routine_context: &'a mut RoutineContext<'h>,
    prepared: &'a Prepared,
    stmt: &'a PluginStmt,
    /// The committed catalog when the attempt began.
    catalog: Catalog,
    /// The new definition. It keeps the revision of the old one.
    def: PluginDef,
    deadline: Mono,
}

/// The work that other instances must do before a change may commit.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Preparation {
    None,
    /// Load the version, and start any new services.
    Start,
    /// Hold calls until the outcome is known.
    HoldCalls,
}

impl<'a, 'h> Change<'a, 'h> {
    fn new(
        manager: &'a PluginManager,
        routine_context: &'a mut RoutineContext<'h>,
        prepared: &'a Prepared,
        stmt: &'a PluginStmt,
    ) -> SqlResult<Self> {
        let deadline = deadline(manager, stmt);
        routine_context.wait(manager.engine.sync_with_ring(deadline))??;
        let database = routine_context.context.database;
        let catalog = manager.engine.ring()?.catalog.in_database(database);
        let def = match catalog.plugins.get(&stmt.name) {
            None => PluginDef { database, ..PluginDef::default() },
            Some(def) if def.database == database => PluginDef::clone(def),
            Some(def) => {
                let (name, other) = (&stmt.name, catalog.databases.name(def.database));
                let message = format!("plugin \"{name}\" belongs to database \"{other}\"");
                return Err(SqlError::new(SqlState::ObjectInUse, message)
                    .with_hint("A plugin can be in only one database of a cluster."));
            }
        };
        Ok(Change { manager, routine_context, prepared, stmt, catalog, def, deadline })
    }

    fn commit(mut self) -> SqlResult<()> {
        let before = self.def.clone();
        self.routine_context.begin(false);
        let preparation = self.apply()?;
        if self.def != before {
            let def = Arc::new(std::mem::take(&mut self.def));
            self.store(&def)?;
            if self.is_purged(&def) {
                let role = quote_identifier(&role_name(&self.stmt.name));
                self.routine_context.execute_text(&format!("DROP OWNED BY {role}"))?;
                self.routine_context.execute_text(&format!("DROP ROLE {role}"))?;
            }
            if preparation != Preparation::None {
                self.prepare(def, preparation == Preparation::HoldCalls)?;
            }
        }
        self.routine_context.commit_durably()
    }

    /// Changes `self.def`, and runs the statement's SQL.
    fn apply(&mut self) -> SqlResult<Preparation> {
        let stmt = self.stmt;
        let is_enabled = self.def.enabled.as_ref() == Some(&stmt.version);
        let if_enabled = |preparation| if is_enabled { preparation } else { Preparation::None };
        match &stmt.action {
            PluginAction::Create { if_not_exists } => {
                return self.create(*if_not_exists).map(|()| Preparation::Start);
            }
            PluginAction::Enable => return self.enable().map(|()| Preparation::Start),
            PluginAction::Set(settings) => {
                let changes_service =
                    settings.iter().any(|setting| setting.entity != MIGRATION_CONTEXT);
                let preparation =
                    if changes_service { Preparation::HoldCalls } else { Preparation::None };
                return self.set(settings).map(|()| if_enabled(preparation));
            }
            PluginAction::AddService { service, tier } => {
                self.check_tier(tier)?;
                definition::service(&mut self.def, stmt, service)?.tiers.insert(tier.clone());
                return Ok(if_enabled(Preparation::Start));
            }
            PluginAction::RemoveService { service, tier } => {
                self.check_tier(tier)?;
                definition::service(&mut self.def, stmt, service)?.tiers.remove(tier);
            }
            PluginAction::Disable => {
                installed(&mut self.def, stmt)?;
                self.def.enabled.take_if(|version| *version == stmt.version);
                if !is_enabled {
                    self.notice(format!("{} is not enabled, skipping", describe(stmt)));
                }
            }
            PluginAction::Migrate => self.migrate()?,
            PluginAction::Drop { if_exists: true, .. }
                if !self.def.versions.contains_key(&stmt.version) =>
            {
                self.notice(format!("{} does not exist, skipping", describe(stmt)));
            }
            PluginAction::Drop { .. } if is_enabled => {
                return Err(SqlError::new(
                    SqlState::ObjectInUse,
                    format!("{} is enabled", describe(stmt)),
                )
                .with_hint("Disable it, or enable another version."));
            }
            PluginAction::Drop { with_data, .. } => self.drop_version(*with_data)?,
        }
        Ok(Preparation::None)
    }

    fn notice(&mut self, message: String) {
        let message = SqlError::new(SqlState::SuccessfulCompletion, message);
        self.routine_context.notices.push(Notice { severity: "NOTICE", message });
    }

    fn check_tier(&self, tier: &str) -> SqlResult<()> {
        let (state, problem) = match self
            .routine_context
            .engine
            .ring_for(&self.routine_context.context)?
            .tiers
            .get(tier)
        {
            Some(known) if !known.is_arbiter => return Ok(()),
            Some(_) => (SqlState::WrongObjectType, "consists of arbiters, which run no services"),
            None => (SqlState::UndefinedObject, "does not exist"),
        };
        Err(SqlError::new(state, format!("tier \"{tier}\" {problem}"))
            .with_hint("The table _pico_tier lists the tiers."))
    }

    fn create(&mut self, if_not_exists: bool) -> SqlResult<()> {
        let PluginStmt { name, version, .. } = self.stmt;
        if self.def.versions.contains_key(version) {
            let message = format!("{} already exists", describe(self.stmt));
            if !if_not_exists {
                return Err(SqlError::new(SqlState::DuplicateObject, message));
            }
            self.notice(message + ", skipping");
            return Ok(());
        }
        let manifest = modules::loader(self.manager)?.manifest(name, version)?;
        let is_postgresql = manifest.is_postgresql;
        let id = u64::from_le_bytes(random_bytes(self.routine_context.engine));
        definition::install(&mut self.def, self.stmt, manifest, id)?;
        let (role, schema) = (quote_identifier(&role_name(name)), quote_identifier(name));
        // Only a role that was created for the plugin is used again. Anyone might control another
        // role of that name, so creating this one then fails.
        if self.role_id()? != Some(self.def.role) {
            self.routine_context.execute_text(&format!("CREATE ROLE {role} NOLOGIN")).map_err(
                |error| error.with_context(format!("creating the role of {}", describe(self.stmt))),
            )?;
            self.routine_context.execute_text(&format!(
                "ALTER DEFAULT PRIVILEGES FOR ROLE {role} REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC"
            ))?;
            self.def.role = self.role_id()?.ok_or_else(|| SqlError::internal("no new role"))?;
            // The objects of any earlier installation were dropped before its role.
            self.def.applied.clear();
        }
        // Creating the schema fails if another role owns it, and could place objects in it.
        if self.catalog.namespaces.get(name).is_none_or(|schema| schema.owner != self.def.role) {
            self.routine_context
                .execute_text(&format!("CREATE SCHEMA {schema} AUTHORIZATION {role}"))?;
            self.routine_context
                .execute_text(&format!("GRANT USAGE ON SCHEMA {schema} TO PUBLIC"))?;
        }
        if !is_postgresql {
            self.routine_context
                .execute_text(&format!("GRANT CREATE ON SCHEMA public TO {role}"))?;
        }
        Ok(())
    }

    /// Returns the role that has the name of the plugin's role in this transaction, if any.
    fn role_id(&self) -> SqlResult<Option<UserId>> {
        let ring = self.manager.engine.ring_for(&self.routine_context.context)?;
        Ok(ring.catalog.users.by_name(&role_name(&self.stmt.name)).map(|role| role.id))
    }

    fn enable(&mut self) -> SqlResult<()> {
        definition::enable(&mut self.def, self.stmt)?;
        let version = installed(&mut self.def, self.stmt)?.clone();
        self.read_migrations(&version)?;
        for (name, _) in version.services.iter().filter(|(_, service)| service.tiers.is_empty()) {
            let warning = SqlError::new(
                SqlState::Warning,
                format!("service \"{name}\" is in no tier, so it does not run"),
            );
            let hint = "Use ALTER PLUGIN ... ADD SERVICE ... TO TIER.";
            self.routine_context.notices.push(Notice::warning(warning.with_hint(hint)));
        }
        Ok(())
    }

    fn load(&mut self) -> SqlResult<(Rc<Module>, PluginVersion)> {
        let version = installed(&mut self.def, self.stmt)?.clone();
        let loading = modules::load(self.manager, &self.stmt.name, &self.stmt.version, &version);
        Ok((self.routine_context.wait(loading)??, version))
    }

    /// Runs a validator of `module`, and reports its refusal of `subject` as `22023`.
    fn validate(&self, module: &Module, subject: &str, callback: Callback) -> SqlResult<()> {
        invoke::run_pure(self.manager, module, callback).map(drop).map_err(|error| {
            let message = format!("invalid {subject}: {}", error.message);
            SqlError { state: SqlState::InvalidParameterValue, message, ..error }
        })
    }

    fn set(&mut self, settings: &[PluginSetting]) -> SqlResult<()> {
        settings
            .iter()
            .try_for_each(|setting| definition::set(&mut self.def, self.stmt, setting))?;
        let (module, version) = self.load()?;
        for (name, service) in &version.services {
            if settings.iter().any(|setting| setting.entity == *name) {
                let (identity, config) = (module.identity(name), config_json(&service.config));
                let subject = format!("configuration of service \"{name}\"");
                self.validate(&module, &subject, Callback::ValidateConfig { identity, config })?;
            }
        }
        let changed = settings.iter().filter(|setting| setting.entity == MIGRATION_CONTEXT);
        let changed = changed.map(|setting| (setting.key.clone(), setting.value.clone())).collect();
        self.validate(
            &module,
            "migration parameter",
            Callback::ValidateMigrationContext { changed, all: None },
        )
    }

    /// Reads the migration files of `version`, and checks those that have been applied.
    fn read_migrations(&self, version: &PluginVersion) -> SqlResult<Vec<Migration>> {
        let loader = modules::loader(self.manager)?;
        let read = |file: &String| {
            Migration::parse(file, &loader.read(&self.stmt.name, &self.stmt.version, file)?)
        };
        let migrations: Vec<Migration> =
            version.migrations.iter().map(read).collect::<SqlResult<_>>()?;
        migrations
            .iter()
            .zip(&self.def.applied)
            .try_for_each(|(file, applied)| file.check_unchanged(applied))?;
        Ok(migrations)
    }

    fn migrate(&mut self) -> SqlResult<()> {
        let (module, version) = self.load()?;
        let migrations = self.read_migrations(&version)?;
        if let Some(later) = self.def.applied.get(migrations.len()) {
            let warning = format!("the later migration \"{}\" remains applied", later.file);
            let hint = "To revert the migrations of a version, use DROP PLUGIN ... WITH DATA.";
            let warning = SqlError::new(SqlState::Warning, warning).with_hint(hint);
            self.routine_context.notices.push(Notice::warning(warning));
        }
        let all = Some(version.migration_context.clone().into_iter().collect());
        let callback = Callback::ValidateMigrationContext { changed: Vec::new(), all };
        self.validate(&module, "migration parameters", callback)?;
        for migration in migrations.iter().skip(self.def.applied.len()) {
            self.run_section(&version, &migration.file, &migration.up)?;
            self.def.applied.push(migration.entry());
        }
        Ok(())
    }

    /// Removes a version. `with_data` also reverts the migrations that no other version has.
    fn drop_version(&mut self, with_data: bool) -> SqlResult<()> {
        let version = installed(&mut self.def, self.stmt)?.clone();
        self.def.versions.remove(&self.stmt.version);
        if !with_data {
            return Ok(());
        }
        let other = self.def.versions.values().next().map(|other| other.migrations.clone());
        let migrations = self.read_migrations(&version)?;
        while let Some(last) = migrations.get(self.def.applied.len().wrapping_sub(1))
            && !other.iter().flatten().any(|file| *file == last.file)
        {
            self.run_section(&version, &last.file, &last.down)?;
            self.def.applied.pop();
        }
        Ok(())
    }

    /// Returns whether the statement, whose result is `def`, removes the plugin with its role and
    /// all that it owns. Otherwise the definition outlives the last version, so that a new one
    /// finds the role and does not migrate the data again.
    fn is_purged(&self, def: &PluginDef) -> bool {
        def.versions.is_empty()
            && matches!(self.stmt.action, PluginAction::Drop { with_data: true, .. })
    }

    /// Runs the `statements` of a migration `file` as the plugin's role.
    fn run_section(
        &mut self,
        version: &PluginVersion,
        file: &str,
        statements: &[MigrationStatement],
    ) -> SqlResult<()> {
        let mut context =
            invoke::new_context(self.manager, &self.stmt.name, version.is_postgresql)?;
        // A migration may take as long as it needs, unless the statement says otherwise.
        let deadline = self.stmt.timeout.map_or(Mono::NEVER, |_| self.deadline);
        self.routine_context.run_as(&mut context, |routine_context| {
            statements.iter().try_for_each(|statement| {
                let sql = statement.to_sql(&version.migration_context, version.is_postgresql);
                let mut done = sql.and_then(|sql| run_migration_statement(routine_context, &sql));
                if done.is_ok() && routine_context.engine.now() >= deadline {
                    done = Err(SqlError::new(
                        SqlState::QueryCanceled,
                        "canceling migration due to timeout",
                    ));
                }
                done.map_err(|mut error| {
                    error.fields.position = None;
                    error.with_context(format!("migration \"{file}\", line {}", statement.line))
                })
            })
        })
    }

    /// Replaces the plugin's definition in the transaction's draft.
    fn store(&mut self, def: &Arc<PluginDef>) -> SqlResult<()> {
        let change = PluginChange {
            name: self.stmt.name.clone(),
            base: def.revision,
            def: (!self.is_purged(def)).then(|| def.clone()),
        };
        let plan =
            Plan::Ddl(Ddl::new(self.stmt.tag(), DdlRequest::Plugin(change)), DdlOptions::default());
        self.routine_context
            .execute(&Arc::new(Prepared { plan, ..self.prepared.clone() }), &[], &mut NullSink)
            .map(drop)
    }

    fn prepare(&self, def: Arc<PluginDef>, holds_calls: bool) -> SqlResult<()> {
        let request = PluginRequest::Prepare(Proposal {
            plugin: self.stmt.name.clone(),
            version: self.stmt.version.clone(),
            def,
            transaction: self.routine_context.transaction()?.id(),
            index: self.manager.engine.ring_applied(),
            holds_calls,
        });
        self.routine_context.wait(send_to_all(self.manager, &request, self.deadline))?
    }
}

fn run_migration_statement(routine_context: &mut RoutineContext<'_>, sql: &str) -> SqlResult<()> {
    routine_context.charge()?;
    let catalog = routine_context.engine.ring_for(&routine_context.context)?.catalog.clone();
    migrations::check_not_adopted(sql, &catalog, &routine_context.context)?;
    routine_context.execute_text(sql)
}

fn deadline(manager: &PluginManager, stmt: &PluginStmt) -> Mono {
    let engine = &manager.engine;
    stmt.timeout.map_or(engine.leader_wait_deadline(), |timeout| engine.now() + timeout)
}

/// Waits until the services of every online instance match the committed change, or warns.
fn announce(manager: &PluginManager, routine_context: &mut RoutineContext<'_>, stmt: &PluginStmt) {
    let request =
        PluginRequest::Settle { plugin: stmt.name.clone(), index: manager.engine.ring_applied() };
    let settled = routine_context.wait(send_to_all(manager, &request, deadline(manager, stmt)));
    if let Err(cause) = settled.and_then(|settled| settled) {
        let message = "the change is committed, but not every instance has applied it yet";
        let warning = SqlError::new(SqlState::Warning, message)
            .with_detail(format!("Cause: {}.", cause.message));
        routine_context.notices.push(Notice::warning(warning));
    }
}

/// Repeats `request` until every online instance, including this one, has fulfilled it. Arbiters
/// are left out, because they run no services and need not have the plugin's files.
///
/// # Errors
/// The first error of an instance, or `57P03` at `deadline`.
async fn send_to_all(
    manager: &PluginManager,
    request: &PluginRequest,
    deadline: Mono,
) -> SqlResult<()> {
    let engine = &manager.engine;
    let names = |ids: &BTreeSet<InstanceId>| {
        let Ok(ring) = engine.ring() else { return String::new() };
        ids.iter().filter_map(|id| ring.instances.get(id)).map(|member| &member.name).join(", ")
    };
    let is_arbiter = |id: InstanceId| {
        engine
            .ring()
            .is_ok_and(|ring| ring.instances.get(&id).is_some_and(|member| ring.is_arbiter(member)))
    };
    let mut done = BTreeSet::new();
    loop {
        let mut pending = engine.online_peers();
        pending.insert(manager.engine.instance_id());
        pending.retain(|id| !done.contains(id) && !is_arbiter(*id));
        if pending.is_empty() {
            return Ok(());
        }
        if manager.engine.now() >= deadline {
            let message = format!("timed out waiting for instances: {}", names(&pending));
            return Err(SqlError::new(SqlState::CannotConnectNow, message)
                .with_hint("If a service starts slowly, add OPTION (TIMEOUT = seconds)."));
        }
        let send = async |to: InstanceId| {
            let timer = engine.deadline(deadline.min(engine.now() + ROUND_TIMEOUT));
            with_timeout(async { Some(engine.send(to, request.clone()).await) }, timer).await
        };
        let outcomes = join(pending.iter().map(|to| send(*to))).await;
        let mut must_pause = false;
        for (id, outcome) in pending.into_iter().zip(outcomes) {
            match outcome {
                Some(Delivery::Response(PluginResponse::Done)) => done.extend([id]),
                Some(Delivery::Response(PluginResponse::Failed(error))) => {
                    return Err(error.with_context(format!("instance {}", names(&[id].into()))));
                }
                _ => must_pause = true,
            }
        }
        if must_pause {
            manager.pause().await;
        }
    }
}
