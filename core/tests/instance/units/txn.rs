//! Tests of write batches, deadlock victims and the votes of a one-round commit.

mod apply_batches {
    use basalt_base::{BucketId, TableId};
    use basalt_plan::RowLock;
    use basalt_types::RowWrite;
    use bytes::Bytes;

    use basalt_core::internals::txn::remote::apply_batches::{LOCKS_MAX, batches};

    #[test]
    fn locks_precede_the_writes_and_share_a_batch_with_the_first_of_them() {
        let (table, bucket, key) = (TableId(9), BucketId(1), Bytes::from_static(b"k"));
        let shapes = |locks: usize, writes: usize| -> Vec<_> {
            let locks = vec![(table, (bucket, key.clone())); locks];
            let writes = vec![RowWrite { table, bucket, key: key.clone(), row: None }; writes];
            batches(locks, RowLock::KeyShare, writes, Vec::new(), 10)
                .map(|batch| (batch.locks.len(), batch.writes.len(), batch.part, batch.is_last))
                .collect()
        };
        assert_eq!(shapes(0, 0), []);
        assert_eq!(shapes(2, 0), [(2, 0, 0, false)]);
        assert_eq!(shapes(LOCKS_MAX, 10), [(LOCKS_MAX, 10, 0, true)]);
        assert_eq!(
            shapes(LOCKS_MAX + 1, 11),
            [(LOCKS_MAX, 0, 0, false), (1, 10, 0, false), (0, 1, 1, true)]
        );
    }
}

mod deadlocks {
    use basalt_base::{InstanceId, TransactionId};

    use basalt_core::internals::txn::locks::deadlocks::{rank, victims};

    #[test]
    fn one_victim_is_chosen_per_cycle() {
        let id = |number: &u64| TransactionId { instance: InstanceId(1), number: *number };
        let victims_of = |waits: &[(u64, &[u64])]| -> Vec<u64> {
            let waits =
                waits.iter().map(|(waiter, other)| (id(waiter), other.iter().map(id).collect()));
            victims(waits.collect()).into_iter().map(|id| id.number).collect()
        };
        assert!(victims_of(&[(1, &[2]), (2, &[3]), (4, &[3, 2])]).is_empty());
        // Transaction 9 waits for a cycle but is not on it.
        let cycle = victims_of(&[(9, &[1]), (1, &[2]), (2, &[3]), (3, &[1])]);
        assert!(matches!(cycle[..], [1..=3]), "{cycle:?}");
        let two = victims_of(&[(1, &[2]), (2, &[1]), (3, &[4]), (4, &[3, 1])]);
        assert!(matches!(two[..], [1 | 2, 3 | 4]), "{two:?}");
        let overlapping = victims_of(&[(1, &[2, 3]), (2, &[1]), (3, &[1])]);
        assert!(matches!(overlapping[..], [1] | [2, 3]), "{overlapping:?}");
        // A third transaction holds no locks and is queued for 1's row ahead of 2.
        for queued in 3..20 {
            let chosen = victims_of(&[(1, &[2]), (queued, &[1]), (2, &[1, queued])]);
            assert!(matches!(chosen[..], [1 | 2]), "{chosen:?}");
        }
    }

    #[test]
    fn victims_are_spread_over_instances() {
        let ids = |number| {
            [1, 2].map(|other| TransactionId {
                instance: InstanceId(other),
                number: number + other * 1_000,
            })
        };
        let lost = (0..100).filter(|number| {
            let [a, b] = ids(*number);
            rank(&a) > rank(&b)
        });
        assert!((25..75).contains(&lost.count()));
    }
}

mod one_round {
    use basalt_base::{GroupId, Timestamp};
    use basalt_shard::transactions::transaction_lost;

    use basalt_core::internals::outcome_unknown;
    use basalt_core::internals::transport::pending_requests::RpcOutcome;
    use basalt_core::internals::txn::commit::one_round::{Votes, count_votes};
    use basalt_core::message::ResponseKind;

    #[test]
    fn a_lost_vote_leaves_the_outcome_open_only_if_the_others_are_final() {
        use RpcOutcome::{NotExecuted, Response, Unknown};
        let vote = |timestamp| Response(ResponseKind::FinalVote(Timestamp(timestamp)));
        let prepared = |has_read| {
            Response(ResponseKind::Prepared { has_read, clock: Timestamp(1), changes: 0 })
        };
        let failed = |error| Response(ResponseKind::Failed(error));
        let refused = || Votes::Refused(transaction_lost());
        for (votes, expected) in [
            ([vote(7), vote(5)], Votes::Final(Timestamp(7))),
            ([vote(7), prepared(true)], Votes::Conditional(vec![GroupId(2)])),
            ([vote(7), prepared(false)], Votes::Conditional(Vec::new())),
            ([vote(7), Unknown], Votes::Incomplete),
            ([vote(7), failed(outcome_unknown())], Votes::Incomplete),
            ([Unknown, prepared(false)], refused()),
            ([Unknown, failed(transaction_lost())], refused()),
            ([Unknown, NotExecuted], refused()),
        ] {
            assert_eq!(count_votes((1..).map(GroupId).zip(votes).collect()), expected);
        }
    }
}
