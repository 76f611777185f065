//! The check that the outage of one replica set does not spread to the others.
//!
//! While the replica set is down, the client tries to alter a table that has rows in it. However
//! that ends, the rows in the other replica sets must stay readable, and DDL that changes only the
//! catalog must succeed. So must all DDL and the dump of a table whose home is up. If the change
//! fails, it must not take effect when the replica set returns.

use basalt_core::runtime::probe;
use basalt_sqlgen::program::{Reply, Request};

use crate::workload::{Problem, SECOND_NS, Session};

const ROWS: u32 = 9;
const SETUP: [&str; 3] = [
    "create table if not exists harness_app_.housed (id int4 primary key)",
    "create table if not exists harness_app_.spread (id int4 primary key) distributed by (id)",
    "insert into harness_app_.spread select generate_series(1, 9) on conflict do nothing",
];
/// The timeout for finding out which rows are readable. It is short, because several reads hit it.
const SURVEY_TIMEOUT: &str = "set statement_timeout = '500ms'";
const TIMEOUT: &str = "set statement_timeout = '2s'";
const ALTER: &str = "alter table harness_app_.spread add column added int4 default 1";
const IS_ALTERED: &str = "select count(*) = 1 from pg_attribute \
                          where attrelid = 'harness_app_.spread'::regclass and attname = 'added'";
/// The statements that need no replica set.
const CATALOG_ONLY: [&str; 7] = [
    "create view harness_app_.keys as select id from harness_app_.spread",
    "comment on view harness_app_.keys is 'created during an outage'",
    "grant select on harness_app_.keys to public",
    "create function harness_app_.one() returns int4 language sql as 'select 1'",
    "create table harness_app_.created (id int4 primary key)",
    "create table harness_app_.sharded (id int4 primary key) distributed by (id)",
    "create temporary table created (id int4 primary key)",
];

/// The query that shows whether the home is up, and the statements that need only the home.
const READ_HOME: &str = "select count(*) from harness_app_.housed";
const HOME_ONLY: [&str; 6] = [
    "create index on harness_app_.housed ((-id))",
    "alter table harness_app_.housed add column added int4 default 1",
    "truncate harness_app_.housed",
    "begin; lock table harness_app_.housed in access share mode; table harness_app_.housed; commit",
    "insert into pg_temp.created values (1)",
    "drop table pg_temp.created",
];

/// Waits for the plan's outage, tests the cluster during it, and waits for the recovery. Checks
/// nothing if the outage ends early.
pub async fn check(session: &mut Session) -> Result<(), Problem> {
    let namespace = session.namespace.clone();
    for text in SETUP {
        session.require(&namespace.request(text)).await?;
    }
    session.close();
    session.wait_until(|view| view.is_outage || view.is_after_faults).await?;
    session.require(&namespace.request(SURVEY_TIMEOUT)).await?;
    let mut required = Vec::new();
    for id in 1..=ROWS {
        let read =
            namespace.request(&format!("select id from harness_app_.spread where id = {id}"));
        if succeeds(session, &read).await?.is_ok() {
            required.push(read);
        }
    }
    required.extend(CATALOG_ONLY.map(|text| namespace.request(text)));
    if succeeds(session, &namespace.request(READ_HOME)).await?.is_ok() {
        required.extend(HOME_ONLY.map(|text| session.request(&namespace.request(text).text)));
    }
    session.require(&namespace.request(TIMEOUT)).await?;
    let altered = succeeds(session, &namespace.request(ALTER)).await?;
    for request in &required {
        session.require(&namespace.request(TIMEOUT)).await?;
        let result = succeeds(session, request).await?;
        if !session.view().is_outage {
            session.close();
            return Ok(());
        }
        if let Err(reason) = result {
            let before = altered.as_ref().map_or_else(String::clone, Reply::to_string);
            return Err(Problem::Unavailable(format!(
                "a replica set is down, and a statement that does not need it fails\n  \
                 statement: {request}\n  reply:     {reason}\n  after:     {ALTER}; -- {before}"
            )));
        }
    }
    probe::reached("program: served during the outage of a replica set");
    check_after_recovery(session, altered).await
}

/// Checks that the table was altered only if `altered`, the reply during the outage, said so.
async fn check_after_recovery(
    session: &mut Session,
    altered: Result<Reply, String>,
) -> Result<(), Problem> {
    session.close();
    session
        .wait_until(|view| view.healthy_since_ns.is_some_and(|ns| view.now_ns > ns + 2 * SECOND_NS))
        .await?;
    let query = session.namespace.request(IS_ALTERED);
    let is_altered = session.require(&query).await?.value() == Some("t");
    match altered {
        Ok(_) if !is_altered => {
            Err(Problem::Wrong(format!("{ALTER} succeeded, but has no effect")))
        }
        Err(reason) if is_altered => Err(Problem::Wrong(format!(
            "{ALTER} failed while a replica set was down, but took effect later: {reason}"
        ))),
        _ => Ok(()),
    }
}

/// Sends `request` once, and returns its reply if it succeeds and the reason if it does not.
async fn succeeds(
    session: &mut Session,
    request: &Request,
) -> Result<Result<Reply, String>, Problem> {
    Ok(match session.send(request).await? {
        Ok(reply) if reply.error.is_none() => Ok(reply),
        Ok(reply) => Err(reply.to_string()),
        Err(interruption) => Err(interruption.reason),
    })
}
