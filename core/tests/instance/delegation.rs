//! Tests of statements with user code that are sent to the leader of their database.

use super::commit_cost::requests;
use super::distributed::replica_sets;
use super::transaction_budgets::cost_of;
use super::*;

const A: ConnId = ConnId(1);

const SCHEMA: &str = "
    create table item (id serial primary key, kind text);
    create table log (id int);
    create function audit() returns trigger language plpgsql as $$
      begin
        insert into log values (new.id);
        case new.kind
          when 'notice' then raise notice 'item %', new.id;
          when 'error' then raise exception 'no item';
          when 'unknown' then raise exception 'my own' using errcode = '08007';
          when 'default' then
            set local app.who to default;
            raise notice '%.', current_setting('app.who');
          when 'notify' then perform pg_notify('items', 'new');
          when 'setting' then perform set_config('app.last', 'set', false);
          when 'local' then set local app.once = 'set';
          when 'slow' then raise notice 'starting'; loop end loop;
          when 'lock' then perform pg_advisory_lock(7);
          else null;
        end case;
        return new;
      end $$;
    create trigger audit after insert on item for each row execute function audit();
    create function ids(n int) returns setof text language plpgsql as
      'begin return query select repeat(''x'', 1000) from item, generate_series(1, n); end';
    create function twice(n int) returns int language plpgsql as 'begin return 2 * n; end';
    create procedure add(kind text, inout total bigint) language plpgsql as
      'begin insert into item (kind) values (kind); select count(*) into total from log; end'";

/// Returns two replica sets. Node 0 is not the one that has the home of the client's database.
pub(super) fn cluster() -> World {
    let mut world = replica_sets(2);
    world.expect(1, A, &[("alter system set default_placement = home", "ALTER")]);
    for name in (0..20).map(|n| format!("tenant_{n}")) {
        world.expect(1, A, &[(&format!("create database {name}"), "CREATE DATABASE")]);
        let is_remote = world.state(0, |state| {
            let ring = &state.replicas.ring.as_ref().unwrap().state;
            let database = ring.catalog.databases.by_name(&name).unwrap().id;
            let home = ring.tiers["default"].home_of(database).unwrap();
            state
                .replicas
                .bucket_map
                .sole_owner_of(home)
                .is_some_and(|owner| owner != state.replicas.own_group())
        });
        if is_remote {
            world.disconnect(0, A);
            world.connect_to(0, A, &name);
            world.expect(0, A, &[(SCHEMA, "CREATE PROCEDURE")]);
            return world;
        }
    }
    panic!("all homes are on the first replica set");
}

fn insert(kind: &str) -> String {
    format!("insert into item (kind) values ('{kind}') returning '<' || id || '>'")
}

#[test]
fn a_repeated_statement_takes_one_request() {
    let mut world = cluster();
    assert!(requests(&mut world, &insert("plain"), "<1>").len() > 1);
    assert_eq!(requests(&mut world, &insert("plain"), "<2>"), ["execute"]);
    assert!(world.received(0, A, "INSERT 0 1"));
    assert_eq!(requests(&mut world, &insert("notice"), "item 3"), ["execute"]);
    assert_eq!(requests(&mut world, &insert("error"), "no item"), ["execute"]);
    world.expect(0, A, &[("select '<' || max(id) || '>' from log", "<3>")]);
    world.expect(0, A, &[(&insert("plain"), "<5>"), ("select '<' || lastval() || '>'", "<5>")]);
    world.expect(0, A, &[("call add('plain', null)", "5CCALL")]);
    assert_eq!(requests(&mut world, "call add('plain', null)", "6CCALL"), ["execute"]);
    for _ in 0..2 {
        assert_eq!(requests(&mut world, "select twice(21)", "42"), [""; 0]);
    }
}

