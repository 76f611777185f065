//! Parallel map helpers whose results do not depend on the number of threads.

/// Applies `work` to each part and returns the results in input order. Spawns one thread per part
/// unless there is only one.
pub(crate) fn map_parts<P: Send, T: Send>(parts: Vec<P>, work: impl Fn(P) -> T + Sync) -> Vec<T> {
    if parts.len() <= 1 {
        return parts.into_iter().map(work).collect();
    }
    std::thread::scope(|scope| {
        let work = &work;
        let workers: Vec<_> =
            parts.into_iter().map(|part| scope.spawn(move || work(part))).collect();
        workers.into_iter().map(|w| w.join().expect("worker thread panicked")).collect()
    })
}

/// Splits `0..count` into at most `parts` nonempty contiguous ranges of similar length.
pub(crate) fn ranges(count: u32, parts: usize) -> Vec<std::ops::Range<u32>> {
    let parts = u32::try_from(parts).unwrap_or(u32::MAX).max(1);
    let share = count.div_ceil(parts).max(1);
    (0..count).step_by(share as usize).map(|from| from..(from + share).min(count)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_cover_everything_once() {
        assert_eq!(ranges(0, 2), []);
        let whole = 0..7;
        assert_eq!(ranges(7, 0), std::slice::from_ref(&whole));
        assert_eq!(ranges(7, 1), std::slice::from_ref(&whole));
        assert_eq!(ranges(7, 2), [0..4, 4..7]);
        assert_eq!(ranges(2, 5), [0..1, 1..2]);
        assert_eq!(ranges(2, 1 << 32), [0..1, 1..2]);
    }

    #[test]
    fn one_part_needs_no_thread() {
        let here = std::thread::current().id();
        let at = |parts: Vec<u32>| map_parts(parts, |n| (n, std::thread::current().id() == here));
        assert_eq!(at(vec![3]), [(3, true)]);
        assert_eq!(at(vec![3, 1, 2]), [(3, false), (1, false), (2, false)]);
    }
}
