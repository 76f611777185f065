//! Tests of correlated subplans on several replica sets: their round trips, rows and errors.

use super::optimizer::shop;
use super::transaction_budgets::{cost_of, simple_query};

/// Subqueries that depend on a customer `c`.
const SUBQUERIES: [&str; 10] = [
    "select sum(total) from orders where customer = c.id",
    "select sum((select sum(quantity) from item where orders = o.id)) from orders o
        where customer = c.id",
    "select sum(price) from orders o join item i on i.orders = o.id
        join product p on p.id = i.product where o.customer = c.id",
    "select (select (select price from product where id = i.product) from item i
        where orders = o.id order by line limit 1) from orders o
        where customer = c.id order by created desc limit 1",
    "select id from orders where created > c.id order by created limit 1",
    "select count(*) from orders where created between c.id and c.id + 3",
    "select sum((select price from product where sku = 's' || o.id)) from orders o
        where customer = c.id",
    "with recursive r (n) as (select c.id union all
        select id / 8 from r join product on id = n) select count(*) from r",
    // The hash table of the products is shared by all executions.
    "select sum((select max(line) from item where orders = p.id)) from orders o
        join product p on p.price = o.total and p.id < 300 where o.customer = c.id",
    "case when c.id % 3 > 0 then (select max((select price from product where id = o.id))
        from orders o where customer = c.id) end",
];

#[test]
fn outer_rows_share_their_round_trips() {
    let [mut one, mut three] = [1, 3].map(shop);
    one.examine("analyze");
    three.examine("analyze");
    let mut failures = String::new();
    for subquery in SUBQUERIES {
        for sql in [
            format!("select id, ({subquery}) v from customer c order by id limit 100"),
            format!(
                "select id, v from customer c, lateral (select ({subquery}) v offset 0) s
                where id <= 100 order by id"
            ),
        ] {
            let (expected, found) = (one.examine(&sql), three.examine(&sql));
            assert_eq!(found.0, expected.0, "{sql}");
            let cost = cost_of(&mut three.world, 0, vec![simple_query(&sql)]);
            let counts = format!("{cost:?}, {} and {} rows", expected.1, found.1);
            println!("{counts}");
            if cost.round_trips > 10.0 || found.1 > 3 * expected.1 {
                let plan = three.run(&format!("explain analyze {sql}"));
                failures += &format!("{sql}\n{counts}\n{plan}\n\n");
            }
        }
    }
    assert!(failures.is_empty(), "{failures}");
}

#[test]
fn execution_that_is_not_reached_has_no_effect() {
    let mut session = shop(3);
    session.examine("create sequence s");
    let first = |value: &str, count: u32| {
        format!(
            "select v from (select (select max((select {value} from product where id = o.id))
                from orders o where customer = g) v from generate_series(1, 50) g offset 0) s
            where v > 0 limit {count}"
        )
    };
    // Only every tenth row passes, so the executions run ahead of the limit.
    let failing = "(g % 10 = 0)::int + 0 / (g - 11)";
    session.expect(&first(failing, 1), "SELECT 1");
    session.expect(&first(failing, 2), "22012");
    let endless = "(with recursive r as (select 1 union all select 1 from r where g = 11)
        select count(*) * (g % 10 = 0)::int from r)";
    session.expect(&first(endless, 1), "SELECT 1");
    session.expect(&first("nextval('s') * (g % 10 = 0)::int", 1), "v\n20\n");
    session.expect("select currval('s')", "20");
}