#[test]
fn a_statement_runs_again_at_its_session_only_if_it_needs_that() {
    for (kind, check, expected) in [
        ("notify", "select 1", "SELECT 1"),
        ("setting", "show app.last", "set"),
        ("local", "select '<' || current_setting('app.once') || '>'", "<>"),
        ("lock", "select 'is ' || pg_advisory_unlock(7)", "is true"),
    ] {
        // A first execution is never delegated, so it uses no sequence value in vain.
        let mut world = cluster();
        world.expect(0, A, &[("listen items", "LISTEN"), (&insert(kind), "<1>")]);
        if !matches!(kind, "setting" | "local") {
            world.expect(0, A, &[(&insert(kind), "<2>")]);
        }
        let mut world = cluster();
        world.expect(0, A, &[("listen items", "LISTEN"), (&insert("plain"), "<1>")]);
        world.expect(0, A, &[(&insert(kind), "INSERT 0 1")]);
        assert_eq!(world.received(0, A, "itemsnew"), kind == "notify");
        // An execution that the leader has sent back has used a sequence value.
        let ids = if matches!(kind, "setting" | "local") { ["<3>", "<4>"] } else { ["<4>", "<5>"] };
        world.expect(
            0,
            A,
            &[(check, expected), (&insert("plain"), ids[0]), (&insert(kind), ids[1])],
        );
        world.expect(0, A, &[("select '<' || count(*) || '>' from log", "<4>")]);
    }
}

#[test]
fn a_large_result_is_computed_at_the_session() {
    let mut world = cluster();
    world.expect(0, A, &[(&insert("plain"), "<1>"), ("select * from ids(2)", "SELECT 2")]);
    assert_eq!(requests(&mut world, "select * from ids(3)", "SELECT 3"), ["execute"]);
    world.expect(0, A, &[("select * from ids(500)", "SELECT 500")]);
}

#[test]
fn a_failed_statement_runs_once_and_keeps_its_sequence_values() {
    let mut world = cluster();
    world.expect(0, A, &[(&insert("plain"), "<1>")]);
    for (kind, error, last) in [("error", "no item", "<2>"), ("unknown", "my own", "<3>")] {
        assert_eq!(requests(&mut world, &insert(kind), error), ["execute"]);
        world.expect(0, A, &[("select '<' || lastval() || '>'", last)]);
    }
}

#[test]
fn a_statement_that_times_out_keeps_its_notices() {
    let mut world = cluster();
    world.expect(0, A, &[(&insert("plain"), "<1>"), ("set statement_timeout = 20", "SET")]);
    world.turn_time = MS;
    world.expect(0, A, &[(&insert("slow"), "57014")]);
    assert!(world.received(0, A, "starting"));
}

#[test]
fn a_setting_is_reset_to_the_default_of_its_session() {
    let mut world = cluster();
    let database = database_of(&world);
    let set_default = format!("alter database {database} set app.who = 'guest'");
    world.expect(0, A, &[(&set_default, "ALTER DATABASE")]);
    world.disconnect(0, A);
    world.connect_to(0, A, &database);
    world.expect(0, A, &[("set app.who = 'ann'", "SET"), (&insert("plain"), "<1>")]);
    world.expect(0, A, &[(&insert("default"), "guest.")]);
}

#[test]
fn other_placements_in_the_database_do_not_prevent_delegation() {
    let mut world = cluster();
    let others = "create table plan (id int primary key) distributed globally;
        create table event (id int primary key) distributed by (id)";
    world.expect(0, A, &[(others, "CREATE TABLE"), (&insert("plain"), "<1>")]);
    assert_eq!(requests(&mut world, &insert("plain"), "<2>"), ["execute"]);
}

#[test]
fn a_row_that_the_client_encoding_lacks_prevents_the_commit() {
    let mut world = cluster();
    let insert = |code| format!("insert into item (kind) values (chr({code})) returning kind");
    world.expect(0, A, &[("set client_encoding = latin1", "SET"), (&insert(65), "INSERT 0 1")]);
    world.expect(0, A, &[(&insert(1046), "22P05"), ("select from item", "SELECT 1")]);
}

#[test]
fn a_routine_sees_the_cursors_and_the_login_user_of_its_session() {
    let mut world = cluster();
    let schema = "create role clerk; grant all on log to clerk;
        create function act(kind int) returns text language plpgsql as $$
          declare held refcursor := 'held';
          begin
            insert into log values (kind);
            if kind = 1 then open held for select 1; end if;
            if kind = 2 then set local session authorization admin; end if;
            return 'as ' || session_user;
          end $$";
    world.expect(
        0,
        A,
        &[
            (schema, "CREATE FUNCTION"),
            ("select act(0)", "as admin"),
            ("declare held cursor with hold for select 1", "DECLARE"),
            ("select act(1)", "42P03"),
            ("close held; set session authorization clerk", "SET"),
            ("select act(2)", "as admin"),
        ],
    );
}

