//! Messaging between the instances of one process, through a bounded ring buffer per ordered pair.
//!
//! Messages are passed as values, without encoding. A full buffer drops the message, as a network
//! might. The buffers also carry the clients of the [shared port](crate::shared_port).

use std::sync::Arc;

use basalt_core::runtime::PeerAddr;
use rtrb::{Consumer, Producer, RingBuffer};

use crate::shared_port::Handover;
use crate::wakeup::Doorbell;

/// The capacity of each ring buffer, in messages.
const MAILBOX_CAPACITY: usize = 4096;

/// An item in a mailbox.
pub enum Mail<M> {
    Message(M),
    Client(Box<Handover>),
}

struct Neighbor<M> {
    address: PeerAddr,
    outgoing: Producer<Mail<M>>,
    incoming: Consumer<Mail<M>>,
    doorbell: Arc<Doorbell>,
    has_exited: bool,
}

/// One instance's mailboxes to and from the other instances of its process, and its own doorbell.
pub struct Neighbors<M> {
    all: Vec<Neighbor<M>>,
    doorbell: Arc<Doorbell>,
}

impl<M> Neighbors<M> {
    /// Creates an empty set, for the only instance of a process.
    pub fn none() -> Neighbors<M> {
        Neighbors { all: Vec::new(), doorbell: Arc::default() }
    }

    /// Connects the instances with the given advertised addresses pairwise. Returns each instance's
    /// mailboxes, in the same order.
    pub fn connect(addresses: &[PeerAddr]) -> Vec<Neighbors<M>> {
        let mut sets: Vec<_> = addresses.iter().map(|_| Neighbors::none()).collect();
        for left in 0..addresses.len() {
            for right in left + 1..addresses.len() {
                let (to_right, from_left) = RingBuffer::new(MAILBOX_CAPACITY);
                let (to_left, from_right) = RingBuffer::new(MAILBOX_CAPACITY);
                let doorbells = (sets[left].doorbell.clone(), sets[right].doorbell.clone());
                sets[left].add(&addresses[right], to_right, from_right, doorbells.1);
                sets[right].add(&addresses[left], to_left, from_left, doorbells.0);
            }
        }
        sets
    }

    fn add(
        &mut self,
        address: &PeerAddr,
        outgoing: Producer<Mail<M>>,
        incoming: Consumer<Mail<M>>,
        doorbell: Arc<Doorbell>,
    ) {
        let address = address.clone();
        self.all.push(Neighbor { address, outgoing, incoming, doorbell, has_exited: false });
    }

    pub fn doorbell(&self) -> &Arc<Doorbell> {
        &self.doorbell
    }

    pub fn addresses(&self) -> impl Iterator<Item = &PeerAddr> {
        self.all.iter().map(|neighbor| &neighbor.address)
    }

    /// Sends `msg` to an instance in this process. Returns whether it was queued rather than
    /// dropped, or returns the message as the error if `to` is not in this process.
    pub fn send(&mut self, to: &PeerAddr, msg: M) -> Result<bool, M> {
        let Some(neighbor) = self.all.iter_mut().find(|neighbor| neighbor.address == *to) else {
            return Err(msg);
        };
        let sent = neighbor.outgoing.push(Mail::Message(msg)).is_ok();
        if sent {
            neighbor.doorbell.ring();
        }
        Ok(sent)
    }

    /// Passes `client` to the instance `to`. Returns it if that instance cannot take it now.
    pub fn hand_over(&mut self, to: &PeerAddr, client: Handover) -> Result<(), Handover> {
        let can_take = |neighbor: &&mut Neighbor<M>| {
            neighbor.address == *to
                && !neighbor.outgoing.is_abandoned()
                && !neighbor.outgoing.is_full()
        };
        let Some(neighbor) = self.all.iter_mut().find(can_take) else { return Err(client) };
        let pushed = neighbor.outgoing.push(Mail::Client(Box::new(client)));
        assert!(pushed.is_ok(), "a mailbox with one producer has lost its free slot");
        neighbor.doorbell.ring();
        Ok(())
    }

    /// Returns whether a message is waiting or a neighbor's exit has not been reported yet.
    pub fn has_pending(&self) -> bool {
        self.all.iter().any(|neighbor| {
            !neighbor.incoming.is_empty()
                || (!neighbor.has_exited && neighbor.incoming.is_abandoned())
        })
    }

    /// Calls `take` with the sender's address and each waiting item from the other instances in
    /// this process. Calls `on_exit` once for each instance that has exited, after its last
    /// message.
    pub fn receive(
        &mut self,
        mut take: impl FnMut(&PeerAddr, Mail<M>),
        mut on_exit: impl FnMut(&PeerAddr),
    ) {
        for neighbor in &mut self.all {
            // Checked before draining, so that the messages a neighbor sent before exiting come
            // first.
            let exited = !neighbor.has_exited && neighbor.incoming.is_abandoned();
            while let Ok(msg) = neighbor.incoming.pop() {
                take(&neighbor.address, msg);
            }
            if exited {
                neighbor.has_exited = true;
                on_exit(&neighbor.address);
            }
        }
    }
}

impl<M> Drop for Neighbors<M> {
    fn drop(&mut self) {
        for neighbor in self.all.drain(..) {
            let doorbell = neighbor.doorbell.clone();
            drop(neighbor);
            doorbell.ring();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
    fn a_full_mailbox_drops_and_reports_it() {
        let addresses = ["a:1", "b:2"].map(PeerAddr::new);
        let mut sets = Neighbors::<usize>::connect(&addresses);
        let _second = sets.pop().unwrap();
        let mut first = sets.pop().unwrap();
        for number in 0..MAILBOX_CAPACITY {
            assert_eq!(first.send(&addresses[1], number), Ok(true));
        }
        assert_eq!(first.send(&addresses[1], 0), Ok(false));
    }
}
