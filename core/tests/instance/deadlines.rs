//! Tests of statements that meet a brief obstacle after a wait that has outlasted the leader wait
//! timeout.

use basalt_core::internals::WaitAllowance;

use super::transactions::{run_script, three_clients};
use super::*;

const LONG_WAIT: Duration = Duration::from_secs(15);

#[test]
fn forwarded_statement_survives_a_crash_of_the_leader_after_a_long_wait() {
    for (holder, waiter, expected) in [
        ("update t set v = 0 where id = 1", "update t set v = 5 where id = 1", "UPDATE 1"),
        ("lock table t", "select 'n' || sum(v) from t", "n60"),
        ("alter sequence q increment 2", "select 'n' || nextval('q')", "n1"),
    ] {
        let (mut world, at) = three_clients(true);
        let script = format!(
            "c: create sequence q => CREATE SEQUENCE
             c: begin; {holder}; select 'held' => held
             a: {waiter} => ..."
        );
        run_script(&mut world, at, &script);
        world.run(LONG_WAIT);
        world.kill(at[2]);
        world.run(LONG_WAIT);
        let response = world.response(at[0], ConnId(1));
        assert!(world.received(at[0], ConnId(1), expected), "{waiter}: {response:?}");
    }
}

#[test]
fn allowance_counts_only_the_time_that_is_spent() {
    let second = |number| Mono(0) + Duration::from_secs(number);
    let mut allowance = WaitAllowance::new(Duration::from_secs(10));
    allowance.spend(Duration::from_secs(4));
    assert_eq!((allowance.deadline(second(100)), allowance.is_spent()), (second(106), false));
    allowance.spend(Duration::from_secs(7));
    assert_eq!((allowance.deadline(second(200)), allowance.is_spent()), (second(200), true));
}