#[test]
fn the_query_of_a_materialized_view_does_not_get_the_privileges_of_its_session() {
    let mut world = cluster();
    let schema = "create role clerk; grant all on log to clerk;
        create function with_clause() returns void language plpgsql set work_mem = '1MB' as
          'begin end';
        create function who() returns text language plpgsql as $$
          begin
            perform from log;
            perform with_clause();
            return 'as ' || current_user;
          end $$;
        create materialized view seen as select who();
        create unique index on seen (who);
        alter materialized view seen owner to clerk";
    world.expect(0, A, &[(schema, "ALTER MATERIALIZED VIEW")]);
    for refresh in ["concurrently seen", "concurrently seen", "seen"] {
        let refresh = format!("refresh materialized view {refresh}");
        world.expect(0, A, &[(&refresh, "REFRESH"), ("table seen", "as clerk")]);
    }
}

/// Returns a [`cluster`] whose client has logged in with a `work_mem` of 7 MB, and has then become
/// the role `clerk`. The function `value_of` is delegated, and evaluates an expression.
fn cluster_with_clerk() -> World {
    let mut world = cluster();
    let database = database_of(&world);
    let schema = format!(
        "create role clerk; grant all on log to clerk; insert into log values (1);
         create function value_of(expression text) returns text language plpgsql as $$
           declare result text;
           begin
             execute 'select ' || expression || ' from log' into result;
             return result;
           exception when others then return sqlerrm;
           end $$;
         alter database {database} set work_mem = '7MB'"
    );
    world.expect(0, A, &[(&schema, "ALTER DATABASE")]);
    world.disconnect(0, A);
    world.connect_to(0, A, &database);
    let call = "select value_of('41 + 1')";
    world.expect(0, A, &[("set session authorization clerk", "SET"), (call, "42"), (call, "42")]);
    assert_eq!(requests(&mut world, call, "42"), ["execute"]);
    world
}

#[test]
fn forwarded_and_delegated_statements_see_the_login_of_their_session() {
    for (expression, expected) in [
        ("'as ' || set_config('session_authorization', 'admin', true)", "as admin"),
        ("'as ' || set_config('session_authorization', null, true)", "as admin"),
        ("set_config('work_mem', null, true)", "7MB"),
    ] {
        let forwarded = format!("select {expression} from log");
        let delegated = format!("select value_of($${expression}$$)");
        cluster_with_clerk().expect(0, A, &[(&forwarded, expected), (&delegated, expected)]);
    }
}

#[test]
fn a_forwarded_statement_knows_that_it_runs_as_the_owner_of_a_routine() {
    let mut world = cluster_with_clerk();
    let call = |expression: &str| format!("select '=' || value_of($${expression}$$)");
    let definer = "reset session authorization; alter function value_of security definer;
        set session authorization clerk";
    // A transaction that has an open cursor delegates nothing.
    world.expect(0, A, &[(definer, "SET"), ("begin; declare c cursor for select 1", "DECLARE")]);
    for (expression, expected) in [
        ("current_user || ' ' || current_setting('is_superuser')", "=admin off"),
        ("set_config('session_replication_role', 'replica', true)", "=replica"),
        ("set_config('role', 'clerk', true)", "within security-definer function"),
    ] {
        world.expect(0, A, &[(&call(expression), expected)]);
    }
}

const TENANTS: &str = "
    create table stock (tenant int, item int, sold int default 0, primary key (tenant, item))
      distributed by (tenant);
    insert into stock select t, i from generate_series(0, 99) t, generate_series(0, 6) i;
    create function sell(i int, t bigint, other int) returns int language plpgsql as $$
      declare result int;
      begin
        update stock set sold = sold + 1 where tenant = t and item = i returning sold into result;
        update stock set sold = sold + 1 where tenant = other and item = i;
        return result;
      end $$;
    create procedure sell_two(i int, t int) language plpgsql as 'begin perform sell(i, t, t); end'";

/// Runs `sql` with the given parameters on node 0, and returns the number of messages that it took.
fn messages(world: &mut World, sql: &str, params: &[u32]) -> f64 {
    let params: Vec<String> = params.iter().map(u32::to_string).collect();
    let params: Vec<Option<&str>> = params.iter().map(|param| Some(param.as_str())).collect();
    let mut request = bytes::BytesMut::new();
    basalt_pgwire::client::extended_query(&mut request, sql, &params);
    // The last notices about the previous transaction must not count.
    world.run(Duration::from_millis(50));
    cost_of(world, 0, vec![request.to_vec()]).messages
}

