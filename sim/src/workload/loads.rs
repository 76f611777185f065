//! A client that replaces all rows of a table in each transaction, and clients that read them.
//!
//! A transaction usually truncates the table and loads it with `COPY` or `INSERT`, which can store the
//! rows before the commit. All rows have the number of their load, which another table records with
//! their count. A reader must see exactly one load, and none that precedes an acknowledged one.

use std::cell::Cell;
use std::ops::Range;
use std::rc::Rc;

use basalt_core::runtime::Rng;
use basalt_sqlgen::program::{Reply, Request};

use super::{Client, Problem, SECOND_NS, Session};
use crate::feature::Feature;
use crate::plan::Plan;

const READERS: u64 = 2;
/// The number of rows from which `COPY` packs them, even without `buggify!`.
const PACKED_ROWS: u64 = 512;
const PAUSE_NS_MAX: u64 = SECOND_NS / 4;

const SCHEMA: &str = "\
    create table load_row (id int {key}, number int not null) {distribution}; {index} \
    create table load_state (one int primary key, number int, count int); \
    insert into load_state values (1, 0, 0)";
/// The query for the recorded number and count, and then for what the rows have instead.
const READ: &str = "select number, count, (select count(*) from load_row), \
    (select count(distinct id) from load_row r where r.number = s.number and id between 0 and 9999) \
    from load_state s";

/// Returns the client that creates the tables, if `plan` has this workload.
pub fn installer(plan: &Plan, rng: Rng) -> Option<Client> {
    let distribution = if plan.has(Feature::GlobalTables) { "distributed globally" } else { "" };
    let schema = SCHEMA.replace("{distribution}", distribution);
    plan.has(Feature::Loads).then(|| {
        Client::new(plan, Feature::Loads, rng, async move |mut session| {
            let key = ["", "primary key", "primary key"][session.rng.below(3) as usize];
            let indexes = [
                "",
                "create index on load_row (number);",
                "create unique index on load_row (id, number);",
            ];
            let index = indexes[session.rng.below(3) as usize];
            let schema = schema.replace("{key}", key).replace("{index}", index);
            session.require(&session.request(&schema)).await.map(drop)
        })
    })
}

/// Returns the clients of the fault phase.
pub fn clients(plan: &Plan, rng: &Rng) -> Vec<Client> {
    let acknowledged = Rc::new(Cell::new(0));
    let start = |client: u64| {
        let (acknowledged, rng) = (acknowledged.clone(), rng.fork(&client.to_string()));
        Client::new(plan, Feature::Loads, rng, move |session| run(session, client, acknowledged))
    };
    (0..=READERS).filter(|_| plan.has(Feature::Loads)).map(start).collect()
}

/// Runs the loader as client 0, or a reader. `acknowledged` is the number of the last committed load.
async fn run(
    mut session: Session,
    client: u64,
    acknowledged: Rc<Cell<u64>>,
) -> Result<(), Problem> {
    let mut number = 0;
    while !session.is_after_faults() {
        session.connect().await?;
        let at_least = acknowledged.get();
        if client == 0 {
            number += 1;
            if load(&mut session, number).await? {
                acknowledged.set(number);
            }
        } else if let Some(reply) = send(&mut session, READ, None).await? {
            check(&reply, at_least)?;
        }
        let pause_ns = 1 + session.rng.below(PAUSE_NS_MAX);
        session.sleep(pause_ns).await?;
    }
    let at_least = acknowledged.get();
    check(&session.require(&session.request(READ)).await?, at_least)
}

/// Tries to replace the rows with those of the load `number`, and returns whether that has committed.
async fn load(session: &mut Session, number: u64) -> Result<bool, Problem> {
    let rng = &mut session.rng;
    let count = 2 + rng.below(40) + if rng.below(3) == 0 { PACKED_ROWS } else { 0 };
    let add = |ids: Range<u64>, choice: u64| {
        let (first, last) = (ids.start, ids.end - 1);
        if choice == 0 {
            let rows = format!("select id, {number} from generate_series({first}, {last}) id");
            return (format!("insert into load_row {rows}"), None);
        }
        let data: String = ids.map(|id| format!("{id}\t{number}\n")).collect();
        ("copy load_row from stdin".to_owned(), Some(data))
    };
    let plain = |text: &str| (text.to_owned(), None);
    let level = ["serializable", "read committed"][rng.below(2) as usize];
    let mut steps = vec![plain(&format!("begin isolation level {level}"))];
    // The lock on this row orders the load after one whose commit is still in progress.
    steps.push(plain(&format!("update load_state set number = {number}")));
    if rng.below(4) == 0 {
        steps.push(plain(&format!("update load_row set number = {number}")));
    } else {
        let (truncate, savepoint) = (plain("truncate load_row"), plain("savepoint extra"));
        let extra = [add(count..2 * count, rng.below(3)), plain("rollback to extra")];
        match rng.below(6) {
            0 => steps
                .extend([savepoint, truncate.clone()].into_iter().chain(extra).chain([truncate])),
            1 => steps.extend([truncate, savepoint].into_iter().chain(extra)),
            _ => steps.push(truncate),
        }
        steps.extend([add(1..count, rng.below(3)), add(0..1, rng.below(3))]);
        steps.push(plain(&format!("update load_state set count = {count}")));
    }
    let commits = rng.below(8) > 0;
    steps.extend([plain(READ), plain(if commits { "commit" } else { "rollback" })]);
    for (text, data) in steps {
        match send(session, &text, data).await? {
            Some(reply) if text == READ => check(&reply, number)?,
            Some(_) => {}
            None => return Ok(false),
        }
    }
    Ok(commits)
}

/// Sends the statement `text` with its `COPY` data. Returns `None` if it has failed, in which case the
/// connection is closed.
async fn send(
    session: &mut Session,
    text: &str,
    copy_data: Option<String>,
) -> Result<Option<Reply>, Problem> {
    let request = Request { copy_data, ..session.request(text) };
    match session.send(&request).await? {
        Ok(reply) if reply.error.is_none() => Ok(Some(reply)),
        Ok(reply) => Err(Problem::Wrong(format!("{text} failed with: {reply}"))),
        Err(_) => {
            session.close();
            Ok(None)
        }
    }
}

/// Checks that the `reply` to [`READ`] shows one whole load, whose number is `at_least` or higher.
fn check(reply: &Reply, at_least: u64) -> Result<(), Problem> {
    let value = |column: usize| -> Option<u64> {
        reply.results.last()?.rows.first()?.get(column)?.as_deref()?.parse().ok()
    };
    let [Some(number), Some(count), Some(rows), Some(matching)] = [0, 1, 2, 3].map(value) else {
        return Err(Problem::Wrong(format!("{READ} returned {reply}")));
    };
    if number < at_least {
        return Err(Problem::Violation(format!("load {number} is visible after load {at_least}")));
    }
    if (rows, matching) != (count, count) {
        let found = format!("{rows} rows, of which {matching} belong to it");
        return Err(Problem::Violation(format!("load {number} of {count} rows shows {found}")));
    }
    Ok(())
}
