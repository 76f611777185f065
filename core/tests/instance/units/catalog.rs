//! Column statistics and roles.

use std::collections::BTreeSet;

use basalt_base::UserId;
use basalt_catalog::roles::{ADMIN, Membership, User, Users, Verifier};
use basalt_catalog::statistics::{ColumnSample, ColumnStatistics, Population};
use basalt_types::{Datum, SqlType};

fn summarize(values: impl Iterator<Item = Option<i32>>, of: Population) -> ColumnStatistics {
    let mut sample = ColumnSample::default();
    values.for_each(|value| sample.add(SqlType::Int4, value.map_or(Datum::Null, Datum::Int4)));
    sample.summarize(1, SqlType::Int4, of)
}

#[test]
fn skewed_column_has_common_values_and_a_histogram_of_the_rest() {
    let value = |k: i32| match k % 10 {
        0 => None,
        1..=6 => Some(-1),
        _ => Some(k),
    };
    let found = summarize((0..1_000).map(value), Population { rows: 1_000.0, coverage: 1.0 });
    assert_eq!((found.null_fraction, &found.common[..]), (0.1, &[(Datum::Int4(-1), 0.6)][..]));
    assert_eq!(found.distinct_values(1_000.0).round(), 301.0);
    assert_eq!([&found.histogram[0], &found.histogram[63]], [7, 999].map(Datum::Int4).each_ref());
}

#[test]
fn distinct_values_are_extrapolated_only_if_the_sample_misses_some() {
    let all = Population { rows: 1e6, coverage: 1.0 };
    assert_eq!(summarize((0..1_000).map(Some), all).distinct, -1.0);
    let repeated = || (0..1_000).map(|k| Some(k % 50));
    assert_eq!(summarize(repeated(), all).distinct, 50.0);
    assert_eq!(summarize(repeated(), Population { coverage: 0.25, ..all }).distinct, 200.0);
}

#[test]
fn sorting_a_sample_of_documents_parses_each_only_a_few_times() {
    let steps_of = |work: &dyn Fn()| {
        let steps = std::cell::Cell::new(0);
        let meter = |usage: basalt_fiber::preemption::Usage| {
            steps.set(steps.get() + usage.steps);
            Ok::<(), ()>(())
        };
        basalt_fiber::preemption::metered(meter, work).unwrap();
        steps.get()
    };
    let documents = || (0..1_000).map(|k| Datum::text(format!("{{\"a\": {}}}", k * 617 % 1_000)));
    let once = steps_of(&|| {
        for document in documents() {
            let order = basalt_types::KeyOrder::ASCENDING;
            basalt_types::memcomparable::encode(SqlType::Jsonb, &document, order, &mut Vec::new())
                .unwrap();
        }
    });
    let summarized = steps_of(&|| {
        let mut sample = ColumnSample::default();
        documents().for_each(|document| sample.add(SqlType::Jsonb, document));
        let found = sample.summarize(1, SqlType::Jsonb, Population { rows: 1e3, coverage: 1.0 });
        assert_eq!(found.histogram[63], Datum::text("{\"a\": 999}"));
    });
    assert!(once > 0 && summarized <= 4 * once, "{summarized} steps, and {once} to parse once");
}

#[test]
fn noinherit_stops_privileges_but_not_membership() {
    let mut users = Users::default();
    let [ann, staff, readers] = [20_000, 20_001, 20_002].map(UserId);
    users.put(User::new(ann, "ann", ADMIN));
    users.put(User { attributes: BTreeSet::new(), ..User::new(staff, "staff", ADMIN) });
    users.put(User::new(readers, "readers", ADMIN));
    for (member, role) in [(ann, staff), (staff, readers)] {
        users.put_membership(Membership { role, member, grantor: ADMIN, admin_option: false });
    }
    assert_eq!(users.inherited_roles(ann), [ann, staff]);
    assert_eq!(users.all_roles(ann), [ann, staff, readers]);
    users.remove(staff);
    assert_eq!(users.all_roles(ann), [ann]);
}

#[test]
fn a_verifier_is_never_printed() {
    let text = format!("{:?}", Verifier("SCRAM-SHA-256$4096:salt$secret:secret".into()));
    assert!(!text.contains("secret"), "{text}");
}
