-- The ledger of `concurrent.rs`, and the statements that only concurrent clients run.
--
-- `$LEDGER` is the ledger, `$A` to `$C` are three of its keys, and `$PART` is its integer
-- distribution column, or else `revision`. The placeholders of `templates.rs` describe another
-- table. The fact `current` means that the cluster has the newest format, and `tenant` that
-- policies apply to the client. `search`, `versions` and `unique` hold if the ledger has search
-- indexes, row versions or a unique column.

--: ledger
alter table $LEDGER add column balance int4 not null default 0,
    add column revision int4 not null default 0
[[;;create index on $LEDGER [[(balance) $GLOBAL;;(revision) include (balance) $GLOBAL;;
    ((balance + id)) $GLOBAL;;(revision, balance desc) $GLOBAL where balance >= 0]]]]
create view setting as select 1 as n
create table open_commands (tag text)
create function others(k int4) returns int8 language plpgsql stable as $$ begin
    [[;;perform pg_sleep(0.03);]] return (select sum(balance) from $LEDGER where id <> k); end $$
create function advance(k int4) returns int4 language plpgsql as $$ begin
    update $LEDGER set revision = revision + 1 where id = k;
    return (select revision from $LEDGER where id = k); end $$
create function transfer(payer int4, payee int4, amount int4) returns int4 language plpgsql as $$
    declare rest int4; begin
    select balance - amount into strict rest from $LEDGER where id = payer [[;;for update]];
    update $LEDGER set balance = rest where id = payer;
    [[update $LEDGER set balance = balance + amount where id = payee;;execute
    'update $LEDGER set balance = balance + $1 where id = $2' using amount, payee]];
    return rest; end $$
-- The statements of the next three routines can run as a batch.
create function pay(payer int4, payee int4, amount int4) returns int4 language plpgsql as $$
    declare rest int4; begin
    update $LEDGER set balance = balance - amount where id = payer returning balance into rest;
    update $LEDGER set balance = balance + amount where id = payee;
    [[;;insert into journal values ('paid', payer);]] return rest; end $$
create function quote(payer int4, payee int4, k int4) returns text language plpgsql as $$
    declare own int4; other int4; begin
    select balance into own from $LEDGER where id = payer;
    update $LEDGER set balance = balance - 1 where id = payer;
    update $LEDGER set balance = balance + 1 where id = payee;
    select [[balance into other from $LEDGER;;id into [[;;strict]] other from $TABLE]] where id = k;
    return concat_ws(' ', own, other, found);
    [[;;exception when no_data_found then return own;]] end $$
create function compare(a int4, b int4) returns text language plpgsql as $$ declare x int4; y int4;
    begin select balance into x from $LEDGER where id = a;
    select balance into y from $LEDGER where id = b; return concat_ws(' ', x, y); end $$
create table route (id int4 primary key)
create procedure retry(payer int4, payee int4) language plpgsql set search_path = app_main
    [[set basalt.route_by = 'route(payer)';;]] as $$ begin
    update $LEDGER set balance = 0 where id = payer; delete from $TABLE where id = payee;
    raise 'abandoned'; exception when raise_exception or integrity_constraint_violation
    then perform transfer(payer, payee, 1); end $$
create procedure commit_transfer(payer int4, payee int4) language plpgsql as $$ begin
    update $LEDGER set balance = 0 where id = payee; rollback;
    perform transfer(payer, payee, 1); commit; end $$
create role app_tenant login password 'Tenant-word1'
create role app_clerk login password 'Tenant-word1'
grant all on all tables in schema app_main to app_tenant
grant select, insert on all tables in schema app_main to app_clerk

-- If event triggers are not atomic with their schema change, a row remains in `open_commands`.
--: ledger-feature maintenance
create function watch() returns event_trigger language plpgsql as $$ begin
    if current_schema <> 'app_main' then return; end if; perform pg_event_trigger_ddl_commands();
    if tg_event = 'ddl_command_start' then insert into open_commands values (tg_tag);
    else delete from open_commands; end if; end $$