#[test]
fn a_routine_is_sent_to_the_owner_of_the_argument_that_predicts_its_rows() {
    for placement in ["sharded", "home"] {
        let mut world = replica_sets(3);
        let set = format!("alter system set default_placement = {placement}");
        let plain = "create table plain (id int primary key)";
        world.expect(0, A, &[(&set, "ALTER"), (plain, "CREATE"), (TENANTS, "CREATE PROCEDURE")]);
        for (sql, count) in [("select sell($1, $2, $3)", 3), ("call sell_two($1, $2)", 2)] {
            let mut sell = |n: u32| messages(&mut world, sql, &[n % 7, n, n][..count]);
            let highest = (0..10).map(&mut sell).fold(0.0, f64::max);
            assert!(highest > 4.0, "{sql} is delegated too early");
            (10..30).map(&mut sell).for_each(drop);
            let costs: Vec<f64> = (30..60).map(&mut sell).collect();
            assert!(costs.iter().all(|cost| *cost <= 2.0) && costs.contains(&0.0), "{costs:?}");
        }
        world.expect(0, A, &[("select '<' || sum(sold) || '>' from stock", "<240>")]);
    }
}

#[test]
fn a_routed_function_loses_its_route_only_if_it_often_writes_nothing_there() {
    let mut world = replica_sets(3);
    world.expect(0, A, &[(TENANTS, "CREATE PROCEDURE")]);
    let ids = super::distributed::one_account_per_set(&world, 3);
    let (second, third) = (ids[1], ids[2]);
    let missing = super::distributed::accounts_in(&world, 2).find(|id| *id > 99).unwrap();
    let mut sell = |tenant, other| messages(&mut world, "select sell(0, $1, $2)", &[tenant, other]);
    for tenant in 0..40 {
        sell(tenant, tenant);
    }
    assert!(sell(second, third) > 4.0);
    assert_eq!(sell(second, second), 2.0);
    for _ in 0..9 {
        sell(second, third);
    }
    assert_eq!(sell(second, second), 2.0);
    for _ in 0..9 {
        sell(missing, third);
    }
    // The two statements now share one request, and the commit takes another.
    assert!(sell(second, second) >= 4.0);
    world.expect(0, A, &[("select '<' || sum(sold) || '>' from stock", "<115>")]);
}

const LEVELS: [&str; 2] = ["serializable", "read committed"];
const COUNT: &str = "select '<' || count(*) || '>' from log";

/// Returns a [`cluster`] whose client is in a transaction block at the isolation `level`, and has
/// inserted one item. Further insertions are delegated.
fn cluster_in_block(level: &str) -> World {
    let mut world = cluster();
    let begin = format!("begin isolation level {level}");
    world.expect(0, A, &[(&begin, "BEGIN")]);
    assert!(requests(&mut world, &insert("plain"), "<1>").len() > 1);
    world
}

/// Returns the name of the database of the client of a [`cluster`].
pub(super) fn database_of(world: &World) -> String {
    world.state(0, |state| {
        let databases = &state.replicas.ring.as_ref().unwrap().state.catalog.databases;
        let names = (0..20).map(|n| format!("tenant_{n}"));
        names.take_while(|name| databases.by_name(name).is_some()).last().unwrap()
    })
}

#[test]
fn a_statement_of_a_block_takes_one_request() {
    for level in LEVELS {
        let mut world = cluster_in_block(level);
        assert_eq!(requests(&mut world, &insert("notice"), "item 2"), ["call"]);
        world.expect(0, A, &[("savepoint s", "SAVEPOINT")]);
        assert_eq!(requests(&mut world, &insert("plain"), "<3>"), ["call"]);
        world.expect(0, A, &[(&insert("error"), "no item"), ("rollback to s", "ROLLBACK")]);
        world.expect(0, A, &[(COUNT, "<2>"), ("select '<' || lastval() || '>'", "<4>")]);
        world.expect(0, A, &[("call add('plain', null)", "3CCALL")]);
        assert_eq!(requests(&mut world, "call add('plain', null)", "4CCALL"), ["call"]);
        for _ in 0..2 {
            assert_eq!(requests(&mut world, "select twice(21)", "42"), [""; 0]);
        }
        world.expect(0, A, &[("commit", "COMMIT"), (COUNT, "<4>"), ("begin", "BEGIN")]);
        assert_eq!(requests(&mut world, &insert("plain"), "<7>"), ["call"]);
        world.expect(0, A, &[("rollback", "ROLLBACK"), (COUNT, "<4>"), ("begin", "BEGIN")]);
        world.expect(0, A, &[(&insert("plain"), "<8>"), ("commit", "COMMIT"), (COUNT, "<5>")]);
    }
}

