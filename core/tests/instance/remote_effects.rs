//! Tests that the changes of a statement to its session do not depend on where it runs.

use basalt_base::format::{FormatRange, FormatVersion};

use super::batches::pipeline;
use super::commit_cost::requests;
use super::delegation::{cluster, database_of};
use super::transaction_budgets::{cost_of, simple_query};
use super::upgrades::{finalize, restart_with};
use super::*;

const A: ConnId = ConnId(1);
/// The node of a [`cluster`] that leads the home of its database.
const LEADER: usize = 1;

const SCHEMA: &str = "
    create sequence s;
    create table t (id int primary key, n int default 0);
    insert into t values (1);
    create function say(level text) returns text language plpgsql as $$
      begin
        case level
          when 'info' then raise info 'said';
          when 'notice' then raise notice 'said';
          else raise warning 'said';
        end case;
        return level;
      end $$";

/// Expressions that change their session.
const EFFECTS: [&str; 11] = [
    "nextval('s') > 0",
    "setval('s', 700)",
    "set_config('app.name', 'lasting', false)",
    "set_config('app.name', 'local', true)",
    "set_config('app.name', null, false)",
    "set_config('timezone', 'Asia/Tokyo', false)",
    "pg_notify('news', 'payload')",
    "pg_try_advisory_lock(7)",
    "say('info')",
    "say('notice')",
    "say('warning')",
];

/// Queries that reveal the state of a session. A route may skip values of a sequence.
const OBSERVATIONS: [&str; 5] = [
    "select current_setting('app.name', true), current_setting('timezone')",
    "select currval('s') = last_value from s",
    "select lastval() = currval('s')",
    "select pg_advisory_unlock(7)",
    "select n from t",
];

/// The ways in which a client can have an expression evaluated with a row.
#[derive(Clone, Copy, Debug)]
enum Form {
    Statement,
    Pipeline,
    Function,
}

/// Returns the messages that node `at` sends in response to `request`, without process IDs.
fn transcript(world: &mut World, at: usize, conn: ConnId, request: Vec<u8>) -> String {
    world.exchange(at, conn, request);
    // A notification can follow `ReadyForQuery`.
    world.run(Duration::from_millis(10));
    let (mut rest, mut messages) = (&world.nodes[at].output[&conn].0[..], Vec::new());
    while let [tag, after @ ..] = rest {
        let length = u32::from_be_bytes(after[..4].try_into().unwrap()) as usize;
        let body = &after[if *tag == b'A' { 8 } else { 4 }..length];
        messages.push((*tag == b'A', format!("{} {}\n", char::from(*tag), body.escape_ascii())));
        rest = &after[length..];
    }
    messages.sort_by_key(|(is_notification, _)| *is_notification);
    messages.into_iter().map(|(_, text)| text).collect()
}

/// Returns the output of a new session on node `at` that has `effect` in the given `form`, and is
/// then observed. The effect is followed by a division by `divisor`.
fn output_of(
    world: &mut World,
    at: usize,
    (effect, form): (&str, Form),
    block: Option<&str>,
    divisor: u32,
) -> String {
    const CONN: ConnId = ConnId(9);
    // The division depends on the row, so that no plan can evaluate it first.
    let update = format!("update t set n = n + 1 where id = 1 returning {effect}, n / (id * $1)");
    let request = |divisor: u32| match form {
        Form::Statement => simple_query(&update.replace("$1", &divisor.to_string())),
        Form::Pipeline => pipeline(&update, [1, 1, divisor], false),
        Form::Function => pipeline("select act($1)", [divisor], false),
    };
    let database = database_of(world);
    world.connect_to(at, CONN, &database);
    let mut run = |request| transcript(world, at, CONN, request);
    run(simple_query("listen news; update t set n = 0"));
    if matches!(form, Form::Function) {
        // An execution without the effect makes the function worth delegating.
        let warm_up = || pipeline("select act($1)", [9], false);
        for request in [warm_up(), simple_query("begin"), warm_up(), simple_query("commit")] {
            run(request);
        }
    }
    let mut output = String::new();
    if block.is_some() {
        output += &run(simple_query("begin; savepoint before"));
    }
    output += &run(request(divisor));
    for sql in block.into_iter().chain(OBSERVATIONS) {
        output += &run(simple_query(sql));
    }
    world.disconnect(at, CONN);
    output
}

