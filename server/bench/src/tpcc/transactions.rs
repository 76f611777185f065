//! The five transactions (2.4 to 2.8). Each draws its input once, so that a retry repeats it.
//!
//! They are also correct at READ COMMITTED, because every value that a write depends on is read by
//! that write or under a lock. The queries are not declared `READ ONLY`, which would make them take
//! a snapshot of the whole cluster.

use basalt_client::{Error, Transaction};
use fastrand::Rng;

use super::random::{DISTRICTS, Scale};
use crate::money::Money;
use crate::workload::{Terminal, other_partition, percent};

pub struct Transactions {
    pub scale: Scale,
    /// Whether transactions may use warehouses other than their home.
    has_remote: bool,
    /// The update of a stock row for each district, which returns that district's column.
    update_stock: Vec<String>,
}

struct Order {
    warehouse: i32,
    district: i32,
    customer: i32,
    lines: Vec<OrderLine>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct OrderLine {
    item: i32,
    supplier: i32,
    quantity: i32,
}

/// The reason that a New-Order transaction does not commit.
enum OrderError {
    UnknownItem,
    Database(Error),
}

impl From<Error> for OrderError {
    fn from(error: Error) -> OrderError {
        OrderError::Database(error)
    }
}

/// The way in which a terminal identifies a customer.
struct CustomerChoice {
    warehouse: i32,
    district: i32,
    /// The customer's number, which is used unless there is a name.
    id: i32,
    last_name: Option<String>,
}

impl Transactions {
    pub fn new(scale: Scale, has_remote: bool) -> Transactions {
        let update = |district| {
            format!(
                "UPDATE tpcc_stock
                 SET s_quantity = s_quantity - $3 + CASE WHEN s_quantity - $3 >= 10 THEN 0 ELSE 91 END,
                     s_ytd = s_ytd + $3, s_order_cnt = s_order_cnt + 1,
                     s_remote_cnt = s_remote_cnt + $4
                 WHERE s_w_id = $1 AND s_i_id = $2
                 RETURNING s_dist_{district:02}, s_quantity, s_data"
            )
        };
        Transactions { scale, has_remote, update_stock: (1..=DISTRICTS).map(update).collect() }
    }

    /// Draws a warehouse, which differs from `home` in the given percentage of cases.
    fn warehouse(&self, home: i32, remote_percent: u8, rng: &mut Rng) -> i32 {
        let is_remote = self.has_remote && percent(remote_percent, rng);
        if is_remote { other_partition(home, self.scale.warehouses, rng) } else { home }
    }

    fn customer(&self, warehouse: i32, district: i32, rng: &mut Rng) -> CustomerChoice {
        let last_name = percent(60, rng).then(|| self.scale.name_to_find(rng));
        CustomerChoice { warehouse, district, id: self.scale.customer(rng), last_name }
    }

    fn draw_order(&self, home: i32, rng: &mut Rng) -> Order {
        let count = rng.i32(5..=15);
        let line = |_| OrderLine {
            item: self.scale.item(rng),
            supplier: self.warehouse(home, 1, rng),
            quantity: rng.i32(1..=10),
        };
        let mut lines: Vec<OrderLine> = (0..count).map(line).collect();
        // Locking stock rows in one order avoids deadlocks.
        lines.sort();
        if let Some(last) = lines.last_mut().filter(|_| percent(1, rng)) {
            last.item = self.scale.items + 1;
        }
        let (district, customer) = (rng.i32(1..=DISTRICTS), self.scale.customer(rng));
        Order { warehouse: home, district, customer, lines }
    }

    pub async fn new_order(
        &self,
        terminal: &Terminal,
        home: i32,
        rng: &mut Rng,
    ) -> Result<(), Error> {
        let order = &self.draw_order(home, rng);
        match terminal.transaction(home, |tx| self.place_order(tx, order)).await {
            // The rollback of an order with an unused item counts as a completed transaction.
            Ok(()) | Err(OrderError::UnknownItem) => Ok(()),
            Err(OrderError::Database(error)) => Err(error),
        }
    }

