//! Tests of the advisory lock table and the locks that an instance holds.

mod held_locks {
    use basalt_runtime::Mono;
    use basalt_types::lock_tag::AdvisoryLock;

    use basalt_core::internals::Registration;
    use basalt_core::internals::advisory::state::held_locks::{AdvisoryClaims, LockScope};

    #[test]
    fn acknowledgment_extends_lease_only_under_current_registration() {
        let at = |seconds: u64| Mono(seconds * 1_000_000_000);
        let of = |term, number| Registration { term, number };
        let mut claims = AdvisoryClaims::default();
        assert!(claims.record_ack(of(3, 1), at(1)));
        assert_eq!(claims.lease_start(), at(1));
        // Once the next leader has collected claims, it may regrant whatever the old leader grants
        // afterward.
        claims.advance_registration(of(4, 0));
        assert!(!claims.record_ack(of(3, 1), at(2)));
        assert_eq!(claims.lease_start(), at(1));
        assert!(claims.record_ack(of(4, 1), at(3)));
        assert_eq!(claims.lease_start(), at(3));
        // A new registration does not extend the lease on locks that were already held.
        let key =
            basalt_types::lock_tag::AdvisoryKey::from_bigint(basalt_base::DatabaseId::DEFAULT, 1);
        let lock = AdvisoryLock { key, is_shared: false };
        let claim = claims.request(1, lock, at(3)).unwrap();
        claims.resolve(claim, Some(LockScope::Session));
        assert!(claims.record_ack(of(4, 2), at(5)));
        assert_eq!(claims.lease_start(), at(3));
        assert_eq!((claims.end_session(1), claims.lock_count()), (vec![claim.number], 0));
    }

    #[test]
    fn end_of_a_transaction_visits_only_its_own_locks() {
        let mut claims = AdvisoryClaims::default();
        let acquire = |claims: &mut AdvisoryClaims, object, scope| {
            let database = basalt_base::DatabaseId::DEFAULT;
            let key = basalt_types::lock_tag::AdvisoryKey::from_bigint(database, object);
            let lock = AdvisoryLock { key, is_shared: false };
            if !claims.reacquire(1, lock, scope) {
                let claim = claims.request(1, lock, Mono(0)).unwrap();
                claims.resolve(claim, Some(scope));
            }
        };
        for object in 0..100 {
            acquire(&mut claims, object, LockScope::Session);
        }
        acquire(&mut claims, 5, LockScope::Transaction);
        acquire(&mut claims, 100, LockScope::Transaction);
        let mark = claims.mark();
        acquire(&mut claims, 101, LockScope::Transaction);
        assert_eq!(claims.transaction_lock_count(1), 3);
        assert_eq!(claims.rollback_to_mark(1, mark).len(), 1);
        assert_eq!(claims.release_all(1).len(), 99);
        assert_eq!(claims.rollback_to_mark(1, 0).len(), 2);
        assert!(claims.is_empty() && claims.transaction_lock_count(1) == 0);
    }
}

mod lock_table {
    use std::time::Duration;

    use basalt_base::InstanceId;
    use basalt_runtime::{Completion, Mono, Spawner};
    use basalt_types::lock_tag::{AdvisoryKey, AdvisoryLock};

    use basalt_core::internals::advisory::state::lock_table::{AcquireResult, AdvisoryTable};
    use basalt_core::internals::{Claim, ClaimReport, Incarnation};

    const LEASE: Duration = Duration::from_secs(3);

    fn claim(number: u64, pid: i32, object: i64, is_shared: bool) -> Claim {
        let lock = AdvisoryLock {
            key: AdvisoryKey::from_bigint(basalt_base::DatabaseId::DEFAULT, object),
            is_shared,
        };
        Claim { number, pid, lock }
    }

    /// A lock table with one registered instance.
    struct Table {
        table: AdvisoryTable,
        spawner: Spawner,
        now: Mono,
        waiting: Vec<Completion<()>>,
    }

    const INCARNATION: Incarnation = Incarnation { instance: InstanceId(9), number: 1 };

