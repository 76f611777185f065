//! Tests of keepalives, duplicate detection, relays and statement handles.

mod inflight_requests {
    use std::time::Duration;

    use basalt_runtime::{Mono, PeerAddr};
    use basalt_session::InterruptReason;

    use basalt_core::internals::transport::inflight_requests::InflightRequests;

    #[test]
    fn keepalives_are_sent_only_for_long_requests() {
        let at = |ms| Mono(0) + Duration::from_millis(ms);
        let (a, b) = (PeerAddr::new("a:1"), PeerAddr::new("b:1"));
        let mut inflight = InflightRequests::default();
        assert_eq!(inflight.next_wake(), Mono::NEVER);
        let waker = || Some(basalt_runtime::Spawner::default().completion().1);
        let (long_key, long) = inflight.begin(&a, 1, at(0), waker());
        let (short_key, short) = inflight.begin(&b, 7, at(900), waker());
        assert_eq!(inflight.next_wake(), at(1000));
        assert_eq!(inflight.due_keepalives(at(999)), []);
        assert_eq!(inflight.due_keepalives(at(1000)), [(a.clone(), 1)]);
        assert_eq!(inflight.due_keepalives(at(1500)), []);
        inflight.link_down(&a);
        assert!(long.reason().is_some() && short.reason().is_none());
        inflight.cancel(&b, 7);
        assert_eq!(short.reason(), Some(InterruptReason::Cancelled));
        inflight.end(long_key);
        assert_eq!(inflight.due_keepalives(at(2100)), [(b.clone(), 7)]);
        inflight.end(short_key);
        assert_eq!(inflight.next_wake(), Mono::NEVER);
    }
}

mod pending_requests {
    use basalt_runtime::PeerAddr;

    use basalt_core::internals::transport::pending_requests::{DEDUP_WINDOW, RequestDedup};
    use basalt_core::message::BootId;

    #[test]
    fn duplicate_requests_are_detected() {
        let mut dedup = RequestDedup::new(BootId(1));
        let (a, b) = (PeerAddr::new("a:1"), PeerAddr::new("b:1"));
        assert!(dedup.is_new(&a, 7));
        assert!(dedup.is_new(&b, 7));
        assert!(!dedup.is_new(&a, 7));
        for id in 8..8 + DEDUP_WINDOW as u64 {
            assert!(dedup.is_new(&a, id));
        }
        assert!((8..8 + DEDUP_WINDOW as u64).all(|id| !dedup.is_new(&a, id)));
        assert!(dedup.is_new(&a, 7), "state per sender is bounded");
    }

    #[test]
    fn duplicates_are_detected_out_of_order_and_across_a_restart_of_the_sender() {
        let mut dedup = RequestDedup::new(BootId(1));
        let (sender, first_process, second_process) = (PeerAddr::new("a:1"), 1_u64 << 60, 1 << 50);
        assert!((0..DEDUP_WINDOW as u64).all(|id| dedup.is_new(&sender, first_process + 2 * id)));
        let late = [second_process + 9, second_process + 3, first_process + 99, second_process + 5];
        assert!(late.iter().all(|id| dedup.is_new(&sender, *id)));
        assert!(late.iter().all(|id| !dedup.is_new(&sender, *id)));
        assert!(!dedup.is_new(&sender, first_process + 100));
    }
}

mod relay_state {
    use std::time::Duration;

    use basalt_base::InstanceId;
    use basalt_runtime::Mono;

    use basalt_core::internals::transport::inflight_requests::KEEPALIVE_TIMEOUT;
    use basalt_core::internals::transport::relay_state::{Interest, Reachability};
    use basalt_core::message::Hello;

    const PERIOD: Duration = Duration::from_millis(250);
    const TARGET: InstanceId = InstanceId(2);
    const RELAY: InstanceId = InstanceId(3);

    /// Runs the periods `periods`, in each of which the probes `received` arrive.
    fn run(reach: &mut Reachability, periods: std::ops::Range<u32>, received: &[Hello]) {
        for now in periods.map(|period| Mono(0) + PERIOD * period) {
            received.iter().for_each(|hello| reach.record_hello(now, hello.clone()));
            reach.advance(now, PERIOD, |_| true);
        }
    }

    fn hello(from: InstanceId, hears_recipient: bool) -> Hello {
        let reached = vec![(TARGET, "target:1".to_owned())];
        Hello { from, hears_recipient, reached, is_watching: true, ..Hello::default() }
    }

    #[test]
    fn route_lasts_until_a_retry_even_with_a_short_period() {
        let (mut reach, retry_at) = (Reachability::default(), Mono(0) + KEEPALIVE_TIMEOUT);
        reach.watch(TARGET, Interest::Active, Mono(0));
        reach.record_hello(retry_at, hello(RELAY, true));
        reach.advance(retry_at, Duration::from_millis(50), |_| true);
        assert_eq!(reach.route_to(TARGET), Some(RELAY));
    }

    #[test]
    fn broken_link_is_relayed_until_it_heals() {
        let mut reach = Reachability::default();
        reach.watch(TARGET, Interest::Active, Mono(0));
        run(&mut reach, 0..2, &[hello(RELAY, true)]);
        assert_eq!(reach.routes().count(), 0, "the first probe may still be on its way");
        run(&mut reach, 2..9, &[hello(RELAY, true), hello(TARGET, false)]);
        assert_eq!(Vec::from_iter(reach.routes()), [(TARGET, RELAY)]);
        run(&mut reach, 9..10, &[hello(RELAY, true), hello(TARGET, true)]);
        assert_eq!(reach.routes().count(), 0);
    }

