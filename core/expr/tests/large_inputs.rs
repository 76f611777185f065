//! Calls every built-in function, operator and cast with large inputs, and checks that it reaches
//! preemption points while it works. Operators are functions, so one table has them all.
//!
//! A test cannot measure time, so it counts the allocations between two points. A call that reaches
//! no point at all must be listed in [`SINGLE_PASS`]. At each point, the test also compares the
//! allocated bytes with those that the call reports to its scheduler.
//!
//! A second test looks for results that are much larger than their inputs. A call must notice that
//! such a result is too large before it has allocated all of it.

#![allow(unsafe_code, reason = "the test counts allocations")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use basalt_base::limits::VALUE_BYTES_MAX;
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::context::{NoRow, with_detached_context};
use basalt_expr::function::{self, ANY, ANY_ARRAY, Body};
use basalt_expr::step_budget::{StepBudget, value_steps};
use basalt_expr::{EvalContext, Expr, cast, eval};
use basalt_fiber::preemption::{Reservation, StopReason, Usage, with_scheduler};
use basalt_types::{Datum, SqlType, text_format};

/// The approximate size of a large input, in bytes.
const BYTES: usize = 64 << 10;
/// The steps of a turn. A real turn has 400 times as many, and a real value 256 times the size.
const TURN_STEPS: u64 = 16 << 10;
/// The most allocations in one turn, at about ten steps each.
const ALLOCATIONS_MAX: u64 = 3_500;
/// The most that a suspended call may hold is this multiple of the memory that it has reported,
/// plus twice its input. A growing vector has up to twice the capacity that it uses.
const HELD_PER_REPORTED: usize = 3;

/// The functions that need no preemption point, because they take constant time, or pass over their
/// input at the speed of memory.
const SINGLE_PASS: &str = "
    array_append array_cat array_dims array_fill array_length array_lower array_ndims
    array_prepend array_reverse array_sample array_set_element array_set_slice array_shuffle
    array_slice array_upper ascii basalt_is_valid_input bpcharout bpcharsend byteain byteasend
    cardinality char_length character_length charin citextout citextsend concat concat_ws
    domain_check elem_contained_by_multirange generate_subscripts get_byte icount inlined_call
    inlined_cast inlined_syntax isempty json::name json::text json_build_array json_out json_send
    json_typeof jsonb::name jsonb::text jsonb_out jsonb_send jsonb_typeof lower_inc lower_inf
    multirange_adjacent_multirange multirange_adjacent_range multirange_after_multirange
    multirange_after_range multirange_before_multirange multirange_before_range
    multirange_contains_elem multirange_contains_range multirange_overlaps_multirange
    multirange_overlaps_range multirange_overleft_multirange multirange_overleft_range
    multirange_overright_multirange multirange_overright_range namein num_nonnulls num_nulls
    numnode pg_column_compression pg_column_size quote_ident quote_literal quote_nullable
    range_adjacent_multirange range_after_multirange range_before_multirange
    range_contained_by_multirange range_merge range_overlaps_multirange range_overleft_multirange
    range_overright_multirange repeat row_identifier set_byte sql_is_json sql_json_array
    sql_json_object starts_with tconvert text::bytea text::char text::name text::refcursor
    text::text text::xid8 text::xml text_pattern_ge text_pattern_gt text_pattern_le
    text_pattern_lt textin textout textsend trim_array ts_rank_cd tsq_mcontained tsq_mcontains
    tsquery_and tsquery_cmp tsquery_not tsquery_or tsquery_phrase tsquerysend tsvector_cmp
    upper_inc upper_inf uuid_generate_v3 uuid_generate_v5 varcharout varcharsend width_bucket
    xid8in xml_in";

struct CountingAllocator;

thread_local! {
    static ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
    /// The bytes that were allocated, less those that were freed.
    static HELD_BYTES: Cell<isize> = const { Cell::new(0) };
    /// The largest value of `HELD_BYTES`.
    static PEAK_BYTES: Cell<isize> = const { Cell::new(0) };
}

