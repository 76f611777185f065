//! The checks of a new routine that the planner cannot make: its `SET` clauses, and a PL/pgSQL
//! body.

use basalt_base::SqlResult;
use basalt_catalog::ddl::DdlRequest;
use basalt_parser::offset_error_position;
use basalt_plan::{Ddl, Plan, Prepared};
use basalt_plpgsql::Program;
use basalt_session::SessionContext;
use basalt_session::settings::{LoginInfo, Settings};
use basalt_types::function_def::{FunctionBody, FunctionDef};

/// Returns the routine that `prepared` creates or runs as a `DO` block, if any.
#[inline]
pub fn new_routine(prepared: &Prepared) -> Option<&FunctionDef> {
    match &prepared.plan {
        Plan::Ddl(Ddl { request: Some(DdlRequest::CreateFunction { def, .. }), .. }, _) => {
            Some(def)
        }
        Plan::Call(plan) if plan.procedure.oid == 0 => Some(&plan.procedure),
        _ => None,
    }
}

/// Checks the [new routine](new_routine) of `prepared`, if any. `check_type` plans a query that
/// mentions the type of a variable.
pub fn check_routine(
    context: &SessionContext,
    prepared: &Prepared,
    mut check_type: impl FnMut(&SessionContext, &str) -> SqlResult<()>,
) -> SqlResult<()> {
    let Some(def) = new_routine(prepared) else { return Ok(()) };
    let checks_body = matches!(prepared.plan, Plan::Call(_))
        || context.settings.borrow().checks_function_bodies();
    let mut context = context.clone();
    if !def.settings.is_empty() {
        // No role can be assumed with these settings.
        let mut settings = Settings::new(&LoginInfo { user: "", superuser: false });
        settings.set_superuser(context.superuser);
        settings.set_cluster_format(context.settings.borrow().cluster_format());
        settings.enter_routine(def, context.superuser)?;
        let own = settings.expanded_search_path(&context.values.current_user, None);
        context.search_path = [&own[..], &context.search_path].concat().into();
    }
    if def.body != FunctionBody::Plpgsql || !checks_body {
        return Ok(());
    }
    let checked = Program::validate(def, &mut |sql| check_type(&context, sql));
    checked.map_err(|mut error| match prepared.text.find(&def.query) {
        Some(start) => offset_error_position(error, &prepared.text, start),
        None => {
            error.fields.position = None;
            error
        }
    })
}
