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
