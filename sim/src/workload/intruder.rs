//! A client that guesses the superuser's password, over the PostgreSQL protocol and over HTTP.
//!
//! No guess may be accepted, and the guesses must end in a lockout that refuses the correct
//! password too. The other clients log in as the same role from other addresses, so their checks
//! show that the lockout affects only the intruder.

use basalt_core::pgwire::client::Login;
use basalt_core::plugin::abi::protocol::{HttpResponse, decode, encode};
use basalt_core::runtime::Rng;
use basalt_core::security::http::{GRANTED, access_request};

use super::PASSWORD;
use super::{Client, Problem, SECOND_NS, Session};
use crate::feature::Feature;
use crate::plan::Plan;

const GUESS: &str = "Guessed1";
/// The default of `auth_login_attempt_max`, doubled because a counter can expire between guesses.
const GUESSES_MAX: u32 = 20;
/// The longest wait for the cluster to become healthy. Some plans leave it damaged.
const RECOVERY_NS_MAX: u64 = 10 * SECOND_NS;

pub fn client(plan: &Plan, rng: Rng) -> Client {
    Client::new(plan, Feature::Passwords, rng, run)
}

async fn run(mut session: Session) -> Result<(), Problem> {
    while !session.view().is_after_faults {
        let node = session.rng.choose(&session.view().reachable).copied().unwrap_or_default();
        let is_accepted = match session.rng.below(2) {
            0 => try_password(&mut session, node, GUESS).await?.is_ok(),
            _ => {
                let credentials = format!("admin:{GUESS}").into_bytes();
                let request = access_request(credentials, "10.0.1.1:1".to_owned(), false);
                let response = session.http(encode(&request)).await?;
                let response = response.and_then(|bytes| decode::<HttpResponse>(&bytes));
                response.is_some_and(|response| response.status == GRANTED)
            }
        };
        if is_accepted {
            return Err(Problem::Violation("a wrong password was accepted".to_owned()));
        }
        session.sleep(SECOND_NS / 10).await?;
    }
    let deadline_ns = session.now_ns() + RECOVERY_NS_MAX;
    session.wait_until(|view| view.healthy_since_ns.is_some() || view.now_ns > deadline_ns).await?;
    let view = session.view();
    let Some(&node) = session.rng.choose(&view.reachable) else { return Ok(()) };
    // A lockout can end just before the correct password arrives, but not twice in a row.
    let has_escaped = escapes(&mut session, node).await? && escapes(&mut session, node).await?;
    // A restart forgets the failures.
    let is_stable =
        view.healthy_since_ns.is_some() && session.view().healthy_since_ns == view.healthy_since_ns;
    if has_escaped && is_stable {
        return Err(Problem::Violation("failed logins did not lock the client out".to_owned()));
    }
    Ok(())
}

/// Guesses until `node` locks the client out. Returns whether it never does, or accepts the correct
/// password afterward.
async fn escapes(session: &mut Session, node: u16) -> Result<bool, Problem> {
    for _ in 0..=GUESSES_MAX {
        match try_password(session, node, GUESS).await? {
            Err(reason) if reason.starts_with("28P01") => {}
            Err(reason) if reason.starts_with("28000") => {
                return Ok(try_password(session, node, PASSWORD).await?.is_ok());
            }
            other => return Ok(other.is_ok()),
        }
    }
    Ok(true)
}

/// Logs in to `node` as the superuser with `password`, and closes the connection.
async fn try_password(
    session: &mut Session,
    node: u16,
    password: &str,
) -> Result<Result<bool, String>, Problem> {
    if !session.dial(node, true).await {
        return Ok(Err("no connection".to_owned()));
    }
    let login = Login { user: "admin", database: "basalt", password: Some(password), nonce: "n" };
    let answer = session.log_in(login, &[]).await;
    session.close();
    answer
}
