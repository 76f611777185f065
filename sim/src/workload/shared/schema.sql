-- The schema of the shared workload. See generate.rs for the notation.

--:
create schema shared;
create role sim_tenant;
<<create table marker (id int primary key, is_committed bool)~~>>;
create table folder (id int primary key, n int not null)
    [[$STORAGE;;$STORAGE;;<<$ENGINE distributed by (n) $TIER~~>>]];
create table log (source text, id int, delta int, n int) $STORAGE;
create table seat (id int primary key, place int, span int4range) $STORAGE;
create table booking (id int primary key, seat int, place int, span int4range, is_active bool)
    $STORAGE;
create table place (id int primary key, n int not null) $STORAGE;
insert into place select g, g from generate_series(1, 4) g;
<<create view setting as~~create table setting as>> select 1 as n

--: !partitions
create table account (id int primary key, $DROPPED zone int, v int not null, rev int)
    [[$STORAGE;;<<$ENGINE distributed by (zone) $TIER~~>>]];
create table item (id int primary key, $DROPPED folder int, v int check (v < 40), tags int[],
    body text, data jsonb) $STORAGE

--: partitions
create table account (id int, $DROPPED zone int, v int not null, rev int,
    primary key (id<<, zone~~>>)) <<partition by list (zone)~~>>;
<<create table account_1 partition of account for values in (1) $ENGINE~~>>;
<<create table account_2 (rev int, v int not null, $DROPPED zone int, id int,
    primary key (id, zone)) $ENGINE~~>>;
<<alter table account attach partition account_2 for values in (2)~~>>;
<<create table account_rest partition of account default~~>>;
create table item (id int primary key, $DROPPED folder int, v int check (v < 40), tags int[],
    body text, data jsonb) <<partition by range (id) [[;;distributed by (v)]]~~>>;
<<create table item_1 partition of item for values from (minvalue) to ($a) $ENGINE~~>>;
<<create table item_2 partition of item [[for values from ($a) to (maxvalue);;default]]
    partition by hash (id)~~>>;
<<create table item_3 partition of item_2 for values with (modulus 2, remainder 0) $ENGINE~~>>;
<<create table item_4 partition of item_2 for values with (modulus 2, remainder 1)~~>>

--: dropped-columns
<<alter table account drop unused; alter table item drop unused~~>>

--:
alter table item add foreign key (folder) references folder
    [[;;on update cascade;;on update set null]]
    [[on delete cascade;;on delete set null;;on delete restrict;;deferrable initially deferred]];
<<[[create index on item (v) $WITH;;create index on item (folder, v desc) $WITH where v > 3;;create
    index on item (v) include (folder) $WITH;;create index on item ((v + id)) $WITH;;create index
    on item (folder, v) $WITH;;create index on item (folder) include (v) $WITH;;]]~~>>;
insert into account select g, 1 + g % 3, 100, 0 from generate_series(1, 6) g;
insert into folder values (1, 0), (2, 0);
insert into seat select g, g, int4range(4 * g, 4 * g + 2) from generate_series(1, 3) g;
insert into item select g, 1 + g % 2, g, array[g % 3], 'w' || g % 3 || ' v' || g,
    jsonb_build_object('n', g % 3) from generate_series(1, 6) g;
insert into log select 'account', id, v, 1 from account union all select 'item', id, v, 1 from item;
create function pi() returns float8 language sql immutable as 'select 3::float8';
create function negated(x int) returns int language plpgsql immutable as $$ begin x := -x;
    return x; end $$;
create function same(x int) returns int language plpgsql stable as $$ declare y int := x;
    begin return y; end $$;
create function others(x int) returns bigint language plpgsql stable as $$
    begin return (select sum(v) from account where id <> x); end $$;
<<create function others_later(x int) returns bigint language plpgsql stable as $$
    begin perform pg_sleep(0.03); return (select sum(v) from account where id <> x); end $$~~>>;
