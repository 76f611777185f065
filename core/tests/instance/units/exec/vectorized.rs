//! Checks that vectorized expression evaluation matches row-at-a-time evaluation.

use basalt_base::SqlResult;
use basalt_exec::vectorized::*;
use basalt_expr::context::with_detached_context;
use basalt_expr::step_budget::STEPS_MAX;
use basalt_expr::tree::CaseArm;
use basalt_expr::{CompareOp, Expr, function};
use basalt_types::datetime::DAY_MICROS;
use basalt_types::{Datum, Numeric, RowLayout, SqlType};
use proptest::prelude::*;

const TYPES: [SqlType; 10] = [
    SqlType::Int4,
    SqlType::Int8,
    SqlType::Float8,
    SqlType::Numeric,
    SqlType::Numeric,
    SqlType::Text,
    SqlType::Bpchar,
    SqlType::Bool,
    SqlType::Date,
    SqlType::Timestamp,
];

fn value(ty: SqlType) -> BoxedStrategy<Datum> {
    let numeric = |scale: u16| move |digits| Datum::Numeric(Numeric::from_parts(digits, scale));
    let known = match ty {
        SqlType::Int4 => prop_oneof![-3..4, Just(i32::MAX), any::<i32>()].prop_map(Datum::Int4).boxed(),
        SqlType::Int8 => prop_oneof![-3..4i64, any::<i64>()].prop_map(Datum::Int8).boxed(),
        SqlType::Float8 => {
            let some = prop::sample::select(vec![0.0, -0.0, 1.5, f64::NAN, f64::INFINITY, 1e300]);
            some.prop_map(Datum::Float8).boxed()
        }
        SqlType::Numeric => {
            prop_oneof![4 => (-300..300i64).prop_map(numeric(2)), 1 => any::<i64>().prop_map(numeric(7))].boxed()
        }
        SqlType::Bool => any::<bool>().prop_map(Datum::Bool).boxed(),
        SqlType::Date => prop_oneof![9 => -1..2, 1 => Just(i32::MAX)].prop_map(Datum::Date).boxed(),
        SqlType::Timestamp => {
            let some = prop::sample::select(vec![-1, 0, 1, DAY_MICROS, i64::MAX]);
            some.prop_map(Datum::Timestamp).boxed()
        }
        _ => "[abB ]{0,3}".prop_map(Datum::text).boxed(),
    };
    prop_oneof![1 => Just(Datum::Null), 6 => known].boxed()
}

fn rows() -> impl Strategy<Value = Vec<Vec<Datum>>> {
    prop::collection::vec(TYPES.map(value).to_vec(), 1..12)
}

/// Generates conditions and arithmetic over the test columns. Some of them raise errors.
fn expr() -> impl Strategy<Value = Expr> {
    let column = |at: usize| Expr::column(at, TYPES[at]);
    let same = move |a: usize, b: usize, op| Expr::Compare {
        op,
        left: Box::new(column(a)),
        right: Box::new(column(b)),
    };
    let calls = [
        "int4pl",
        "int4mul",
        "int8mi",
        "int48pl",
        "float8mul",
        "numeric_add",
        "numeric_mul",
        "int4div",
    ];
    let call = prop::sample::select(calls.to_vec()).prop_map(move |name| {
        let function = function::named(name).next().expect("a function of this name");
        let at = |ty: &SqlType| TYPES.iter().rposition(|known| known == ty).expect("a column");
        let args = function.args.iter().map(|ty| column(at(ty))).collect();
        Expr::Call { function: function.into(), args }
    });
    let ops = prop::sample::select(CompareOp::ALL.to_vec());
    let pairs = prop::sample::select(vec![
        (0, 1),
        (1, 1),
        (2, 2),
        (3, 4),
        (4, 3),
        (5, 6),
        (6, 5),
        (7, 7),
        (0, 0),
        (8, 9),
        (9, 8),
    ]);
    let leaf = (pairs, ops).prop_map(move |((a, b), op)| same(a, b, op));
    let list = (0..TYPES.len()).prop_flat_map(move |at| {
        let constant = value(TYPES[at]).prop_map(move |value| Expr::constant(value, TYPES[at]));
        (prop::collection::vec(constant, 1..4), any::<bool>()).prop_map(move |(list, negated)| {
            Expr::InList { input: Box::new(column(at)), list, negated }
        })
    });
    let like =
        ("[aAb%_]{0,4}", 5..7usize, any::<[bool; 2]>()).prop_map(move |(pattern, at, form)| {
            let pattern = Box::new(Expr::constant(Datum::text(pattern), SqlType::Text));
            let (input, escape, [negated, case_insensitive]) = (Box::new(column(at)), None, form);
            Expr::Like { input, pattern, escape, negated, case_insensitive }
        });
    let condition = prop_oneof![
        leaf,
        list,
        like,
        (0..8usize)
            .prop_map(move |at| Expr::IsNull { input: Box::new(column(at)), negated: at % 2 == 0 })
    ];
    let condition = condition.prop_recursive(3, 12, 3, |inner| {
        let several = prop::collection::vec(inner.clone(), 2..4);
        prop_oneof![
            several.clone().prop_map(Expr::And),
            several.prop_map(Expr::Or),
            inner.prop_map(|input| Expr::Not(Box::new(input))),
        ]
    });
    // The quotient fails for a zero, unless a condition keeps that row from it.
    let function = function::named("int4div").next().expect("a function of this name");
    let quotient =
        move || Expr::Call { function: function.into(), args: vec![column(0), column(0)] };
    let case = (condition.clone(), condition.clone(), any::<bool>());
    let case = case.prop_map(move |(first, second, has_else)| Expr::Case {
        operand: None,
        arms: vec![
            CaseArm { when: first, then: column(0) },
            CaseArm { when: second, then: quotient() },
        ],
        otherwise: has_else.then(|| Box::new(Expr::constant(Datum::Int4(7), SqlType::Int4))),
        ty: SqlType::Int4,
    });
    let guarded = condition.clone().prop_map(move |guard| {
        Expr::Or(vec![guard, Expr::IsNull { input: Box::new(quotient()), negated: false }])
    });
    prop_oneof![2 => condition, 2 => call, 1 => case, 1 => guarded]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn vectorized_eval_matches_row_eval(rows in rows(), expr in expr()) {
        let layout = RowLayout::from_types(TYPES, 1);
        let stored: Vec<Vec<u8>> = rows.iter().map(|row| {
            let mut bytes = Vec::new();
            layout.encode(row, &mut bytes).unwrap();
            bytes
        }).collect();
        with_detached_context(STEPS_MAX, |context| {
            let one_by_one: SqlResult<Vec<Datum>> = rows.iter().map(|row| expr.eval(row, context)).collect();
            let batch = Batch::stored(&layout, stored.iter().map(Vec::as_slice).collect());
            let whole = eval(&expr, &batch, context);
            let whole = whole.map(|values| (0..rows.len()).map(|row| values.datum(row)).collect::<Vec<_>>());
            // Compare the debug output, so that NaN equals NaN.
            prop_assert_eq!(format!("{whole:?}"), format!("{one_by_one:?}"));
            if expr.ty() == SqlType::Bool && whole.is_ok() {
                let holds = |row: &&Vec<Datum>| expr.eval_condition(*row, context).unwrap();
                let expected: Vec<&Vec<Datum>> = rows.iter().filter(holds).collect();
                let retained = select(&expr, batch, context).unwrap().to_rows(TYPES.len()).unwrap();
                prop_assert_eq!(format!("{retained:?}"), format!("{expected:?}"));
            }
            Ok(())
        })?;
    }
}
