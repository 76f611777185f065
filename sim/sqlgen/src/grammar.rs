//! Expression grammars: rules such as `int4: abs({int4})`, indexed by result type.
//!
//! [`TOTAL`] contains rules that succeed for all [plain](crate::types::TypeInfo::plain) arguments,
//! so results do not depend on whether or in which order a plan evaluates them.
//! [`Grammar::from_catalog`] contains every function, operator, cast and aggregate in PostgreSQL's
//! catalog whose types the generator supports.

use std::collections::BTreeMap;

use crate::types::{self, TYPES, Type, TypeInfo};

/// A fragment of a rule: literal text or a placeholder.
#[derive(Clone, Debug)]
pub enum Piece {
    Text(String),
    /// A placeholder such as `{int4}`, for an expression of that type.
    Value(Type),
    /// The `{order}` placeholder, for a list of columns that totally orders the rows.
    Order,
}

pub type Rule = Vec<Piece>;

/// A set of rules, indexed by result type.
#[derive(Default)]
pub struct Grammar(BTreeMap<Type, Vec<Rule>>);

/// Rules that never fail. `{t}` stands for any sortable type, `{e}` for any sortable non-array
/// type, and `{m}` for any type that `max` accepts.
#[rustfmt::skip]
const TOTAL: &[(&str, &[&str])] = &[
    ("t", &["coalesce({t}, {t})", "case when {bool} then {t} else {t} end", "case when {bool} then {t} end", "nullif({t}, {t})",
        "greatest({t}, {t})", "least({t}, {t})", "case {int4} when 1 then {t} when 2 then {t} end"]),
    ("bool", &["{t} = {t}", "{t} < {t}", "{t} >= {t}", "{t} <> {t}", "{t} is distinct from {t}", "{t} is null", "{t} is not null",
        "{t} between {t} and {t}", "{t} in ({t}, {t})", "{t} not in ({t}, {t})", "({t}, {int4}) = ({t}, {int4})", "({t}, {int4}) < ({t}, {int4})",
        "{bool} and {bool}", "{bool} or {bool}", "{bool} and {bool}", "{bool} or {bool}", "not {bool}", "{bool} is true", "{bool} is not false",
        "{bool} is unknown", "{text} like 'a%'", "{text} like '%b'", "{text} ilike {text} || '%'", "{text} ~ '^a'", "{int4} = any ({int4[]})", "{int4} < all ({int4[]})",
        "{jsonb} ? 'a'", "{jsonb} @> {jsonb}", "{int4[]} @> {int4[]}", "{int4[]} && {int4[]}", "{int4} = {int8}", "{int2} < {int4}",
        "{int4} = {numeric}", "{int8} > {float8}", "{date} <= {timestamp}", "starts_with({text}, {text})",
        "{text} < {text} collate \"en-x-icu\"", "{text} >= {text} collate \"C\"", "{text} = {text} collate nocase", "{int4range} @> {int4} % 100",
        "{int4range} && {int4multirange}", "{int4multirange} @> {int4range}", "{pair} = any ({pair[]})", "{point} ~= {point}",
        "{tsvector} @@ {tsquery}", "{tsvector} @@ 'a'", "{int4[]} <@ '{1,2}'", "{jsonb} ?| '{a,b}'", "{text} like '%abc%'", "{text} % 'abc'",
        "{text}::citext = {text}::citext", "hstore('a', {text}) @> hstore({text}, 'b')"]),
    ("tsvector", &["to_tsvector('english', {text})", "{tsvector} || {tsvector}", "setweight({tsvector}, 'B')", "strip({tsvector})"]),
    ("tsquery", &["{tsquery} && {tsquery}", "{tsquery} || {tsquery}", "!! {tsquery}", "{tsquery} <-> {tsquery}"]),
    ("int2", &["(- {int2})", "({int4} % 5)::int2", "abs({int2})"]),
    ("int4", &["{int4} % 100 + {int4} % 100", "{int4} % 10 - {int4} % 7", "{int4} % 10 * 3", "abs({int4} % 50)", "length({text})", "{bool}::int4",
        "cardinality({int4[]})", "({int4[]})[1]", "({int4[]})[{int4} % 2 << 1]", "{date} - date '2024-01-01'", "extract(year from {date})::int4", "strpos({text}, 'b')",
        "array_length({int4[]}, 1)", "{int4} & 6", "{int4} / 3", "{int2} + 1", "({pair}).n", "lower({int4multirange})", "length({varbit})"]),
    ("int8", &["{int8} % 1000 + {int4}", "{int4}::int8", "{int8} / 2", "{int8} % 9 * 2"]),
    ("numeric", &["{numeric} + {numeric}", "{numeric} - {numeric}", "{int4}::numeric", "round({numeric}, 1)", "abs({numeric})", "{numeric} / 4",
        "trunc({numeric})", "extract(epoch from {interval})", "{pg_lsn} - {pg_lsn}", "{money}::numeric"]),
    ("float4", &["{int2}::float4", "similarity({text}, {text})"]),
    ("float8", &["{float8} + 1.5", "{float8} / 2", "{int4}::float8", "abs({float8})", "floor({float8})"]),
    ("text", &["{text} || {text}", "upper({text})", "lower({text})", "left({text}, 2)", "substr({text}, 2)", "replace({text}, 'a', 'x')", "{int4}::text",
        "{bool}::text", "{date}::text", "{text} || {int4}", "concat({t}, {t})", "{jsonb} ->> 'a'", "{mood}::text", "to_char({date}, 'YYYY-MM')",
        "coalesce({text}, 'none')", "reverse({text})", "trim({text})", "{varchar}::text", "array_to_string({int4[]}, ',')", "{numeric}::text"]),
    ("varchar", &["{text}::varchar(3)"]),
    ("bpchar", &["{text}::char(3)"]),
    ("bytea", &["{bytea} || {bytea}"]),
    ("date", &["{date} + {int4} % 100", "{date} - 1", "{timestamp}::date"]),
    ("time", &["{timestamp}::time", "{time} + {interval}"]),
    ("timestamp", &["{timestamp} + {interval}", "{date}::timestamp", "date_trunc('month', {timestamp})", "{timestamptz} at time zone 'Europe/Berlin'",
        "{date} + {time}"]),
    ("timestamptz", &["{timestamptz} - {interval}", "{timestamp} at time zone 'America/New_York'", "date_trunc('day', {timestamptz})"]),
    ("interval", &["{interval} + {interval}", "{timestamp} - {timestamp}", "{interval} * 2", "make_interval(days => {int4} % 100)", "- {interval}"]),
    ("json", &["to_json({t})", "json_build_array({t}, {t})", "{jsonb}::json"]),
    ("jsonb", &["{jsonb} -> 'a'", "{jsonb} -> 0", "to_jsonb({t})", "jsonb_build_object('a', {t}, 'k', {t})", "jsonb_build_array({t})", "{jsonb} #> '{b,0}'",
        "jsonb_strip_nulls({jsonb})"]),
    ("pg_lsn", &["{pg_lsn} + 16"]),
    ("varbit", &["(~ {varbit})::varbit", "{int4}::bit(4)::varbit"]),
    ("macaddr8", &["{macaddr}::macaddr8"]),
    ("money", &["{money} + {money}", "{money} / 2"]),
    ("int4range", &["{int4range} * {int4range}", "int4range(null, {int4})", "range_merge({int4multirange})"]),
    ("int4multirange", &["{int4multirange} + {int4multirange}", "{int4multirange} - {int4multirange}", "multirange({int4range})"]),
    ("pair", &["row({int4}, {text})::pair", "({pair[]})[1]"]),
    ("pair[]", &["array[{pair}, {pair}]", "array_append({pair[]}, {pair})"]),
    ("int4[]", &["{int4[]} || {int4}", "array[{int4}, {int4}]", "array_remove({int4[]}, {int4})", "({int4[]})[2:3]", "{int4[]} || {int4[]}",
        "array(select g from generate_series(1, {int4} % 4) g)"]),
    ("text[]", &["array[{text}, {text}]", "string_to_array({text}, 'b')", "array_append({text[]}, {text})"]),
];

