//! The tables, indexes and foreign keys (1.3).

use crate::loader::Table;

pub const TABLES: [Table; 9] = [
    Table {
        name: "tpcc_item",
        columns: "i_id integer PRIMARY KEY, i_im_id integer, i_name varchar(24),
            i_price numeric(5, 2), i_data varchar(50)",
        distribution: "GLOBALLY",
    },
    Table {
        name: "tpcc_warehouse",
        columns: "w_id integer PRIMARY KEY, w_name varchar(10), w_street_1 varchar(20),
            w_street_2 varchar(20), w_city varchar(20), w_state char(2), w_zip char(9),
            w_tax numeric(4, 4), w_ytd numeric(12, 2)",
        distribution: "BY (w_id)",
    },
    Table {
        name: "tpcc_district",
        columns: "d_w_id integer, d_id integer, d_name varchar(10), d_street_1 varchar(20),
            d_street_2 varchar(20), d_city varchar(20), d_state char(2), d_zip char(9),
            d_tax numeric(4, 4), d_ytd numeric(12, 2), d_next_o_id integer,
            PRIMARY KEY (d_w_id, d_id)",
        distribution: "BY (d_w_id)",
    },
    Table {
        name: "tpcc_customer",
        columns: "c_w_id integer, c_d_id integer, c_id integer, c_first varchar(16),
            c_middle char(2), c_last varchar(16), c_street_1 varchar(20), c_street_2 varchar(20),
            c_city varchar(20), c_state char(2), c_zip char(9), c_phone char(16),
            c_since timestamp, c_credit char(2), c_credit_lim numeric(12, 2),
            c_discount numeric(4, 4), c_balance numeric(12, 2), c_ytd_payment numeric(12, 2),
            c_payment_cnt integer, c_delivery_cnt integer, c_data varchar(500),
            PRIMARY KEY (c_w_id, c_d_id, c_id)",
        distribution: "BY (c_w_id)",
    },
    Table {
        name: "tpcc_history",
        columns: "h_c_w_id integer, h_c_d_id integer, h_c_id integer, h_w_id integer,
            h_d_id integer, h_date timestamp, h_amount numeric(6, 2), h_data varchar(24)",
        distribution: "BY (h_w_id)",
    },
    Table {
        name: "tpcc_orders",
        columns: "o_w_id integer, o_d_id integer, o_id integer, o_c_id integer,
            o_entry_d timestamp, o_carrier_id integer, o_ol_cnt integer, o_all_local integer,
            PRIMARY KEY (o_w_id, o_d_id, o_id)",
        distribution: "BY (o_w_id)",
    },
    Table {
        name: "tpcc_new_order",
        columns: "no_w_id integer, no_d_id integer, no_o_id integer,
            PRIMARY KEY (no_w_id, no_d_id, no_o_id)",
        distribution: "BY (no_w_id)",
    },
    Table {
        name: "tpcc_order_line",
        columns: "ol_w_id integer, ol_d_id integer, ol_o_id integer, ol_number integer,
            ol_i_id integer, ol_supply_w_id integer, ol_delivery_d timestamp, ol_quantity integer,
            ol_amount numeric(6, 2), ol_dist_info char(24),
            PRIMARY KEY (ol_w_id, ol_d_id, ol_o_id, ol_number)",
        distribution: "BY (ol_w_id)",
    },
    Table {
        name: "tpcc_stock",
        columns: "s_w_id integer, s_i_id integer, s_quantity integer, s_dist_01 char(24),
            s_dist_02 char(24), s_dist_03 char(24), s_dist_04 char(24), s_dist_05 char(24),
            s_dist_06 char(24), s_dist_07 char(24), s_dist_08 char(24), s_dist_09 char(24),
            s_dist_10 char(24), s_ytd integer, s_order_cnt integer, s_remote_cnt integer,
            s_data varchar(50), PRIMARY KEY (s_w_id, s_i_id)",
        distribution: "BY (s_w_id)",
    },
];

pub const INDEXES: [&str; 2] = [
    "CREATE INDEX tpcc_customer_name ON tpcc_customer (c_w_id, c_d_id, c_last, c_first)",
    "CREATE INDEX tpcc_orders_customer ON tpcc_orders (o_w_id, o_d_id, o_c_id, o_id)",
];

/// Returns the statements that add the foreign keys.
pub fn foreign_keys() -> impl Iterator<Item = String> {
    let keys = [
        ("district", "d_w_id", "warehouse"),
        ("customer", "c_w_id, c_d_id", "district"),
        ("history", "h_c_w_id, h_c_d_id, h_c_id", "customer"),
        ("history", "h_w_id, h_d_id", "district"),
        ("orders", "o_w_id, o_d_id, o_c_id", "customer"),
        ("new_order", "no_w_id, no_d_id, no_o_id", "orders"),
        ("order_line", "ol_w_id, ol_d_id, ol_o_id", "orders"),
        ("order_line", "ol_supply_w_id, ol_i_id", "stock"),
        ("stock", "s_w_id", "warehouse"),
        ("stock", "s_i_id", "item"),
    ];
    keys.into_iter().map(|(child, columns, parent)| {
        format!("ALTER TABLE tpcc_{child} ADD FOREIGN KEY ({columns}) REFERENCES tpcc_{parent}")
    })
}
