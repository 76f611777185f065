//! The twelve consistency conditions (3.3.2), in the order of the specification.

use super::random::Scale;
use crate::workload::Check;

const LINES_WITH_ORDERS: &str = "tpcc_order_line JOIN tpcc_orders
    ON o_w_id = ol_w_id AND o_d_id = ol_d_id AND o_id = ol_o_id";

pub fn all(scale: Scale) -> Vec<Check> {
    let warehouse_totals = "SELECT w_id, w_ytd FROM tpcc_warehouse";
    let delivered_amounts = format!(
        "SELECT o_w_id, o_d_id, o_c_id, -ol_amount FROM {LINES_WITH_ORDERS}
         WHERE ol_delivery_d IS NOT NULL"
    );
    vec![
        Check::balance(
            "1. w_ytd is the sum of d_ytd",
            "w",
            &[warehouse_totals, "SELECT d_w_id, -d_ytd FROM tpcc_district"],
        ),
        Check::groups(
            "2. d_next_o_id follows the last order and the last new order",
            "w, d",
            &[
                "SELECT d_w_id, d_id, d_next_o_id - 1 FROM tpcc_district",
                "SELECT o_w_id, o_d_id, max(o_id) FROM tpcc_orders GROUP BY 1, 2",
                "SELECT no_w_id, no_d_id, max(no_o_id) FROM tpcc_new_order GROUP BY 1, 2",
            ],
            "min(x) <> max(x)",
        ),
        Check::groups(
            "3. the new orders of a district have no gaps",
            "w, d",
            &["SELECT no_w_id, no_d_id, no_o_id FROM tpcc_new_order"],
            "max(x) - min(x) + 1 <> count(*)",
        ),
        Check::balance(
            "4. the sum of o_ol_cnt is the number of order lines of a district",
            "w, d",
            &[
                "SELECT o_w_id, o_d_id, sum(o_ol_cnt) FROM tpcc_orders GROUP BY 1, 2",
                "SELECT ol_w_id, ol_d_id, -count(*) FROM tpcc_order_line GROUP BY 1, 2",
            ],
        ),
        Check::balance(
            "5. an order has no carrier exactly if it is a new order",
            "w, d, o",
            &[
                "SELECT o_w_id, o_d_id, o_id, 1 FROM tpcc_orders WHERE o_carrier_id IS NULL",
                "SELECT no_w_id, no_d_id, no_o_id, -1 FROM tpcc_new_order",
            ],
        ),
        Check::balance(
            "6. o_ol_cnt is the number of lines of an order",
            "w, d, o",
            &[
                "SELECT o_w_id, o_d_id, o_id, o_ol_cnt FROM tpcc_orders",
                "SELECT ol_w_id, ol_d_id, ol_o_id, -count(*) FROM tpcc_order_line GROUP BY 1, 2, 3",
            ],
        ),
        Check {
            condition: "7. an order line has a delivery date exactly if its order has a carrier",
            query: format!(
                "SELECT count(*) FROM {LINES_WITH_ORDERS}
                 WHERE (ol_delivery_d IS NULL) <> (o_carrier_id IS NULL)"
            ),
        },
        Check::balance(
            "8. w_ytd is the sum of h_amount",
            "w",
            &[warehouse_totals, "SELECT h_w_id, -sum(h_amount) FROM tpcc_history GROUP BY 1"],
        ),
        Check::balance(
            "9. d_ytd is the sum of h_amount",
            "w, d",
            &[
                "SELECT d_w_id, d_id, d_ytd FROM tpcc_district",
                "SELECT h_w_id, h_d_id, -sum(h_amount) FROM tpcc_history GROUP BY 1, 2",
            ],
        ),
        Check::balance(
            "10. c_balance is the delivered amount less the payments in the history",
            "w, d, c",
            &[
                "SELECT c_w_id, c_d_id, c_id, c_balance FROM tpcc_customer",
                "SELECT h_c_w_id, h_c_d_id, h_c_id, h_amount FROM tpcc_history",
                &delivered_amounts,
            ],
        ),
        // The specification omits the deliveries, without which this holds only before the first.
        Check::groups(
            "11. the orders that are not new are those delivered initially or since",
            "w, d",
            &[
                "SELECT o_w_id, o_d_id, count(*) FROM tpcc_orders GROUP BY 1, 2",
                "SELECT no_w_id, no_d_id, -count(*) FROM tpcc_new_order GROUP BY 1, 2",
                "SELECT c_w_id, c_d_id, -sum(c_delivery_cnt) FROM tpcc_customer GROUP BY 1, 2",
            ],
            &format!("sum(x) <> {}", scale.delivered_orders()),
        ),
        Check::balance(
            "12. c_balance and c_ytd_payment add up to the delivered amount",
            "w, d, c",
            &[
                "SELECT c_w_id, c_d_id, c_id, c_balance + c_ytd_payment FROM tpcc_customer",
                &delivered_amounts,
            ],
        ),
    ]
}
