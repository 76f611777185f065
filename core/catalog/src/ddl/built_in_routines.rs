//! The functions of `pg_catalog` that run like user-defined ones, because they execute queries, are
//! called by triggers or describe the event of one.

use std::sync::{Arc, LazyLock};

use basalt_base::CatalogVersion;
use basalt_types::SqlType;
use basalt_types::function_def::{
    FunctionBody, FunctionDef, FunctionReturn, FunctionVolatility, Parameter, ParameterMode,
};

use crate::roles::ADMIN;

/// The OID of `tsvector_update_trigger`, which has no body because it is implemented natively.
pub const VECTOR_TRIGGER: u32 = 3752;
/// The OID of `tsvector_update_trigger_column`, which is implemented in the same way.
pub const VECTOR_TRIGGER_COLUMN: u32 = 3753;
/// The OIDs of `pg_event_trigger_ddl_commands` and `pg_event_trigger_dropped_objects`, which are
/// implemented natively too.
pub const DDL_COMMANDS: u32 = 4568;
pub const DROPPED_OBJECTS: u32 = 3566;

const COMMAND_COLUMNS: &[(&str, SqlType)] = &[
    ("classid", SqlType::Oid),
    ("objid", SqlType::Oid),
    ("objsubid", SqlType::Int4),
    ("command_tag", SqlType::Text),
    ("object_type", SqlType::Text),
    ("schema_name", SqlType::Text),
    ("object_identity", SqlType::Text),
    ("in_extension", SqlType::Bool),
    // In PostgreSQL, this is a parse tree that only C code can read.
    ("command", SqlType::Text),
];

const DROPPED_COLUMNS: &[(&str, SqlType)] = &[
    ("classid", SqlType::Oid),
    ("objid", SqlType::Oid),
    ("objsubid", SqlType::Int4),
    ("original", SqlType::Bool),
    ("normal", SqlType::Bool),
    ("is_temporary", SqlType::Bool),
    ("object_type", SqlType::Text),
    ("schema_name", SqlType::Text),
    ("object_name", SqlType::Text),
    ("object_identity", SqlType::Text),
    ("address_names", SqlType::TextArray),
    ("address_args", SqlType::TextArray),
];

const STATISTICS: &str = "BEGIN RETURN QUERY SELECT * FROM pg_catalog.ts_stat($1, ''); END";

const STATISTICS_BY_WEIGHT: &str = r#"BEGIN
    RETURN QUERY EXECUTE
        'SELECT u.lexeme, count(*)::int, sum(coalesce(cardinality(u.positions), 1))::int FROM ('
        || rtrim($1, E'; \n') || E'\n) AS q(v), '
        || 'unnest(CASE WHEN cardinality($1) = 0 THEN q.v ELSE ts_filter(q.v, $1) END) AS u '
        || 'GROUP BY 1 ORDER BY 1 DESC'
    USING string_to_array(regexp_replace($2, '[^a-dA-D]', '', 'g'), NULL)::"char"[];
END"#;

const REWRITE: &str = "DECLARE
    result tsquery := $1;
    target tsquery;
    substitute tsquery;
BEGIN
    FOR target, substitute IN EXECUTE $2 LOOP
        result := coalesce(ts_rewrite(result, target, substitute), result);
    END LOOP;
    -- A rewrite that changes nothing puts the operands into PostgreSQL's order.
    RETURN ts_rewrite(result, 'a <9999> a', 'a <9999> a');
END";

static ROUTINES: LazyLock<[Arc<FunctionDef>; 9]> = LazyLock::new(|| {
    use SqlType::{Int4, Int8, Oid, Text, Trigger, TsQuery};
    let value = |ty| FunctionReturn { ty: Some(ty), ..FunctionReturn::default() };
    let set_of = |columns: &[(&str, SqlType)]| {
        let columns = columns.iter().map(|(name, ty)| ((*name).to_owned(), *ty)).collect();
        FunctionReturn { is_set: true, columns, ..FunctionReturn::default() }
    };
    let rows = set_of(&[("word", Text), ("ndoc", Int4), ("nentry", Int4)]);
    let (commands, dropped) = (set_of(COMMAND_COLUMNS), set_of(DROPPED_COLUMNS));
    [
        routine(2878, "pg_stat_get_live_tuples", &[Oid], value(Int8), &counter("n_live_tup")),
        routine(2879, "pg_stat_get_dead_tuples", &[Oid], value(Int8), &counter("n_dead_tup")),
        routine(3685, "ts_rewrite", &[TsQuery, Text], value(TsQuery), REWRITE),
        routine(3689, "ts_stat", &[Text], rows.clone(), STATISTICS),
        routine(3690, "ts_stat", &[Text, Text], rows, STATISTICS_BY_WEIGHT),
        routine(VECTOR_TRIGGER, "tsvector_update_trigger", &[], value(Trigger), ""),
        routine(VECTOR_TRIGGER_COLUMN, "tsvector_update_trigger_column", &[], value(Trigger), ""),
        routine(DDL_COMMANDS, "pg_event_trigger_ddl_commands", &[], commands, ""),
        routine(DROPPED_OBJECTS, "pg_event_trigger_dropped_objects", &[], dropped, ""),
    ]
});

/// Returns the body of a function that returns one `column` of a table's cumulative statistics.
fn counter(column: &str) -> String {
    let query = format!("SELECT {column} FROM pg_catalog.pg_stat_all_tables WHERE relid = $1");
    format!("BEGIN RETURN coalesce(({query}), 0); END")
}

fn routine(
    oid: u32,
    name: &str,
    inputs: &[SqlType],
    returns: FunctionReturn,
    body: &str,
) -> Arc<FunctionDef> {
    let mode = ParameterMode::In;
    let parameter = |ty: &SqlType| Parameter {
        name: String::new(),
        ty: *ty,
        default: None,
        mode,
        domain: None,
    };
    Arc::new(FunctionDef {
        oid,
        schema: "pg_catalog".to_owned(),
        name: name.to_owned(),
        owner: ADMIN,
        version: CatalogVersion(0),
        parameters: inputs.iter().map(parameter).collect(),
        returns,
        volatility: FunctionVolatility::Volatile,
        is_strict: !inputs.is_empty(),
        body: FunctionBody::Plpgsql,
        query: body.to_owned(),
        is_procedure: false,
        route_by: None,
        is_security_definer: false,
        settings: Vec::new(),
        hints: Default::default(),
        aggregate: None,
        alias: None,
        tree: None,
    })
}

pub fn all() -> impl Iterator<Item = &'static Arc<FunctionDef>> {
    ROUTINES.iter()
}
