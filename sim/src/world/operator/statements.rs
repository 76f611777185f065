//! An operator who reads views, requests checkpoints and limits the rate of copies during the
//! faults. The statements may fail as others do. The other clients' checks show that they harm
//! nothing.

use basalt_core::pgwire::client::{self, ClientEvent, Login};
use basalt_core::runtime::Rng;

use crate::feature::Feature;
use crate::plan::Plan;
use crate::workload::{Client, Problem, SECOND_NS, Session};

const STATEMENTS: [&str; 6] = [
    "SELECT * FROM basalt_stat_in_doubt; SELECT * FROM pg_stat_progress_rebalance",
    "SELECT * FROM pg_locks; SELECT * FROM pg_stat_activity",
    "CHECKPOINT",
    "CHECKPOINT",
    "ALTER SYSTEM SET copy_rate_limit = 1",
    "ALTER SYSTEM RESET copy_rate_limit",
];

pub(super) fn client(plan: &Plan, rng: Rng) -> Client {
    Client::new(plan, Feature::Controls, rng, run)
}

async fn run(mut session: Session) -> Result<(), Problem> {
    let login = Login { user: "admin", database: "basalt", password: None, nonce: "n" };
    while !session.view().is_after_faults {
        let node = session.rng.choose(&session.view().reachable).copied().unwrap_or_default();
        if session.dial(node, false).await && session.log_in(login, &[]).await?.is_ok() {
            let sql = session.rng.choose(&STATEMENTS).expect("there are statements");
            session.send_bytes(|out| client::query(out, sql));
            // Faults cause no errors of syntax, values or privileges, and no internal ones.
            if let Ok(ClientEvent::Reply(reply)) = session.event(2 * SECOND_NS).await?
                && let Some(error) = reply.error
                && ["0A", "22", "42", "XX000"].iter().any(|class| error.code().starts_with(class))
            {
                return Err(Problem::Wrong(format!("{sql} failed with: {error:?}")));
            }
        }
        session.close();
        let pause_ns = session.rng.below(2 * SECOND_NS);
        session.sleep(pause_ns).await?;
    }
    Ok(())
}
