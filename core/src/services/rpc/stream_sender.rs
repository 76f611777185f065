//! The sending side of streams: shipping a spool, serving its batches, and discarding the streams
//! that their receivers have abandoned.

use std::task::Poll;

use basalt_exec::Spool;

use crate::context::env::Env;
use crate::context::state::{InstanceHandle, State};
use crate::context::transport::state::RpcState;
use crate::context::transport::streams::{Lifetime, stream_lost};
use crate::foundations::message::ResponseKind;
use crate::foundations::message::stream::{Shipment, StreamRef, StreamRequest};
use crate::services::wait::{self, INTERRUPT_POLL_INTERVAL};

/// Executes a request for one of this instance's streams.
pub async fn handle_request(instance: &InstanceHandle, request: StreamRequest) -> ResponseKind {
    let streams = instance.borrow().rpc.streams.clone();
    let (id, number) = match request {
        StreamRequest::Fetch { id, number } => (id, number),
        StreamRequest::Close { ids } => {
            ids.into_iter().for_each(|id| streams.close(id));
            return ResponseKind::Done;
        }
        StreamRequest::Deliver { id, rows } => {
            let reply = streams.deliver(id, rows, &instance.borrow().env.spawner);
            let lost = || ResponseKind::Failed(stream_lost());
            return reply.await.map_or_else(lost, ResponseKind::Demand);
        }
    };
    let fetch = || streams.poll_fetch(id, number, instance.borrow().env.now.mono);
    loop {
        if let Poll::Ready(fetched) = fetch() {
            return fetched.map_or_else(ResponseKind::Failed, ResponseKind::Batch);
        }
        // The disk does not wake this task if the stream is closed meanwhile.
        let timer = {
            let state = &mut *instance.borrow_mut();
            let at = state.env.now.mono + INTERRUPT_POLL_INTERVAL;
            state.env.deadline(at)
        };
        let woken = async {
            wait::suspend_once().await;
            Some(())
        };
        wait::with_timeout(woken, timer).await;
    }
}

impl RpcState {
    /// Prepares the blocks of `spool` for a receiver. The shipment includes the first block if that
    /// has at most `first_bytes_max` bytes, and the others become a stream with this `lifetime`.
    pub fn ship(
        &self,
        env: &Env,
        mut spool: Spool,
        first_bytes_max: usize,
        lifetime: Lifetime,
    ) -> Shipment {
        let first = spool.pop_small(first_bytes_max).unwrap_or_default();
        let rest = (!spool.is_empty()).then(|| {
            let id = self.streams.open(spool, lifetime, env.now.mono);
            StreamRef { instance: env.instance_id(), id }
        });
        Shipment { first, rest }
    }
}

impl State {
    /// Discards the streams whose lifetimes have ended.
    pub fn expire_streams(&self) {
        let timeout = self.env.config.times.leader_wait_timeout;
        self.rpc.streams.retain(|stream| match stream.lifetime {
            Lifetime::Attempt(progress) => self.transactions.is_latest_attempt(progress),
            Lifetime::WhileFetched => self.env.now.mono < stream.last_used + timeout,
            Lifetime::Local => true,
        });
    }
}
