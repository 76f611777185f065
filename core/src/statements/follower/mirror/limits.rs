//! The limits on the memory and the load of a mirror, and its retirement.

use basalt_cluster::parameters::MIRROR_LOAD_MIN;
use basalt_runtime::memory::MemoryUse;

use crate::context::replicas::mirror::MirrorPhase;
use crate::context::state::State;

/// The share of the memory limit, in percent, that a new mirror may fill. The mirror is dropped
/// from a higher share, at which memory [is
/// short](crate::services::memory::state::MemoryState::is_short).
pub(super) const BUILD_MEMORY_PERCENT: u64 = 65;

/// Returns whether this instance needs the memory that mirrors take.
pub(super) fn needs_memory(state: &State) -> bool {
    state.memory.is_under_pressure(&state.env) || state.memory.is_short(&state.env, &state.replicas)
}

/// Returns the parameter `mirror_load_min`, or `None` if this instance has no catalog yet.
pub(super) fn load_min(state: &State) -> Option<u64> {
    Some(state.replicas.ring.as_ref()?.state.config_number(MIRROR_LOAD_MIN))
}

/// Moves the mirror, if there is one, on to `phase`, in which it takes no further statements.
pub(super) fn retire(state: &mut State, phase: MirrorPhase) {
    assert!(phase > MirrorPhase::Following, "{phase:?} does not end a mirror");
    if let Some(mirror) = &mut state.replicas.mirror {
        mirror.phase = mirror.phase.max(phase);
    }
    let readers = &mut state.followers.mirror;
    readers.stop_serving();
    readers.wake();
    readers.watched.clear();
    for open in readers.transactions.values_mut() {
        open.release_snapshot();
    }
}

/// Returns the memory, in bytes, that a new mirror may take.
pub(super) fn room(state: &State) -> u64 {
    let MemoryUse { limit, held, .. } = state.memory.usage(&state.env, &state.replicas);
    (limit / 100 * BUILD_MEMORY_PERCENT).saturating_sub(held)
}