[[;;create event trigger opening on ddl_command_start when tag in ('alter table', 'drop index')
    execute function watch(); create event trigger closing on ddl_command_end
    when tag in ('alter table', 'drop index') execute function watch()]]

--: ledger-feature current
[[;;alter table $LEDGER add column twice int4 generated always as (2 * balance) virtual]]
create function plus(x int4, y int4) returns int4 language sql immutable as 'select x + y'
create operator #+ (leftarg = int4, rightarg = int4, function = plus)

--: ledger-feature versions
alter table $LEDGER set (row_versions = true)

--: ledger-feature unique
alter table $LEDGER add column seat int4 unique [[;;;;deferrable]]

--: ledger-feature search
alter table $LEDGER add column body text default 'w1 v1', add column data jsonb default '{"n": 1}'
create index on $LEDGER using gin (to_tsvector('simple', body))
create index on $LEDGER using gin [[(body gin_trgm_ops);;(data jsonb_path_ops);;(data)]]

--: ledger-feature current-search
create extension if not exists ltree schema pg_catalog
create extension if not exists vector schema pg_catalog
create type hours as range (subtype = float8)
create text search configuration app_main.own (copy = simple)
alter table $LEDGER add column place vector(3), add column half halfvec(2), add column path ltree,
    add column net cidr, add column note xml, add column hours hours
-- The last element keeps all angles so small that a vector index misses no row.
update $LEDGER set place = array[id, id, 300], path = text2ltree('w1.v' || id), net = '10.1.0.0/16'
create index on $LEDGER using [[hnsw;;ivfflat]] (place vector_l2_ops)
create index on $LEDGER using [[gist;;spgist]] (int4range(balance, balance + 3))
create index on $LEDGER using [[gist (path);;gist (hours);;gist (net inet_ops);;spgist (net)]]
create index on $LEDGER using gin (to_tsvector('app_main.own', body))

-- Queries of the ledger. A column named `holds` is an invariant, which must be true.

--: ledger-query !tenant
select [[sum(balance) = 0 as holds from $LEDGER;;balance + others(id) = 0 as holds from $LEDGER
    where id = $A;;(select sum(same(balance)) from $LEDGER where id <= $A)
    + (select coalesce(sum(same(balance)), 0) from $LEDGER where id > $A) = 0 as holds]]

--: ledger-query
select id, balance, revision from $LEDGER where [[id = $A;;id = $A;;id in ($A, $B);;$A < id;;
    $PART = $A;;balance between 0 and $NUMBER;;revision > $A;;id <= 6 order by balance, id limit $A]]

--: ledger-query
select l.id, l.balance, x.id, x.$COLUMN from $LEDGER as l [[;;left;;full]] join $TABLE as x
    on x.id = [[l.id;;l.revision % 12;;l.balance]]

-- With short time slices, this expression yields in the middle of a row.
--: ledger-query
select id, balance, length(upper(repeat('ab', 2000 + revision))) from $LEDGER where id <= $A

--: ledger-query search
select id, body from $LEDGER where [[to_tsvector('simple', body) @@ '[[w$A & v$B;;w$A <-> v1;;
    v:* & !w$A]]';;data @> '{"n": $A}';;data ? 'k$A';;data @? '$.n ? (@ == $A)';;body like '%w$A v%']]

--: ledger-query current-search
select id, half from $LEDGER [[where path [[<@ 'w$A';;~ '*.v$A']];;where net && '10.$A.$B.1';;
    where hours @> $A.5::float8;;where to_tsvector('app_main.own', body) @@ 'w$A';;
    where int4range(balance, balance + 3) [[&&;;<@;;@>;;-|-;;&<]] int4range($A, $A + $NUMBER);;
    order by place <-> '[$NUMBER,$A,300]', id limit $B]]