/// The sortable types that `max` does not accept.
#[rustfmt::skip]
const WITHOUT_MAXIMUM: &[Type] =
    &["bool", "bytea", "uuid", "jsonb", "varbit", "macaddr", "macaddr8", "int4range", "int4multirange", "pair", "tsvector"];

/// Aggregate calls. Each is either insensitive to row order or specifies an order.
#[rustfmt::skip]
const AGGREGATES: &[(&str, &[&str])] = &[
    ("t", &["max({m})", "min({m})", "(array_agg({e} order by {order}))[1]"]),
    ("int8", &["count(*)", "count({t})", "count(distinct {t})", "sum({int4})", "count(*)", "sum(distinct {int4})", "sum({int2})", "regr_count({float8}, {float8})",
        "count(distinct {text} collate nocase)"]),
    ("int4", &["bit_or({int4})", "max({int4} % 10)", "count(*)::int4"]),
    ("numeric", &["sum({numeric})", "avg({int4})", "sum({int8})", "avg({numeric})", "round(variance({int4}), 6)", "round(stddev_pop({int4}), 6)"]),
    ("float8", &["sum({float8} order by {order})", "avg({float8} order by {order})", "percentile_cont(0.5) within group (order by {float8})"]),
    ("bool", &["bool_and({bool})", "bool_or({bool})", "every({bool})"]),
    ("text", &["string_agg({text}, ',' order by {order})", "string_agg(distinct {text}, ',')", "percentile_disc(0.5) within group (order by {text})"]),
    ("interval", &["sum({interval})"]),
    ("money", &["sum({money})"]),
    ("int4multirange", &["range_agg({int4range})", "range_intersect_agg({int4multirange})"]),
    ("pair[]", &["array_agg({pair} order by {order})"]),
    ("int4[]", &["array_agg({int4} order by {order})", "array_agg(distinct {int4})", "array_agg({int4} order by {int4} desc nulls last, {order})"]),
    ("text[]", &["array_agg({text} order by {order})"]),
    ("jsonb", &["jsonb_agg({t} order by {order})", "jsonb_object_agg(coalesce({text}, ''), {t} order by {order})"]),
    ("json", &["json_agg({t} order by {order})"]),
];

