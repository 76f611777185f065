//! Parsing and planning of long statements in time slices.
//!
//! A megabyte of SQL, such as an `INSERT` of 30,000 rows, takes longer to plan than an election
//! timeout. The parser and the planner therefore run on a fiber, and yield at their
//! [preemption points](basalt_fiber::preemption). Their memory is charged to the session meanwhile.
//! A short text gets here if an attempt to plan it within one turn has used up its steps.
//!
//! An instance handles one long text at a time, in the order of arrival, so that concurrent bulk
//! loads wait instead of exhausting the memory. sqlparser depends on that too: it keeps the limit
//! of its stack in a thread-local variable, which two suspended parsers would both overwrite.

use std::rc::{Rc, Weak};

use basalt_base::SqlResult;
use basalt_exec::time_slice::SLICE_ROWS;
use basalt_exec::{Memory, Slice};
use basalt_session::{Interrupt, SessionContext};

use crate::context::state::InstanceHandle;
use crate::foundations::scheduler::Ticket;
use crate::services::fiber::FiberConfig;
use crate::services::memory::planning_bytes;
use crate::services::wait::unless_interrupted;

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
    // The parser and the planner charge only a part of their work, so their slices are shorter.
    let slice = Slice::new(instance.borrow().env.config.limits.slice_rows.min(SLICE_ROWS / 4));
    let sliced = || {
        let needed = planning_bytes(sql);
        {
            let state = &*instance.borrow();
            state.memory.admit_planning(&state.env, &state.replicas, needed, Some(&memory))?;
        }
        work()
    };
    let fiber_config = FiberConfig { instance, interrupt, budget: &context.memory, hooks: None };
    let output = fiber_config.run(|_| slice.work().track(sliced)).await;
    instance.borrow().env.charge_slice(&slice);
    drop(ticket);
    output?
}

/// Joins the queue, and returns the ticket once no earlier one is left.
async fn wait_in_queue(instance: &InstanceHandle) -> Rc<Ticket> {
    let own = Rc::new(Ticket::default());
    instance.borrow_mut().env.scheduler.long_texts.push_back(Rc::downgrade(&own));
    loop {
        let woken = {
            let state = &mut *instance.borrow_mut();
            let queue = &mut state.env.scheduler.long_texts;
            queue.retain(|ticket| ticket.strong_count() > 0);
            let earlier = queue.iter().take_while(|ticket| ticket.as_ptr() != Rc::as_ptr(&own));
            let Some(previous) = earlier.last().and_then(Weak::upgrade) else { return own };
            let (woken, resolver) = state.env.spawner.completion();
            previous.borrow_mut().push(resolver);
            woken
        };
        woken.await;
    }
}
