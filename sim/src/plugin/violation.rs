//! The failures that are noticed inside an instance, where the simulator cannot be reached.

use std::cell::RefCell;

thread_local! {
    static FIRST: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Records a failure of this thread's run, unless there is an earlier one.
pub fn report_violation(message: String) {
    FIRST.with_borrow_mut(|first| *first = first.take().or(Some(message)));
}

/// Returns and forgets the recorded failure.
pub fn take_violation() -> Option<String> {
    FIRST.take()
}
