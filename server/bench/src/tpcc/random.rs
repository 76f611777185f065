//! The size of the database and the non-uniform distributions over it (2.1.6, 4.3.2).

use fastrand::Rng;

/// The number of districts per warehouse.
pub const DISTRICTS: i32 = 10;

/// The constants C of NURand. Those for names must differ between loading and running by 65 to 119,
/// but not by 96 or 112 (2.1.6.1).
const C_NAME_LOAD: i32 = 157;
const C_NAME_RUN: i32 = 223;
const C_CUSTOMER: i32 = 259;
const C_ITEM: i32 = 7_911;

const SYLLABLES: [&str; 10] =
    ["BAR", "OUGHT", "ABLE", "PRI", "PRES", "ESE", "ANTI", "CALLY", "ATION", "EING"];

#[derive(Clone, Copy, Debug)]
pub struct Scale {
    pub warehouses: i32,
    pub items: i32,
    /// The number of customers per district, and of its initial orders.
    pub customers: i32,
}

impl Scale {
    /// Returns the specified sizes, with the items and customers divided by `divisor`.
    pub fn new(warehouses: i32, divisor: i32) -> Scale {
        Scale { warehouses, items: 100_000 / divisor, customers: 3_000 / divisor }
    }

    /// Returns the number of initial orders per district that are already delivered.
    pub fn delivered_orders(self) -> i32 {
        self.customers * 7 / 10
    }

    /// Returns the approximate number of initial rows.
    pub fn expected_rows(self) -> i64 {
        let per_district = 14 * self.customers - self.delivered_orders();
        i64::from(self.items)
            + i64::from(self.warehouses) * i64::from(self.items + DISTRICTS * per_district)
    }

    pub fn item(self, rng: &mut Rng) -> i32 {
        non_uniform(8_191, C_ITEM, self.items, rng) + 1
    }

    pub fn customer(self, rng: &mut Rng) -> i32 {
        non_uniform(1_023, C_CUSTOMER, self.customers, rng) + 1
    }

    /// Draws a last name to search for. Every district has a customer with that name.
    pub fn name_to_find(self, rng: &mut Rng) -> String {
        last_name(non_uniform(255, C_NAME_RUN, self.names(), rng))
    }

    /// Returns the last name of a new customer. The first customers cover all names.
    pub fn name_of(self, customer: i32, rng: &mut Rng) -> String {
        let names = self.names();
        last_name(if customer <= names {
            customer - 1
        } else {
            non_uniform(255, C_NAME_LOAD, names, rng)
        })
    }

    fn names(self) -> i32 {
        (self.customers / 3).clamp(1, 1_000)
    }
}

/// Computes NURand(`a`, 0, `count` - 1) with the constant `c`.
fn non_uniform(a: i32, c: i32, count: i32, rng: &mut Rng) -> i32 {
    ((rng.i32(0..=a) | rng.i32(0..count)) + c) % count
}

/// Returns the last name with the given number, from 0 to 999.
fn last_name(number: i32) -> String {
    [number / 100, number / 10 % 10, number % 10].map(|digit| SYLLABLES[digit as usize]).concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn names_match_the_examples_of_the_specification() {
        assert_eq!([last_name(371), last_name(40)], ["PRICALLYOUGHT", "BARPRESBAR"]);
    }

    #[test]
    fn drawn_values_exist_at_every_scale() {
        let rng = &mut Rng::with_seed(1);
        for scale in [1, 7, 100].map(|divisor| Scale::new(1, divisor)) {
            let names: BTreeSet<_> =
                (1..=scale.customers).map(|id| scale.name_of(id, rng)).collect();
            for _ in 0..2_000 {
                assert!(names.contains(&scale.name_to_find(rng)));
                assert!((1..=scale.items).contains(&scale.item(rng)));
                assert!((1..=scale.customers).contains(&scale.customer(rng)));
            }
        }
    }
}
