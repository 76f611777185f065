//! A crowd of ordinary sessions that takes every connection that an instance allows them. A
//! superuser must still be able to log in over TCP.
//!
//! The crowd comes when the other clients have finished, because they are superusers and could
//! take the reserved connections.

use std::cell::Cell;
use std::rc::Rc;

use basalt_core::pgwire::client::Login;
use basalt_core::runtime::probe;

use crate::feature::Feature;
use crate::plan::Limit;
use crate::workload::{Client, PASSWORD, Problem, SECOND_NS, Session};
use crate::world::World;

const POLL_NS: u64 = SECOND_NS / 20;
/// The time within which an instance notices that a client has closed its connection.
const CLOSE_NS: u64 = SECOND_NS / 2;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Preparing,
    /// This many guests have logged in, and the next one is trying.
    Entering(u64),
    /// A guest has been refused, after this many had logged in.
    Full(u64),
    Over,
}

impl World<'_> {
    /// Starts the crowd, and returns `true`, if the cluster is healthy, has a low connection limit
    /// and has not seen the crowd yet.
    pub(in crate::world) fn start_crowd(&mut self) -> bool {
        let Some(limit) = self.plan.limits.get(&Limit::Connections) else { return false };
        if self.healthy_since().is_none() || std::mem::replace(&mut self.operator.has_crowd, true) {
            return false;
        }
        let (shared, mut rng) = (Rc::new(Cell::new(Stage::Preparing)), self.root.fork("crowd"));
        let node = rng.below(self.hosts.len() as u64) as u16;
        // There is one more guest than the limit, so that one of them is always refused.
        for number in 0..limit + 2 {
            let (stage, is_superuser) = (shared.clone(), number > *limit);
            let work = async move |mut session: Session| {
                session.pinned_node = Some(node);
                if !is_superuser {
                    return guest(&mut session, &stage, number).await;
                }
                let result = superuser(&mut session, &stage, number - 1).await;
                stage.set(Stage::Over);
                result
            };
            let client = Client::new(self.plan, Feature::FewConnections, rng.clone(), work);
            self.add_endpoint(self.hosts[usize::from(node)].config.dc, Some(client));
        }
        true
    }
}

/// Logs in after `number` other guests, and keeps the session until the end.
async fn guest(session: &mut Session, stage: &Cell<Stage>, number: u64) -> Result<(), Problem> {
    while stage.get() != Stage::Over {
        if stage.get() == Stage::Entering(number) {
            let is_in = log_in(session, "guest").await?.is_ok();
            stage.set(if is_in { Stage::Entering(number + 1) } else { Stage::Full(number) });
        }
        session.sleep(POLL_NS).await?;
    }
    Ok(())
}

async fn superuser(session: &mut Session, stage: &Cell<Stage>, limit: u64) -> Result<(), Problem> {
    let create = session.request(&format!("create role guest login password '{PASSWORD}'"));
    // A tight limit can refuse the role.
    if session.insist(create).await?.error.is_some() {
        return Ok(());
    }
    session.close();
    session.sleep(CLOSE_NS).await?;
    stage.set(Stage::Entering(0));
    while let Stage::Entering(guests) = stage.get() {
        if guests > limit {
            return Err(Problem::Violation(format!("{guests} sessions exceed the limit {limit}")));
        }
        session.sleep(POLL_NS).await?;
    }
    // Sessions whose clients have vanished can leave no room for any guest.
    let Stage::Full(guests @ 1..) = stage.get() else { return Ok(()) };
    session.sleep(CLOSE_NS).await?;
    probe::reached("operator: a superuser logs in to a full instance");
    log_in(session, "admin").await?.map_err(|reason| {
        Problem::Unavailable(format!("{guests} guests keep the superuser out: {reason}"))
    })
}

/// Logs in to the session's instance over TCP. Returns the reason if that fails.
async fn log_in(session: &mut Session, user: &str) -> Result<Result<(), String>, Problem> {
    let node = session.choose_node().expect("the session is pinned");
    if !session.dial(node, true).await {
        return Ok(Err("the connection is refused".to_owned()));
    }
    let login = Login { user, database: "basalt", password: Some(PASSWORD), nonce: "n" };
    Ok(session.log_in(login, &[]).await?.map(drop))
}