--: ledger-query current
select [[group_concat(balance::text order by id) from $LEDGER;;json_array(id, balance) from $LEDGER;;
    n from $LEDGER, json_table(to_jsonb(balance), '$' columns (n int4 path '$')) as j]]

-- The view is replaced while transactions read it.
--: ledger-query maintenance
select n from setting
select balance from $LEDGER[[;;, pg_sleep(0.1)]] where id = $A
select n from setting

-- Writes of the ledger that lock every row that they read, and are valid at any isolation level.

--: transfer
update $LEDGER set balance = balance - $NUMBER where id = $A [[;;returning balance]]
update $LEDGER set balance = balance + $NUMBER where id = $B

--: transfer
update $LEDGER set balance = balance + case id when $A then -$NUMBER else $NUMBER end
    where id in ($A, $B) [[;;returning id, balance, revision]]

--: transfer
[[update $LEDGER set [[revision = revision + 1;;$PART = $B]] where id = $A [[;;returning *]];;
    select pay($A, $B, $NUMBER);;select advance($A);;select id, balance from $LEDGER
    where id in ($A, $B) order by id for [[update;;share;;no key update]]]]

--: transfer
insert into $LEDGER as x (id) values ($A) on conflict (id) do update set revision = x.revision + 1
    [[returning balance, revision, xmax = 0 as is_new;;where false]]
select balance, revision from $LEDGER where id = $A

--: transfer unique
update $LEDGER set seat = [[$B;;$B;;null]] where id = $A

--: transfer search
update $LEDGER set body = 'w$B v$NUMBER', data = '{"n": $B, "k$A": 0}' where id = $A

--: transfer current-search
update $LEDGER set (place, half, path, net, note, hours) = ('[$NUMBER,$B,300]', '[0.5,$B]', 'w$B.v$A',
    '10.$B.$A.0/24', '<a>$NUMBER</a>', hours($B, $B + $A / 4.0)) where id = $A returning *

--: transfer current
update $LEDGER set revision = revision #+ $B where id = $A returning old.revision, new.revision

--: transfer versions
with u as (update $LEDGER set revision = revision where id = $A returning id, xmin as version)
    select version::text <> l.xmin::text as holds from u join $LEDGER as l using (id)

-- Transactions whose writes depend on rows that they do not lock.

--: read-and-write !tenant
[[select transfer($A, $B, $NUMBER);;do 'begin perform transfer($A, $B, $NUMBER); end';;
    select quote($A, $B, $NUMBER);;select compare($A, $B);;call retry($A, $B)]]

--: read-and-write
update $LEDGER set revision = [[(select count(*) from $TABLE as x where $KEY);;
    (select coalesce(max(abs(balance)), 0) from $LEDGER where id = $B);;
    coalesce(abs(others(id)) % 9, 0);;journaled()]]
    where id [[=;;=;;<=]] $A returning id, revision

-- Write skew. A read set records columns, and changes its representation after many lookups.
--: read-and-write !tenant
[[;;;;select count(*) from $LEDGER where id = any (array(select generate_series(31, 60 + $NUMBER)))]]
[[;;select [[id;;balance;;revision]] from $LEDGER where id [[= $A;;between $A and $A + 2]]]]
select [[balance;;revision]] from $LEDGER
    where [[id = $A;;id = $A;;id between $A - 1 and $A + 1;;balance = [[1;;-1]] and id <> $B]]
update $LEDGER set [[revision = revision + 1 where id [[= $B;;in ($B, $C)]];;
    balance = balance + case id when $B then 1 else -1 end where id in ($B, $C)]]

--: read-and-write
select sum(revision) from $LEDGER [[;;where id <> $B]]
update $LEDGER set revision = revision + 1 where id = $B
[[;;update $TABLE set id = id where id = $NUMBER;;insert into journal values ('read', $NUMBER)]]

