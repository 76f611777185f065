//! The computation of system views on a statement's fiber.

use basalt_base::{SqlResult, Timestamp};
use basalt_cluster::activity;
use basalt_exec::Reader;
use basalt_plan::catalog::VirtualTable;
use basalt_shard::reader::StoreReader;
use basalt_types::Datum;

use crate::context::state::InstanceHandle;
use crate::statements::query::statement::Statement;

/// Implements [`Reader::virtual_rows`] for `statement`, which began at `time`. The computation
/// does not borrow the instance's state, so it can yield, and still sees one catalog version.
pub fn compute(
    instance: &InstanceHandle,
    statement: Statement<'_>,
    time: i64,
    table: &VirtualTable,
    keys: Option<&[Datum]>,
) -> SqlResult<Vec<Vec<Datum>>> {
    let context = statement.context;
    let ring = instance.borrow().replicas.shared_ring_for(context)?;
    let statistics = instance.borrow().analyze.tables().clone();
    let (settings, snapshot) = (statement.setting_rows(), statement.side_effects.activity());
    let activity = snapshot.as_ref().map_or(&activity::EMPTY, |known| &known.activity);
    StoreReader::new(None, &ring, context.user, &settings, Timestamp::MAX)
        .with_time(time)
        .view_context(
            activity,
            &context.objects,
            &statistics,
            &context.search_path,
            context.values.backend_pid,
        )
        .virtual_rows(table, keys)
}