    #[test]
    fn peer_that_stops_watching_is_no_suspect() {
        let mut reach = Reachability::default();
        run(&mut reach, 0..4, &[hello(TARGET, true)]);
        run(&mut reach, 4..8, &[]);
        assert!(!reach.hears(TARGET) && reach.suspects().is_empty());
    }

    #[test]
    fn unused_peer_is_forgotten_and_no_longer_counts_as_silent() {
        let mut reach = Reachability::default();
        reach.watch(TARGET, Interest::Active, Mono(0));
        run(&mut reach, 0..7, &[hello(RELAY, false)]);
        assert!(reach.is_silent(TARGET), "the relay does not hear this instance");
        run(&mut reach, 7..42, &[]);
        assert!(!reach.is_silent(TARGET) && reach.hellos(InstanceId(1), |_| None).is_empty());
    }
}

mod templates {
    use std::cell::Cell;
    use std::sync::Arc;

    use basalt_base::InstanceId;
    use basalt_runtime::PeerAddr;

    use basalt_core::internals::transport::statement_handles::{
        OVERHEAD_BYTES, RECEIVED_BYTES_MAX, ReceivedTemplates, SENT_BYTES_MAX, SentTemplates,
        TEMPLATE_BYTES_MAX, VARIANTS_MAX,
    };
    use basalt_core::message::{Execute, ForwardedStatement, StatementTemplate, list_of};

    fn template(sql: String) -> Arc<StatementTemplate> {
        Arc::new(StatementTemplate { sql, ..StatementTemplate::default() })
    }

    fn request(handle: Option<u64>, template: Option<Arc<StatementTemplate>>) -> Arc<Execute> {
        let statements = list_of(ForwardedStatement { handle, template });
        Arc::new(Execute { statements, ..Execute::default() })
    }

    /// Returns the number of templates that a search for `query_id` examines.
    fn variant_count(sent: &SentTemplates, query_id: i64) -> usize {
        let count = Cell::new(0);
        sent.find(query_id, |_| {
            count.set(count.get() + 1);
            false
        });
        count.get()
    }

    #[test]
    fn a_handle_is_valid_only_for_its_sender_and_recipient() {
        let (mut sent, mut received) = (SentTemplates::new(0), ReceivedTemplates::default());
        let (sender, other) = (PeerAddr::new("a:1"), PeerAddr::new("b:1"));
        let select = template("SELECT 1".into());
        let handle = sent.insert(5, select.clone());
        let complete = request(handle, Some(select));
        let (mut first, mut second) = (complete.clone(), request(handle, None));
        assert!(!sent.record_sent(InstanceId(2), &complete));
        assert!(sent.record_sent(InstanceId(2), &complete));
        assert!(!sent.record_sent(InstanceId(3), &complete));
        assert!(!received.complete(&sender, &mut second));
        assert!(received.complete(&sender, &mut first));
        assert!(!received.complete(&other, &mut second));
        assert!(received.complete(&sender, &mut second));
        assert_eq!(second, complete);
    }

    #[test]
    fn both_tables_are_bounded() {
        let (mut sent, mut received) = (SentTemplates::new(0), ReceivedTemplates::default());
        assert_eq!(sent.insert(1, template("x".repeat(TEMPLATE_BYTES_MAX))), None);
        for number in 0..10_000 {
            let template = template(format!("SELECT {number}"));
            let handle = sent.insert(number * (number % 2), template.clone());
            received.complete(&PeerAddr::new("a:1"), &mut request(handle, Some(template)));
        }
        assert!(sent.count() <= SENT_BYTES_MAX / OVERHEAD_BYTES);
        assert_eq!(variant_count(&sent, 0), VARIANTS_MAX);
        assert_eq!((0..10_000).map(|id| variant_count(&sent, id)).sum::<usize>(), sent.count());
        assert!(received.count() <= RECEIVED_BYTES_MAX / OVERHEAD_BYTES);
        assert!(sent.find(9_999, |template| template.sql == "SELECT 9999").is_some());
    }
}

#[test]
fn request_table_agrees_with_a_map() {
    use basalt_core::internals::transport::request_table::RequestTable;

    let mut rng = basalt_runtime::Rng::from_u64(1);
    let (mut table, mut model) = (RequestTable::default(), std::collections::BTreeMap::new());
    for id in 0..3_000 {
        table.push(id, id * 3);
        model.insert(id, id * 3);
        // The table grows beyond the room that it keeps, and then empties.
        let removals = if id % 1_000 == 999 { 20_000 } else { rng.below(3) };
        for _ in 0..removals {
            let other = id - rng.below(id % 1_000 + 1);
            assert_eq!(table.get(other), model.get(&other));
            assert_eq!(table.remove(other), model.remove(&other));
        }
        assert!(table.iter().eq(model.iter().map(|(id, value)| (*id, value))));
        assert_eq!(table.values_mut().count(), model.len());
    }
    assert!(table.is_empty());
}