/// Window functions that can be called only with `OVER`.
#[rustfmt::skip]
const WINDOW: &[(&str, &[&str])] = &[
    ("int8", &["row_number()", "rank()", "dense_rank()"]),
    ("int4", &["ntile(3)"]),
    ("float8", &["percent_rank()", "cume_dist()"]),
    ("t", &["lag({t})", "lead({t}, 2)", "lag({t}, 1, {t})", "first_value({t})", "last_value({t})", "nth_value({t}, 2)"]),
];

/// Name prefixes of functions to exclude, because they block or depend on the server, its clock or
/// its catalog.
#[rustfmt::skip]
const NOT_COMPARED: &[&str] = &[
    "pg_", "has_", "current_", "inet_", "txid_", "now", "statement_timestamp", "transaction_timestamp", "version", "col_description",
    "obj_description", "shobj_description", "format_type", "set_config", "session_user", "row_security", "to_reg", "getdatabaseencoding",
    "getpgusername", "currtid", "currval", "lastval", "nextval", "setval", "query_to", "table_to", "schema_to", "database_to", "cursor_to",
    "ts_", "json_populate", "jsonb_populate", "json_to_record", "jsonb_to_record", "amvalidate", "binary_upgrade", "lo_", "be_lo",
];

impl Grammar {
    pub fn total() -> Grammar {
        Grammar::from_table(TOTAL)
    }

