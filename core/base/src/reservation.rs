//! The request of a statement to reserve what it reads.

use std::num::NonZeroU16;
use std::ops::{BitAnd, BitOr};
use std::time::Duration;

use crate::codec::{CodecResult, Reader, Writer};
use crate::encode::{Wire, wire_struct};
use crate::ids::TableId;

/// A small superset of a set of tables. Each bit stands for all tables with the same remainder.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TableFilter {
    bits: u32,
}

/// The number of bits in use. It is prime, because IDs are often allocated at even distances.
const FILTER_BITS: u32 = 31;

impl TableFilter {
    pub const ALL: TableFilter = TableFilter { bits: u32::MAX };

    #[inline]
    pub fn of(tables: &[TableId]) -> TableFilter {
        TableFilter { bits: tables.iter().fold(0, |bits, id| bits | 1 << (id.0 % FILTER_BITS)) }
    }

    #[inline]
    pub fn contains(self, table: TableId) -> bool {
        !(self & TableFilter::of(&[table])).is_empty()
    }

    #[inline]
    pub fn is_empty(self) -> bool {
        self.bits == 0
    }
}

impl BitOr for TableFilter {
    type Output = TableFilter;

    #[inline]
    fn bitor(self, other: TableFilter) -> TableFilter {
        TableFilter { bits: self.bits | other.bits }
    }
}

impl BitAnd for TableFilter {
    type Output = TableFilter;

    #[inline]
    fn bitand(self, other: TableFilter) -> TableFilter {
        TableFilter { bits: self.bits & other.bits }
    }
}

/// The terms on which a statement reserves the keys and ranges that it reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reservation {
    /// The tables whose reads are reserved.
    pub tables: TableFilter,
    /// The time for which the transaction may be idle while another waits for the reservation, or
    /// the maximum for [`Reservation::TENTATIVE`]. A separate flag would enlarge every request.
    pub hold_ms: NonZeroU16,
    /// The time for which the statement may queue after other reservations.
    pub wait_ms: u16,
}

impl Reservation {
    /// The longest time for which reservations delay a writer.
    pub const WRITE_DELAY_MS_MAX: u16 = 1_000;
    /// The longest time for which an idle transaction delays a reader.
    pub const HOLD_MS_MAX: u16 = 4_000;
    /// The longest time for which a reader queues.
    pub const WAIT_MS_MAX: u16 = 10_000;
    /// The terms for a query that its instance has not seen in a finished block, so that a write is
    /// only a possibility. Such a reservation ignores writers, and lapses even if its holder is active.
    pub const TENTATIVE: Reservation = Reservation {
        tables: TableFilter::ALL,
        hold_ms: NonZeroU16::MAX,
        wait_ms: Reservation::WAIT_MS_MAX,
    };
    /// The time for which a tentative reservation delays other readers.
    const TENTATIVE_HOLD_MS: u16 = 2_000;

    pub fn is_tentative(self) -> bool {
        self.hold_ms == Reservation::TENTATIVE.hold_ms
    }

    /// Returns the time for which the reservation holds while another transaction waits for it.
    pub fn hold(self) -> Duration {
        let ms = if self.is_tentative() { Self::TENTATIVE_HOLD_MS } else { self.hold_ms.get() };
        Duration::from_millis(ms.into())
    }

    /// Returns a reservation of `tables` for `hold_ms`, or for the maximum if that is less.
    pub fn new(tables: TableFilter, hold_ms: u64) -> Reservation {
        let hold_ms = hold_ms.min(Reservation::HOLD_MS_MAX.into()) as u16;
        let hold_ms = NonZeroU16::new(hold_ms).unwrap_or(NonZeroU16::MIN);
        Reservation { tables, hold_ms, wait_ms: Reservation::WAIT_MS_MAX }
    }

    /// Returns a reservation that covers both this one and `other`.
    #[must_use]
    pub fn union(self, other: Reservation) -> Reservation {
        Reservation::new(self.tables | other.tables, self.hold_ms.max(other.hold_ms).get().into())
    }
}

wire_struct!(TableFilter { bits });

impl Wire for Reservation {
    fn write(&self, w: &mut Writer) {
        (self.tables, (self.hold_ms.get(), self.wait_ms)).write(w);
    }

    fn read(r: &mut Reader) -> CodecResult<Reservation> {
        let (tables, (hold_ms, wait_ms)): (_, (u16, _)) = Wire::read(r)?;
        let terms = if hold_ms == Reservation::TENTATIVE.hold_ms.get() {
            Reservation::TENTATIVE
        } else {
            Reservation::new(tables, hold_ms.into())
        };
        Ok(Reservation { tables, wait_ms, ..terms })
    }
}
