//! Implements the disk interface of `basalt-net` on the simulated disk.
//!
//! The disk belongs to the [`Machine`] and outlives its processes, and a power failure can lose
//! unsynced writes. Operations complete in order, as they do on the production disk thread.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use basalt_core::base::OpId;
use basalt_core::runtime::{DiskOp, DiskResult};
use basalt_net::Doorbell;
use basalt_net::platform::Disk;
use madsim::time::sleep;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::platform::{Machine, elapsed_ns};

/// A disk operation in flight: the instance's ID for it, the simulated disk's token for completing
/// it, and its completion time unless the disk stalls.
type InFlightOp = (OpId, u64, u64);
type Completions = Rc<RefCell<Vec<(OpId, DiskResult)>>>;

/// One process's handle to its machine's disk.
pub struct SimDisk {
    machine: Arc<Machine>,
    in_flight: UnboundedSender<InFlightOp>,
    done: Completions,
}

impl SimDisk {
    pub fn start(machine: Arc<Machine>, doorbell: Arc<Doorbell>) -> SimDisk {
        let (in_flight, submitted) = unbounded_channel();
        let done = Completions::default();
        madsim::task::spawn_local(complete_operations(
            machine.clone(),
            submitted,
            done.clone(),
            doorbell,
        ));
        SimDisk { machine, in_flight, done }
    }
}

impl Disk for SimDisk {
    fn submit(&mut self, op: OpId, operation: DiskOp) {
        let issued = self.machine.disk().issue(elapsed_ns(), operation);
        // The send fails only while the process is being killed.
        let _ = self.in_flight.send((op, issued.token, issued.done_ns));
    }

    fn has_completions(&self) -> bool {
        !self.done.borrow().is_empty()
    }

    fn take_completions(&mut self, done: &mut Vec<(OpId, DiskResult)>) {
        done.append(&mut self.done.borrow_mut());
    }
}

async fn complete_operations(
    machine: Arc<Machine>,
    mut submitted: UnboundedReceiver<InFlightOp>,
    done: Completions,
    doorbell: Arc<Doorbell>,
) {
    while let Some((op, token, mut done_ns)) = submitted.recv().await {
        let result = loop {
            let left_ns = done_ns.saturating_sub(elapsed_ns());
            if left_ns > 0 {
                sleep(Duration::from_nanos(left_ns)).await;
            }
            let outcome = machine.disk().complete(elapsed_ns(), token);
            match outcome {
                Ok(result) => break result,
                Err(later_ns) => done_ns = later_ns,
            }
        };
        let result = result.expect("an operation is given up only with its process");
        done.borrow_mut().push((op, result));
        doorbell.ring();
    }
}
