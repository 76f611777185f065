//! Audits: the queries that read everything that a program has committed.
//!
//! An audit runs [`catalog_queries`], and then [`table_queries`] for the tables that the first
//! catalog query lists. No query returns an OID, or the name of the superuser.
//!
//! The simulator decides from an audit whether a transaction committed, so every kind of DDL must
//! change the result of one of these queries.

use super::{Comparison, Namespace, Reply, Request};

/// The relations of the program, as `c`, and their schemas, as `n`.
///
/// The conditions on OIDs here and below do not change any result. They discard built-in objects
/// before the joins, which would take thousands of the simulator's small time slices. The indexes
/// and constraints of partitions are left out, because PostgreSQL renames them in a rewrite.
const RELATIONS: &str = "pg_class c join pg_namespace n on n.oid = c.relnamespace \
                         and c.oid >= 16384 and starts_with(n.nspname, 'app_') \
                         and not (c.relispartition and c.relkind in ('i', 'I'))";

/// The queries that give the same results on Basalt and PostgreSQL. `{relations}` stands for
/// [`RELATIONS`]. The first query must list the qualified name and the kind of each relation.
const PORTABLE: [&str; 13] = [
    "select n.nspname || '.' || c.relname as relation, c.relkind, \
     substring(pg_get_userbyid(c.relowner)::text from '^app_.*') as owner, \
     obj_description(c.oid, 'pg_class'), c.relrowsecurity, c.relispartition from {relations}",
    "select c.relname, t.tgname, t.tgtype, t.tginitdeferred from {relations} \
     join pg_trigger t on t.tgrelid = c.oid and not t.tgisinternal",
    "select c.relname, p.polname from {relations} join pg_policy p on p.polrelid = c.oid",
    "select c.relname, a.attname, format_type(a.atttypid, a.atttypmod), a.attnotnull, a.atthasdef, \
     a.attidentity, a.attgenerated, col_description(c.oid, a.attnum), \
     a.attcollation > 951 as has_icu_collation from {relations} \
     join pg_attribute a on a.attrelid = c.oid where c.relkind in ('r', 'p', 'v', 'm', 'c') \
     and a.attnum > 0 and a.attrelid >= 16384 and not a.attisdropped order by c.relname, a.attnum",
    "select k.conname, k.contype, k.convalidated, k.condeferred, k.confupdtype, k.confdeltype, \
     nullif(k.conrelid, 0)::regclass::text, nullif(k.confrelid, 0)::regclass::text as parent \
     from pg_constraint k join pg_namespace n on n.oid = k.connamespace \
     where starts_with(n.nspname, 'app_') and (k.conparentid = 0 or k.contype = 't')",
    "select c.relname, i.indrelid::regclass::text, i.indisunique, i.indisprimary, i.indisvalid, \
     i.indnatts, i.indpred is not null as is_partial from {relations} \
     join pg_index i on i.indexrelid = c.oid",
    "select t.typname, t.typtype, t.typdefault, (select string_agg(e.enumlabel::text, ',' \
     order by e.enumsortorder) from pg_enum e where e.enumtypid = t.oid) from pg_type t \
     join pg_namespace n on n.oid = t.typnamespace where starts_with(n.nspname, 'app_') \
     and t.oid >= 16384 and t.typtype in ('e', 'd')",
    "select k.collname from pg_collation k \
     join pg_namespace n on n.oid = k.collnamespace and k.oid >= 16384 \
     where starts_with(n.nspname, 'app_')",
    "select p.proname, p.provolatile, p.prosrc from pg_proc p \
     join pg_namespace n on n.oid = p.pronamespace and p.oid >= 16384 \
     where starts_with(n.nspname, 'app_')",
    "select c.relname, s.seqincrement, s.seqstart, s.seqtypid::regtype::text from {relations} \
     join pg_sequence s on s.seqrelid = c.oid",
    "select nspname from pg_namespace where starts_with(nspname, 'app_')",
    "select r.rolname, r.rolinherit, pg_get_userbyid(m.roleid) from pg_roles r \
     left join pg_auth_members m on m.member = r.oid where starts_with(r.rolname, 'app_')",
    "select c.relname, split_part(item, '/', 1) from {relations}, unnest(c.relacl::text[]) as item \
     where starts_with(item, 'app_') or starts_with(item, '=')",
];

/// The queries for definitions and access control lists, which Basalt formats in its own way.
const BASALT_ONLY: [&str; 6] = [
    "select tablename, policyname, qual from pg_policies where starts_with(schemaname, 'app_')",
    "select c.relname, c.relacl::text, case when c.relkind = 'i' then pg_get_indexdef(c.oid) \
     when c.relkind in ('v', 'm') then pg_get_viewdef(c.oid) end as definition from {relations}",
    "select c.relname, a.attname, a.attacl::text, pg_get_expr(d.adbin, d.adrelid) \
     from {relations} \
     join pg_attribute a on a.attrelid = c.oid and a.attrelid >= 16384 and c.relkind = 'r' \
     and not a.attisdropped \
     left join pg_attrdef d on d.adrelid = c.oid and d.adnum = a.attnum",
    "select k.conname, pg_get_constraintdef(k.oid) from pg_constraint k \
     join pg_namespace n on n.oid = k.connamespace where starts_with(n.nspname, 'app_')",
    "select n.nspname, n.nspacl::text, d.defaclobjtype, d.defaclacl::text from pg_namespace n \
     left join pg_default_acl d on d.defaclnamespace = n.oid where starts_with(n.nspname, 'app_')",
    // The distribution of a table in a home ends with buckets, which depend on the size of the
    // tier.
    "select c.relname, rtrim(t.distribution::text, '0123456789,]}') from {relations} \
     join _pico_table t on t.id = c.oid::int8",
];

/// The databases whose replies are compared.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Audience {
    BasaltOnly,
    BasaltAndPostgres,
}

/// Returns the queries that read the catalog entries of the program in `namespace`.
pub fn catalog_queries(namespace: &Namespace, audience: Audience) -> Vec<Request> {
    let own: &[&str] = if audience == Audience::BasaltOnly { &BASALT_ONLY } else { &[] };
    let request = |text: &&str| {
        let is_ordered = text.contains(" order by c.relname");
        let comparison = if is_ordered { Comparison::Ordered } else { Comparison::Unordered };
        Request { comparison, ..namespace.request(&text.replace("{relations}", RELATIONS)) }
    };
    PORTABLE.iter().chain(own).map(request).collect()
}

/// Returns a query for all rows of each table and materialized view in `relations`, the reply to
/// the first catalog query.
pub fn table_queries(namespace: &Namespace, relations: &Reply) -> Vec<Request> {
    let rows = relations.results.iter().flat_map(|result| &result.rows);
    let stored = rows.filter_map(|row| match row.as_slice() {
        [Some(name), Some(kind), ..] if kind == "r" || kind == "m" => Some(name),
        _ => None,
    });
    let mut names: Vec<&String> = stored.collect();
    names.sort_unstable();
    names.iter().map(|name| namespace.request(&format!("select * from {name}"))).collect()
}