#[test]
fn a_statement_of_a_block_leaves_its_state_to_its_session() {
    for (kind, check, expected) in [
        ("notify", "commit", "itemsnew"),
        ("setting", "show app.last", "set"),
        ("local", "show app.once", "set"),
        ("lock", "select 'is ' || pg_advisory_unlock(7)", "is true"),
    ] {
        let mut world = cluster_in_block("serializable");
        world.expect(0, A, &[("listen items", "LISTEN")]);
        let id = if matches!(kind, "setting" | "local") { "<2>" } else { "<3>" };
        assert_eq!(requests(&mut world, &insert(kind), id)[0], "call");
        world.expect(0, A, &[(check, expected), (COUNT, "<2>")]);
    }
}

#[test]
fn a_delegated_statement_can_make_a_local_setting_permanent() {
    for level in LEVELS {
        let mut world = cluster_in_block(level);
        world.expect(0, A, &[("set local app.last = 'set'", "SET")]);
        assert_eq!(requests(&mut world, &insert("setting"), "<2>"), ["call"]);
        let show = "select '<' || current_setting('app.last') || '>'";
        world.expect(0, A, &[("commit", "COMMIT"), (show, "<set>")]);
    }
}

#[test]
fn a_delegated_statement_leaves_its_deferred_work_to_the_commit() {
    let schema = "
        create table child (item int references item initially deferred);
        create function refuse() returns trigger language plpgsql as
          'begin raise exception ''refused at the commit''; end';
        create constraint trigger late after delete on log initially deferred
          for each row execute function refuse();
        create function act(kind int) returns int language plpgsql as $$
          declare rows refcursor := 'rows';
          begin
            insert into log values (kind);
            if kind = 1 then insert into child values (99); end if;
            if kind = 2 then delete from log; end if;
            if kind = 3 then open rows for select '<' || count(*) || '>' from log; end if;
            return kind;
          end $$";
    for (kind, next, expected) in
        [(1, "commit", "23503"), (2, "commit", "refused at the commit"), (3, "fetch rows", "<2>")]
    {
        let mut world = cluster();
        world.expect(0, A, &[(schema, "CREATE FUNCTION"), ("begin; select act(0)", "SELECT 1")]);
        assert_eq!(requests(&mut world, &format!("select act({kind})"), "SELECT 1")[0], "call");
        world.expect(0, A, &[(next, expected)]);
    }
}

#[test]
fn a_delegated_statement_has_the_modes_and_the_time_of_its_transaction() {
    let schema = "create function modes() returns text language plpgsql as $$ begin
          insert into log values (0);
          return concat_ws('/', current_setting('transaction_isolation'),
            current_setting('app.who'), now() = current_setting('app.began')::timestamptz);
        end $$";
    for level in LEVELS {
        let mut world = cluster();
        let begin = format!(
            "begin isolation level {level}; set local app.who = 'ann';
             select set_config('app.began', now()::text, true)"
        );
        let expected = format!("{level}/ann/t");
        world.expect(
            0,
            A,
            &[(schema, "CREATE"), (&begin, "SELECT"), ("select modes()", &expected)],
        );
        assert_eq!(requests(&mut world, "select modes()", &expected), ["call"]);
        world.expect(0, A, &[("set transaction read only", "SET"), ("select modes()", "25006")]);
    }
}

#[test]
fn a_transaction_depends_on_the_definitions_of_its_delegated_statements() {
    disable_replays();
    const B: ConnId = ConnId(2);
    let schema = "create function indirect(n int) returns int language plpgsql as
        'begin insert into log values (twice(n)); return n; end'";
    let mut world = cluster();
    let database = database_of(&world);
    world.connect_to(1, B, &database);
    world.expect(0, A, &[(schema, "CREATE"), ("begin; select indirect(1); commit", "COMMIT")]);
    world.expect(0, A, &[("begin", "BEGIN")]);
    assert_eq!(requests(&mut world, "select indirect(2)", "SELECT 1"), ["call"]);
    let replace = "create or replace function twice(n int) returns int language plpgsql as
        'begin return n; end'";
    world.expect(1, B, &[(replace, "CREATE FUNCTION")]);
    world.expect(0, A, &[("commit", "40001")]);
}

