//! The trigger functions `tsvector_update_trigger` and `tsvector_update_trigger_column`.
//!
//! Their arguments are the `tsvector` column, the configuration or the column that holds it, and
//! the columns with the text.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::ddl::built_in_routines::VECTOR_TRIGGER_COLUMN;
use basalt_exec::SqlRunner;
use basalt_exec::procedural::TriggerCall;
use basalt_expr::context::{NoRow, with_detached_context};
use basalt_expr::step_budget::STEPS_MAX;
use basalt_expr::{Expr, ExprBuilder};
use basalt_types::collation::DatabaseLocale;
use basalt_types::trigger::TriggerTiming;
use basalt_types::{Datum, SqlType, quote_literal, text_search};

/// Returns the new row of `call` with its vector computed, in a database with `locale`. `runner`
/// runs the query that applies a user-defined configuration.
pub(crate) fn update_vector(
    call: &TriggerCall<'_>,
    locale: DatabaseLocale,
    runner: &mut impl SqlRunner,
) -> SqlResult<Vec<Datum>> {
    let misuse = |reason: &str| SqlError::internal(format!("tsvector_update_trigger: {reason}"));
    let row = call.new_fields().filter(|_| call.trigger.timing == TriggerTiming::Before);
    let mut row = row.ok_or_else(|| misuse("must be fired BEFORE INSERT or UPDATE for row"))?;
    let [target, named, sources @ ..] = &call.trigger.arguments[..] else {
        return Err(misuse("arguments must be tsvector_field, ts_config, text_field1, ..."));
    };
    let is_vector = |ty| ty == SqlType::TsVector;
    let target = column(call, "tsvector column", target, is_vector, "tsvector")?;
    let is_text = |ty: SqlType| ty.info().category == 'S';
    let sources = sources.iter().map(|name| column(call, "column", name, is_text, "a character"));
    let sources = sources.collect::<SqlResult<Vec<usize>>>()?;
    let configuration = configuration_of(call, named, &row)?;
    // An update of only the vector is kept, as in PostgreSQL.
    let old = call.old_fields();
    let is_changed = |at: &usize| old.as_ref().is_none_or(|old| old[*at] != row[*at]);
    if is_changed(&target) && !sources.iter().any(is_changed) {
        return Ok(row);
    }
    let texts = sources.iter().filter_map(|at| match &row[*at] {
        Datum::Text(text) => Some(&**text),
        _ => None,
    });
    let text = Datum::text(texts.collect::<Vec<_>>().join("\n"));
    let Some(configuration) = configuration else {
        let sql = format!("SELECT pg_catalog.to_tsvector({}, $1)", quote_literal(named));
        let (prepared, mut rows) =
            (runner.prepare(&sql, &[SqlType::Text])?, Vec::<Vec<Datum>>::new());
        runner.execute(&prepared, &[text], &mut rows)?;
        row[target] = rows.concat().pop().unwrap_or(Datum::Null);
        return Ok(row);
    };
    let args = vec![
        Expr::constant(configuration, SqlType::Regconfig),
        Expr::constant(text, SqlType::Text),
    ];
    let mut builder = ExprBuilder::default();
    builder.locale = locale;
    let vector = builder.call("to_tsvector", args)?;
    row[target] = with_detached_context(STEPS_MAX, |context| vector.eval(&NoRow, context))?;
    Ok(row)
}

/// Returns the position in the row of the column `name`, whose type must satisfy `fits`. `role` and
/// `wanted` describe the column and that type in errors.
fn column(
    call: &TriggerCall<'_>,
    role: &str,
    name: &str,
    fits: impl Fn(SqlType) -> bool,
    wanted: &str,
) -> SqlResult<usize> {
    let fields = &call.row_type.shape().fields[..];
    let Some(at) = fields.iter().position(|field| field.name == name) else {
        let message = format!("{role} \"{name}\" does not exist");
        return Err(SqlError::new(SqlState::UndefinedColumn, message));
    };
    if fits(fields[at].ty) {
        return Ok(at);
    }
    let message = format!("column \"{name}\" is not of {wanted} type");
    Err(SqlError::new(SqlState::DatatypeMismatch, message))
}

/// Returns the configuration that `argument` selects for `row`, or `None` if it is not built in.
fn configuration_of(
    call: &TriggerCall<'_>,
    argument: &str,
    row: &[Datum],
) -> SqlResult<Option<Datum>> {
    if call.trigger.function == VECTOR_TRIGGER_COLUMN {
        let is_configuration = |ty| ty == SqlType::Regconfig;
        let at = column(call, "configuration column", argument, is_configuration, "regconfig")?;
        if !row[at].is_null() {
            return Ok(Some(row[at].clone()));
        }
        let message = format!("configuration column \"{argument}\" must not be null");
        return Err(SqlError::new(SqlState::NullValueNotAllowed, message));
    }
    if !argument.contains('.') {
        let message =
            format!("text search configuration name \"{argument}\" must be schema-qualified");
        return Err(SqlError::new(SqlState::InvalidParameterValue, message));
    }
    let built_in = text_search::configuration(argument).ok();
    Ok(built_in.map(|found| text_search::object(SqlType::Regconfig, found.oid())))
}
