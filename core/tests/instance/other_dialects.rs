//! Tests that clauses which sqlparser accepts but PostgreSQL lacks are rejected, not ignored.

use super::transactional_ddl::run_on_one_and_three;

#[test]
fn query_clauses_are_rejected() {
    run_on_one_and_three(
        "a: select abs(v order by id) from t => 42809
         a: select abs(v) within group (order by id) from t => 42809
         a: select * from rows from (generate_series(1, 2 order by 1)) => 42809
         a: insert into t values (9, 9) for xml auto => 0A000
         a: select percentile_disc(0.1 order by v) within group (order by id) from t => 42601
         a: select grouping(v) filter (where false) from t group by v => 42601
         a: select count(distinct *) from t => 42601
         a: select count(*, v) from t => 42601
         a: select {d '2020-01-01'} => 42601
         a: select {fn abs(1)} => 42601
         a: select * as x from t => 42601
         a: select * from t 'x' => 42601
         a: select * from t x ('a') => 42601
         a: select * from (select 1) x (a text) => 42601
         a: with x (a text) as (select 1) select * from x => 42601
         a: select * from t tablesample bernoulli (1 rows) => 42601
         a: select * from generate_series(1, 2) tablesample system (0) => 42601
         a: select * from t join t u using (t.id) => 42601
         a: select * from t limit 1 fetch first 2 rows only => 42601
         a: update t with (nolock) set v = 1 => 42601
         a: update t on cluster c set v = 1 => 42601
         a: delete from t on cluster c => 42601
         a: insert into t by name select 9 as v, 8 as id => 0A000
         a: select * from t join t u using (id) as j => 0A000
         a: delete from t tablesample system (0) => 42601",
    );
}

#[test]
fn ddl_clauses_are_rejected() {
    run_on_one_and_three(
        "a: create transient table z (a int) => 42601
         a: create global table z (a int) => 42601
         a: create table z clone t => 42601
         a: create index async i on t (v) => 42601
         a: create index on t (v) using hash => 42601
         a: create index on t (v) lock = none => 42601
         a: create table z (a int) without rowid => 42601
         a: create table z (a int) strict => 42601
         a: create table z (a int) order by a => 42601
         a: create table z (a int) partitioned by (b int) => 42601
         a: create table z (a int) stored as parquet => 42601
         a: create table z (a int) distkey (a) => 42601
         a: create table z (a int auto_increment) => 42601
         a: create table z (a int identity) => 42601
         a: create table z (a int, unique k (a)) => 42601
         a: create table z (a int, unique (a) using hash) => 42601
         a: create table z (a int, unique (a int4_ops)) => 42601
         a: create table z (a int, foreign key k (a) references t) => 42601
         a: alter table t add unique k (v) => 42601
         a: alter table t on cluster c add c int => 42601
         a: alter table t rename to other.z => 42601
         a: alter table t add unique (v) not valid => 0A000
         a: drop table t purge => 42601",
    );
}
