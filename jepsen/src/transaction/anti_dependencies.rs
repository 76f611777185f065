//! Anti-dependencies from the readers of a version to the transactions that overwrote it.

use crate::graph::EdgeList;
use crate::history::{History, OperationId};
use crate::verdict::EdgeReason;

/// Limit on the anti-dependencies of one version. Above it, only the writers that completed first
/// get edges, because a stale read is most likely to violate real-time order against them.
const EDGES_MAX: usize = 1 << 16;

/// Adds to `edges` an anti-dependency (rw edge) from each of the `readers` of a version to each of
/// the `writers` that overwrote it. Returns the number of edges omitted to stay within `EDGES_MAX`.
pub(super) fn add_anti_dependencies(
    history: &History,
    readers: &[OperationId],
    mut writers: Vec<OperationId>,
    edges: &mut EdgeList,
) -> usize {
    let writers_max = (EDGES_MAX / readers.len().max(1)).max(1);
    let omitted = writers.len().saturating_sub(writers_max);
    if omitted > 0 {
        writers.sort_by_key(|&id| history.operation(id).deadline());
        writers.truncate(writers_max);
    }
    for reader in readers {
        for writer in &writers {
            edges.push(reader.0, writer.0, EdgeReason::ReadWrite);
        }
    }
    omitted * readers.len()
}
