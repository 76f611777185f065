//! Joining a cluster that may still have format 4, whose leader could not read a request with the
//! operator's [choices](CopyChoices). An instance sends them only once the cluster has asked.

use basalt_cluster::RingState;
use basalt_cluster::tiers::CopyChoices;
use basalt_runtime::{Lane, PeerAddr};

use crate::context::state::State;
use crate::foundations::message::{Body, Join, JoinReply};
use crate::foundations::phase::Phase;

/// Returns whether the cluster with `ring` must ask for the choices that `join` lacks. A release
/// that cannot join is refused instead.
pub fn must_ask(ring: &RingState, join: &Join) -> bool {
    join.choices.is_none()
        && ring.format() >= CopyChoices::FORMAT
        && join.formats.check(ring.format()).is_ok()
}

/// Repeats this instance's request at once, and with its choices from now on, if `reply` from the
/// address `from` asks for them.
pub fn answer(state: &mut State, from: &PeerAddr, reply: &JoinReply) {
    if *reply != JoinReply::SendChoices || state.env.phase != Phase::Joining {
        return;
    }
    if let Some(request) =
        state.membership.join_request.as_mut().filter(|own| own.choices.is_none())
    {
        request.choices = Some(state.env.config.copy_choices());
        let body = Body::Join(Box::new(request.clone()));
        state.send(from.clone(), Lane::Fast, body);
    }
}
