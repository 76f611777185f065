//! One call of a user-defined function, a trigger or a PL/pgSQL procedure.

use std::rc::Rc;
use std::sync::Arc;

use basalt_base::{CatalogVersion, SqlError, SqlResult, SqlState};
use basalt_catalog::ddl::built_in_routines::{
    DDL_COMMANDS, DROPPED_OBJECTS, VECTOR_TRIGGER, VECTOR_TRIGGER_COLUMN,
};
use basalt_catalog::event_triggers::DdlEvent;
use basalt_catalog::roles::ADMIN;
use basalt_catalog::transaction_ids::{
    CURRENT_SNAPSHOT, CURRENT_XACT_ID, SET_TRACKING, TXID_CURRENT, TXID_CURRENT_SNAPSHOT,
};
use basalt_exec::SqlRunner;
use basalt_exec::procedural::TriggerCall;
use basalt_expr::function::{Function, UserBody};
use basalt_plan::definition_reads::{DefinitionKey, DefinitionReads};
use basalt_planner::bind::{TEMPORARY_PREFIX, TRANSITION_PAGE};
use basalt_plpgsql::{FunctionCall, Program, Returned, RoutineRunner};
use basalt_session::Role;
use basalt_session::settings::CallerSettings;
use basalt_types::function_def::{FunctionDef, FunctionVolatility};
use basalt_types::{Datum, SqlType, lsn};

use crate::frames::{EventData, Frame, Routine};
use crate::routine_context::RoutineContext;
use crate::state::{CachedProgram, ProgramKey};

/// The maximum number of nested calls.
const CALLS_MAX: u32 = 1_000;
/// The maximum number of parsed routines that an instance keeps.
const PROGRAMS_MAX: usize = 1_024;
/// The number of functions that a routine context finds again without the catalog.
const RECENT_ROUTINES_MAX: usize = 8;

/// The role and settings to restore when a routine with clauses returns.
pub(crate) struct Caller {
    role: Role,
    name: Arc<str>,
    settings: CallerSettings,
}