// SAFETY: All calls are passed on unchanged.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        HELD_BYTES.set(HELD_BYTES.get() + layout.size().cast_signed());
        PEAK_BYTES.set(PEAK_BYTES.get().max(HELD_BYTES.get()));
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, address: *mut u8, layout: Layout) {
        HELD_BYTES.set(HELD_BYTES.get() - layout.size().cast_signed());
        unsafe { System.dealloc(address, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

/// Returns `count` items in a scrambled order, joined by `separator`.
fn list(count: usize, separator: &str, item: impl Fn(usize) -> String) -> String {
    (0..count).map(|n| item(n * 7_919 % count)).collect::<Vec<_>>().join(separator)
}

/// Returns the texts of large values of `ty`, which has none if its size is limited.
fn large_texts(ty: SqlType) -> Vec<String> {
    let words = |separator| list(BYTES / 8, separator, |n| format!("Wörd{n}"));
    let numbers = list(BYTES / 16, ",", |n| n.to_string());
    match ty {
        SqlType::Text | SqlType::Varchar | SqlType::Bpchar | SqlType::Citext => {
            vec![words(" "), "1a".repeat(BYTES / 2)]
        }
        SqlType::Bytea => vec![words(" ")],
        SqlType::Json | SqlType::Jsonb => vec![
            format!("[{}]", list(BYTES / 8, ",", |n| n.to_string())),
            format!("{{{}}}", list(BYTES / 16, ",", |n| format!("\"k{n}\":\"v{n}\""))),
            format!("\"{}\"", words("\\n")),
        ],
        SqlType::TsVector => vec![words(" ")],
        SqlType::TsQuery => vec![list(500, " | ", |n| format!("w{n}"))],
        SqlType::Hstore => vec![list(BYTES / 16, ",", |n| format!("k{n}=>{n}"))],
        SqlType::Bit | SqlType::Varbit => vec!["01".repeat(BYTES / 2)],
        SqlType::Int4Multirange | SqlType::Int8Multirange | SqlType::NumMultirange => {
            vec![format!("{{{}}}", list(BYTES / 16, ",", |n| format!("[{n}1,{n}5)")))]
        }
        _ if ty.element().is_some() => vec![format!("{{{numbers}}}")],
        _ => Vec::new(),
    }
}

/// Returns the texts from which small values of `ty` are chosen, if they are valid for it.
fn small_texts(ty: SqlType) -> &'static [&'static str] {
    match ty {
        SqlType::Text => &["a", " ", "hex", "base64", "escape", "NFD", "LATIN1", "md5", "%s"],
        SqlType::Name => &["UTF8", "LATIN1"],
        SqlType::Int4 => &["1", "60000"],
        SqlType::Jsonpath => &["$[*]", "$.*", "$.** ? (@ > 1)"],
        SqlType::Jsonb => &["{}", "\"all\""],
        SqlType::Regconfig => &["english"],
        SqlType::Char => &["a"],
        _ => &["1", "{1}", "a=>1", "[1,9000)", "{[1,9000)}", "2020-01-01 00:00"],
    }
}

/// The large and the small values of each type.
#[derive(Default)]
struct Samples(BTreeMap<SqlType, [Vec<Datum>; 2]>);

impl Samples {
    fn of(&mut self, declared: SqlType) -> [Vec<Datum>; 2] {
        let ty = match declared {
            ANY => SqlType::Text,
            ANY_ARRAY => SqlType::TextArray,
            SqlType::AnyRange => SqlType::Int4Range,
            SqlType::AnyMultirange => SqlType::Int4Multirange,
            SqlType::AnyElement => SqlType::Int4,
            ty => ty,
        };
        let parse = |text: &str| text_format::parse(ty, -1, text).ok();
        let create = || {
            let large = large_texts(ty).iter().filter_map(|text| parse(text)).collect();
            [large, small_texts(ty).iter().filter_map(|text| parse(text)).collect()]
        };
        self.0.entry(ty).or_insert_with(create).clone()
    }

    /// Returns argument lists for `types` in which one argument is large, or all that can be.
    fn arguments(&mut self, types: &[SqlType]) -> Vec<Vec<Datum>> {
        let samples: Vec<_> = types.iter().map(|ty| self.of(*ty)).collect();
        let pick = |values: &[Datum], nth: usize| {
            values.get(nth.min(values.len().saturating_sub(1))).cloned().unwrap_or(Datum::Null)
        };
        let mut lists = Vec::new();
        for (at, [large, _]) in samples.iter().enumerate() {
            let others = samples.iter().enumerate().filter(|(other, _)| *other != at);
            let variants = others.map(|(_, [_, small])| small.len()).max().unwrap_or(1).max(1);
            for (value, nth) in large.iter().flat_map(|v| (0..variants).map(move |nth| (v, nth))) {
                let mut args: Vec<_> = samples.iter().map(|[_, small]| pick(small, nth)).collect();
                args[at] = value.clone();
                lists.push(args);
            }
        }
        if samples.iter().filter(|[large, _]| !large.is_empty()).count() > 1 {
            let largest = |[large, small]: &[Vec<Datum>; 2], nth| {
                if large.is_empty() { pick(small, 0) } else { pick(large, nth) }
            };
            lists.extend((0..2).map(|nth| samples.iter().map(|of| largest(of, nth)).collect()));
        }
        lists
    }
}

/// The observations of one call.
struct Run {
    result: SqlResult<Datum>,
    /// The steps that were charged up to the last yield, and afterward.
    steps: u64,
    /// The most allocations in one turn.
    allocations: u64,
    /// The most bytes at a yield that the reported ones do not explain.
    unreported_bytes: usize,
}

/// Runs `call` in short turns, and cancels it at the end of turn number `turns`.
fn run(turns: u64, call: &dyn Fn(&EvalContext<'_>) -> SqlResult<Datum>) -> Run {
    let (turn, steps, allocations) = (Cell::new(0), Cell::new(0), Cell::new(0));
    let end_turn = |spent| {
        steps.set(steps.get() + spent);
        allocations.set(allocations.get().max(ALLOCATIONS.take()));
    };
    let unreported_bytes = Cell::new(0);
    let scheduler = |usage: Usage| {
        end_turn(usage.steps);
        let held = HELD_BYTES.get().max(0).cast_unsigned();
        unreported_bytes
            .update(|most| held.saturating_sub(HELD_PER_REPORTED * usage.bytes).max(most));
        turn.set(turn.get() + 1);
        let canceled = || SqlError::new(SqlState::QueryCanceled, "canceled");
        if turn.get() < turns {
            Ok(Some(Box::new(drop) as Reservation))
        } else {
            Err(Box::new(canceled()) as StopReason)
        }
    };
    let budget = &StepBudget::yielding(TURN_STEPS);
    let result = with_detached_context(0, |context| {
        ALLOCATIONS.set(0);
        HELD_BYTES.set(0);
        let result = with_scheduler(&scheduler, || call(&EvalContext { budget, ..*context }));
        end_turn(budget.spent());
        result
    });
    Run {
        result,
        steps: steps.get(),
        allocations: allocations.get(),
        unreported_bytes: unreported_bytes.get(),
    }
}

#[derive(Default)]
struct Findings {
    /// The names of the calls that have succeeded, and of those that have charged for a loop.
    succeeded: BTreeSet<String>,
    charging: BTreeSet<String>,
    problems: BTreeSet<String>,
}

impl Findings {
    fn check(
        &mut self,
        name: &str,
        args: &[Datum],
        call: &dyn Fn(&EvalContext<'_>) -> SqlResult<Datum>,
    ) {
        // Longer calls are canceled, to keep the test short.
        let Run { result, steps, allocations, unreported_bytes } = run(100, call);
        let input_bytes = args.iter().map(Datum::memory_bytes).sum::<usize>().max(BYTES);
        if unreported_bytes > 2 * input_bytes {
            let times = unreported_bytes / input_bytes;
            self.problems.insert(format!("{name} holds {times} times its input without a report"));
        }
        if allocations > ALLOCATIONS_MAX {
            self.problems.insert(format!("{name} allocates too often in one turn"));
        }
        let value = match result {
            Ok(value) => value,
            Err(error) if error.state == SqlState::QueryCanceled => Datum::Null,
            Err(_) => return,
        };
        self.succeeded.insert(name.to_owned());
        let new_bytes = if value.is_shared() { 0 } else { value.memory_bytes() as u64 };
        let for_values =
            args.iter().map(value_steps).sum::<u64>() + value_steps(&value).max(new_bytes / 2);
        if steps > for_values + BYTES as u64 / 16 && self.charging.insert(name.to_owned()) {
            // The first yield precedes the call, and the second is inside it.
            let state = run(2, call).result.err().map(|error| error.state);
            if steps > for_values + 2 * TURN_STEPS && state != Some(SqlState::QueryCanceled) {
                self.problems.insert(format!("{name} cannot be canceled"));
            }
        }
    }
}

/// Returns the types whose casts are tested. Arrays share the code of their casts, and so do the
/// types of strings.
fn typical_types() -> impl Iterator<Item = SqlType> {
    SqlType::ALL.into_iter().filter(|ty| match ty.element() {
        Some(element) => [SqlType::Int4, SqlType::Numeric, SqlType::Text].contains(&element),
        None => ![ANY, ANY_ARRAY, SqlType::Varchar, SqlType::Bpchar, SqlType::Citext].contains(ty),
    })
}

#[test]
fn every_function_and_cast_reaches_preemption_points() {
    let (mut samples, mut findings) = (Samples::default(), Findings::default());
    for function in function::all().chain(function::of_extensions()) {
        if matches!(function.body, Body::Native(_)) {
            for args in samples.arguments(&function.args) {
                findings
                    .check(&function.name, &args, &|context| eval::apply(function, &args, context));
            }
        }
    }
    for from in typical_types().filter(|ty| !ty.is_polymorphic()) {
        let [large, _] = samples.of(from);
        let mut casts: Vec<_> = typical_types()
            .filter(|to| !cast::is_relabel(from, *to) && cast::cast_context(from, *to).is_some())
            .flat_map(|to| large.iter().map(move |value| (from, to, value.clone())))
            .collect();
        casts.extend(
            large_texts(from).into_iter().map(|text| (SqlType::Text, from, Datum::text(text))),
        );
        for (from, ty, value) in casts {
            let input = Box::new(Expr::constant(value.clone(), from));
            let cast = Expr::Cast { input, ty, typmod: -1, explicit: true };
            let name = format!("{}::{}", from.name(), ty.name());
            findings.check(&name, &[value], &|context| cast.eval(&NoRow, context));
        }
    }
    let Findings { succeeded, charging, mut problems } = findings;
    assert!(succeeded.len() > 300, "only {} calls have succeeded", succeeded.len());
    let listed: BTreeSet<String> = SINGLE_PASS.split_whitespace().map(str::to_owned).collect();
    let single_pass: BTreeSet<String> = succeeded.difference(&charging).cloned().collect();
    problems.extend(single_pass.difference(&listed).map(|name| format!("{name} charges no steps")));
    problems
        .extend(listed.difference(&single_pass).map(|name| format!("{name} need not be listed")));
    assert!(problems.is_empty(), "{problems:#?}");
}

#[test]
fn a_large_string_is_filled_over_many_turns() {
    let (count, half) = (Datum::Int4(2 << 20), Datum::text("a".repeat(1 << 20)));
    let calls = [
        ("repeat", vec![Datum::text("a"), count.clone()]),
        ("lpad", vec![Datum::text("a"), count.clone()]),
        ("format", vec![Datum::text("%*s"), Datum::text((2 << 20).to_string()), Datum::text("")]),
        ("textcat", vec![half.clone(), half]),
    ];
    for (name, args) in calls {
        let function = function::all().find(|f| f.name == name && f.args.len() == 2).unwrap();
        let call = |context: &EvalContext<'_>| eval::apply(function, &args, context);
        assert_eq!(run(u64::MAX, &call).result.unwrap().data_bytes(), 2 << 20, "{name}");
        let state = run(10, &call).result.err().map(|error| error.state);
        assert_eq!(state, Some(SqlState::QueryCanceled), "{name}");
    }
}

/// The size of the inputs, in bytes, with which the arguments that expand most are found.
const PROBE_BYTES: usize = 256;
/// The sizes to which these arguments then grow. The square of the first is four times the limit.
const GROWN_BYTES: [usize; 4] = [8 << 10, 128 << 10, 2 << 20, VALUE_BYTES_MAX - 100];
/// The unit of a [`Pattern`] that stands for the size itself.
const COUNT: &str = "#";
/// The most that a call may allocate. A buffer of the largest size needs three times as much while
/// it grows, and is then copied into a value.
const PEAK_BYTES_MAX: usize = 5 * VALUE_BYTES_MAX;

/// A value of a type, as the text `start`, any number of repetitions of `unit`, and `end`.
#[derive(Clone, Copy, Debug)]
struct Pattern {
    ty: SqlType,
    start: &'static str,
    unit: &'static str,
    end: &'static str,
}

impl Pattern {
    /// Returns the patterns of `declared` that are likely to expand or to multiply another input.
    fn all(declared: SqlType) -> Vec<Pattern> {
        let of = |ty, parts: &[[&'static str; 3]]| -> Vec<Pattern> {
            parts.iter().map(|&[start, unit, end]| Pattern { ty, start, unit, end }).collect()
        };
        let fixed = |texts: &[&'static str]| -> Vec<Pattern> {
            texts.iter().flat_map(|text| of(declared, &[[text, "", ""]])).collect()
        };
        match declared {
            ANY | SqlType::AnyElement => {
                [SqlType::Text, SqlType::NumericArray].into_iter().flat_map(Pattern::all).collect()
            }
            ANY_ARRAY => [SqlType::TextArray, SqlType::NumericArray].map(Pattern::all).concat(),
            SqlType::Text | SqlType::Bpchar | SqlType::Citext => {
                let repeated = [["", "a", ""], ["", "\u{1}", ""], ["", "ΐ", ""]];
                [fixed(&["a", "😀", "escape", "NFKD"]), of(declared, &repeated)].concat()
            }
            SqlType::Bytea => of(declared, &[["", "ä", ""]]),
            SqlType::Int4 => of(declared, &[["1", "", ""], ["", COUNT, ""]]),
            SqlType::Int4Array => of(declared, &[["{1}", "", ""], ["{", COUNT, "}"]]),
            SqlType::Numeric => fixed(&["1e-16000"]),
            SqlType::NumericArray => {
                [fixed(&["{1e-16000}"]), of(declared, &[["{", "1e-9000,", "1}"]])].concat()
            }
            SqlType::TextArray => of(declared, &[["{", "a,a,", "a,a}"], ["{a,", "\u{1}", "}"]]),
            SqlType::Json | SqlType::Jsonb => {
                of(declared, &[["[", "1,", "1]"], ["[", "[[[[[]]]]],", "1]"], ["[", "1e99,", "1]"]])
            }
            SqlType::Hstore => of(declared, &[["a=>", "\u{1}", ""]]),
            _ => fixed(small_texts(declared))
                .into_iter()
                .filter(|p| p.value(0).is_some())
                .take(1)
                .collect(),
        }
    }

    /// Returns the value whose text has about `bytes`, or `None` if that text is not valid input.
    fn value(self, bytes: usize) -> Option<Datum> {
        let repeated = match self.unit {
            COUNT => bytes.to_string(),
            unit => unit.repeat(bytes / unit.len().max(1)),
        };
        text_format::parse(self.ty, -1, &[self.start, &repeated, self.end].concat()).ok()
    }
}

/// The sizes of one call, in bytes.
#[derive(Clone, Copy, Default)]
struct Size {
    input: usize,
    /// The size of the result, or 0 if the call has failed.
    result: usize,
    /// The most memory that was allocated at once.
    peak: usize,
}

type Call<'a> = &'a dyn Fn(&[Datum], &EvalContext<'_>) -> SqlResult<Datum>;

/// Runs `call` with `args`, and stops it if it reports more than two values of the largest size.
fn measure(args: &[Datum], call: Call<'_>) -> Size {
    let input = args.iter().map(Datum::data_bytes).sum();
    let steps = Cell::new(0);
    let scheduler = |usage: Usage| {
        steps.set(steps.get() + usage.steps as usize);
        // A long call that allocates little is of no interest, and would only slow down the test.
        let peak_bytes = PEAK_BYTES.get().cast_unsigned();
        let is_slow = steps.get() > 8 * (input + peak_bytes);
        if is_slow || usage.bytes > 2 * VALUE_BYTES_MAX || peak_bytes > PEAK_BYTES_MAX {
            return Err(Box::new(SqlError::new(SqlState::OutOfMemory, "stopped")) as StopReason);
        }
        Ok(Some(Box::new(drop) as Reservation))
    };
    let budget = &StepBudget::yielding(1 << 20);
    let result = with_detached_context(0, |context| {
        HELD_BYTES.set(0);
        PEAK_BYTES.set(0);
        with_scheduler(&scheduler, || call(args, &EvalContext { budget, ..*context }))
    });
    let result = result.map_or(0, |value| value.data_bytes());
    Size { input, result, peak: PEAK_BYTES.get().cast_unsigned() }
}

/// Returns the arguments of `types` with which `call` allocates too much, if there are any.
fn find_excess(types: &[SqlType], call: Call<'_>) -> Option<Vec<Pattern>> {
    let run = |patterns: &[Pattern], bytes: usize| {
        let args: Option<Vec<Datum>> = patterns.iter().map(|of| of.value(bytes)).collect();
        args.map_or_else(Size::default, |args| measure(&args, call))
    };
    let mut combinations = vec![Vec::new()];
    for (at, ty) in types.iter().enumerate() {
        // Later arguments are options, and would only multiply the combinations.
        let patterns = Pattern::all(*ty).into_iter().take(if at < 3 { usize::MAX } else { 1 });
        let extend = |last| combinations.iter().map(move |first| [&first[..], &[last]].concat());
        combinations = patterns.flat_map(extend).collect();
    }
    // A product of two inputs would hide a result that is a multiple of one.
    let (linear, others): (Vec<Vec<Pattern>>, _) = combinations
        .into_iter()
        .partition(|patterns| patterns.iter().filter(|of| !of.unit.is_empty()).count() == 1);
    let expands_most = |combinations: Vec<Vec<Pattern>>| {
        let sizes = combinations.into_iter().map(|of| (run(&of, PROBE_BYTES), of));
        let expanding = sizes.filter(|(size, _)| size.result > 3 * size.input.max(PROBE_BYTES));
        expanding.max_by_key(|(size, _)| size.result).map(|(_, patterns)| patterns)
    };
    [linear, others].into_iter().filter_map(expands_most).find(|patterns| {
        let (mut failures, mut previous_bytes) = (0, 0);
        for bytes in GROWN_BYTES {
            let Size { result, peak, .. } = run(patterns, bytes);
            if peak > PEAK_BYTES_MAX {
                return true;
            }
            // The first failure may have exceeded the limit by too little to show.
            failures += usize::from(result == 0);
            if failures == 2 || (1..=previous_bytes).contains(&result) {
                break;
            }
            previous_bytes = result;
        }
        false
    })
}

#[test]
fn no_function_or_cast_builds_a_result_far_beyond_the_size_limit() {
    let can_grow = |ty: SqlType| ty != SqlType::Numeric && ty.info().len < 0 || ty == ANY_ARRAY;
    let mut problems = BTreeSet::new();
    for function in function::all().chain(function::of_extensions()) {
        if matches!(function.body, Body::Native(_)) && can_grow(function.result) {
            let apply =
                |args: &[Datum], context: &EvalContext<'_>| eval::apply(function, args, context);
            let excess = find_excess(&function.args, &apply);
            problems.extend(excess.map(|args| format!("{}({args:?})", function.name)));
        }
    }
    for from in typical_types().filter(|ty| !ty.is_polymorphic()) {
        for ty in
            typical_types().filter(|to| can_grow(*to) && cast::cast_context(from, *to).is_some())
        {
            let convert = |args: &[Datum], context: &EvalContext<'_>| {
                let input = Box::new(Expr::constant(args[0].clone(), from));
                Expr::Cast { input, ty, typmod: -1, explicit: true }.eval(&NoRow, context)
            };
            let excess = find_excess(&[from], &convert);
            problems.extend(excess.map(|args| format!("{args:?}::{}", ty.name())));
        }
    }
    assert!(problems.is_empty(), "{problems:#?}");
}

#[test]
fn the_size_of_a_value_bounds_the_length_of_its_text() {
    let parse = |ty, text: &str| text_format::parse(ty, -1, text);
    for (ty, text) in
        [(SqlType::NumericArray, "{1e-16000,1e100000}"), (SqlType::NumRange, "[1e-16000,1)")]
    {
        let value = parse(ty, text).unwrap();
        assert!(text_format::to_string(ty, &value).len() < 2 * value.data_bytes(), "{text}");
    }
    let error = parse(SqlType::NumericArray, &format!("{{{}1}}", "1e-16000,".repeat(2_000)));
    assert_eq!(error.unwrap_err().state, SqlState::ProgramLimitExceeded);
}
