//! Tests of objects that share a name, and of stored definitions that must keep their meaning.

use basalt_catalog::ddl::{Namespace, SchemaOp};

use super::golden::Session;
use super::transactional_ddl::run_on_one_and_three;

#[test]
fn schema_of_an_earlier_release_cannot_replace_the_objects_of_an_extension() {
    use basalt_types::SqlType;
    use basalt_types::extension::Extension;

    let mut session = Session::new();
    let mut oids = vec![Extension::Citext.first_oid(), SqlType::Citext.info().oid];
    oids.dedup();
    session.expect("create extension citext; create table t (a citext, b citext)", "CREATE TABLE");
    session.expect("insert into t values ('a', 'A')", "INSERT 0 1");
    session.expect("create view v as select a = b as same, 'x'::citext as x from t", "CREATE VIEW");
    let never = "create function never(citext, citext) returns bool language sql as 'select false'";
    session.expect(never, "CREATE FUNCTION");
    for oid in &oids {
        // No statement can create such a schema anymore.
        let id = basalt_base::NamespaceId(1_000_000 + oid);
        let schema = Namespace { id, name: format!("${oid}"), owner: basalt_catalog::roles::ADMIN };
        let instance = session.world.nodes[0].instance.as_ref().unwrap().state().clone();
        std::sync::Arc::make_mut(
            &mut instance.borrow_mut().replicas.ring.as_mut().unwrap().state.catalog,
        )
        .apply(&SchemaOp::PutNamespace(schema));
        let operands = "function = never, leftarg = citext, rightarg = citext";
        session.expect(&format!(r#"create operator "${oid}".= ({operands})"#), "ERROR 0A000");
        session.expect(&format!(r#"create type "${oid}".citext as enum ('y')"#), "CREATE TYPE");
    }
    session.expect("select * from v", "\nt | x\n");
    session.expect(&format!(r#"alter schema "${}" rename to s"#, oids[0]), "ALTER SCHEMA");
    session.expect("select enum_range(null::s.citext)", "\n{y}\n");
}

#[test]
fn temporary_schema_is_searched_where_the_path_lists_it() {
    run_on_one_and_three(
        "a: set search_path = public, pg_temp, public; create role u => CREATE ROLE
         a: select current_schemas(false) => {public}
         a: create function total() returns text security definer set search_path from current \
            language sql as $$select 'total=' || sum(v) from t$$ => CREATE FUNCTION
         a: create temp table t as select 1 v => SELECT 1
         a: select 'total=' || sum(v) from t => total=60
         a: select 'total=' || sum(v) from pg_temp.t => total=1
         a: reset search_path; select total() => total=60
         a: set role u; set search_path = public, pg_temp => SET
         a: do 'begin create temp table own (); perform from own; end' => DO
         b: set search_path = pg_temp, public => SET
         b: create table z () => CREATE TABLE
         b: select 'kind=' || relpersistence::text from pg_class where relname = 'z' => kind=t",
    );
}

#[test]
fn function_in_the_temporary_schema_is_called_only_by_its_qualified_name() {
    run_on_one_and_three(
        "a: create temp table own () => CREATE TABLE
         a: do $$ begin execute format('create function %s.f() returns int return 1', \
            pg_my_temp_schema()::regnamespace); end $$ => DO
         a: select f() => 42883
         a: set search_path = pg_temp, public => SET
         a: select f() => 42883
         a: select pg_temp.f() + 41 => 42",
    );
}

#[test]
fn refresh_cannot_leave_state_in_the_session() {
    run_on_one_and_three(
        "a: create table job as select 'create temp view t as select 1' command => SELECT 1
         a: create function run(text) returns int language plpgsql \
            as 'begin execute $1; return 1; end' => CREATE FUNCTION
         a: create materialized view m as select run(command) from job with no data => CREATE
         a: refresh materialized view m => 42501
         a: create temp table own () => CREATE TABLE
         a: refresh materialized view m => 42501
         a: update job set command = \
            format('create table %s.t ()', pg_my_temp_schema()::regnamespace) => UPDATE 1
         a: refresh materialized view m => 42501
         a: update job set command = 'listen x' => UPDATE 1
         a: refresh materialized view m => 42501",
    );
}

#[test]
fn tables_of_one_name_are_told_apart() {
    run_on_one_and_three(
        r#"a: create schema s; create table s.t as select 1 id, 77 v => SELECT 1
         a: create view w as select s.t.*, public.t.v u from t join s.t using (id) => CREATE VIEW
         a: select w from w => (1,77,10)
         a: alter table s.t rename v to x; select w from w => (1,77,10)
         a: select to_json(s.t.*) from t, s.t => "x":77
         a: select row(s.t.*) from t, s.t => (1,77)
         a: select t.* from t, s.t => 42P09
         a: select t from t, s.t => 42P09
         a: select (select t.id) from t, s.t => 42P09
         a: delete from t using s.t where t.id = t.id => 42P09"#,
    );
}

#[test]
fn schema_selects_among_types_and_functions_of_one_name() {
    run_on_one_and_three(
        "a: create schema s; create domain s.money numeric check (value > 0) => CREATE DOMAIN
         a: select 1.2345::s.money => 1.2345
         a: select (-1)::s.money => 23514
         a: select 1::s.int4 => 42704
         a: create function s.count(int) returns text return 'inner' => CREATE FUNCTION
         a: create view w as select s.count(1); table w => inner
         a: create type s.t as enum ('x'); set search_path = public, s => SET
         a: select pg_get_viewdef('w') => s.count(1)
         a: select '(4,5)'::t::text || 's.t'::regtype || 't'::regtype => (4,5)s.tt
         a: alter table t set schema s => 42710
         a: create table s.n (id serial); alter table s.n rename to t => 42710
         a: create table s.n (id serial); alter sequence n_id_seq set schema public => 0A000
         a: create function s.f() returns text return 'later' => CREATE FUNCTION
         a: create function f() returns text return 'first'; drop function f; select f() => later",
    );
}

#[test]
fn added_column_cannot_capture_a_stored_name() {
    run_on_one_and_three(
        "a: create function del(k int) returns void begin atomic delete from t where id = k; end \
            => CREATE FUNCTION
         a: alter table t add k int => ALTER TABLE
         a: select del(1); select 'total=' || sum(v) from t => total=50
         a: create view w as select v + 0 z, json_agg(r) j from t r group by z => CREATE VIEW
         a: alter table t add z int, add r int => ALTER TABLE
         a: select 'rows=' || count(*) from w where j -> 0 ->> 'v' = z::text => rows=2
         a: create schema s; create table s.t as select 2 other => SELECT 1
         a: create policy p on t using (exists (select from s.t where other = id)) => CREATE POLICY
         a: alter table s.t add id int default 9 => ALTER TABLE
         a: select qual from pg_policies => t_1.other = t.id",
    );
}

#[test]
fn inlined_function_can_be_changed_except_in_a_domain() {
    let replace = "a: create or replace function f(int) returns bool immutable return $1 >";
    run_on_one_and_three(&format!(
        "{replace} 0 => CREATE FUNCTION
         a: alter table t add constraint c check (f(v)) => ALTER TABLE
         {replace} 0 => CREATE FUNCTION
         {replace} 1 => CREATE FUNCTION
         a: insert into t values (9, 1) => 23514
         a: alter table t drop constraint c; create index i on t (f(v)) => CREATE INDEX
         {replace} 2 => CREATE FUNCTION
         a: drop index i; create domain d int check (f(value)) => CREATE DOMAIN
         {replace} 1 => 0A000
         a: drop domain d => DROP DOMAIN
         {replace} 1 => CREATE FUNCTION"
    ));
}

#[test]
fn stored_object_names_are_bound_early_unless_cast_to_text() {
    run_on_one_and_three(
        "a: create schema s; create sequence q; create sequence s.q start 50 => CREATE SEQUENCE
         a: create type e as enum (); create type s.e as enum () => CREATE TYPE
         a: create table d (a int default nextval($$q$$), b int default nextval('q'::text), \
            c regtype default 'e') => CREATE TABLE
         a: create view w as select 'e[]'::regtype a, '{q}'::regclass[] b, regclass 'q' c => CREATE
         a: set search_path = s => SET
         a: insert into public.d default values returning d => (1,50,public.e)
         a: select w from public.w => (public.e[],{public.q},public.q)",
    );
}

#[test]
fn policy_can_contain_a_table_query() {
    run_on_one_and_three(
        "a: create table acl as select 2 id; create role u; grant select on t, acl to u => GRANT
         a: create policy p on t using (id in (table acl)) => CREATE POLICY
         a: alter table t enable row level security; alter table acl add note text => ALTER TABLE
         a: set role u; select 'total=' || sum(v) from t => total=20",
    );
}

#[test]
fn replaced_view_cannot_capture_a_stored_name() {
    run_on_one_and_three(
        "a: create view w as select id from t => CREATE VIEW
         a: create function f(k int) returns int8 return (select count(*) from w where id = k) \
            => CREATE FUNCTION
         a: create or replace view w as select id, id k from t => CREATE VIEW
         a: select 'rows=' || f(1) => rows=1",
    );
}

#[test]
fn current_schema_needs_no_parentheses() {
    run_on_one_and_three(
        "a: create table d (s text default current_schema, r text default current_role) => CREATE
         a: insert into d default values returning s || (r = current_user) => publictrue
         a: select q.current_schema + 1 from (select 41 as current_schema) q => 42",
    );
}

#[test]
fn stored_expression_does_not_end_in_a_comment() {
    run_on_one_and_three(
        r"a: create function g() returns trigger language plpgsql as 'begin end' => CREATE FUNCTION
          a: create procedure p(q text) language plpgsql as 'begin execute q; end' => CREATE
          a: call p(E'create function f(a int = 1 -- x\n, b int = 2) returns int return a') => CALL
          a: select pg_get_function_arguments('f'::regproc) => DEFAULT 1, b integer
          a: call p(E'create trigger x after insert on t when (true --\n) execute function g()') => CALL
          a: select 'at=' || strpos(pg_get_triggerdef(oid), '--') from pg_trigger => at=0",
    );
}

#[test]
fn printed_definitions_keep_their_tokens() {
    run_on_one_and_three(
        r#"a: create table u as select 41 a, 52 ab; create domain e text => CREATE DOMAIN
           a: create view w1 as select "a"b from"u"x; table w1 => 41
           a: create view w2 as select*from basalt/* a.b */.public.u; table w2 => 52
           a: create view w3 as select "e"'1\t2' a; table w3 => t2
           a: select pg_get_viewdef('w3') => ('1\t2'::text)::e
           a: create view w4 as select $1$a$1$ => 42601
           a: create view w4 as select 0x1g => 42601
           a: create view w4 as select "$1".a from u "$1" => 42939
           a: select u&"a" from (select 1 u, 2 a) q => 0A000
           a: create function f() returns int begin atomic select 7 as case; end; select f() => 7
           a: create table s (a int[], "N" int, check (a[1:"N"] <> a)) => CREATE TABLE
           a: select pg_get_constraintdef(oid) from pg_constraint where contype = 'c' => [1: "N"]
           a: set "a=b.c" = 1 => 42602"#,
    );
}

#[test]
fn stored_literal_ends_where_postgresql_ends_it() {
    run_on_one_and_three(
        r"a: create view w as select x'\1' a => 42601
          a: create view w as select abs(1 order by (select E'a' '\')) a => 42601
          a: create view w as select x'a' a, E'a' || '\' b; select a from w => 1010",
    );
}

#[test]
fn printed_definitions_quote_case_and_end_only_as_names() {
    run_on_one_and_three(
        r#"a: create view n as select 73 from (select 1) q(case) window end as () => CREATE VIEW
           a: select pg_get_viewdef('n') => WINDOW "end"
           a: table n => 73
           a: create view w as select case when true then q.as end from (select 41 as as) q => CREATE
           a: table w => 41"#,
    );
}

#[test]
fn undefined_function_is_reported_with_its_schema() {
    run_on_one_and_three("a: select public.lower('A') => function public.lower(unknown) does not");
}

#[test]
fn locking_clause_applies_to_the_named_table() {
    run_on_one_and_three(
        "a: select * from t for update of missing => 42P01
         a: create table r as select 2 id; create role u => CREATE ROLE
         a: grant select on t, r to u; grant update on t to u; set role u => SET
         a: select v from t join r using (id) for no key update of t => 20
         a: select v from t join r using (id) for no key update of t, r => 42501",
    );
}

#[test]
fn routine_does_not_become_the_role_that_takes_the_old_name_of_its_user() {
    for select in ["set role r", "set session authorization r"] {
        run_on_one_and_three(&format!(
            "a: create role r; create role boss superuser; create table one (id int) => CREATE TABLE
             a: insert into one values (1); grant select on one to r => GRANT
             a: create function who() returns text language sql set work_mem = '8MB' as $$ select 'as ' || current_user || '.' from one $$ => CREATE FUNCTION
             a: {select}; select who() => as r.
             b: alter role r rename to s => ALTER ROLE
             a: select who() => as s.
             b: alter role boss rename to r => ALTER ROLE
             a: select who() => as s.
             a: begin; select who(); rollback; select who() => as s.
             a: select 'super ' || current_setting('is_superuser') from one => super off"
        ));
    }
}

#[test]
fn session_follows_a_rename_of_its_roles() {
    run_on_one_and_three(
        "a: create role u; create role r role u; create schema s2 authorization r => CREATE SCHEMA
         a: set session authorization u; set role r => SET
         a: prepare who as select session_user || '/' || current_user; execute who => u/r
         b: alter role u rename to u2; alter role r rename to s2; create role r => CREATE ROLE
         a: execute who => u2/s2
         a: select 'schema=' || current_schema => schema=s2
         a: set work_mem = '8MB'; execute who => u2/s2
         a: reset role; execute who => u2/u2",
    );
}
