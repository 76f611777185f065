//! Tests of the operators that are pushed down to the replica sets.

use basalt_plan::Plan;
use basalt_plan::fragment::Fragment;
use basalt_plan::physical::Physical;

use crate::database::TestDb;

fn parts(plan: &Physical, found: &mut Vec<Fragment>) {
    if let Physical::Gather(gather) = plan {
        found.push(gather.fragment.clone());
    }
    plan.inputs().into_iter().for_each(|input| parts(input, found));
}

/// Returns the number of steps in each fragment of a query, and checks that the fragments
/// survive serialization.
fn steps_of(sql: &str) -> Vec<usize> {
    let mut db = TestDb::new();
    db.run("create table items (id int primary key, item text, price numeric)");
    let prepared = db.prepare(sql).unwrap();
    let Some(distributed) = prepared.distributed() else { return Vec::new() };
    let Plan::Query(plan) = &distributed.plan else { panic!("{sql}") };
    let mut found = Vec::new();
    parts(plan, &mut found);
    for part in &found {
        let table = part.scan.table.clone();
        let read = Fragment::from_bytes(part.to_bytes(), |_, _| Some(table)).unwrap().unwrap();
        assert_eq!(read.steps, part.steps, "{sql}");
        assert_eq!((&read.scan.access, &read.scan.filter), (&part.scan.access, &part.scan.filter));
    }
    found.iter().map(|part| part.steps.len()).collect()
}

#[test]
fn row_reducing_operators_are_pushed_down() {
    for (sql, expected) in [
        ("select count(*) from items", &[1][..]),
        (
            "select item, sum(price) from items where id > $1 group by item having count(*) > 1",
            &[1],
        ),
        ("select upper(item), avg(price * 2) from items group by 1 order by 2", &[1]),
        ("select id from items order by price desc limit 3 offset 1", &[1]),
        ("select distinct item from items", &[1]),
        ("select id from items limit 3", &[1]),
        ("select count(*) from items a join items b on a.id = b.id", &[]),
        ("select count(distinct item) from items", &[]),
        ("select string_agg(item, ',' order by id) from items", &[]),
        ("select count(*) from items where random() > 0.5", &[]),
        ("select id from items where id > 3", &[]),
        ("select count(*) from items where id = 3", &[]),
        ("select item, count(*) from items group by rollup (item)", &[]),
        ("select distinct on (item) id from items order by item, price", &[]),
        ("select id from items a where exists (select from items b where b.price = a.id)", &[]),
        (
            "select x.id from items a, lateral (select id from items b where b.price > a.price limit 1) x",
            &[],
        ),
        ("select id, n from items, lateral (select count(*) n from items) x", &[1]),
    ] {
        assert_eq!(steps_of(sql), expected, "{sql}");
    }
}