    pub fn aggregates() -> Grammar {
        Grammar::from_table(AGGREGATES)
    }

    pub fn window() -> Grammar {
        Grammar::from_table(WINDOW)
    }

    fn from_table(table: &[(&str, &[&str])]) -> Grammar {
        let mut grammar = Grammar::default();
        for (result, texts) in table {
            for text in *texts {
                grammar.add_for_each_type(result, text);
            }
        }
        grammar
    }

    /// Adds the expression template `text` with the result type `result`. A template with a generic
    /// placeholder such as `{t}` is added once per matching type, and a `result` of `t` stands for
    /// that type.
    fn add_for_each_type(&mut self, result: &str, text: &str) {
        let placeholder = ["{t}", "{e}", "{m}"].into_iter().find(|name| text.contains(name));
        if result != "t" && placeholder.is_none() {
            return self.add(result, text);
        }
        let fits = |row: &&TypeInfo| match placeholder {
            Some("{e}") => row.is_ordered && !row.name.ends_with(']'),
            Some("{m}") => row.is_ordered && !WITHOUT_MAXIMUM.contains(&row.name),
            _ => row.is_ordered,
        };
        for row in TYPES.iter().filter(fits) {
            let result = if result == "t" { row.name } else { result };
            let value = format!("{{{}}}", row.name);
            self.add(result, &text.replace(placeholder.unwrap_or("{t}"), &value));
        }
    }

    fn add(&mut self, result: &str, text: &str) {
        if let Some(result) = types::find(result) {
            self.0.entry(result.name).or_default().push(parse(text));
        }
    }

    /// Returns the rules with result type `ty`.
    pub fn rules(&self, ty: Type) -> &[Rule] {
        self.0.get(ty).map_or(&[], Vec::as_slice)
    }

    /// Returns all rules.
    pub fn all_rules(&self) -> impl Iterator<Item = &Rule> {
        self.0.values().flatten()
    }

    /// Removes the rules that put a `numeric` into a JSON value, where `2` and `2.00` are equal but
    /// print differently.
    pub fn without_json_numerics(mut self) -> Grammar {
        let is_numeric = |piece: &Piece| matches!(piece, Piece::Value("numeric" | "numeric[]"));
        for (_, rules) in self.0.iter_mut().filter(|(ty, _)| ty.starts_with("json")) {
            rules.retain(|rule| !rule.iter().any(is_numeric));
        }
        self
    }

    /// Returns the PostgreSQL query whose rows [`Grammar::from_catalog`] takes. It lists only the
    /// functions whose OIDs are in `function_oids`.
    pub fn catalog_query(function_oids: &[String]) -> String {
        CATALOG.replace("$known", &function_oids.join(","))
    }

    /// Builds rules from PostgreSQL's functions, aggregates, operators and casts over the supported
    /// types. `rows` is the result of [`Grammar::catalog_query`].
    pub fn from_catalog(rows: &[Vec<String>]) -> Grammar {
        let mut grammar = Grammar::default();
        for row in rows {
            let [name, result, text] = row.as_slice() else { continue };
            if !NOT_COMPARED.iter().any(|prefix| name.starts_with(prefix)) {
                grammar.add_polymorphic(result, text);
            }
        }
        for row in TYPES {
            grammar.add("text", &format!("{{{}}}::text", row.name));
            grammar.add(row.name, &format!("{{text}}::{}", row.name));
            row.columns
                .iter()
                .for_each(|column| grammar.add(row.name, &format!("{{{}}}::{column}", row.name)));
        }
        grammar
    }

    /// Adds the expression template `text` with the result type `result`, unless it uses a type
    /// that the generator does not support.
    fn add_if_supported(&mut self, result: &str, text: &str) {
        let is_unknown = |piece: &Piece| matches!(piece, Piece::Text(text) if text.contains('{'));
        if !parse(text).iter().any(is_unknown) {
            self.add(result, text);
        }
    }

