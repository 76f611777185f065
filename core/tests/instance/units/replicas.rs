//! Tests of the bucket map, and of draining and throttling during a migration.

mod bucket_map {
    use std::rc::Rc;

    use basalt_base::{BucketId, GroupId, LogIndex, TierBuckets};
    use basalt_cluster::RingState;
    use basalt_cluster::bucket_owners::{BucketOwners, BucketRange};

    use basalt_core::internals::replicas::bucket_map::BucketMap;

    /// Returns the map at `ring_index` of three ranges of ten buckets each, with the given owners.
    fn tens(owners: [GroupId; 3], ring_index: u64) -> Rc<BucketMap> {
        let mut all = BucketOwners::default();
        for (last, owner) in [10, 20, 30].into_iter().zip(owners) {
            all.assign(BucketRange { first: BucketId(last - 9), last: BucketId(last), owner });
        }
        let mut ring = RingState::new();
        (ring.applied, ring.buckets) = (LogIndex(ring_index), all);
        ring.global_copies = vec![GroupId::FIRST];
        let mut map = Rc::default();
        BucketMap::refresh(&mut map, &ring);
        map
    }

    #[test]
    fn ranges_map_buckets_to_owners() {
        let second = GroupId(2);
        let (first, tier) = (GroupId::FIRST, TierBuckets::of_default_tier(30));
        let map = tens([first, second, first], 1);
        let owners = [0, 1, 10, 11, 20, 21, 30, 31].map(|bucket| map.owner(BucketId(bucket)).0);
        assert_eq!(owners, [1, 1, 1, 2, 2, 1, 1, 1]);
        assert_eq!(map.bucket_counts(tier), [(first, 20), (second, 10)].into());
        assert_eq!((map.sole_owner(), BucketMap::default().sole_owner()), (None, Some(first)));
        let later = tens([first, second, first], 9);
        let swapped = tens([second, first, first], 1);
        assert_eq!(swapped.bucket_counts(tier), map.bucket_counts(tier));
        assert!(map.has_same_owners(&later, tier) && !map.has_same_owners(&swapped, tier));
    }
}

mod drain {
    use std::time::Duration;

    use basalt_base::{InstanceId, TransactionId};
    use basalt_runtime::Mono;
    use basalt_shard::transactions::BucketUser;

    use basalt_core::internals::replicas::leader::drain::{Drain, DrainConditions};

    fn at(ms: u64) -> Mono {
        Mono(ms * 1_000_000)
    }

    /// Runs a drain with a timeout of 60 s in steps of 5 ms. Each client runs transactions of the
    /// given duration without a break, and is given with the time of its first. Returns the time of
    /// the handover, the longest wait at the gate and the number of aborted transactions.
    fn run(clients: &[(u64, u64)]) -> (u64, u64, usize) {
        let mut drain = Drain::default();
        let mut running: Vec<Option<u64>> = clients.iter().map(|(_, first)| Some(*first)).collect();
        let (mut closed_ms, mut longest_ms) = (0, 0);
        for now in (10_000..100_000).step_by(5) {
            let id = |client: usize, number| TransactionId {
                instance: InstanceId(client as u64),
                number,
            };
            let is_active = |running: &[Option<u64>], id: TransactionId| {
                running[id.instance.0 as usize] == Some(id.number)
            };
            for (began, (duration, _)) in running.iter_mut().zip(clients) {
                began.take_if(|began| *began + duration <= now);
            }
            let is_closed = drain.is_closed(at(now), |id| is_active(&running, id));
            closed_ms = if is_closed { closed_ms + 5 } else { 0 };
            longest_ms = longest_ms.max(closed_ms);
            running.iter_mut().for_each(|began| *began = began.or((!is_closed).then_some(now)));
            let users = running.iter().enumerate().filter_map(|(client, began)| {
                let began = (*began)?;
                Some(BucketUser {
                    id: id(client, began),
                    since: Some(at(began)),
                    is_abortable: true,
                })
            });
            let (timeout, pause_max) = (Duration::from_secs(60), Duration::from_secs(2));
            let conditions =
                DrainConditions { now: at(now), timeout, pause_max, is_caught_up: true };
            drain.update(users.collect(), conditions, |id| is_active(&running, id));
            if drain.blockers().is_empty() {
                return (now - 10_000, longest_ms, drain.overdue_count());
            }
        }
        panic!("the drain starved");
    }

    #[test]
    fn overlapping_short_transactions_are_drained_at_once() {
        assert_eq!(run(&[(30, 10_000), (30, 9_985)]), (30, 30, 0));
    }

    #[test]
    fn pause_grows_for_overlapping_transactions_of_medium_length() {
        let (handover_ms, paused_ms, aborted) = run(&[(600, 10_000), (600, 9_800), (600, 9_600)]);
        assert!(
            handover_ms < 5_000 && paused_ms <= 600 && aborted == 0,
            "{handover_ms} {paused_ms}"
        );
    }

    #[test]
    fn long_transactions_delay_the_handover_but_not_other_clients() {
        let (handover_ms, paused_ms, aborted) = run(&[(20_000, 5_000), (30, 10_000)]);
        assert!((15_000..15_100).contains(&handover_ms), "{handover_ms}");
        assert!(paused_ms <= 35 && aborted == 0, "{paused_ms}");
    }

    #[test]
    fn overlapping_long_transactions_are_aborted_after_the_timeout() {
        let (handover_ms, paused_ms, aborted) =
            run(&[(9_000, 9_000), (9_000, 5_000), (30, 10_000)]);
        assert!((60_000..60_200).contains(&handover_ms), "{handover_ms}");
        assert!(paused_ms <= 100 && aborted == 2, "{paused_ms} {aborted}");
    }
}

mod throttle {
    use basalt_runtime::Mono;

    use basalt_core::internals::replicas::leader::throttle::{CYCLE_MS, Lag, PERIOD, Throttle};

    #[test]
    fn writers_wait_only_while_the_backlog_shrinks_too_slowly_and_never_for_a_whole_cycle() {
        let paused_ms = |backlogs: &[u64]| {
            let mut throttle = Throttle::default();
            for (period, backlog) in (0..).zip(backlogs) {
                let lag = Lag { pending: *backlog, sent: 150 * u64::from(period) };
                throttle.update(Mono::default() + period * PERIOD, Some(lag));
            }
            (0..CYCLE_MS).filter(|ms| throttle.delays_writes(Mono(ms * 1_000_000))).count()
        };
        assert_eq!(paused_ms(&[900, 800, 700]), 0);
        assert_eq!(paused_ms(&[900, 850, 700]), 50);
        assert_eq!(paused_ms(&[1, 2, 3, 4, 5, 6]), 90);
    }
}
