//! Tests of delegated calls that continue on a second replica set.

use basalt_base::TierBuckets;
use basalt_types::bucket::bucket_of;
use basalt_types::{Datum, SqlType};

use super::batches::pipeline;
use super::world::cluster_of;
use super::*;

const A: ConnId = ConnId(1);

const SCHEMA: &str = "
    create table wallet (id int primary key, balance int default 0) distributed by (id);
    create table target (id int primary key, other int) distributed by (id);
    insert into wallet select generate_series(0, 99);
    insert into target select g, g from generate_series(0, 99) g;
    create function pay(payer int) returns text language plpgsql as $$
      declare result int;
      begin
        update wallet set balance = balance - 1 where id = payer returning balance into result;
        update wallet set balance = balance + 1
          where id = (select other from target where id = payer);
        raise notice 'paid';
        return '<' || result || '>';
      end $$";

/// Two replica sets of three. The payer's is not that of the client and the payee.
struct Payment {
    world: World,
    client: usize,
    payer: u32,
    payee: u32,
    group: GroupId,
}

impl Payment {
    fn new() -> Payment {
        let mut world = cluster_of(2, 3, |_| {});
        world.expect(0, A, &[(SCHEMA, "CREATE FUNCTION")]);
        let (own, group) = (world.state(0, |state| state.replicas.own_group()), GroupId(2));
        let id_of = |group| {
            let owner = |id: u32| {
                let key = [(SqlType::Int4, &Datum::Int4(id.cast_signed()))];
                let bucket = bucket_of(&key, TierBuckets::of_default_tier(120)).unwrap();
                world.state(0, |state| state.replicas.bucket_map.owner(bucket))
            };
            (0..100).find(|id| owner(*id) == group).unwrap()
        };
        let (payer, payee) = (id_of(group), id_of(own));
        for id in 0..40 {
            world.exchange(0, A, pipeline("select pay($1)", [id], false));
        }
        let aim = format!("update target set other = {payee} where id = {payer}");
        world.expect(0, A, &[(&aim, "UPDATE 1")]);
        Payment { world, client: 0, payer, payee, group }
    }

    fn send(&mut self) {
        self.world.send(self.client, A, pipeline("select pay($1)", [self.payer], false));
    }

    /// Asserts that the client has got the result of payment number `count`, and that exactly so
    /// many have committed.
    fn assert_paid(&mut self, count: u32) {
        let Payment { world, client, payer, payee, .. } = self;
        let (response, _) = world.response(*client, A).unwrap();
        assert!(response.contains(&format!("<-{count}>")), "{response}");
        assert_eq!(response.matches("Mpaid").count(), 1, "{response}");
        let balance = |id| format!("select '<' || balance || '>' from wallet where id = {id}");
        world.expect(*client, A, &[(&balance(*payer), &format!("<-{count}>"))]);
        world.expect(*client, A, &[(&balance(*payee), &format!("<{count}>"))]);
    }
}

#[test]
fn a_call_that_needs_a_second_replica_set_continues_at_its_leader() {
    let mut payment = Payment::new();
    payment.world.nodes[payment.client].drops_outgoing = |body| {
        let Body::Request(request) = body else { return false };
        let is_own_statement = request.kind.forwarded().is_some_and(|sent| !sent.has_user_code());
        assert!(!is_own_statement, "the session runs the function itself");
        false
    };
    for _ in 0..20 {
        payment.send();
        payment.world.run(Duration::from_millis(100));
    }
    payment.world.nodes[payment.client].drops_outgoing = |_| false;
    payment.assert_paid(20);
}

#[test]
fn a_call_on_two_replica_sets_commits_once_if_its_leader_fails_at_any_time() {
    let mut payment = Payment::new();
    for count in 1..=14 {
        let leader = payment.world.leaders(payment.group)[0];
        payment.send();
        // Each round lets the call get one message further. The last ones let it end.
        payment.world.run(Duration::from_millis(count.into()));
        payment.world.kill(leader);
        payment.world.run(Duration::from_secs(10));
        payment.world.start(leader);
        payment.world.run(Duration::from_secs(3));
        payment.assert_paid(count);
    }
    payment.world.check_stores();
}
