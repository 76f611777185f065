//! The extension `pgstattuple`. Most of its functions describe the free space and the dead rows in
//! PostgreSQL's pages, which Basalt does not have.

use basalt_base::{SqlError, SqlResult};
use basalt_types::{Datum, SqlType};

use super::module::Module;
use crate::context::EvalContext;
use crate::function::{self, Function, row};

/// The size of a page, which is the unit of `pg_class.relpages` too.
const PAGE_BYTES: u64 = 8_192;

pub(super) static MODULE: Module = Module {
    functions: ROWS,
    unsupported: &[
        "pgstatginindex",
        "pgstathashindex",
        "pgstatindex",
        "pgstattuple",
        "pgstattuple_approx",
    ],
    ..Module::EMPTY
};

static ROWS: &[Function] =
    &[row(14_400, "pg_relpages", &[SqlType::Regclass], SqlType::Int8, pages).volatile()];

fn pages(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    let size = function::named("pg_relation_size").find(|size| size.args.len() == 1);
    let Some((catalog, size)) = context.catalog.zip(size) else {
        return Err(SqlError::unsupported("pg_relpages() outside a session"));
    };
    Ok(match catalog.call(size, args)? {
        Datum::Int8(bytes) => Datum::Int8(bytes.unsigned_abs().div_ceil(PAGE_BYTES).cast_signed()),
        other => other,
    })
}