    /// Adds the expression template `text` with the result type `result`, instantiating polymorphic
    /// types such as `anyelement` with a few concrete types.
    fn add_polymorphic(&mut self, result: &str, text: &str) {
        const ELEMENTS: [&str; 4] = ["int4", "text", "numeric", "timestamp"];
        const NAMES: [&str; 4] = ["anycompatible", "anyelement", "anynonarray", "any"];
        if !result.starts_with("any") && !text.contains("{any") {
            return self.add_if_supported(result, text);
        }
        for element in ELEMENTS {
            let instantiate = |text: &str| {
                let arrays = ["anycompatiblearray", "anyarray"]
                    .iter()
                    .fold(text.to_string(), |text, name| {
                        text.replace(name, &format!("{element}[]"))
                    });
                NAMES.iter().fold(arrays, |text, name| text.replace(name, element))
            };
            self.add_if_supported(&instantiate(result), &instantiate(text));
        }
    }
}

/// A catalog query that returns the name, result type and text of a rule for each built-in object.
/// Rules with unsupported argument types are dropped afterward.
const CATALOG: &str = r"
with t as (
  select t.oid, case when e.oid is not null and t.typcategory = 'A' then e.typname || '[]' else t.typname end as name
  from pg_type t left join pg_type e on e.oid = t.typelem and t.typlen = -1
), f as (
  select p.oid, proname, r.name as result, prokind, args, repeat('(' || args || '), ', 2) || '(' || args || ')' as three, names
  from pg_proc p join t r on r.oid = prorettype cross join lateral (
    select coalesce(string_agg(case when n = pronargs and provariadic not in (0, 2276) then 'variadic ' else '' end || '{' || t.name || '}', ', '
      order by n), '') as args, string_agg('v' || n, ', ' order by n) as names
    from unnest(proargtypes) with ordinality a(ty, n) join t on t.oid = ty) a
  where p.oid < 16384 and provolatile <> 'v' and not proretset and proname !~ '(send|recv)$'
    and (proname, pronargs) <> ('age', 1)
)
select proname, result, quote_ident(proname) || '(' || args || ')' from f where prokind = 'f' and oid in ($known)
union all
select proname, result, '(select ' || proname || '(' || names || ') from (values ' || three || ') s(' || names || '))'
from f join pg_aggregate on aggfnoid = f.oid where aggkind = 'n' and names is not null
union all
select oprname, r.name, '{' || a.name || '} ' || oprname || ' {' || b.name || '}'
from pg_operator join t r on r.oid = oprresult join t a on a.oid = oprleft join t b on b.oid = oprright
where pg_operator.oid < 16384
union all
select oprname, r.name, oprname || ' {' || b.name || '}'
from pg_operator join t r on r.oid = oprresult join t b on b.oid = oprright where oprleft = 0 and pg_operator.oid < 16384
union all
select 'cast', b.name, '{' || a.name || '}::' || b.name from pg_cast join t a on a.oid = castsource join t b on b.oid = casttarget
where a.name <> b.name and pg_cast.oid < 16384
order by 1, 2, 3";

/// Splits a rule's text at its placeholders. Other text in braces is kept as a literal.
fn parse(text: &str) -> Rule {
    let mut pieces = Vec::new();
    let mut rest = text;
    let mut literal = String::new();
    while let Some(open) = rest.find('{') {
        literal.push_str(&rest[..open]);
        let name = rest[open + 1..].split('}').next().unwrap_or_default();
        let piece = match types::find(name) {
            _ if name == "order" => Some(Piece::Order),
            found => found.map(|row| Piece::Value(row.name)),
        };
        match piece {
            Some(piece) => {
                pieces.push(Piece::Text(std::mem::take(&mut literal)));
                pieces.push(piece);
                rest = &rest[open + name.len() + 2..];
            }
            None => {
                literal.push('{');
                rest = &rest[open + 1..];
            }
        }
    }
    literal.push_str(rest);
    pieces.push(Piece::Text(literal));
    pieces
}
