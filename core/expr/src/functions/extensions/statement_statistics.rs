//! The function of `pg_stat_statements`.

use basalt_types::SqlType;

use super::module::Module;
use crate::function::Function;

pub(super) static MODULE: Module = Module { functions: ROWS, ..Module::EMPTY };

// PostgreSQL has a single function, whose arguments default to 0.
static ROWS: &[Function] = &[
    reset(11_800, &[]),
    reset(11_801, &[SqlType::Oid]),
    reset(11_802, &[SqlType::Oid, SqlType::Oid]),
    reset(11_803, &[SqlType::Oid, SqlType::Oid, SqlType::Int8]),
];

const fn reset(oid: u32, args: &'static [SqlType]) -> Function {
    Function::catalog(oid, "pg_stat_statements_reset", args, SqlType::Void).volatile()
}