create function revisions(x int) returns bigint language plpgsql stable as $$
    begin return (select sum(rev) from account where id <> x); end $$;
create function items(low int) returns setof item language plpgsql stable as $$
    declare r item; begin return query select * from item where v > low + 3;
    for r in select * from item where v = low loop return next r; end loop;
    return query select * from item where v - low between 1 and 3; end $$;
create function tally(low int) returns bigint language plpgsql stable as $$ declare n bigint := 0;
    c cursor for select v from item; x int; begin [[perform from item where v >= low;
    get diagnostics n = row_count;;open c; loop fetch c into x; exit when not found;
    continue when x < low; n := n + 1; end loop; close c]]; return n; end $$;
<<alter table item add check (folder > 0)~~>>;
create function add(total bigint, x int) returns bigint language plpgsql strict as $$
    begin return total + x; end $$;
create aggregate total(int) (sfunc = add, stype = bigint, initcond = 0);
create function noted(k int) returns int language plpgsql as $$
    begin insert into log values ('account', k, 0, 1); return k; end $$;
create function pass() returns trigger language plpgsql as $$
    begin if tg_op = 'DELETE' then return old; end if; return new; end $$

--: constraints !upgrade
<<[[create extension if not exists btree_gist schema pg_catalog;;]]~~>>

--: constraints
<<alter table seat add twice int generated always as (2 * place) $GENERATED
    check (twice = 2 * place)~~>>;
alter table seat add unique (place) [[;;deferrable;;initially deferred]];
alter table seat add exclude using gist (span with &&) [[;;initially deferred]];
alter table seat add unique (id, place);
insert into booking select g, 1 + g % 2, 1 + g % 2, int4range(1, 1 + g), g < 3
    from generate_series(1, 6) g;
alter table booking add foreign key [[(seat, place) references seat (id, place);;(place, seat)
    references seat (place, id)]] [[;;match full]] [[on update cascade;;on update set null;;]]
    [[on delete cascade;;on delete set null;;deferrable initially deferred]];
-- The view `clash` returns the violations of the constraint that the seed has chosen.
[[alter table booking add exclude using gist (seat with =, span with &&) where (is_active)
    [[;;initially deferred]]; create view clash as select a.id from booking a join booking b
    on a.id < b.id and a.seat = b.seat and a.span && b.span and a.is_active and b.is_active;;create
    unique index on booking (seat, lower(span)) [[;;nulls not distinct]] where is_active; create
    view clash as select min(id) as id from booking where is_active and seat is not null
    group by seat, lower(span) having count(*) > 1;;create view clash as select 0 as id limit 0]]

--: maintenance
-- No statement changes these tables, so a schema change that their rows violate must always fail.
<<create table period (id int primary key) partition by range (id);
    create table period_1 partition of period for values from (1) to (3) $ENGINE;
    create table period_2 partition of period default~~>>;
<<create table entry (id int primary key, spare int, period int references period,
    amount numeric check (amount > 0), code int not null unique) $STORAGE~~>>;
<<insert into period values (1), (3);
    insert into entry values (1, 0, 1, 0.2, 1), (2, 0, 3, 1, 2)~~>>

--: search
<<create extension if not exists pg_trgm schema pg_catalog~~>>;
<<create index on item using gin (to_tsvector('simple', body))~~>>;
<<create index on item using gin (body gin_trgm_ops)~~>>;
<<create index on item using gin [[(data jsonb_path_ops);;(data);;(data, tags)]]~~>>;
<<create index on item using gin (tags)~~>>

