//! Messaging between the instances of one process, through a bounded ring buffer per ordered pair.
//!
//! Messages are passed as values, without encoding. Those of one turn for one neighbor form a
//! *frame*, which takes one slot of the buffer and wakes the neighbor once. The sender also sets
//! its bit in the neighbor's bitmap, so that a turn examines only the buffers that have mail. If a
//! buffer is full, the frame keeps growing until the neighbor has made room. The frames also carry
//! the clients of the [shared port](crate::shared_port), and the traffic of [shared
//! links](crate::shared_links).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use basalt_core::runtime::PeerAddr;
use rtrb::{Consumer, Producer, RingBuffer};

use crate::roster::{Position, Roster};
use crate::shared_links::LinkMail;
use crate::shared_port::Handover;
use crate::wakeup::Doorbell;

/// The capacity of each ring buffer, in frames.
const MAILBOX_FRAMES: usize = 64;
/// The number of items in an unsent frame at which further messages are dropped, as a network
/// might.
const FRAME_ITEMS_MAX: usize = 4096;
/// The size of the encoded messages in an unsent frame at which further ones are dropped.
const FRAME_BYTES_MAX: usize = 16 << 20;

/// An item in a mailbox.
pub enum Mail<M> {
    Message(M),
    Client(Box<Handover>),
    Link(LinkMail),
}

/// The set of neighbors that have sent mail to an instance or have exited, by their position in it.
#[derive(Default)]
struct PendingSenders(Box<[AtomicU64]>);

impl PendingSenders {
    fn new(neighbors: usize) -> PendingSenders {
        PendingSenders((0..neighbors.div_ceil(64)).map(|_| AtomicU64::new(0)).collect())
    }

    fn insert(&self, position: usize) {
        self.0[position / 64].fetch_or(1 << (position % 64), Ordering::Release);
    }

    fn is_empty(&self) -> bool {
        self.0.iter().all(|word| word.load(Ordering::Relaxed) == 0)
    }

    /// Removes the positions and calls `visit` with each, in ascending order.
    fn drain(&self, mut visit: impl FnMut(usize)) {
        for (number, word) in self.0.iter().enumerate() {
            // A plain load leaves the cache line shared.
            if word.load(Ordering::Relaxed) == 0 {
                continue;
            }
            let mut bits = word.swap(0, Ordering::Acquire);
            while bits != 0 {
                visit(number * 64 + bits.trailing_zeros() as usize);
                bits &= bits - 1;
            }
        }
    }
}

/// The means to tell a neighbor that it should examine the mailbox from this instance.
struct Notifier {
    doorbell: Arc<Doorbell>,
    pending: Arc<PendingSenders>,
    /// The index of this instance in the recipient's list of neighbors.
    position: usize,
}

impl Notifier {
    fn notify(&self) {
        self.pending.insert(self.position);
        self.doorbell.ring();
    }
}

struct Neighbor<M> {
    address: PeerAddr,
    /// The items that have yet to enter `outgoing`.
    frame: Vec<Mail<M>>,
    /// The size of the encoded messages in `frame`.
    frame_bytes: usize,
    outgoing: Producer<Vec<Mail<M>>>,
    incoming: Consumer<Vec<Mail<M>>>,
    notifier: Notifier,
    has_exited: bool,
    /// The neighbor's [`Neighbors::clients`].
    clients: Arc<AtomicUsize>,
}

/// One instance's mailboxes to and from the other instances of its process, and its own doorbell.
pub struct Neighbors<M> {
    /// The other instances, in the order of their positions in the process.
    all: Vec<Neighbor<M>>,
    /// The position of this instance in the process.
    own: Position,
    /// The position in `all` of each address.
    positions: BTreeMap<PeerAddr, usize>,
    /// The positions of the neighbors whose `frame` is not empty.
    unsent: Vec<usize>,
    pending: Arc<PendingSenders>,
    doorbell: Arc<Doorbell>,
    /// The number of this instance's clients, including those that are on their way to it.
    clients: Arc<AtomicUsize>,
    /// The part of `clients` that has arrived.
    counted_clients: usize,
}

impl<M> Neighbors<M> {
    /// Creates an empty set, for the only instance of a process.
    pub fn none() -> Neighbors<M> {
        let (all, positions, unsent, pending, doorbell, clients) = Default::default();
        Neighbors { all, own: 0, positions, unsent, pending, doorbell, clients, counted_clients: 0 }
    }

