//! The ring state as a session sees it, including its transaction's uncommitted catalog changes.

use std::ops::Deref;
use std::rc::Rc;

use basalt_base::SqlResult;
use basalt_cluster::RingState;
use basalt_session::Transaction;

use crate::errors::starting;
use crate::replication::ring_replica::RingReplica;

/// The ring state against which a statement is planned and executed.
pub enum RingView<'a> {
    Committed(&'a RingState),
    Draft(Rc<RingState>),
}

impl<'a> RingView<'a> {
    /// Returns the view of a statement in `transaction`, given this instance's replica of the ring.
    ///
    /// # Errors
    /// `57P03` if the instance has no replica yet.
    pub fn new(
        ring: Option<&'a RingReplica>,
        transaction: Option<&Transaction>,
    ) -> SqlResult<RingView<'a>> {
        let ring = &ring.ok_or_else(starting)?.state;
        let draft = transaction.and_then(|own| Some(own.draft.borrow_mut().as_mut()?.state(ring)));
        Ok(draft.map_or(RingView::Committed(ring), RingView::Draft))
    }
}

impl Deref for RingView<'_> {
    type Target = RingState;

    fn deref(&self) -> &RingState {
        match self {
            RingView::Committed(ring) => ring,
            RingView::Draft(ring) => ring,
        }
    }
}