--: search !upgrade
create extension if not exists pg_trgm schema pg_catalog;
create extension if not exists ltree schema pg_catalog;
create extension if not exists vector schema pg_catalog;
<<create index on item using [[gist;;spgist]] (int4range(v, v + 3))~~>>;
<<create index on item using gist (text2ltree(replace(body, ' ', '.')))~~>>;
<<create index on item using [[hnsw;;ivfflat]] (($VECTOR) vector_l2_ops)~~>>;
create type hours as range (subtype = float8);
create text search configuration shared.own (copy = simple);
alter text search configuration shared.own drop mapping for email;
<<create index on item using gin (to_tsvector('shared.own', body))~~>>;
alter table place add at vector(3), add half halfvec(2), add path ltree, add net cidr, add note xml,
    add hours hours;
update place set at = array[n, id, 300], path = text2ltree('w1.v' || id), net = '10.1.0.0/16';
<<create index on place using hnsw (at vector_l2_ops)~~>>;
<<create index on place using gist (path)~~>>;
<<create index on place using gist (hours)~~>>;
<<create index on place using [[gist (net inet_ops);;spgist (net)]]~~>>

--: !upgrade
<<alter table place set (row_versions = true)~~>>;
<<create function plus(x int, y int) returns int language sql immutable as 'select x + y'~~>>;
<<create operator #+ (leftarg = int, rightarg = int, function = plus)~~>>

--: triggers
create function revise() returns trigger language plpgsql as $$
    begin new.rev := new.rev + 1; return new; end $$;
create function screen() returns trigger language plpgsql as $$ begin
    if new.v = 13 then [[return null;;raise 'unlucky' using errcode = '23514']]; end if;
    new.v := least(new.v, [[18;;50]]); return new; end $$;
create function log_row() returns trigger language plpgsql as $$ begin
    if tg_op <> 'INSERT' then insert into log values (tg_argv[0], old.id, -old.v, 1); end if;
    if tg_op <> 'DELETE' then insert into log values (tg_argv[0], new.id, new.v, 1); end if;
    return null; end $$;
create function log_rows() returns trigger language plpgsql as $$ begin
    if tg_op <> 'INSERT' then insert into log select tg_argv[0], id, -v, 1 from o; end if;
    if tg_op <> 'DELETE' then insert into log select tg_argv[0], id, v, 1 from n; end if;
    return null; end $$;
create function log_folder() returns trigger language plpgsql as $$
    begin insert into log select 'folder', id, 0, n from changed; return null; end $$;
create trigger log after [[[[delete;;update]] on folder referencing old;;[[insert;;update]]
    on folder referencing new]] table changed execute function log_folder();
create trigger revise before update [[;;of v]] on account for each row
    [[;;when (new.v > old.v)]] execute function revise();
[[create trigger screen before insert or update of v on item for each row
    execute function screen();;]];
[[create trigger log after insert or update or delete on account for each row
    execute function log_row('account');;create trigger log after update on account
    referencing old table o new table n execute function log_rows('account')]];
[[create constraint trigger log after insert or update or delete on item [[;;initially deferred]]
    for each row execute function log_row('item');;create trigger log after update on item
    referencing old table o new table n execute function log_rows('item'); create trigger log_old
    after delete on item referencing old table o execute function log_rows('item'); create trigger
    log_new after insert on item referencing new table n execute function log_rows('item')]];
<<create function shift() returns trigger language plpgsql as $$
    begin insert into log values ('account', 1, tg_argv[0]::int, 0); return null; end $$~~>>;
<<[[create trigger opening before update on item execute function shift('1'); create trigger closing
    after update on item execute function shift('-1');;create trigger never after update on item
    for each row when (new.v > 40) execute function shift('1')]]~~>>;
<<create trigger pass [[before;;after]] insert or update or delete on [[folder;;seat]]
    for each [[row;;row;;statement]] execute function pass()~~>>

--: own-writes
<<create function peek() returns trigger language plpgsql as $$
    begin perform count(*) from account, folder; return new; end $$~~>>;
<<[[create trigger peek before update on account for each row execute function peek();;]]~~>>;
<<[[create trigger peek before insert on folder for each row execute function peek();;]]~~>>

