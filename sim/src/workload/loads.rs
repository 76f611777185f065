//! A client that replaces all rows of a table in each transaction, and clients that read them.
//!
//! A transaction usually truncates the table and loads it with `COPY` or `INSERT`, which can store
//! the rows before the commit. All rows have the number of their load, which another table records
//! with their count. A reader must see exactly one load, and none that precedes an acknowledged
//! one.
//!
//! In some runs, the table has triggers and children instead, which maintain that count. Its rows
//! are then deleted, joined and upserted, so that statements spill the work that
//! they leave for their end.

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
/// The number of rows from which the simulator may escalate their locks.
const TRIGGERED_ROWS: u64 = 32;
const PAUSE_NS_MAX: u64 = SECOND_NS / 4;

const SCHEMA: &str = "\
    create table load_row (id int {key}, number int not null) {distribution}; {index} \
    create table load_state (one int primary key, number int, count int); \
    insert into load_state values (1, 0, 0)";
/// The triggers and children of `load_row`. Each row gets one note, so their triggers add 3 - 1 - 1
/// to the count for an insert, and subtract 1 for a cascading delete.
const TRIGGERS: &str = "; \
    create table load_note (id int primary key, \
        owner int references load_row on update cascade on delete cascade); \
    create function load_pass() returns trigger language plpgsql as $$ \
        begin return coalesce(new, old); end $$; \
    create function load_row_count() returns trigger language plpgsql as $$ \
        begin update load_state set count = count - 1; return null; end $$; \
    create function load_table_count() returns trigger language plpgsql as $$ begin \
        if (select count(*) <> count(distinct id) from changed) then raise 'changed twice'; end if; \
        update load_state set count = count + tg_argv[0]::int * (select count(*) from changed); \
        return null; end $$; \
    create trigger pass before update or delete on load_row for each row \
        execute function load_pass(); \
    create trigger added after insert on load_row referencing new table changed \
        execute function load_table_count('3'); \
    create trigger updated after update on load_row referencing old table changed \
        execute function load_table_count('0'); \
    create trigger added after insert on load_note for each row execute function load_row_count(); \
    create constraint trigger deferred after insert on load_note initially deferred for each row \
        execute function load_row_count(); \
    create trigger removed after delete on load_note referencing old table changed \
        execute function load_table_count('-1')";
/// The query for the recorded number and count, and then for what the rows have instead.
const READ: &str = "select number, count, (select count(*) from load_row), \
    (select count(distinct id) from load_row r where r.number = s.number and id between 0 and 9999) \
    from load_state s";

fn has_triggers(plan: &Plan) -> bool {
    plan.seed % 3 == 1
}

/// Returns the client that creates the tables, if `plan` has this workload.
pub fn installer(plan: &Plan, rng: Rng) -> Option<Client> {
    let distribution = if plan.has(Feature::GlobalTables) { "distributed globally" } else { "" };
    let mut schema = SCHEMA.replace("{distribution}", distribution);
    if has_triggers(plan) {
        schema = schema.replace("{key}", "primary key") + TRIGGERS;
    }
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
    let (acknowledged, has_triggers) = (Rc::new(Cell::new(0)), has_triggers(plan));
    let start = |client: u64| {
        let (acknowledged, rng) = (acknowledged.clone(), rng.fork(&client.to_string()));
        Client::new(plan, Feature::Loads, rng, move |session| {
            run(session, client, acknowledged, has_triggers)
        })
    };
    (0..=READERS).filter(|_| plan.has(Feature::Loads)).map(start).collect()
}

/// Runs the loader as client 0, or a reader. `acknowledged` is the number of the last committed
/// load.
async fn run(
    mut session: Session,
    client: u64,
    acknowledged: Rc<Cell<u64>>,
    has_triggers: bool,
) -> Result<(), Problem> {
    let mut number = 0;
    while !session.is_after_faults() {
        session.connect().await?;
        let at_least = acknowledged.get();
        if client == 0 {
            number += 1;
            if load(&mut session, number, has_triggers).await? {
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

/// Tries to replace the rows with those of the load `number`, and returns whether that has
/// committed.
async fn load(session: &mut Session, number: u64, has_triggers: bool) -> Result<bool, Problem> {
    let rng = &mut session.rng;
    let extra_rows = if has_triggers { TRIGGERED_ROWS } else { PACKED_ROWS };
    let count = 2 + rng.below(40) + if rng.below(3) == 0 { extra_rows } else { 0 };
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
    if has_triggers {
        let notes = plain("insert into load_note select id, id from load_row");
        let reload = [plain("delete from load_row"), add(0..count, rng.below(3)), notes];
        if rng.below(4) == 0 {
            steps.push(plain("savepoint extra"));
            steps.extend(reload.iter().cloned().chain([plain("rollback to extra")]));
        }
        if rng.below(2) == 0 {
            steps.extend(reload);
        }
        steps.extend([plain(&update(number, rng)), plain("set constraints all immediate")]);
    } else if rng.below(4) == 0 {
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

/// Returns a statement that gives all rows the `number`.
fn update(number: u64, rng: &mut Rng) -> String {
    let set = format!("set number = {number}");
    match rng.below(3) {
        0 => format!("update load_row {set} from generate_series(1, 2)"),
        1 => format!("update load_row {set}, id = (id + 5000) % 10000"),
        _ => format!(
            "insert into load_row select id, 0 from load_row \
             on conflict (id) do update {set}, id = (excluded.id + 5000) % 10000"
        ),
    }
}

/// Sends the statement `text` with its `COPY` data. Returns `None` if it has failed, in which case
/// the connection is closed.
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