    /// Connects the instances with the given advertised addresses pairwise. Returns each instance's
    /// mailboxes, in the same order.
    pub fn connect(addresses: &[PeerAddr]) -> Vec<Neighbors<M>> {
        let mut sets: Vec<_> = addresses.iter().map(|_| Neighbors::none()).collect();
        for (own, set) in (0..).zip(&mut sets) {
            set.own = own;
            set.pending = Arc::new(PendingSenders::new(addresses.len() - 1));
        }
        for left in 0..addresses.len() {
            for right in left + 1..addresses.len() {
                let (to_right, from_left) = RingBuffer::new(MAILBOX_FRAMES);
                let (to_left, from_right) = RingBuffer::new(MAILBOX_FRAMES);
                let notifiers = (sets[left].next_notifier(), sets[right].next_notifier());
                let clients = (sets[left].clients.clone(), sets[right].clients.clone());
                sets[left].add(&addresses[right], to_right, from_right, notifiers.1, clients.1);
                sets[right].add(&addresses[left], to_left, from_left, notifiers.0, clients.0);
            }
        }
        sets
    }

    /// Returns the notifier of this instance for the neighbor that is added next.
    fn next_notifier(&self) -> Notifier {
        let (doorbell, pending) = (self.doorbell.clone(), self.pending.clone());
        Notifier { doorbell, pending, position: self.all.len() }
    }

    fn add(
        &mut self,
        address: &PeerAddr,
        outgoing: Producer<Vec<Mail<M>>>,
        incoming: Consumer<Vec<Mail<M>>>,
        notifier: Notifier,
        clients: Arc<AtomicUsize>,
    ) {
        self.positions.insert(address.clone(), self.all.len());
        let (address, frame, has_exited) = (address.clone(), Vec::new(), false);
        self.all.push(Neighbor {
            address,
            frame,
            frame_bytes: 0,
            outgoing,
            incoming,
            notifier,
            has_exited,
            clients,
        });
    }

    pub fn doorbell(&self) -> &Arc<Doorbell> {
        &self.doorbell
    }

    pub fn addresses(&self) -> impl Iterator<Item = &PeerAddr> {
        self.all.iter().map(|neighbor| &neighbor.address)
    }

    /// Returns the roster of a process that has just started, in which this instance has the
    /// address `own`.
    pub fn roster(&self, own: &PeerAddr) -> Roster {
        let mut addresses: Vec<_> = self.addresses().cloned().map(Some).collect();
        addresses.insert(self.own.into(), Some(own.clone()));
        Roster { addresses, own: self.own, is_closing: false }
    }

    /// Returns each neighbor with its number of clients, including those that are on their way.
    pub fn client_counts(&self) -> Vec<(PeerAddr, usize)> {
        let count = |neighbor: &Neighbor<M>| neighbor.clients.load(Ordering::Relaxed);
        self.all.iter().map(|neighbor| (neighbor.address.clone(), count(neighbor))).collect()
    }

    /// Tells the neighbors that this instance has `count` clients, apart from those in its
    /// mailboxes.
    pub fn publish_client_count(&mut self, count: usize) {
        let before = std::mem::replace(&mut self.counted_clients, count);
        if count != before {
            // Wrapping arithmetic makes the difference correct even if it is negative.
            self.clients.fetch_add(count.wrapping_sub(before), Ordering::Relaxed);
        }
    }

    /// Queues `msg` for an instance in this process, until [`Neighbors::flush`]. Returns whether it
    /// was queued rather than dropped, or returns the message as the error if `to` is not in this
    /// process.
    pub fn send(&mut self, to: &PeerAddr, msg: M) -> Result<bool, M> {
        let Some(&position) = self.positions.get(to) else { return Err(msg) };
        let neighbor = &self.all[position];
        let has_room = !neighbor.has_exited && neighbor.frame.len() < FRAME_ITEMS_MAX;
        if has_room {
            self.push(position, Mail::Message(msg));
        }
        Ok(has_room)
    }

