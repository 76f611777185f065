//! The ring state as a session sees it: the objects of its database, including its transaction's
//! uncommitted catalog changes.

use std::ops::Deref;
use std::rc::Rc;

use basalt_base::{DatabaseId, SqlResult};
use basalt_cluster::RingState;
use basalt_session::Transaction;

use crate::context::replicas::ring_replica::RingReplica;
use crate::foundations::errors::starting;

/// The ring state against which a statement is planned and executed.
pub enum RingView<'a> {
    /// The committed state with the whole catalog.
    Committed(&'a RingState),
    Database(Rc<RingState>),
}

impl<'a> RingView<'a> {
    /// Returns the view of a statement in `database` and `transaction`, given this instance's
    /// replica of the ring.
    ///
    /// # Errors
    /// `57P03` if the instance has no replica yet, or `3D000` if the database does not exist.
    #[inline(always)]
    pub fn of(
        ring: Option<&'a RingReplica>,
        database: DatabaseId,
        transaction: Option<&Transaction>,
    ) -> SqlResult<RingView<'a>> {
        RingView::shared(ring, database, transaction).map(RingView::Database)
    }

    /// Returns the state of [`RingView::of`] in a form that can be kept across turns.
    #[inline(always)]
    pub fn shared(
        ring: Option<&RingReplica>,
        database: DatabaseId,
        transaction: Option<&Transaction>,
    ) -> SqlResult<Rc<RingState>> {
        Ok(match RingView::new(ring, transaction)? {
            RingView::Database(draft) => {
                draft.catalog.database()?;
                draft
            }
            RingView::Committed(_) => ring.ok_or_else(starting)?.in_existing_database(database)?,
        })
    }

    /// Returns the view of the draft of `transaction`, or the whole catalog if there is no draft.
    /// The result is suitable only for looking up tables by ID.
    ///
    /// # Errors
    /// `57P03` if the instance has no replica yet.
    pub fn new(
        ring: Option<&'a RingReplica>,
        transaction: Option<&Transaction>,
    ) -> SqlResult<RingView<'a>> {
        let ring = &ring.ok_or_else(starting)?.state;
        let draft = transaction.and_then(|own| Some(own.draft.borrow_mut().as_mut()?.state(ring)));
        Ok(draft.map_or(RingView::Committed(ring), RingView::Database))
    }
}

impl Deref for RingView<'_> {
    type Target = RingState;

    fn deref(&self) -> &RingState {
        match self {
            RingView::Committed(ring) => ring,
            RingView::Database(ring) => ring,
        }
    }
}
