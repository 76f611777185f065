//! Dispatches the requests about the change feed, restores and live copies.

use basalt_session::Interrupt;

use crate::context::state::InstanceHandle;
use crate::foundations::message::ResponseKind;
use crate::statements::backup_service::{helpers, loader, shared_statement};
use crate::statements::engine::subscriptions;
use crate::topology::feed::message::FeedRequest;
use crate::topology::feed::source;

/// Executes `request` on a replica set's leader.
pub async fn handle_request(
    instance: &InstanceHandle,
    request: FeedRequest,
    interrupt: &Interrupt,
) -> ResponseKind {
    let done = match request {
        FeedRequest::Load(request) => {
            return loader::handle_request(instance, &request, interrupt).await;
        }
        FeedRequest::Help(job) => {
            let engine = subscriptions::engine(instance);
            let result = helpers::run_job(instance, &engine, &job, interrupt).await;
            return result.map_or_else(ResponseKind::Failed, ResponseKind::Payload);
        }
        FeedRequest::Write { transaction, writes } => {
            shared_statement::buffer_batch(instance, transaction, writes, interrupt).await
        }
        FeedRequest::EndWrites { transaction } => {
            shared_statement::end_batches(instance, transaction)
        }
        request => return source::handle_request(instance, request, interrupt).await,
    };
    done.map_or_else(ResponseKind::Failed, |()| ResponseKind::Done)
}
