//! The built-in function of `pg_cron`. Its other objects are created by an SQL script.

use basalt_base::SqlResult;
use basalt_types::extension::cron::Schedule;
use basalt_types::{Datum, SqlType};

use super::module::Module;
use crate::context::EvalContext;
use crate::function::{Function, row};

pub(super) static MODULE: Module = Module { functions: ROWS, ..Module::EMPTY };

static ROWS: &[Function] =
    &[row(14_700, "cron_check_schedule", &[SqlType::Text], SqlType::Bool, check_schedule)];

/// Returns true, or fails with `22023` if the argument is not a schedule.
fn check_schedule(args: &[Datum], _: &EvalContext) -> SqlResult<Datum> {
    let [Datum::Text(text)] = args else { return Ok(Datum::Null) };
    Schedule::parse(text).map(|_| Datum::Bool(true))
}
