//! The requests of a subscription to a whole Basalt cluster, which its source answers in the
//! [protocol] of backups.

use std::rc::Rc;

use basalt_backup::protocol::{self, Request};
use basalt_base::{SqlResult, Wire};
use basalt_catalog::replication::SubscriptionDef;
use basalt_pgwire::connection_string::ConnectionString;

use crate::engine::SubscriberEngine;
use crate::upstream::{SessionKind, Upstream};

/// Opens an ordinary connection to the source of `def`.
pub async fn connect(
    engine: &Rc<dyn SubscriberEngine>,
    def: &SubscriptionDef,
) -> SqlResult<Upstream> {
    let options = ConnectionString::parse(&def.connection.0)?;
    Upstream::connect(engine, &options, &def.name, SessionKind::Ordinary).await
}

/// Like [`connect`], but to the source's instance at `address`, which has the form `host:port`.
pub async fn connect_to(
    engine: &Rc<dyn SubscriberEngine>,
    def: &SubscriptionDef,
    address: &str,
) -> SqlResult<Upstream> {
    let options = ConnectionString::parse(&def.connection.0)?.with_server(address);
    Upstream::connect(engine, &options, &def.name, SessionKind::Ordinary).await
}

/// Sends `request` to the source, and returns its response.
pub async fn call<T: Wire>(source: &mut Upstream, request: &Request) -> SqlResult<T> {
    let reply = source.query_binary(protocol::STATEMENT, vec![Some(request.encode())]).await?;
    protocol::decode(reply.rows().flatten().flatten().next().cloned().unwrap_or_default())
}
