//! The limits and delays of retries.

use std::time::Duration;

use tokio::time::Instant;

use crate::config::Config;
use crate::error::Cause;

const BACKOFF_MIN: Duration = Duration::from_millis(1);
const BACKOFF_MAX: Duration = Duration::from_millis(100);

/// The retries that one statement or transaction has left.
#[derive(Debug)]
pub(crate) struct RetryBudget {
    max_conflicts: u32,
    failover_timeout: Duration,
    conflicts: u32,
    failovers: u32,
    first_failover: Option<Instant>,
}

impl RetryBudget {
    pub fn new(config: &Config) -> RetryBudget {
        RetryBudget {
            max_conflicts: config.max_retries,
            failover_timeout: config.failover_timeout,
            conflicts: 0,
            failovers: 0,
            first_failover: None,
        }
    }

    /// Returns the delay before the next attempt after a failure at `now`, or `None` to give up.
    pub fn next_delay(&mut self, cause: Cause, now: Instant) -> Option<Duration> {
        let earlier = match cause {
            Cause::Final => return None,
            Cause::Conflict if self.conflicts >= self.max_conflicts => return None,
            Cause::Conflict => &mut self.conflicts,
            Cause::StaleStatement | Cause::Unavailable | Cause::ConnectionLost => {
                if now - *self.first_failover.get_or_insert(now) > self.failover_timeout {
                    return None;
                }
                &mut self.failovers
            }
        };
        *earlier = earlier.saturating_add(1);
        // The first retry usually succeeds at once. Jitter keeps competitors from colliding again.
        let Some(doublings) = earlier.checked_sub(2) else { return Some(Duration::ZERO) };
        Some((BACKOFF_MIN * (1 << doublings.min(16))).min(BACKOFF_MAX).mul_f64(fastrand::f64()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conflicts_are_limited_by_count_and_failovers_by_time() {
        let second = Duration::from_secs(1);
        let config = Config::from(tokio_postgres::Config::new());
        let mut budget = RetryBudget::new(&config.max_retries(40).failover_timeout(second));
        let start = Instant::now();
        assert_eq!(budget.next_delay(Cause::Final, start), None);
        let delays: Vec<_> =
            std::iter::from_fn(|| budget.next_delay(Cause::Conflict, start)).collect();
        assert_eq!((delays.len(), delays[0]), (40, Duration::ZERO));
        assert!(delays.iter().all(|delay| *delay <= BACKOFF_MAX));
        assert!(budget.next_delay(Cause::Unavailable, start + second).is_some());
        assert!(budget.next_delay(Cause::ConnectionLost, start + second * 2).is_some());
        assert_eq!(budget.next_delay(Cause::Unavailable, start + second * 3), None);
    }
}
