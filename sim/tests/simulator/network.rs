//! Tests of [`basalt_sim::network`].

use basalt_core::runtime::{Lane, Rng};
use basalt_sim::faults::FaultKind;
use basalt_sim::network::*;
use basalt_sim::plan::{Fault, ServerTimeouts, Topology};
use basalt_sim::queue::Queue;
use basalt_sim::world::SimEvent;
use bytes::Bytes;

fn fault(kind: FaultKind, nodes: &[u16], peers: &[u16]) -> Fault {
    Fault::between(kind, 0, 1, nodes, peers)
}

/// Renders which of `nodes` instances can reach each other under `fault`, with one word per
/// sender and `x` for each reachable receiver. `leader` is the target of a leader isolation.
fn connectivity(fault: &Fault, leader: Option<u16>, nodes: u16) -> String {
    let row = |from: u16| -> String {
        (0..nodes)
            .map(|to| if from != to && cuts(fault, leader, from, to, nodes) { '.' } else { 'x' })
            .collect()
    };
    (0..nodes).map(row).collect::<Vec<_>>().join(" ")
}

#[test]
fn partitions_have_the_expected_connectivity() {
    let cases = [
        (fault(FaultKind::NetOneWay, &[0], &[1, 2]), "x.. xxx xxx"),
        (fault(FaultKind::NetHalves, &[0], &[1, 2]), "x.. .xx .xx"),
        (fault(FaultKind::NetIsolateLeader, &[0], &[]), "x.x .x. x.x"),
        (fault(FaultKind::NetBridge, &[0, 1, 2], &[]), "xxx xx. x.x"),
    ];
    for (fault, expected) in cases {
        assert_eq!(connectivity(&fault, Some(1), 3), expected, "{}", fault.kind.name());
    }
    let ring = fault(FaultKind::NetRing, &[0, 1, 2, 3, 4], &[]);
    assert_eq!(connectivity(&ring, None, 5), "xx..x xxx.. .xxx. ..xxx x..xx");
    for nodes in 3..12 {
        let ring = fault(FaultKind::NetRing, &(0..nodes).collect::<Vec<u16>>(), &[]);
        let picture = connectivity(&ring, None, nodes);
        for row in picture.split(' ') {
            let seen = row.matches('x').count();
            let majority = usize::from(nodes) / 2 + 1;
            assert!((majority..=majority + 1).contains(&seen), "{nodes} instances: {picture}");
        }
    }
}

/// Sends `count` messages from node 0 to node 1 under `fault`, and returns them in arrival
/// order.
fn arrivals(fault: Option<Fault>, count: u8) -> Vec<u8> {
    let mut queue = Queue::default();
    let mut network = Network::new(
        &Topology::local(2, 2),
        ServerTimeouts::of(&Default::default()),
        &Rng::from_u64(9),
    );
    network.send(0, 0, 1, Lane::Fast, Bytes::from_static(&[255]), &mut queue);
    let mut seen = Vec::new();
    let mut sent = false;
    while let Some((now_ns, SimEvent::Link { link, epoch, event })) = queue.pop() {
        if now_ns > 60_000_000_000 {
            break;
        }
        let outcome = network.handle_event(now_ns, link, epoch, event, true, &mut queue);
        if let LinkOutcome::Deliver { bytes } = &outcome {
            seen.extend_from_slice(bytes);
        }
        if !sent && seen == [255] {
            sent = true;
            let active: Vec<_> = fault.iter().map(|f| (f.clone(), None)).collect();
            network.apply(now_ns, &active, &mut queue);
            for k in 0..count {
                network.send(now_ns, 0, 1, Lane::Fast, Bytes::from(vec![k]), &mut queue);
            }
        }
    }
    seen.split_off(1)
}

#[test]
fn healthy_link_delivers_everything_in_order() {
    assert_eq!(arrivals(None, 100), (0..100).collect::<Vec<u8>>());
}

#[test]
fn message_for_an_ended_process_does_not_reach_its_successor() {
    let (mut queue, timeouts) = (Queue::default(), ServerTimeouts::of(&Default::default()));
    let mut network = Network::new(&Topology::local(2, 2), timeouts, &Rng::from_u64(9));
    network.send(0, 0, 1, Lane::Fast, Bytes::new(), &mut queue);
    while let Some((now_ns, SimEvent::Link { link, epoch, event })) = queue.pop() {
        let outcome = network.handle_event(now_ns, link, epoch, event, true, &mut queue);
        assert!(!matches!(outcome, LinkOutcome::Deliver { .. }));
        if outcome == LinkOutcome::Up && epoch == 0 {
            network.process_ended(now_ns, 1, true, &mut queue);
        }
    }
}

#[test]
fn a_damaged_frame_is_one_bit_off_or_shorter() {
    let (frame, mut rng) = (Bytes::from(vec![0; 100]), Rng::from_u64(5));
    for _ in 0..50 {
        let flipped = damaged(&frame, FrameDamage::FlippedBit, &mut rng);
        assert_eq!(flipped.len(), frame.len());
        assert_eq!(flipped.iter().map(|byte| byte.count_ones()).sum::<u32>(), 1);
        let cut = damaged(&frame, FrameDamage::Truncated, &mut rng);
        assert!(cut.len() < frame.len() && cut == frame.slice(..cut.len()));
    }
}

#[test]
fn link_faults_have_the_expected_effects() {
    let with = |kind, amount| arrivals(Some(Fault { amount, ..fault(kind, &[0], &[1]) }), 100);
    let dropped = with(FaultKind::NetDrop, 500_000);
    assert!((30..70).contains(&dropped.len()) && dropped.is_sorted(), "{dropped:?}");
    let reordered = with(FaultKind::NetReorder, 500_000);
    assert!(reordered.len() == 100 && !reordered.is_sorted());
    assert!(with(FaultKind::NetDuplicate, 500_000).len() > 130);
    assert!(with(FaultKind::NetOneWay, 1).is_empty());
    let slow = with(FaultKind::NetBandwidth, 1);
    assert_eq!(slow.len(), 100, "the queuing delay is bounded even at one byte per second");
    assert!(with(FaultKind::NetClog, 1).is_empty(), "nothing passes before the clog clears");
    for kind in [FaultKind::NetCorrupt, FaultKind::NetTruncate] {
        assert!(with(kind, 500_000).len() < 90, "a damaged frame takes the link down");
    }
}