#[test]
fn a_statement_of_a_block_runs_once_if_its_response_is_lost() {
    for level in LEVELS {
        let mut world = cluster_in_block(level);
        world.nodes[1].drops_outgoing = |body| matches!(body, Body::Response(_));
        world.query(0, A, &insert("plain"));
        world.run(Duration::from_millis(100));
        world.nodes[1].drops_outgoing = |_| false;
        world.run(Duration::from_secs(5));
        assert!(world.received(0, A, "<3>"));
        world.expect(0, A, &[("commit", "COMMIT"), (COUNT, "<2>")]);
    }
}

#[test]
fn a_block_continues_after_a_delegated_statement_times_out() {
    let mut world = cluster_in_block("read committed");
    world.expect(0, A, &[("savepoint s; set statement_timeout = 20", "SET")]);
    world.turn_time = MS;
    world.expect(0, A, &[(&insert("slow"), "57014")]);
    assert!(world.received(0, A, "starting"));
    world.expect(0, A, &[("rollback to s", "ROLLBACK"), (&insert("plain"), "<3>")]);
    world.expect(0, A, &[("commit", "COMMIT"), (COUNT, "<2>")]);
}

#[test]
fn the_function_of_a_tenant_in_a_block_is_sent_to_its_rows() {
    let mut world = replica_sets(3);
    world.expect(0, A, &[(TENANTS, "CREATE PROCEDURE")]);
    let ids = super::distributed::one_account_per_set(&world, 3);
    let mut sell = |tenant, other| {
        world.expect(0, A, &[("begin", "BEGIN")]);
        let count = messages(&mut world, "select sell(0, $1, $2)", &[tenant, other]);
        world.expect(0, A, &[("commit", "COMMIT")]);
        count
    };
    for tenant in 0..40 {
        sell(tenant, tenant);
    }
    assert_eq!(sell(ids[1], ids[1]), 2.0);
    assert!(sell(ids[1], ids[2]) > 4.0);
    world.expect(0, A, &[("select '<' || sum(sold) || '>' from stock", "<84>")]);
}

#[test]
fn a_block_depends_on_the_row_of_another_replica_set_that_has_failed_its_statement() {
    const SELL: &str = "select sell(0, $1, $2)";
    let mut world = replica_sets(3);
    world.expect(0, A, &[(TENANTS, "CREATE PROCEDURE")]);
    let ids = super::distributed::one_account_per_set(&world, 3);
    for tenant in 0..40 {
        world.expect(0, A, &[("begin", "BEGIN")]);
        messages(&mut world, SELL, &[tenant, tenant]);
        world.expect(0, A, &[("commit", "COMMIT")]);
    }
    let set_sold = |tenant, sold| format!("update stock set sold = {sold} where tenant = {tenant}");
    world.expect(1, A, &[(&set_sold(ids[2], i32::MAX), "UPDATE 7")]);

    world.expect(0, A, &[("begin; savepoint s", "SAVEPOINT")]);
    let (tenant, other) = (ids[1].to_string(), ids[2].to_string());
    let params = [Some(tenant.as_str()), Some(other.as_str())];
    let mut request = bytes::BytesMut::new();
    basalt_pgwire::client::extended_query(&mut request, SELL, &params);
    world.send(0, A, request.to_vec());
    world.run(Duration::from_secs(1));
    assert!(world.received(0, A, "22003"));
    world.expect(0, A, &[("rollback to s", "ROLLBACK")]);

    world.expect(1, A, &[(&set_sold(ids[2], 0), "UPDATE 7")]);
    world.expect(0, A, &[(&format!("{}; commit", set_sold(ids[1], 0)), "40001")]);
}

#[test]
fn a_transaction_keeps_the_id_that_a_failed_delegated_statement_has_assigned() {
    let schema = "create function probe(fails bool) returns int language plpgsql as $$ begin
          insert into log values (0);
          if fails then raise exception 'has ID %.', pg_current_xact_id(); end if;
          return 1;
        end $$";
    let mut world = cluster();
    let track = "select basalt_track_transaction_ids(true)";
    world.expect(0, A, &[(schema, "CREATE FUNCTION"), (track, "SELECT 1")]);
    world.expect(0, A, &[("begin; select probe(false); savepoint s", "SAVEPOINT")]);
    assert_eq!(requests(&mut world, "select probe(true)", "has ID")[0], "call");
    let (error, _) = world.response(0, A).unwrap();
    let id = error.split("has ID ").nth(1).unwrap().split('.').next().unwrap();
    let own_id = "rollback to s; select '<' || pg_current_xact_id() || '>'";
    world.expect(0, A, &[(own_id, &format!("<{id}>"))]);
}