    async fn place_order(&self, tx: Transaction, order: &Order) -> Result<(), OrderError> {
        let Order { warehouse: w, district: d, customer: c, lines } = order;
        let terms = "SELECT c_discount, c_last, c_credit, w_tax
                     FROM tpcc_warehouse JOIN tpcc_customer ON c_w_id = w_id
                     WHERE w_id = $1 AND c_d_id = $2 AND c_id = $3";
        tx.query_one(terms, &[w, d, c]).await?;
        let next = "UPDATE tpcc_district SET d_next_o_id = d_next_o_id + 1
                    WHERE d_w_id = $1 AND d_id = $2 RETURNING d_next_o_id - 1, d_tax";
        let o: &i32 = &tx.query_one(next, &[w, d]).await?.try_get(0).map_err(Error::from)?;
        let all_local = i32::from(lines.iter().all(|line| line.supplier == *w));
        let header =
            "INSERT INTO tpcc_orders VALUES ($1, $2, $3, $4, localtimestamp, NULL, $5, $6)";
        tx.execute(header, &[w, d, o, c, &(lines.len() as i32), &all_local]).await?;
        tx.execute("INSERT INTO tpcc_new_order VALUES ($1, $2, $3)", &[w, d, o]).await?;
        for (number, OrderLine { item, supplier, quantity }) in (1i32..).zip(lines) {
            let lookup = "SELECT i_price, i_name, i_data FROM tpcc_item WHERE i_id = $1";
            let found = tx.query_opt(lookup, &[item]).await?.ok_or(OrderError::UnknownItem)?;
            let Money(price) = found.try_get(0).map_err(Error::from)?;
            let (update, is_remote) =
                (&self.update_stock[*d as usize - 1], i32::from(supplier != w));
            let stock = tx.query_one(update, &[supplier, item, quantity, &is_remote]).await?;
            let info: &str = stock.try_get(0).map_err(Error::from)?;
            let amount = Money(price * i64::from(*quantity));
            let insert =
                "INSERT INTO tpcc_order_line VALUES ($1, $2, $3, $4, $5, $6, NULL, $7, $8, $9)";
            tx.execute(insert, &[w, d, o, &number, item, supplier, quantity, &amount, &info])
                .await?;
        }
        Ok(())
    }

    pub async fn payment(
        &self,
        terminal: &Terminal,
        home: i32,
        rng: &mut Rng,
    ) -> Result<(), Error> {
        let (district, warehouse) = (rng.i32(1..=DISTRICTS), self.warehouse(home, 15, rng));
        let own_district = if warehouse == home { district } else { rng.i32(1..=DISTRICTS) };
        let customer = self.customer(warehouse, own_district, rng);
        let amount = Money(rng.i64(100..=500_000));
        let payment = &Payment { warehouse: home, district, customer, amount };
        terminal.transaction(home, |tx| payment.enter(tx)).await
    }

    pub async fn order_status(
        &self,
        terminal: &Terminal,
        home: i32,
        rng: &mut Rng,
    ) -> Result<(), Error> {
        let district = rng.i32(1..=DISTRICTS);
        let customer = &self.customer(home, district, rng);
        terminal.transaction(home, |tx| customer.show_last_order(tx)).await
    }
}

impl CustomerChoice {
    /// Returns the customer's number. Of several with the same last name, it is the middle one.
    async fn resolve(&self, tx: &Transaction) -> Result<i32, Error> {
        let Some(name) = &self.last_name else { return Ok(self.id) };
        let search = "SELECT c_id FROM tpcc_customer
                      WHERE c_w_id = $1 AND c_d_id = $2 AND c_last = $3 ORDER BY c_first";
        let rows = tx.query(search, &[&self.warehouse, &self.district, name]).await?;
        let middle = rows.get(rows.len().saturating_sub(1) / 2).ok_or(Error::RowCount(0))?;
        Ok(middle.try_get(0)?)
    }