    /// Queues `mail` for the instance at the position `to` in the process, until
    /// [`Neighbors::flush`]. Returns `false` if `mail` carries a message and was dropped.
    pub fn post(&mut self, to: Position, mail: LinkMail) -> bool {
        assert_ne!(to, self.own, "an instance has no mailbox to itself");
        let position = usize::from(to - Position::from(to > self.own));
        let bytes = mail.message_bytes();
        let Some(neighbor) = self.all.get_mut(position).filter(|neighbor| !neighbor.has_exited)
        else {
            return bytes.is_none();
        };
        let is_full =
            neighbor.frame.len() >= FRAME_ITEMS_MAX || neighbor.frame_bytes >= FRAME_BYTES_MAX;
        if is_full && bytes.is_some() {
            return false;
        }
        neighbor.frame_bytes += bytes.unwrap_or(0);
        self.push(position, Mail::Link(mail));
        true
    }

    /// Passes `client` to the instance `to`. Returns it if that instance cannot take it now.
    pub fn hand_over(&mut self, to: &PeerAddr, client: Handover) -> Result<(), Handover> {
        let can_take = |position: &usize| {
            let outgoing = &self.all[*position].outgoing;
            !outgoing.is_abandoned() && !outgoing.is_full()
        };
        let Some(position) = self.positions.get(to).copied().filter(can_take) else {
            return Err(client);
        };
        self.all[position].clients.fetch_add(client.is_final().into(), Ordering::Relaxed);
        self.push(position, Mail::Client(Box::new(client)));
        self.flush();
        Ok(())
    }

    fn push(&mut self, position: usize, mail: Mail<M>) {
        let frame = &mut self.all[position].frame;
        if frame.is_empty() {
            self.unsent.push(position);
            // Most frames have one item, and a vector would start with room for four.
            frame.reserve_exact(1);
        }
        frame.push(mail);
    }

    /// Passes the queued items to the neighbors whose mailboxes have room.
    pub fn flush(&mut self) {
        self.unsent.retain(|position| {
            let neighbor = &mut self.all[*position];
            if neighbor.outgoing.is_full() {
                return true;
            }
            neighbor.frame_bytes = 0;
            let pushed = neighbor.outgoing.push(std::mem::take(&mut neighbor.frame));
            assert!(pushed.is_ok(), "a mailbox with one producer has lost its free slot");
            neighbor.notifier.notify();
            false
        });
    }

    /// Returns whether [`Neighbors::receive`] has anything to do.
    pub fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Calls `take` with the sender's address and each waiting item from the other instances in
    /// this process. Calls `on_exit` once for each instance that has exited, after its last
    /// message. Also sends the frames that were waiting for room.
    pub fn receive(
        &mut self,
        mut take: impl FnMut(&PeerAddr, Mail<M>),
        mut on_exit: impl FnMut(&PeerAddr),
    ) {
        self.pending.drain(|position| {
            let neighbor = &mut self.all[position];
            // Checked before draining, so that the messages a neighbor sent before exiting come
            // first.
            let exited = !neighbor.has_exited && neighbor.incoming.is_abandoned();
            let mut frames = 0;
            while let Ok(frame) = neighbor.incoming.pop() {
                frames += 1;
                for mail in frame {
                    self.counted_clients +=
                        usize::from(matches!(&mail, Mail::Client(client) if client.is_final()));
                    take(&neighbor.address, mail);
                }
            }
            if frames >= MAILBOX_FRAMES {
                // The sender may have found the mailbox full, and then waits for room.
                neighbor.notifier.notify();
            }
            if exited {
                neighbor.has_exited = true;
                on_exit(&neighbor.address);
            }
        });
        self.flush();
    }
}