    impl Table {
        fn new() -> Table {
            let (mut table, now) = (AdvisoryTable::default(), Mono(0));
            table.register(INCARNATION, now);
            Table { table, spawner: Spawner::default(), now, waiting: Vec::new() }
        }

        fn take(&mut self, claim: Claim) -> &'static str {
            match self.table.acquire(&self.spawner, INCARNATION, claim, true, self.now, 0) {
                None => "unknown",
                Some(AcquireResult::Granted) => "granted",
                Some(AcquireResult::Refused) => "refused",
                Some(AcquireResult::Queued(completion)) => {
                    self.waiting.push(completion);
                    "later"
                }
            }
        }

        fn renew(&mut self, number: u64, held: &[Claim], pending: &[u64]) {
            let (held, pending) = (held.to_vec(), pending.to_vec());
            let lost = self
                .table
                .renew(ClaimReport { incarnation: INCARNATION, number, held, pending }, self.now);
            assert_eq!(lost, []);
        }

        /// Formats the holders as `pid` and then the waiters as `<pid`.
        fn shown(&self) -> String {
            let shown = self.table.list_claims().into_iter();
            let shown = shown.map(|claim| match claim.waits_since {
                None => claim.pid.to_string(),
                Some(_) => format!("<{}", claim.pid),
            });
            shown.collect::<Vec<_>>().join(" ")
        }
    }

    #[test]
    fn locks_are_granted_in_order_except_upgrades() {
        let mut table = Table::new();
        assert_eq!(table.take(claim(1, 10, 1, true)), "granted");
        assert_eq!(table.take(claim(2, 20, 1, true)), "granted");
        assert_eq!(table.take(claim(3, 30, 1, false)), "later");
        assert_eq!(table.take(claim(4, 40, 1, true)), "later", "queued after 30");
        assert_eq!(table.take(claim(5, 20, 1, false)), "later", "ahead of 30, which 20 blocks");
        assert_eq!(table.shown(), "10 20 <20 <30 <40");
        table.table.release(INCARNATION, 6, &[1]);
        assert_eq!(table.shown(), "20 20 <30 <40");
        table.table.release(INCARNATION, 7, &[2, 5]);
        assert_eq!(table.shown(), "30 <40");
        table.table.release(INCARNATION, 8, &[3]);
        assert_eq!(table.shown(), "40");
    }

    #[test]
    fn delayed_and_duplicate_messages_are_harmless() {
        let mut table = Table::new();
        let (first, second) = (claim(1, 10, 1, false), claim(3, 20, 1, false));
        assert_eq!(table.take(first), "granted");
        assert_eq!(table.take(first), "granted", "duplicate request");
        assert_eq!(table.take(second), "later");
        assert_eq!(table.take(second), "later");
        assert_eq!(table.shown(), "10 <20");
        table.table.release(INCARNATION, 5, &[1]);
        // A delayed renewal, sent before the release.
        table.renew(4, &[first], &[3]);
        assert_eq!(table.shown(), "20");
        table.table.release(INCARNATION, 5, &[8]);
        assert_eq!(table.take(claim(8, 40, 1, false)), "unknown", "already released");
        // A report releases the earlier claims that it omits, but not later ones.
        assert_eq!(table.take(claim(7, 30, 1, false)), "later");
        table.renew(6, &[], &[]);
        assert_eq!(table.shown(), "30");
        let next_incarnation = Incarnation { number: 2, ..INCARNATION };
        table.table.register(next_incarnation, table.now);
        assert_eq!((table.shown().as_str(), table.take(first)), ("", "unknown"));
        table.renew(9, &[first], &[]);
        assert_eq!(table.shown(), "", "report of a superseded incarnation");
    }

    #[test]
    fn locks_expire_with_the_lease() {
        let mut table = Table::new();
        table.take(claim(1, 10, 1, false));
        table.now = Mono(0) + Duration::from_secs(1);
        table.renew(2, &[claim(1, 10, 1, false)], &[]);
        let almost = Mono(0) + Duration::from_millis(3_999);
        table.table.expire(almost, LEASE);
        assert_eq!(table.shown(), "10");
        table.table.expire(almost + Duration::from_millis(1), LEASE);
        assert_eq!(table.shown(), "");
    }
}