--: routines
create function transfer(payer int, payee int, amount int) returns int language plpgsql as $$
    declare rest int; begin
    select v - amount into strict rest from account where id = payer [[;;for update]];
    update account set v = rest where id = payer;
    [[update account set v = v + amount where id = payee;;execute
        'update account set v = v + $1 where id = $2' using amount, payee]];
    return rest; end $$;
-- The statements of the next five routines can run as a batch.
create function pay(payer int, payee int, amount int) returns int language plpgsql as $$
    declare rest int; begin
    update account set v = v - amount where id = payer returning v into rest;
    update account set v = v + amount where id = payee;
    insert into log values ('account', payer, 0, 1); return rest; end $$;
create function quote(payer int, payee int, k int) returns text language plpgsql as $$
    declare own int; other int; price int; begin
    select v into own from account where id = payer;
    update account set v = v - 1 where id = payer;
    update account set v = v + 1 where id = payee;
    select v into other from account where id = payee;
    select v into [[;;strict]] price from item where id = k;
    return concat_ws(' ', own, other, price, found);
    exception when no_data_found then return concat_ws(' ', own, other); end $$;
create function shift(a int, b int, k int) returns int language plpgsql as $$ declare seen int;
    begin update place set n = n - 1 where id = a; update place set n = n + 1 where id = b;
    select n into seen from place where id = k; return seen; end $$;
create procedure slide(a int, b int) language plpgsql as $$ begin
    update place set n = n - 1 where id = a; update place set n = n + 1 where id = b; end $$;
create function compare(a int, b int) returns text language plpgsql as $$ declare x int; y int;
    begin select n into x from place where id = a; select n into y from place where id = b;
    return concat_ws(' ', x, y); end $$;
create procedure retry(payer int, payee int) language plpgsql set search_path = shared
    <<[[set basalt.route_by = 'marker(payer)';;]]~~>> as $$ begin
    <<update account set v = v - 1 where id = payer; delete from item where id = payee;~~>>
    raise 'abandoned'; exception when others then perform transfer(payer, payee, 1); end $$;
create procedure commit_transfer(payer int, payee int) language plpgsql as $$ begin
    <<update account set v = 0 where id = payee; rollback;~~>>
    perform transfer(payer, payee, 1); <<commit;~~>> end $$;
create function put(k int, amount int) returns text language plpgsql [[;;security definer]] as $$
    begin insert into item (id, v) values (k, amount); return 'inserted';
    exception when unique_violation then update item set v = amount where id = k;
    return 'updated'; end $$;
create function sweep(f int) returns int language plpgsql as $$ declare r record; total int := 0;
    begin for r in select id, v from item where folder = f order by id loop
    total := total + r.v; update item set v = total % 20 where id = r.id; end loop;
    return total; end $$;
create function advance(k int) returns int language plpgsql as $$ begin update account
    set rev = rev + 1 where id = k; return (select rev from account where id = k); end $$;
create function bump(f int) returns int language sql as
    'update folder set n = n + 1 where id = f returning n'

--: policies
grant usage on schema shared to sim_tenant;
grant all on account, folder, item, log, seat, booking, place, setting<<, marker~~>> to sim_tenant;
alter table item enable row level security;
create policy own on item using ([[id;;same(id)]] % 3 <> 0) with check (true);
<<alter table account enable row level security~~>>;
<<create policy everyone on account using ([[true;;same(id) > 0]])~~>>

--: triggers maintenance
-- The entries of a schema change of this workload cancel out only if it is atomic.
<<create function watch() returns event_trigger language plpgsql security definer as $$ begin
    if current_schema = 'shared' then perform pg_event_trigger_ddl_commands(); insert into log
    values ('account', 1, (tg_event = 'ddl_command_end')::int * 2 - 1, 0); end if; end $$;
    create event trigger opening on ddl_command_start when tag in ('alter table', 'drop index')
    execute function watch(); create event trigger closing on ddl_command_end
    when tag in ('alter table', 'drop index') execute function watch()~~>>
