//! The initial rows (4.3.3).

use std::ops::RangeInclusive;
use std::rc::Rc;

use fastrand::Rng;

use super::random::{DISTRICTS, Scale};
use crate::loader::{self, Batch, NULL, text};
use crate::money::Money;
use crate::workload::percent;

/// The amount that each customer has already paid.
const FIRST_PAYMENT: Money = Money(1_000);
/// The number of orders whose lines form one batch.
const ORDERS_PER_BATCH: i32 = 400;

/// Generates all rows, one batch at a time. `now` is the text of the current timestamp.
///
/// The warehouses take turns, so that concurrent batches go to different replica sets.
pub fn batches(scale: Scale, now: String, seed: u64) -> impl Iterator<Item = Batch> {
    let (now, mut seeds) = (Rc::<str>::from(now), Rng::with_seed(seed));
    let mut fork = || Generator { scale, now: now.clone(), rng: seeds.fork() };
    let (mut a, mut b, mut c, mut d) = (fork(), fork(), fork(), fork());
    let warehouses = move || 1..=scale.warehouses;
    let stock = loader::ranges(scale.items)
        .flat_map(move |ids| warehouses().map(move |w| (w, ids.clone())));
    let districts =
        (1..=DISTRICTS).flat_map(move |district| warehouses().map(move |w| (w, district)));
    (loader::ranges(scale.items).map(move |ids| a.items(ids)))
        .chain(warehouses().flat_map(move |w| b.warehouse(w)))
        .chain(stock.map(move |(w, ids)| c.stock(w, ids)))
        .chain(districts.flat_map(move |(w, district)| {
            d.customers(w, district).into_iter().chain(d.orders(w, district))
        }))
}

struct Generator {
    scale: Scale,
    now: Rc<str>,
    rng: Rng,
}

impl Generator {
    fn items(&mut self, ids: RangeInclusive<i32>) -> Batch {
        let (mut batch, rng) = (Batch::new("tpcc_item", None), &mut self.rng);
        for id in ids {
            let (image, price) = (rng.i32(1..=10_000), Money(rng.i64(100..=10_000)));
            batch.push(&[&id, &image, &text(14..=24, rng), &price, &brand_data(rng)]);
        }
        batch
    }

    /// Returns the row of warehouse `w` and the rows of its districts.
    fn warehouse(&mut self, w: i32) -> [Batch; 2] {
        let rng = &mut self.rng;
        let paid = FIRST_PAYMENT.0 * i64::from(self.scale.customers);
        let mut warehouse = Batch::new("tpcc_warehouse", Some(w));
        let total = Money(paid * i64::from(DISTRICTS));
        warehouse.push(&[&w, &text(6..=10, rng), &address(rng), &rate(2_000, rng), &total]);
        let (mut districts, next_order) =
            (Batch::new("tpcc_district", Some(w)), self.scale.customers + 1);
        for d in 1..=DISTRICTS {
            let (name, tax) = (text(6..=10, rng), rate(2_000, rng));
            districts.push(&[&w, &d, &name, &address(rng), &tax, &Money(paid), &next_order]);
        }
        [warehouse, districts]
    }

    fn stock(&mut self, w: i32, items: RangeInclusive<i32>) -> Batch {
        let (mut batch, rng) = (Batch::new("tpcc_stock", Some(w)), &mut self.rng);
        for item in items {
            let districts: Vec<String> = (0..DISTRICTS).map(|_| text(24..=24, rng)).collect();
            let quantity = rng.i32(10..=100);
            batch.push(&[
                &w,
                &item,
                &quantity,
                &districts.join("\t"),
                &0,
                &0,
                &0,
                &brand_data(rng),
            ]);
        }
        batch
    }

    /// Returns the customers of a district and the history of their first payments.
    fn customers(&mut self, w: i32, d: i32) -> [Batch; 2] {
        let (now, rng) = (&self.now, &mut self.rng);
        let mut customers = Batch::new("tpcc_customer", Some(w));
        let mut history = Batch::new("tpcc_history", Some(w));
        for c in 1..=self.scale.customers {
            let name = format!("{}\tOE\t{}", text(8..=16, rng), self.scale.name_of(c, rng));
            let contact = format!("{}\t{}", address(rng), digits(16, rng));
            let credit = if percent(10, rng) { "BC" } else { "GC" };
            let terms = format!("{credit}\t50000.00\t{}", rate(5_000, rng));
            let account = format!("-{FIRST_PAYMENT}\t{FIRST_PAYMENT}\t1\t0");
            customers.push(&[
                &w,
                &d,
                &c,
                &name,
                &contact,
                now,
                &terms,
                &account,
                &text(300..=500, rng),
            ]);
            history.push(&[&w, &d, &c, &w, &d, now, &FIRST_PAYMENT, &text(12..=24, rng)]);
        }
        [customers, history]
    }

    /// Returns the orders of a district, one per customer, with their lines and the undelivered
    /// ones.
    fn orders(&mut self, w: i32, d: i32) -> Vec<Batch> {
        let (now, rng) = (&*self.now, &mut self.rng);
        let mut customers: Vec<i32> = (1..=self.scale.customers).collect();
        rng.shuffle(&mut customers);
        let mut orders = Batch::new("tpcc_orders", Some(w));
        let mut new_orders = Batch::new("tpcc_new_order", Some(w));
        let mut batches = Vec::new();
        for (o, customer) in (1..).zip(customers) {
            let (is_delivered, count) = (o <= self.scale.delivered_orders(), rng.i32(5..=15));
            let carrier = if is_delivered { rng.i32(1..=10).to_string() } else { NULL.to_owned() };
            orders.push(&[&w, &d, &o, &customer, &now, &carrier, &count, &1]);
            if !is_delivered {
                new_orders.push(&[&w, &d, &o]);
            }
            if o % ORDERS_PER_BATCH == 1 {
                batches.push(Batch::new("tpcc_order_line", Some(w)));
            }
            let lines = batches.last_mut().expect("the first order starts a batch");
            for number in 1..=count {
                let (delivered, amount) = if is_delivered {
                    (now, Money(0))
                } else {
                    (NULL, Money(rng.i64(1..=999_999)))
                };
                let (item, info) = (rng.i32(1..=self.scale.items), text(24..=24, rng));
                lines.push(&[&w, &d, &o, &number, &item, &w, &delivered, &5, &amount, &info]);
            }
        }
        batches.extend([orders, new_orders]);
        batches
    }
}

/// Returns the five fields of an address.
fn address(rng: &mut Rng) -> String {
    let lines: Vec<String> = (0..3).map(|_| text(10..=20, rng)).collect();
    format!("{}\t{}{}\t{}11111", lines.join("\t"), rng.uppercase(), rng.uppercase(), digits(4, rng))
}

fn digits(count: usize, rng: &mut Rng) -> String {
    (0..count).map(|_| rng.digit(10)).collect()
}

/// Returns a tax or discount rate of up to `max` ten-thousandths.
fn rate(max: i32, rng: &mut Rng) -> String {
    format!("0.{:04}", rng.i32(0..=max))
}

/// Returns `i_data` or `s_data`, of which 10% contain the word ORIGINAL.
fn brand_data(rng: &mut Rng) -> String {
    const MARK: &str = "ORIGINAL";
    let mut data = text(26..=50, rng);
    if percent(10, rng) {
        let start = rng.usize(0..=data.len() - MARK.len());
        data.replace_range(start..start + MARK.len(), MARK);
    }
    data
}