#[test]
fn session_effects_are_the_same_at_the_leader_and_elsewhere() {
    let mut world = cluster();
    world.expect(0, A, &[(SCHEMA, "CREATE FUNCTION")]);
    for effect in EFFECTS {
        let function = format!(
            "drop function if exists act;
             create function act(divisor int) returns int language plpgsql as $$
               begin
                 update t set n = n + 1 where id = 1;
                 if divisor < 9 then perform {effect} from t; end if;
                 return (select n / divisor from t);
               end $$"
        );
        world.expect(0, A, &[(&function, "CREATE FUNCTION")]);
        for form in [Form::Statement, Form::Pipeline, Form::Function] {
            for block in [None, Some("commit"), Some("rollback to before; commit")] {
                for divisor in [1, 0] {
                    let [local, remote] = [LEADER, 0]
                        .map(|at| output_of(&mut world, at, (effect, form), block, divisor));
                    assert_eq!(local.contains("22012"), divisor == 0, "{effect}: {local}");
                    assert!(
                        local == remote,
                        "{effect} in a {form:?}, {block:?}, divided by {divisor}:\n{local}\n{remote}"
                    );
                }
            }
        }
    }
}

#[test]
fn a_function_with_session_effects_takes_the_messages_of_a_plain_update() {
    let mut world = cluster();
    world.expect(0, A, &[(SCHEMA, "CREATE FUNCTION")]);
    for (name, effect, expected) in [
        ("noticing", "raise notice 'said'", 2.0),
        ("informing", "raise info 'said'", 2.0),
        ("setting", "perform set_config('app.name', 'set', false)", 2.0),
        ("notifying", "perform pg_notify('news', '')", 4.0),
    ] {
        let function = format!(
            "create function {name}() returns void language plpgsql as $$ begin
               update t set n = n + 1 where id = 1;
               perform from t;
               update t set n = n + 1 where id = 1;
               {effect};
             end $$"
        );
        let call = format!("select {name}()");
        world.expect(0, A, &[(&function, "CREATE"), (&call, "SELECT 1"), (&call, "SELECT 1")]);
        let messages = cost_of(&mut world, 0, vec![simple_query(&call)]).messages;
        assert!(messages <= expected, "{effect}: {messages} messages");
    }
}

#[test]
fn a_row_that_the_client_encoding_lacks_prevents_the_commit_of_a_forwarded_write() {
    let mut world = cluster();
    let insert = |code| format!("insert into word values (chr({code})) returning text");
    let statements = [
        ("create table word (text text primary key)", "CREATE TABLE"),
        ("set client_encoding = latin1", "SET"),
        (&insert(65), "INSERT 0 1"),
        (&insert(1046), "22P05"),
        ("select from word", "SELECT 1"),
    ];
    world.expect(0, A, &statements);
}

#[test]
fn only_single_statements_are_sent_until_the_upgrade_from_format_4_is_finalized() {
    let mut world = World::new();
    for _ in 0..3 {
        world.add_with(|config| {
            config.replication_factor = 3;
            config.formats.newest = FormatVersion(4);
        });
        world.run(Duration::from_secs(1));
    }
    (0..3).for_each(|at| restart_with(&mut world, at, FormatRange::RELEASE));
    world.transfer_leadership(GroupId(1), LEADER);
    world.connect(0, A);
    let function = "create function act() returns bigint language plpgsql as $$ begin
          update t set n = n + 1 where id = 1;
          return (select nextval('s') + n from t);
        end $$";
    let failing = "select nextval('s') / (n - n) from t";
    let statements = [
        (SCHEMA, "CREATE FUNCTION"),
        (function, "CREATE FUNCTION"),
        ("select '<' || act() || '>'", "<2>"),
        ("select set_config('app.name', 'set', false) from t", "SELECT 1"),
        ("show app.name", "set"),
        (failing, "22012"),
        ("select '<' || lastval() || '>'", "<2>"),
    ];
    world.expect(0, A, &statements);
    let messages_of_reads = |world: &mut World| {
        cost_of(world, 0, vec![pipeline("select n from t where id = $1", 0..20, false)]).messages
    };
    assert!(requests(&mut world, "select '<' || act() || '>'", "<5>").len() > 1);
    assert!(messages_of_reads(&mut world) >= 40.0);

    finalize(&mut world).unwrap();
    world.expect(0, A, &[("select '<' || act() || '>'", "<7>")]);
    assert_eq!(requests(&mut world, "select '<' || act() || '>'", "<9>"), ["execute"]);
    assert!(messages_of_reads(&mut world) < 10.0);
}