    async fn show_last_order(&self, tx: Transaction) -> Result<(), Error> {
        let (w, d, c) = (&self.warehouse, &self.district, &self.resolve(&tx).await?);
        let balance = "SELECT c_balance, c_first, c_middle, c_last FROM tpcc_customer
                       WHERE c_w_id = $1 AND c_d_id = $2 AND c_id = $3";
        tx.query_one(balance, &[w, d, c]).await?;
        let last = "SELECT o_id, o_entry_d, o_carrier_id FROM tpcc_orders
                    WHERE o_w_id = $1 AND o_d_id = $2 AND o_c_id = $3 ORDER BY o_id DESC LIMIT 1";
        let o: i32 = tx.query_one(last, &[w, d, c]).await?.try_get(0)?;
        let lines = "SELECT ol_i_id, ol_supply_w_id, ol_quantity, ol_amount, ol_delivery_d
                     FROM tpcc_order_line WHERE ol_w_id = $1 AND ol_d_id = $2 AND ol_o_id = $3";
        tx.query(lines, &[w, d, &o]).await.map(drop)
    }
}

struct Payment {
    warehouse: i32,
    district: i32,
    customer: CustomerChoice,
    amount: Money,
}

impl Payment {
    async fn enter(&self, tx: Transaction) -> Result<(), Error> {
        let Payment { warehouse: w, district: d, customer, amount } = self;
        let warehouse = "UPDATE tpcc_warehouse SET w_ytd = w_ytd + $2 WHERE w_id = $1
                         RETURNING w_name, w_street_1, w_street_2, w_city, w_state, w_zip";
        let warehouse: String = tx.query_one(warehouse, &[w, amount]).await?.try_get(0)?;
        let district = "UPDATE tpcc_district SET d_ytd = d_ytd + $3 WHERE d_w_id = $1 AND d_id = $2
                        RETURNING d_name, d_street_1, d_street_2, d_city, d_state, d_zip";
        let district: String = tx.query_one(district, &[w, d, amount]).await?.try_get(0)?;
        let (c_w, c_d, c) =
            (&customer.warehouse, &customer.district, &customer.resolve(&tx).await?);
        let pay = "UPDATE tpcc_customer SET c_balance = c_balance - $4,
                       c_ytd_payment = c_ytd_payment + $4, c_payment_cnt = c_payment_cnt + 1
                   WHERE c_w_id = $1 AND c_d_id = $2 AND c_id = $3
                   RETURNING c_credit, c_first, c_middle, c_last, c_street_1, c_street_2, c_city,
                       c_state, c_zip, c_phone, c_since, c_credit_lim, c_discount, c_balance";
        let credit: String = tx.query_one(pay, &[c_w, c_d, c, amount]).await?.try_get(0)?;
        if credit == "BC" {
            let note = "UPDATE tpcc_customer SET c_data = left($4::text || c_data, 500)
                        WHERE c_w_id = $1 AND c_d_id = $2 AND c_id = $3 RETURNING left(c_data, 200)";
            tx.query_one(note, &[c_w, c_d, c, &format!("{c} {c_d} {c_w} {d} {w} {amount} ")])
                .await?;
        }
        let history =
            "INSERT INTO tpcc_history VALUES ($1, $2, $3, $4, $5, localtimestamp, $6, $7)";
        let data = format!("{warehouse}    {district}");
        tx.execute(history, &[c_w, c_d, c, w, d, amount, &data]).await.map(drop)
    }
}

pub async fn delivery(terminal: &Terminal, home: i32, rng: &mut Rng) -> Result<(), Error> {
    let carrier = rng.i32(1..=10);
    let deliver_all = |tx: Transaction| async move {
        for district in 1..=DISTRICTS {
            deliver_oldest(&tx, home, district, carrier).await?;
        }
        Ok(())
    };
    terminal.transaction(home, deliver_all).await
}

/// Delivers the oldest undelivered order of district `d` of warehouse `w`, if there is one.
async fn deliver_oldest(tx: &Transaction, w: i32, d: i32, carrier: i32) -> Result<(), Error> {
    let oldest = "SELECT no_o_id FROM tpcc_new_order WHERE no_w_id = $1 AND no_d_id = $2
                  ORDER BY no_o_id LIMIT 1 FOR UPDATE";
    let Some(row) = tx.query_opt(oldest, &[&w, &d]).await? else { return Ok(()) };
    let o: i32 = row.try_get(0)?;
    let remove = "DELETE FROM tpcc_new_order WHERE no_w_id = $1 AND no_d_id = $2 AND no_o_id = $3";
    tx.execute(remove, &[&w, &d, &o]).await?;
    let assign = "UPDATE tpcc_orders SET o_carrier_id = $4
                  WHERE o_w_id = $1 AND o_d_id = $2 AND o_id = $3 RETURNING o_c_id";
    let c: i32 = tx.query_one(assign, &[&w, &d, &o, &carrier]).await?.try_get(0)?;
    let stamp = "UPDATE tpcc_order_line SET ol_delivery_d = localtimestamp
                 WHERE ol_w_id = $1 AND ol_d_id = $2 AND ol_o_id = $3 RETURNING ol_amount";
    let mut total = Money(0);
    for line in tx.query(stamp, &[&w, &d, &o]).await? {
        total.0 += line.try_get::<_, Money>(0)?.0;
    }
    let charge = "UPDATE tpcc_customer
                  SET c_balance = c_balance + $4, c_delivery_cnt = c_delivery_cnt + 1
                  WHERE c_w_id = $1 AND c_d_id = $2 AND c_id = $3";
    tx.execute(charge, &[&w, &d, &c, &total]).await.map(drop)
}

pub async fn stock_level(terminal: &Terminal, w: i32, d: i32, rng: &mut Rng) -> Result<(), Error> {
    let threshold = rng.i32(10..=20);
    let count_low_stock = |tx: Transaction| async move {
        let next = "SELECT d_next_o_id FROM tpcc_district WHERE d_w_id = $1 AND d_id = $2";
        let next: i32 = tx.query_one(next, &[&w, &d]).await?.try_get(0)?;
        let count = "SELECT count(DISTINCT s_i_id)
                     FROM tpcc_order_line JOIN tpcc_stock ON s_w_id = $1 AND s_i_id = ol_i_id
                     WHERE ol_w_id = $1 AND ol_d_id = $2 AND ol_o_id >= $3 AND ol_o_id < $4
                         AND s_quantity < $5";
        tx.query_one(count, &[&w, &d, &(next - 20), &next, &threshold]).await.map(drop)
    };
    terminal.transaction(w, count_low_stock).await
}
