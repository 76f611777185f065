//! Tests of `LISTEN` and `NOTIFY` between clients on the same and on different instances.

use super::transactional_ddl::run_on_one_and_three;
use super::transactions::run_local_and_forwarded;

#[test]
fn notifications_are_delivered_on_commit() {
    run_local_and_forwarded(
        "b: listen jobs => LISTEN
         b: listen other => LISTEN
         b: unlisten other => UNLISTEN
         b: select pg_listening_channels() => jobs
         c: begin => BEGIN
         c: listen jobs => LISTEN
         c: rollback => ROLLBACK
         c: select count(*) from pg_listening_channels() => 0
         a: begin => BEGIN
         a: notify jobs, 'first' => NOTIFY
         a: notify jobs, 'first' => NOTIFY
         a: savepoint s => SAVEPOINT
         a: notify jobs, 'never' => NOTIFY
         a: rollback to s => ROLLBACK
         a: select pg_notify('jobs', 'second') => SELECT 1
         b: select 'nothing yet' => SELECT 1
         b => nothing yet
         a: commit => COMMIT
         b => second
         b: begin => BEGIN
         a: notify jobs => NOTIFY
         b: select 'not within' => within
         b: commit => jobs
         b: begin => BEGIN
         b: commit => COMMIT
         a: select pg_notify('jobs', 'failed'), 1 / (random() * 0)::int => division by zero
         a: listen mine => LISTEN
         a: select pg_notify('', 'x') => channel name cannot be empty
         b: unlisten * => UNLISTEN
         a: notify jobs, 'unheard' => NOTIFY
         b: select 'still nothing' => SELECT 1",
    );
}

#[test]
fn forwarded_statement_sees_the_listening_channels() {
    run_on_one_and_three(
        "a: listen jobs; listen mail => LISTEN
         a: select pg_listening_channels() from t where id = 1 => SELECT 2
         a: select pg_listening_channels() from t where id = 2 => SELECT 2
         a: select string_agg(c, '+' order by c) from t, pg_listening_channels() c \
            where id = 3 => jobs+mail",
    );
}
