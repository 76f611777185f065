-- The functions with which PostgreSQL gives evidence. They run as the superuser under any role.

create extension if not exists pgrowlocks schema harness_app_;
create table harness_app_.relaxed (index oid, is_unique bool, is_exclusion bool);

-- Stops the checks of all keys and exclusions of the table that has the index `name`, and of the
-- other partitions of its root.
create function harness_app_.relax_keys(name text) returns void language sql security definer as $$
    insert into harness_app_.relaxed
    select other.indexrelid, other.indisunique, other.indisexclusion
    from pg_index own, pg_class c, pg_namespace n, pg_index other
    where c.oid = own.indexrelid and n.oid = c.relnamespace
        and c.relname = name and starts_with(n.nspname, 'app_')
        and coalesce(pg_partition_root(other.indrelid), other.indrelid)
            = coalesce(pg_partition_root(own.indrelid), own.indrelid)
        and (other.indisunique or other.indisexclusion)
        and (select relkind from pg_class where oid = other.indexrelid) = 'i';
    update pg_index set indisunique = false, indisexclusion = false
    where indexrelid in (select index from harness_app_.relaxed);
$$;

-- Fails unless the rows satisfy the keys and exclusions that were relaxed.
create function harness_app_.verify_keys() returns void language plpgsql security definer as $$
declare saved harness_app_.relaxed;
begin
    for saved in table harness_app_.relaxed loop
        update pg_index set indisunique = saved.is_unique, indisexclusion = saved.is_exclusion
        where indexrelid = saved.index;
        execute format('reindex index %s', saved.index::regclass);
    end loop;
end $$;

-- Returns the visible rows of all tables, and whether a transaction holds a lock on each that
-- neither a write nor the check of a foreign key has taken.
create function harness_app_.contents()
    returns table (relation text, key text, content text, is_locked bool)
    language plpgsql security definer as $$
declare stored regclass;
begin
    for stored in select c.oid from pg_class c join pg_namespace n on n.oid = c.relnamespace
        where c.relkind = 'r' and starts_with(n.nspname, 'app_')
    loop
        return query execute format(
            'select %L::text, to_jsonb(t.*) ->> ''id'', (t.*)::text, t.ctid in (
                select locked_row from harness_app_.pgrowlocks(%L)
                where modes && array[''For Update'', ''For No Key Update'', ''For Share''])
            from only %s as t',
            (select relname from pg_class where oid = coalesce(pg_partition_root(stored), stored)),
            stored, stored);
    end loop;
end $$
