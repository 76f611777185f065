//! Tests that the definitions of dropped types are freed, and that those in use are not.

use basalt_types::interned;

use super::*;

const ANN: ConnId = ConnId(7);
const BOB: ConnId = ConnId(8);

/// Creates, uses and drops enough tables and enums for earlier dropped types to be freed. No two of
/// them have the same definition.
const CHURN: &str = "create procedure churn() language plpgsql as $$ begin
    for n in 1..150 loop
        execute format('create type e%s as enum (''v%1$s'')', n);
        execute format('create view t%s as select ''v%1$s''::e%1$s as c%1$s', n);
        execute format('select to_json(t), row(t.*, 1), array_agg(t) over () from t%s t', n);
        execute format('drop type e%s cascade', n);
    end loop; end $$";

fn expect(world: &mut World, conn: ConnId, steps: &[(&str, &str)]) {
    for (sql, expected) in steps {
        assert!(world.returns(0, conn, sql, expected), "{sql}: {:?}", world.response(0, conn));
    }
}

fn world() -> World {
    let mut world = three_instances();
    world.connect(0, ANN);
    world.connect(0, BOB);
    expect(&mut world, BOB, &[(CHURN, "CREATE PROCEDURE")]);
    world
}

fn churn(world: &mut World) {
    expect(world, BOB, &[("call churn()", "CALL"), ("call churn()", "CALL")]);
}

#[test]
fn number_of_definitions_is_bounded() {
    let mut world = world();
    churn(&mut world);
    let before = interned::count();
    churn(&mut world);
    churn(&mut world);
    let after = interned::count();
    assert!(after <= before + 100, "{before} definitions became {after}");
}

#[test]
fn types_in_use_survive_the_freeing_of_others() {
    let mut world = world();
    let read = "select 'is ' || t::text from t where (p).m = 'ok'";
    let setup = [
        ("create type mood as enum ('ok')", "CREATE TYPE"),
        ("create type pair as (m mood, n int)", "CREATE TYPE"),
        ("create table t (p pair)", "CREATE TABLE"),
        ("prepare put(pair) as insert into t values ($1)", "PREPARE"),
        ("alter type mood add value 'sad'", "ALTER TYPE"),
        ("execute put('(ok,1)')", "INSERT 0 1"),
        ("create index on t (((p).m))", "CREATE INDEX"),
        (read, "is (\"(ok,1)\")"),
    ];
    expect(&mut world, ANN, &setup);
    churn(&mut world);
    let steps = [
        (read, "is (\"(ok,1)\")"),
        ("delete from t", "DELETE 1"),
        ("execute put('(ok,2)')", "INSERT 0 1"),
        (read, "is (\"(ok,2)\")"),
    ];
    expect(&mut world, ANN, &steps);
}

#[test]
fn value_of_a_variable_outlives_its_table() {
    let mut world = world();
    let block = "do $$ declare r record; begin
        execute 'select v from v' into r;
        r := r.v;
        drop view v; commit;
        call churn(); commit; call churn(); commit; call churn();
        raise exception 'found % in %', r.b, r;
        end $$";
    expect(
        &mut world,
        ANN,
        &[
            ("create view v as select 1 as a, 'x'::text as b", "CREATE VIEW"),
            (block, "found x in (1,x)"),
        ],
    );
}

#[test]
fn prepared_statement_with_a_dropped_type_fails() {
    let mut world = world();
    let setup = [
        ("create type pair as (a int, b int)", "CREATE TYPE"),
        ("prepare show_pair(pair) as select 'is ' || $1::text", "PREPARE"),
        ("execute show_pair('(1,2)')", "is (1,2)"),
        ("drop type pair", "DROP TYPE"),
    ];
    expect(&mut world, ANN, &setup);
    churn(&mut world);
    expect(&mut world, ANN, &[("execute show_pair('(1,2)')", "does not exist")]);
}
