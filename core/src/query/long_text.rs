//! Parsing and planning of long statements in time slices.
//!
//! A megabyte of SQL, such as an `INSERT` of 30,000 rows, takes longer to plan than an election
//! timeout. The parser and the planner therefore run on a fiber, and yield at their
//! [preemption points](basalt_fiber::preemption). Their memory is charged to the session meanwhile.
//!
//! An instance handles one long text at a time, in the order of arrival, so that concurrent bulk
//! loads wait instead of exhausting the memory. sqlparser depends on that too: it keeps the limit
//! of its stack in a thread-local variable, which two suspended parsers would both overwrite.

use std::rc::{Rc, Weak};

use basalt_base::SqlResult;
use basalt_exec::{Memory, Slice};
use basalt_session::{Interrupt, SessionContext};

use super::fiber::FiberHost;
use super::scheduler::Ticket;
use crate::memory::planning_bytes;
use crate::state::InstanceHandle;
use crate::wait::unless_interrupted;

/// Runs `work`, which parses or plans `sql` for the session `context`, in time slices. It must not
/// hold a borrow of the instance's state while it does. For parameter values, `sql` is empty.
///
/// # Errors
/// `53200` if there is not enough memory, or the error of `interrupt` or of `work`.
pub async fn run<T>(
    instance: &InstanceHandle,
    context: &SessionContext,
    sql: &str,
    interrupt: &Interrupt,
    work: impl FnOnce() -> SqlResult<T>,
) -> SqlResult<T> {
    let ticket = match sql.is_empty() {
        true => None,
        false => unless_interrupted(interrupt, wait_in_queue(instance)).await,
    };
    interrupt.check()?;
    let memory = Memory::new(usize::MAX, &context.memory);
    let slice = Slice::new(instance.borrow().config.limits.slice_rows);
    let sliced = || {
        let needed = planning_bytes(sql);
        instance.borrow().admit_planning(needed, Some(&memory))?;
        work()
    };
    let host = FiberHost { instance, interrupt, hooks: None };
    let output = host.run(|_| slice.work().track(sliced)).await;
    instance.borrow().charge_slice(&slice);
    drop(ticket);
    output?
}

/// Joins the queue, and returns the ticket once no earlier one is left.
async fn wait_in_queue(instance: &InstanceHandle) -> Rc<Ticket> {
    let own = Rc::new(Ticket::default());
    instance.borrow_mut().query.scheduler.long_texts.push_back(Rc::downgrade(&own));
    loop {
        let woken = {
            let state = &mut *instance.borrow_mut();
            let queue = &mut state.query.scheduler.long_texts;
            queue.retain(|ticket| ticket.strong_count() > 0);
            let earlier = queue.iter().take_while(|ticket| ticket.as_ptr() != Rc::as_ptr(&own));
            let Some(previous) = earlier.last().and_then(Weak::upgrade) else { return own };
            let (woken, resolver) = state.spawner.completion();
            previous.borrow_mut().push(resolver);
            woken
        };
        woken.await;
    }
}
