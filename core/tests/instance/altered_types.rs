//! Tests that cached plans, forwarded statements and pending checks follow schema changes.

use basalt_pgwire::Format;
use basalt_pgwire::client::{self, BindRequest};
use basalt_runtime::Rng;
use bytes::BytesMut;

use super::distributed::replica_sets;
use super::golden::Session;
use super::transactions::run_local_and_forwarded;
use super::*;

/// Each row of `t` is logged three times: by a row trigger, from a transition table, and by a
/// procedure. The keys of the entries are on different replica sets.
const SCHEMA: &str = "
    create type mood as enum ('v0');
    create type pair as (m mood);
    create table t (id int primary key, m mood, p pair, ms mood[]);
    create table log (id int primary key, entry jsonb);
    create function log_row() returns trigger language plpgsql as
        'begin insert into log values (3 * new.id, to_jsonb(new)); return new; end';
    create trigger log_row after insert on t for each row execute function log_row();
    create function log_all() returns trigger language plpgsql as
        'begin insert into log select 3 * id + 1, to_jsonb(n) from n; return null; end';
    create trigger log_all after insert on t referencing new table as n
        for each statement execute function log_all();
    create procedure log_again(k int) language plpgsql as 'declare r t; e mood; q pair; begin
        select * into r from t where id = k;
        e := r.m; q := r.p;
        insert into log values (3 * k + 2,
            to_jsonb(r) || jsonb_build_object(''m'', e, ''p'', q)); end';
    prepare by_sql as insert into t (id, m, p, ms) values ($1, $2, $3, $4)";

/// The parts of the schema that are changed at random.
struct Model {
    rng: Rng,
    labels: Vec<String>,
    /// The added columns of `t`.
    columns: Vec<String>,
    /// The attributes of `pair` after the first.
    attributes: Vec<String>,
}

impl Model {
    fn pick(&mut self, count: usize) -> usize {
        self.rng.below(count as u64) as usize
    }

    /// Returns a random schema change, which may introduce the `name`.
    fn change(&mut self, name: String) -> String {
        let label = self.pick(self.labels.len());
        let column = self.pick(self.columns.len().max(1));
        match self.pick(8) {
            0 => {
                self.labels.push(name.clone());
                format!("alter type mood add value '{name}'")
            }
            1 => {
                // Another label may then take over the old name.
                let is_free = !self.labels.iter().any(|known| known == "v0");
                let new = if is_free { "v0".to_owned() } else { name };
                let old = std::mem::replace(&mut self.labels[label], new.clone());
                format!("alter type mood rename value '{old}' to '{new}'")
            }
            2 => match self.attributes.pop() {
                Some(old) => format!("alter type pair drop attribute {old}"),
                None => {
                    self.attributes.push(name.clone());
                    format!("alter type pair add attribute {name} int")
                }
            },
            3 if !self.columns.is_empty() => {
                format!("alter table t drop column {}", self.columns.remove(column))
            }
            4 if !self.columns.is_empty() => {
                let old = std::mem::replace(&mut self.columns[column], name.clone());
                format!("alter table t rename column {old} to {name}")
            }
            5 | 6 if !self.columns.is_empty() => {
                let (ty, value) =
                    [("text", "'abcd'"), ("int", "7"), ("bigint", "-1")][self.pick(3)];
                let alter = format!("alter {}", self.columns[column]);
                format!(
                    "alter table t {alter} drop default, {alter} type {ty} using null, \
                     {alter} set default {value}"
                )
            }
            _ => {
                self.columns.push(name.clone());
                format!("alter table t add column {name} int default 7")
            }
        }
    }
}

fn execute(session: &mut Session, statement: &str, values: &[String]) -> String {
    let parameters = values.iter().map(|value| Some(Bytes::from(value.clone()))).collect();
    let (parameter_format, result_format) = (Format::Text, Format::Text);
    let request =
        BindRequest { portal: "", statement, parameter_format, parameters, result_format };
    let mut messages = BytesMut::new();
    client::bind(&mut messages, request);
    client::execute(&mut messages, "", 0);
    client::sync(&mut messages);
    session.reply_to(messages)
}

#[test]
fn statements_and_routines_follow_random_schema_changes() {
    let mut session = Session::in_world(replica_sets(2));
    let mut messages = BytesMut::new();
    client::query(&mut messages, SCHEMA);
    assert!(session.reply_to(messages).ends_with("PREPARE"));
    let mut messages = BytesMut::new();
    let insert = "insert into t (id, m, p, ms) values ($1, $2, $3, $4)";
    client::parse(&mut messages, "by_protocol", insert, &[]);
    client::sync(&mut messages);
    session.reply_to(messages);

    let (rng, labels) = (Rng::from_u64(1), vec!["v0".to_owned()]);
    let mut model = Model { rng, labels, columns: Vec::new(), attributes: Vec::new() };
    for id in 0..240 {
        if id % 4 == 3 {
            session.expect(&model.change(format!("v{id}")), "ALTER");
        }
        let label = model.pick(model.labels.len());
        let label = model.labels[label].clone();
        let pair = format!("({label}{})", ",5".repeat(model.attributes.len()));
        let values = [id.to_string(), label.clone(), pair.clone(), format!("{{{label}}}")];
        let is_block = model.pick(2) == 0;
        if is_block {
            session.expect("begin", "BEGIN");
        }
        let inserted = match model.pick(2) {
            0 => execute(&mut session, "by_protocol", &values),
            _ => session.run(&format!("execute by_sql('{}')", values.join("', '"))),
        };
        assert_eq!(inserted, "INSERT 0 1", "row {id}");
        session.expect(&format!("call log_again({id})"), "CALL");
        if is_block {
            session.expect("commit", "COMMIT");
        }
        let check = format!(
            "select m, p, ms, count(*) filter (where entry = to_jsonb(t)) from t, log
             where t.id = {id} and log.id between 3 * {id} and 3 * {id} + 2 group by t.id"
        );
        session.expect(&check, &format!("\n{label} | {pair} | {{{label}}} | 3\n"));
    }
}

#[test]
fn pending_foreign_key_check_outlives_online_changes() {
    for change in ["create index concurrently on c (p)", "create index on p (v)"] {
        run_local_and_forwarded(&format!(
            "c: create table p (id int primary key, v int) => CREATE TABLE
             c: create table c (id int primary key, p int references p initially deferred) => CREATE
             a: begin isolation level read committed => BEGIN
             a: insert into c values (1, 1); insert into p values (1) => INSERT
             b: begin isolation level read committed => BEGIN
             b: insert into c values (2, 2) => INSERT
             c: {change} => CREATE INDEX
             a: commit => COMMIT
             b: commit => 23503
             c: select 'rows: ' || count(*) from c => rows: 1"
        ));
    }
}