impl<M> Drop for Neighbors<M> {
    fn drop(&mut self) {
        for Neighbor { outgoing, incoming, notifier, .. } in self.all.drain(..) {
            drop((outgoing, incoming));
            notifier.notify();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared_links::LinkId;
    use crate::shared_port::HandoverStep;

    #[test]
    fn messages_arrive_in_order_before_the_exit_notice() {
        let addresses = ["a:1", "b:2", "c:3"].map(PeerAddr::new);
        let mut sets = Neighbors::<u32>::connect(&addresses);
        let mut third = sets.pop().unwrap();
        let mut second = sets.pop().unwrap();
        for number in 0..5 {
            assert_eq!(third.send(&addresses[1], number), Ok(true));
        }
        assert_eq!(third.send(&PeerAddr::new("d:4"), 9), Err(9));
        third.flush();
        drop(third);
        assert!(second.has_pending());
        let mut got = Vec::new();
        let mut ends = Vec::new();
        second.receive(
            |from, mail| {
                let Mail::Message(msg) = mail else { panic!("no client was handed over") };
                got.push((from.clone(), msg));
            },
            |address| ends.push(address.clone()),
        );
        assert_eq!(got, (0..5).map(|k| (addresses[2].clone(), k)).collect::<Vec<_>>());
        assert_eq!(ends, [addresses[2].clone()]);
        assert!(!second.has_pending());
    }

    #[test]
    fn a_client_counts_from_its_handover_until_it_leaves() {
        let addresses = ["a:1", "b:2"].map(PeerAddr::new);
        let mut sets = Neighbors::<usize>::connect(&addresses);
        let (mut second, mut first) = (sets.pop().unwrap(), sets.pop().unwrap());
        for next in [HandoverStep::Negotiate(Arc::default()), HandoverStep::Serve("".into())] {
            let client = Handover { socket: Box::new(()), remote: String::new(), next };
            assert!(first.hand_over(&addresses[1], client).is_ok());
        }
        second.publish_client_count(2);
        assert_eq!(first.client_counts(), [(addresses[1].clone(), 3)]);
        second.receive(|_, _| {}, |_| {});
        for count in [3, 0] {
            second.publish_client_count(count);
            assert_eq!(first.client_counts()[0].1, count);
        }
    }

    fn received(neighbors: &mut Neighbors<usize>) -> Vec<usize> {
        let mut all = Vec::new();
        let take = |_: &PeerAddr, mail| match mail {
            Mail::Message(number) => all.push(number),
            Mail::Client(_) | Mail::Link(_) => panic!("only messages were sent"),
        };
        neighbors.receive(take, |_| panic!("no instance has exited"));
        all
    }

    #[test]
    fn a_full_mailbox_delays_messages_until_the_frame_is_full_too() {
        let addresses = ["a:1", "b:2"].map(PeerAddr::new);
        let mut sets = Neighbors::<usize>::connect(&addresses);
        let (mut second, mut first) = (sets.pop().unwrap(), sets.pop().unwrap());
        let count = MAILBOX_FRAMES + FRAME_ITEMS_MAX;
        for number in 0..=count {
            assert_eq!(first.send(&addresses[1], number), Ok(number < count));
            first.flush();
        }
        assert!(!first.has_pending());
        assert_eq!(received(&mut second), Vec::from_iter(0..MAILBOX_FRAMES));
        assert!(first.has_pending() && !second.has_pending());
        assert_eq!(received(&mut first), [0; 0]);
        assert_eq!(received(&mut second), Vec::from_iter(MAILBOX_FRAMES..count));
    }

    #[test]
    fn a_stalled_instance_costs_only_its_own_messages_and_no_withdrawal() {
        let addresses = ["a:1", "b:2", "c:3"].map(PeerAddr::new);
        let mut sets = Neighbors::<usize>::connect(&addresses);
        let (from, message) = (PeerAddr::new("d:4"), bytes::Bytes::from(vec![0; 1 << 20]));
        let mail = LinkMail::Inbound { from: from.clone(), message };
        let count = MAILBOX_FRAMES + (FRAME_BYTES_MAX >> 20);
        for number in 0..=count {
            assert_eq!(sets[1].post(2, mail.clone()), number < count);
            sets[1].flush();
        }
        assert!(sets[1].post(0, mail));
        let link = LinkId { carrier: 1, dial: 1, peer: from };
        assert!(sets[1].post(2, LinkMail::Withdrawal { link, is_lost: true }));
        let mut items = 0;
        for receiver in [2, 1, 2] {
            sets[receiver].receive(|_, _| items += 1, |_| {});
        }
        assert_eq!(items, count + 1);
    }

    #[test]
    fn every_pair_of_many_instances_is_connected() {
        let addresses = Vec::from_iter((0..70).map(|port| PeerAddr::new(format!("a:{port}"))));
        let mut sets = Neighbors::<usize>::connect(&addresses);
        for (from, set) in sets.iter_mut().enumerate() {
            let sent = addresses.iter().filter(|to| set.send(to, from) == Ok(true)).count();
            assert_eq!(sent, 69);
            set.flush();
        }
        for (to, set) in sets.iter_mut().enumerate() {
            assert_eq!(received(set), Vec::from_iter((0..70).filter(|from| *from != to)));
        }
    }
}