impl RoutineContext<'_> {
    /// Evaluates a call of a user-defined function. A set is returned as an array.
    pub(crate) fn call_function(
        &mut self,
        function: &Function,
        body: UserBody,
        arguments: &[Datum],
    ) -> SqlResult<Datum> {
        match function.oid {
            // This is `pg_trigger_depth()`.
            0 => return Ok(Datum::Int4(self.frames.current.triggers.cast_signed())),
            TRANSITION_PAGE => return self.transition_page(arguments),
            oid @ (DDL_COMMANDS | DROPPED_OBJECTS) => {
                return EventData::rows(self.frames.event.as_deref(), oid, body.row);
            }
            TXID_CURRENT => return self.current_transaction_id().map(Datum::Int8),
            CURRENT_XACT_ID => {
                return self.current_transaction_id().map(|id| lsn::to_datum(id.cast_unsigned()));
            }
            TXID_CURRENT_SNAPSHOT | CURRENT_SNAPSHOT => return self.current_snapshot(),
            SET_TRACKING => {
                let [Datum::Bool(is_on)] = arguments else { return Ok(Datum::Null) };
                return self.set_tracking(*is_on).map(|()| Datum::text(""));
            }
            _ => {}
        }
        let is_sole_call = self.frames.sole_call.take() == Some(function.oid);
        let Routine { def, program, .. } = &*self.routine(function.oid, 0)?;
        if let Some(aggregate) = &def.aggregate {
            if body.is_set {
                return self.step_aggregate(aggregate, &function.args, arguments);
            }
            return self.call_aggregate(aggregate, &function.args, arguments);
        }
        let arguments = &*self.arguments_in_domains(def, &function.args, arguments)?;
        if def.is_strict && arguments.iter().any(Datum::is_null) {
            return Ok(if body.is_set { Datum::Array(Vec::new().into()) } else { Datum::Null });
        }
        let call = FunctionCall { arguments, types: &function.args, result: body.row };
        let ends_transaction = is_sole_call
            && body.domain.is_none()
            && def.returns.domains.iter().all(Option::is_none);
        let frame = Frame { owns_transaction: false, ends_transaction, ..self.frames.current };
        match self
            .enter(def, frame, |routine_context| program.call_function(routine_context, &call))?
        {
            Returned::NoRow => Ok(Datum::Null),
            Returned::Value(mut value) => {
                self.results_in_domains(def, body, std::slice::from_mut(&mut value)).map(|()| value)
            }
            Returned::Set(mut rows, _) => {
                self.check_field_domains(body.row, &rows)?;
                self.results_in_domains(def, body, &mut rows).map(|()| Datum::Array(rows.into()))
            }
        }
    }

    /// Runs the function of a trigger.
    pub(crate) fn call_trigger(&mut self, call: &TriggerCall<'_>) -> SqlResult<Option<Vec<Datum>>> {
        if [VECTOR_TRIGGER, VECTOR_TRIGGER_COLUMN].contains(&call.trigger.function) {
            let locale = self.context.settings.borrow().locale().clone();
            return crate::vector_trigger::update_vector(call, locale, self).map(Some);
        }
        // The plans of a trigger function depend on the row type.
        let Routine { def, program, .. } =
            &*self.routine(call.trigger.function, call.table.id.0)?;
        // A function that has been replaced since planning may use an abbreviated value.
        let carried = self.frames.statements.last().and_then(|of| of.access.carried.as_deref());
        if let Some(carried) = carried
            && carried.functions.iter().any(|(oid, at)| *oid == def.oid && *at != def.version)
        {
            return Err(SqlError::table_changed());
        }
        let outer = self.frames.current;
        let frame = Frame { triggers: outer.triggers + 1, owns_transaction: false, ..outer };
        self.enter(def, frame, |routine_context| program.call_trigger(routine_context, call))
    }

    /// Runs the `function` of an event trigger for a command with this `tag`.
    pub(crate) fn call_event_trigger(
        &mut self,
        function: u32,
        event: DdlEvent,
        tag: &str,
    ) -> SqlResult<()> {
        let Routine { def, program, .. } = &*self.routine(function, 0)?;
        let frame = Frame { owns_transaction: false, ..self.frames.current };
        self.enter(def, frame, |runner| program.call_event_trigger(runner, event.name(), tag))
    }

    /// Runs a PL/pgSQL procedure or a `DO` block, and returns the values of its output parameters.
    pub fn call_procedure(
        &mut self,
        def: &Arc<FunctionDef>,
        arguments: &[Datum],
    ) -> SqlResult<Vec<Datum>> {
        let (program, types) = (self.program(def, 0)?, def.types());
        let call = FunctionCall { arguments, types: &types, result: SqlType::Void };
        let outer = self.frames.current;
        let owns_transaction = outer.owns_transaction && !has_clauses(def);
        let ends_transaction = self.frames.sole_call.take() == Some(def.oid);
        let frame = Frame { owns_transaction, ends_transaction, ..outer };
        self.enter(def, frame, |routine_context| program.call_procedure(routine_context, &call))
    }

    /// Adds definitions that are used outside any statement to the reads of the transaction.
    pub(crate) fn read_definitions(&mut self, reads: &DefinitionReads) -> SqlResult<()> {
        self.engine.read_definitions(&self.context, reads).map_err(|error| self.doom(error))
    }

    /// Returns the function `oid` with the [program](RoutineContext::program) for `variant`.
    fn routine(&mut self, oid: u32, variant: u32) -> SqlResult<Rc<Routine>> {
        let key = ProgramKey { database: self.context.database, routine: oid, variant };
        let transaction = self.context.transaction.as_ref().map(|own| own.id());
        let lookup = (key, transaction, self.engine.catalog_version(&self.context));
        if let Some(known) = self.frames.routines.iter().find(|known| known.lookup == lookup) {
            return Ok(known.clone());
        }
        let (def, program) = self.definition(key, lookup.2)?;
        let routine = Rc::new(Routine { def, program, lookup });
        self.frames.routines.truncate(RECENT_ROUTINES_MAX - 1);
        self.frames.routines.insert(0, routine.clone());
        Ok(routine)
    }

    /// Returns the definition and program of `key` in the catalog `version` that the transaction
    /// sees, and adds the definition to its reads.
    fn definition(
        &mut self,
        key: ProgramKey,
        version: CatalogVersion,
    ) -> SqlResult<(Arc<FunctionDef>, Rc<Program>)> {
        let cached = self.engine.routines().programs.borrow().get(&key).cloned();
        if let Some(cached) = cached.filter(|cached| cached.reads.is_valid_at(version)) {
            self.read_definitions(&cached.reads)?;
            return Ok((cached.def.clone(), cached.program.clone()));
        }
        let committed = self.engine.committed_catalog(key.database)?;
        let reads = DefinitionReads::new([DefinitionKey::Function(key.routine)], &committed);
        self.read_definitions(&reads)?;
        let def = self.find_function(key.routine)?;
        let program = self.program(&def, key.variant)?;
        // Do not cache a definition that this transaction may have changed.
        if reads.is_valid_at(version) {
            let cached = CachedProgram { def: def.clone(), program: program.clone(), reads };
            self.engine.routines().programs.borrow_mut().insert(key, Rc::new(cached));
        }
        Ok((def, program))
    }

    pub(crate) fn find_function(&self, oid: u32) -> SqlResult<Arc<FunctionDef>> {
        let catalog = &self.engine.ring_for(&self.context)?.catalog;
        let def = catalog.functions.callable(oid).cloned().ok_or_else(|| {
            let message = format!("function with OID {oid} does not exist");
            SqlError::new(SqlState::UndefinedFunction, message)
        })?;
        basalt_catalog::stored_tree::with_body_text(def, &**catalog)
    }

    /// Returns the parsed body of `def`. Each `variant` has plans of its own.
    fn program(&self, def: &Arc<FunctionDef>, variant: u32) -> SqlResult<Rc<Program>> {
        let key = ProgramKey { database: self.context.database, routine: def.oid, variant };
        let cached = self.engine.routines().programs.borrow().get(&key).cloned();
        // Each lookup of a routine with an SQL-standard body yields a copy with the current names.
        let is_same =
            |own: &Arc<FunctionDef>| Arc::ptr_eq(own, def) || own.tree.is_some() && own == def;
        if let Some(cached) = cached.filter(|cached| is_same(&cached.def)) {
            return Ok(cached.program.clone());
        }
        let parsed = if basalt_session::is_long_text(&def.query) {
            let (sql, mut parsed) = (basalt_session::longest_statement(&def.query), None);
            let parse = &mut || Program::parse(def).map(|program| parsed = Some(program));
            self.block_on(self.engine.parse_in_slices(&self.context, sql, self.interrupt, parse))
                .map(|()| parsed.expect("the body has been parsed"))
        } else {
            Program::parse(def)
        };
        let program = Rc::new(parsed.map_err(|mut error| {
            error.fields.position = None;
            error
        })?);
        if def.oid != 0 {
            let routines = self.engine.routines();
            let programs = &mut *routines.programs.borrow_mut();
            if programs.len() >= PROGRAMS_MAX {
                programs.clear();
            }
            let (def, program, reads) = (def.clone(), program.clone(), DefinitionReads::default());
            programs.insert(key, Rc::new(CachedProgram { def, program, reads }));
        }
        Ok(program)
    }

    /// Runs `body` as the routine `def`, one level deeper than its caller.
    fn enter<T>(
        &mut self,
        def: &FunctionDef,
        frame: Frame,
        body: impl FnOnce(&mut dyn RoutineRunner) -> SqlResult<T>,
    ) -> SqlResult<T> {
        let outer = self.frames.current;
        if outer.calls >= CALLS_MAX {
            return Err(SqlError::new(SqlState::StatementTooComplex, "stack depth limit exceeded")
                .with_detail(format!(
                    "Functions, procedures and triggers can be nested {CALLS_MAX} deep."
                )));
        }
        self.charge()?;
        let is_stable = def.volatility != FunctionVolatility::Volatile;
        let ends_transaction = frame.ends_transaction && outer.calls == 0;
        self.frames.current =
            Frame { calls: outer.calls + 1, is_stable, ends_transaction, ..frame };
        let result = self.with_clauses(def, |routine_context| {
            routine_context.with_free_stack(|routine_context| body(routine_context))
        });
        self.frames.current = outer;
        result
    }

    /// Runs `body` with the role and settings that the clauses of `def` specify.
    pub fn with_clauses<T>(
        &mut self,
        def: &FunctionDef,
        body: impl FnOnce(&mut Self) -> SqlResult<T>,
    ) -> SqlResult<T> {
        if !has_clauses(def) {
            return body(self);
        }
        let caller = self.apply_clauses(def)?;
        let result = body(self);
        self.restore_caller(def, caller);
        result
    }

    /// Assumes the role and settings that the clauses of `def` specify.
    pub(crate) fn apply_clauses(&mut self, def: &FunctionDef) -> SqlResult<Caller> {
        let (owner, owner_name) = {
            let ring = self.engine.ring_for(&self.context)?;
            let missing = || SqlError::internal("the owner of a routine does not exist");
            let owner = ring.catalog.users.get(def.owner).ok_or_else(missing)?;
            (Role { id: owner.id, superuser: owner.is_superuser() }, Arc::from(owner.name.as_str()))
        };
        let caller = Caller {
            role: Role { id: self.context.user, superuser: self.context.superuser },
            name: self.context.values.current_user.clone(),
            settings: self.context.settings.borrow_mut().enter_routine(def, owner.superuser)?,
        };
        if def.is_security_definer {
            self.assume(owner, owner_name);
        }
        self.apply_settings();
        Ok(caller)
    }

    /// Undoes [`RoutineContext::apply_clauses`].
    pub(crate) fn restore_caller(&mut self, def: &FunctionDef, caller: Caller) {
        self.context.settings.borrow_mut().leave_routine(def, &caller.settings);
        self.assume(caller.role, caller.name);
        self.apply_settings();
    }

    fn assume(&mut self, role: Role, name: Arc<str>) {
        (self.context.user, self.context.superuser) = (role.id, role.superuser);
        self.context.values.current_user = name;
    }

    /// Derives the current user, the search path and the formats from the settings.
    pub fn apply_settings(&mut self) {
        let settings = self.context.settings.clone();
        let mut settings = settings.borrow_mut();
        if !settings.has_fixed_user() {
            let name: Arc<str> = settings.role().unwrap_or(settings.session_user()).into();
            self.context.values.session_user = settings.session_user().into();
            if name != self.context.values.current_user {
                // Membership was checked when the setting was assigned.
                let role = self.engine.role(&self.context, ADMIN, &name);
                self.assume(role.unwrap_or(Role::UNPRIVILEGED), name);
            }
            settings.set_superuser(self.context.superuser);
        }
        let context = &mut self.context;
        context.memory.set_temp_file_limit(settings.temp_file_limit());
        let is_temporary = |name: &String| name.starts_with(TEMPORARY_PREFIX);
        let own = context.routines.temporary.borrow().schema().map(str::to_owned);
        let temporary =
            own.or_else(|| context.search_path.iter().find(|name| is_temporary(name)).cloned());
        let path =
            settings.expanded_search_path(&context.values.current_user, temporary.as_deref());
        if *context.search_path != *path {
            context.search_path = path.into();
        }
        // The calling statements have borrowed the old settings, and find the new ones in the list.
        let (values, style) = (&mut context.values, settings.text_style());
        let is_changed = style != values.current_style();
        let selected = if is_changed { values.style_changes.select(style) } else { Ok(()) };
        values.style.clone_from(style);
        if let Err(error) = selected {
            self.doom(error);
        }
    }
}

fn has_clauses(def: &FunctionDef) -> bool {
    def.is_security_definer || !def.settings.is_empty()
}