--: read-and-write
select x.id, x.$COLUMN from $TABLE as x where [[$KEY;;$CONDITION;;x.$INTEGER > $NUMBER]]
[[update $LEDGER set revision = revision + 1 where id = $A;;update $TABLE as x set $COLUMN = $VALUE
    where id = $B;;delete from $TABLE where id = $B;;insert into $TABLE (id) values ($NUMBER)]]

--: read-and-write
select advance($A) where [[;;not]] exists (select from $TABLE where id = $B)

--: read-and-write !keyless-ledger
declare locked cursor for select id, balance[[;;, (select count(*) from $TABLE where id > l.id)]]
    from $LEDGER as l where id <= 6 order by id [[;;desc]] [[;;limit 4]] for update of l
fetch [[1;;3]] from locked
update $LEDGER set revision = revision + 1 where current of locked returning id
fetch 2 from locked
close locked

--: read-and-write
set local session_replication_role = replica
update $LEDGER set revision = revision + 1 where id = $A returning *
set local session_replication_role = origin

--: read-and-write
set local sim.amount = $NUMBER
update $LEDGER set revision = current_setting('sim.amount')::int4 where id = $A

--: read-and-write
delete from journal returning *

-- Picodata's dialect.
--: read-and-write current !tenant
do $$ begin let rest = (select balance - $NUMBER from $LEDGER where id = $A); if rest > -40 then
    update $LEDGER set balance = rest where id = $A;
    update $LEDGER set balance = balance + $NUMBER where id = $B; end if;
    return query select balance from $LEDGER where id = $B; end $$

--: read-and-write maintenance !tenant
create or replace view setting as select $NUMBER as n

-- With the other statements of its block, this rewrite precedes or follows writes, or is undone.
--: read-and-write maintenance current !tenant
alter table $LEDGER alter revision type int4 using revision + 1

--: internal-commit
call commit_transfer($A, $B)

-- Schema changes that must not change any result. The reference does not run them.

--: maintenance
[[create index [[;;concurrently]] extra on [[$TABLE ([[$INTEGER;;(id % 7);;opaque(id)]]);;
    $LEDGER [[(balance);;(revision) where balance > 0;;((balance / id)) where id > 0]]]];;
    create unique index [[;;concurrently]] extra on [[$TABLE;;$LEDGER]] (id, (id % 3));;
    drop index [[;;concurrently]] extra;;drop index extra]]

--: maintenance
alter table [[$TABLE;;$LEDGER]] [[add constraint known check (id is not null) not valid;;
    validate constraint known;;drop constraint known;;set access method [[vinyl;;heap]];;
    set (distributed_globally = true);;reset (distributed_globally, distributed_by)]]

--: maintenance
[[analyze $TABLE, $LEDGER;;alter table $LEDGER alter revision [[type int4 using revision + 0;;
    set not null;;drop not null]];;create trigger extra before update on $TABLE for each row
    when (false) execute function audit();;drop trigger extra on $TABLE]]

--: maintenance
reindex table [[$TABLE;;$LEDGER]]

-- No other statement reads this table, which is replaced and emptied while transactions use it.
--: maintenance
[[drop table scratch;;truncate scratch;;alter table scratch add column if not exists note text]]
create table if not exists scratch (id int4) [[;;;;using vinyl]]

--: maintenance
do $$ declare seen int8 := (select count(*) from scratch); begin insert into scratch values (seen);
    perform pg_sleep(0.02); assert (select count(*) from scratch) = seen + 1; end $$

--: maintenance partitions
do $$ declare child regclass; bound text; begin select oid, pg_get_expr(relpartbound, oid)
    into child, bound from pg_class join pg_inherits on inhrelid = oid
    where inhparent = '$TABLE'::regclass order by relname [[;;desc]];
    execute format('alter table $TABLE detach partition %s', child);
    execute format('alter table $TABLE attach partition %s %s', child, bound); end $$
