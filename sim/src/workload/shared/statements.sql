-- The statements of the shared workload. See generate.rs for the notation.

--: any-level
select (count(*), count(distinct id), sum(v)) = (6, 6, 600) as holds from account

--: any-level
select * from [[account where id = $a;;account where zone = $f;;item where id in ($i, $j);;item
    where v between $a and $n;;item where folder = $f and v > 3;;item order by v, id limit $f]]

--: any-level
select f.id, f.n, count(i.id), sum(i.v), (select v from account where id = $a)
    from folder f [[left;;full;;]] join item i on i.folder = f.id group by f.id, f.n

--: any-level
select a.id, a.v from account a [[join item i on i.v % 7 = a.id;;left join item i
    on i.folder = a.zone and i.v > $a;;where id [[;;not]] in (select folder from item
    where v < $n);;where zone = $f
    [[and;;or]] [[;;not]] exists (select from item where v = a.id + $b);;, lateral (select from item
    where folder = a.zone limit $f) s]] [[;;;;order by a.v, a.id limit $a offset $f]]

--: any-level
select [[folder, count(*), max(v) from item group by rollup (folder);;id, sum(v) over (partition by
    folder order by id) from item;;distinct on (folder) folder, v from item order by folder, v;;v
    from item [[union;;intersect all;;except]] select id from account;;min(v), max(id) from item;;v,
    folder from item where v > $a;;v from item order by v offset $f;;id from item
    where v + id = $n]]

--: any-level
select [[id, v from item where [[$i $COMPARE id;;id $COMPARE $i;;$a $COMPARE v]];;id, v
    from account where $f $COMPARE zone]] order by [[;;v desc, ]]id

--: any-level
select a.id, i.id from account a [[left;;right;;full]] join item i on i.v = a.id
    where [[i.id is null;;a.zone $COMPARE $f;;i.folder = $f or a.id = $a;;coalesce(i.v, 0) < $a]]

--: any-level
select a.id, (select [[sum((select n from folder where id = i.folder));;max((select v from account
    where id > i.folder order by id limit 1))]] from item i where [[folder = a.zone;;id > a.id + $i;;
    folder = any (array(select zone from account)) and v = any (array(select a.id + $b))]])
    from account a [[;;order by a.id limit $a]]

--: any-level
with wide as (select id, v, lpad((g / 2)::text, 200) as pad from account, generate_series(0, 19) g)
    select sum(v) from ([[select distinct * from wide;;select v from wide
    group by id, v, pad;;select * from wide intersect select * from wide]]) s

--:
select tally($a)

--: routines any-level account=$a
select advance($a)

--: account=* folder=* item=*
<<[[update account set v = nullif(v, v) where id [[=;;>=]] $a;;insert into folder select id + 20,
    nullif(id, $a) from account;;insert into folder values (21, 0), (21, 1)]]~~select 1 / 0>>

--: any-level account=$a
update account set rev = rev + 1 where id = (select noted($a))

--: any-level
select count(*) from (select from [[account;;item]] limit $f offset $a) s

--: folder=$f
select id, v from [[account;;item]] where id $COMPARE $a;
update folder set n = n + 1 where id = $f returning n;
select id, v from account where id $COMPARE $b

--: folder=30
insert into folder values (30, $n);
delete from folder where id = 30

--: item=$i item=$j
with u as (update item set v = $a where id = $i) update item set v = $b where id = $j

--: alone
<<begin; set application_name = '$a'; commit; begin; [[set local application_name = 'x'; commit;;set
    application_name = 'x'; rollback;;savepoint t; set application_name = 'x'; rollback to t;
    commit;;set application_name = 'x'; savepoint t; set application_name = '$a'; release t;
    commit]]; show application_name~~select '$a' as application_name>>

--:
set local application_name = '$a';
<<savepoint t; set [[local;;]] application_name = '$b';
    [[rollback to t; show~~select '$a';;release t; show~~select '$b']] as>> application_name

-- The same text needs another plan after each of these settings has changed. VALUES is never
-- prepared, which would fix the value of its literal as in PostgreSQL.
--:
set local [[search_path = shared[[;;, pg_catalog]];;datestyle = [[mdy;;dmy]];;timezone = '$f']];
select pi();
values (extract(epoch from timestamptz '1/2/2003'))

--: owner account=$f item=$f
savepoint r;
set local session_replication_role = replica;
[[update item set folder = folder + 9;;update account set v = v + 1]] where id = $f returning *;
set local session_replication_role = origin;
[[update item set folder = folder + 9;;update account set v = v + 1]] where id = $f returning *;
rollback to r

-- The reference omits the writes that the error must undo.
--: folder=$f account=$a
savepoint p;
update folder set n = n + $n where id = $f;
savepoint q;
<<update folder set n = 0 where id = $f; [[;;savepoint r;]] update account set v = 0 where id = $a;
    ~~>>select 1 / 0;
rollback to [[p;;q;;q]];
select n, v from folder f, account a where f.id = $f and a.id = $a

-- A scan decides at run time whether to search for each value of its second list.
--: any-level
select id, v from [[account where id = any (array(select id from folder)) and zone;;item where
    folder = any (array(select $f)) and v]] = any (array(select generate_series($f, 10 + $n)))

-- A read set changes its representation after many lookups.
--: account=$b
select count(*) from account where id = any (array(select generate_series(11, 40 + $n)));
select rev, v from account where id = $a;
update account set rev = rev + 1 where id = $b

-- With short time slices, these expressions yield in the middle of a row.
--: any-level
select id, v, length(upper(repeat('ab', 2000 + v))) from [[account;;item where id in ($i, $j)]]

--: folder=$f
update folder set n = n + jsonb_array_length(('[' || repeat('1,', 600 + n % 2) || '1]')::jsonb) % 3
    where id = $f returning n

--:
with recursive chain as (select id, v from item where id = $i
    union select i.id, i.v from item i join chain c on i.id = c.v % 10) select * from chain

--: any-level
select [[* from item where id = $i;;* from folder where id = $f;;place, span
    from seat where id = $a]]

--: any-level account=$a account=$b
update account set v = v - $n where id = $a;
update account set v = v + $n where id = $b

--: folder=$f
update folder set n = [[n + $n;;$n;;n + 6 / (n % 3)]] where id = $f [[;;;;returning n]]

--: item=$i
[[delete from item where id = $i;;update item set v = $n where id = $i;;select v from item
    where id = $i for [[update;;key share]]]]

--: owner item=$i item=$j
<<copy item (id, folder, v) from stdin (format [[binary;;csv]]) -- $i,$f,$n $j,,$a~~insert
    into item (id, folder, v) values ($i, $f, $n), ($j, null, $a)>>

--:
copy (select * from item order by id) to stdout (format [[binary;;text]])

--: folder=$f
set [[local;;]] sim.amount = $n;
update folder set n = n + current_setting('sim.amount')::int where id = $f returning n

--: folder=$f item=* seat=* booking=*
set constraints all [[immediate;;deferred]];
delete from folder where id = $f;
insert into folder values ($f, $n)

--: any-level alone
select count(*) = 0 as holds from item where folder not in (select id from folder)
    and folder is not null or v >= 40

--: any-level frequent account=$a account=$b
update account set v = v + case id when $a then -$n else $n end where id in ($a, $b) returning *

--: any-level account=$a
update account set zone = $f where id = $a returning *

--: any-level account=$a account=$b
select * from account where id in ($a, $b) order by id for [[update;;share;;no key update]]

--: account=$a
update account set rev = (select [[count(*) from item where v > $b;;v from account where id = $b]])
    where id = $a returning rev

--: any-level folder=$f
insert into folder values ($f, $n) on conflict (id) do update set n = folder.n + 1 returning *

--: any-level folder=$f
insert into folder values ($f, $n) on conflict (id) do update set n = folder.n + 1
    returning n, xmax = 0 as is_new

--: folder=*
update folder set n = n + 1 where <<ctid~~id>> = (select min(<<ctid~~id>>) from folder where id >= $f)
    returning n

--: any-level
select total(v), rank($n) within group (order by v) from item

--:
with recursive chain as (select id, v from item where id = $i union all select i.id, i.v from item i
    join chain c on i.id = c.v % 10) cycle id set is_cycle using path select id, is_cycle from chain

--: folder=$f item=*
delete from folder where id = $f returning *

--: folder=* item=*
update folder set id = $f where id = 1 + $a % 3 returning *

--: account=$a item=$i
declare c cursor for select id, v from [[item order by id;;item where folder in (select id
    from folder) order by id;;item order by v desc, id;;account
    where id = $a for update]];
fetch $f from c;
update item set v = v % 20 + 1 where id = $i;
fetch all from c;
close c

--: account=*
declare c cursor for select id, v[[;;, (select count(*) from item where v > a.id)]] from account a
    order by id [[;;desc]] [[;;limit 4]] for update of a;
fetch $f from c;
update account set v = v where current of c returning id;
fetch $f from c;
close c

--: item=$i
insert into item values ($i, $f, $n, '{$f,$a}', 'w$f v$a', '{"n": $f, "k$a": 0}')
    [[;;on conflict do nothing]] returning id, v

--: any-level owner item=$i
insert into item (id, folder, v) values ($i, $f, $n)
    on conflict (id) do update set v = (item.v + excluded.v) % 30 returning id, v

--: item=$i item=$j
insert into item (id, v) select k, (select count(*) from item) from (values ($i), ($j)) s (k)
    where not exists (select from item where id = k)

--: item=*
update item set [[v = v + $a;;folder = $f;;v = $n]] where [[id = $i;;v < $n;;folder = $f]]
    returning id, v

--: item=$i item=$j
update item set id = $j where id = $i

--: item=*
update item set v = a.v % 20 from account a where a.id = item.id and a.zone = $f

--: item=*
delete from item where [[id = $i;;v > 10 + $n;;id = (select max(id) from item)]] returning id, v

--: item=$i folder=$f
with gone as (delete from item where id = $i returning v)
    update folder set n = n + (select coalesce(sum(v), 0) from gone) where id = $f returning n

--: owner item=$i item=$j
merge into item using (values ($i), ($j)) s (k) on id = k
    when matched and v > $n then delete when matched then update set v = v + 1
    when not matched then insert (id, v) values (k, $n)

--:
select id, v, body from items($a)

--: triggers any-level alone owner
select count(*) = 0 as holds from (select from (select source, id, delta from log
    union all select 'item', id, -v from item union all select 'account', id, -v from account) s
    group by source, id having sum(delta) <> 0) s

--: triggers any-level
select source, sum(delta), sum(n) from log where id = $a group by source

--: routines account=$a account=$b
[[select transfer($a, $b, $n);;do 'begin perform transfer($a, $b, $n); end']]

--: routines any-level account=$a account=$b
select pay($a, $b, $n)

--: routines account=$a account=$b
select quote($a, $b, $i)

--: routines frequent place=$a place=$b
[[select shift($a, $b, $f);;call slide($a, $b)]]

--: routines frequent
select compare($a, $b)

--: routines account=$a account=$b item=$b
call retry($a, $b)

--: routines alone account=$a account=$b
call commit_transfer($a, $b)

-- Picodata's dialect.
--: !upgrade account=$a account=$b
do $$ begin let rest = (select v - $n from account where id = $a);
    if rest > 60 then update account set v = rest where id = $a;
    update account set v = v + $n where id = $b; end if;
    return query select rest::bigint as n; return query select v from account where id = $b; end $$

--: !upgrade any-level folder=$f
insert into folder values ($f, $n) on conflict [[<<do replace~~(id) do update set n = excluded.n>>;;(id)
    do update set n = <<n~~folder.n>> + 1]] returning n

--: !upgrade any-level
select <<group_concat(v::text~~string_agg(v::text, ','>> order by id) as v from item where folder = $f

--: routines item=*
select [[put($i, $n);;sweep($f)]]

--: routines folder=*
select id, bump(id) from account where zone = $f

--: routines
select id, others(id) from account where same(zone) = $f

--: routines item=*
update item set v = same(v) + 1 where same(folder) = $f returning id, same(v)

--: constraints seat=$a
insert into seat values ($a, $i, int4range($n, $n + 3))

--: constraints any-level seat=$f booking=*
update seat set [[place = $a;;span = int4range($n, $n + 3)]] where id = $f returning place, span

--: constraints seat=* booking=*
delete from seat where id > 3 and [[place = $i;;span && int4range($a, $a + $n)]] returning id, span

--: constraints any-level alone
select count(*) = 0 as holds from seat a join seat b
    on a.id < b.id and (a.place = b.place or a.span && b.span)

--: constraints booking=$i
insert into booking select $i, id, place, int4range($f, $f + 2), $n > 9 from seat where id = $a

--: constraints frequent booking=$a
update booking set [[seat = $f;;place = $f;;place = nullif($f, 3);;seat = $f, place = $f;;span =
    int4range($f, $f + 2);;is_active = not is_active;;is_active = true;;is_active = true]]
    where id = $a

--: constraints frequent any-level alone owner
select count(*) = 0 as holds from (select id from clash union all select id from booking b
    where seat + place > 0 and not exists (select from seat
    where id = b.seat and place = b.place)) s

--: search any-level
select id, body from item where $SEARCH [[;;order by id limit $f]]

--: search item=*
update item set body = 'w$f v$b', tags = '{$b}', data = '{"n": $b}' where [[id = $i;;$SEARCH]];
select id from item where $SEARCH

--: search item=$i
insert into item select $i, null, $n, '{$f}', 'w$f v$a', '{"n": $f}'
    where not exists (select from item where $SEARCH)

--: search !upgrade any-level
select id, v from item [[where $SPATIAL;;$NEAREST]]

--: search !upgrade item=*
update item set v = $n where [[id = $i;;$SPATIAL;;id in (select id from item $NEAREST)]];
select id, v from item [[where $SPATIAL;;$NEAREST]]

--: search !upgrade place=$a
insert into place values ($a, $n, '[$n,$i,300]', '[0.5,$b]', 'w$f.v$b', '10.$f.$b.0/24', '<a>$n</a>',
    hours($f, $f + $b / 4.0)) on conflict (id) do update set (at, half, path, net, note, hours)
    = (excluded.at, excluded.half, excluded.path, excluded.net, excluded.note, excluded.hours)
    returning *

--: search !upgrade any-level
select id, half from place [[where path [[<@ 'w$f';;~ '*.v$a']];;where net && '10.$f.$a.1';;where
    hours @> $f.5::float8;;order by at <-> '[$n,$i,300]', id limit $f]]

--: search !upgrade any-level
select id from item where to_tsvector(<<'shared.own'~~'simple'>>, body) @@ 'w$f & v$a'

--: !upgrade place=$a
update place set n = <<n #+ $f~~n + $f>> where id = $a
    returning <<old.n~~n - $f>> as before, <<new.n~~n>> as after

--: !upgrade place=$a
with u as (update place set n = n where id = $a returning id<<, xmin as version~~>>)
    select <<version::text <> place.xmin::text~~true>> as is_new from u join place using (id)

--: !upgrade place=*
merge into place using (select id, v from account where zone = $f) a on place.id = a.id
    when matched then update set n = v % 20 when not matched then insert (id, n) values (a.id, v)
    when not matched by source and n > $n then delete returning merge_action(), place.id, n

--: !upgrade any-level
select [[id, <<n from item, json_table(data, '$' columns (n int path '$.n')) j~~(data -> 'n')::int
    as n from item where data is not null>>;;<<any_value(zone)~~zone>> as zone, count(*)
    from (select zone from account) <<~~s>> group by zone;;<<json_array(id, v returning
    jsonb)~~jsonb_build_array(id, v)>> as pair from account]]

--: statement-snapshots any-level frequent
select v + <<[[others;;others_later]]~~others>>(id) = 600 as holds from account where id = $a

--: statement-snapshots any-level
select (select sum(same(v)) from account where id <= $a)
    + (select coalesce(sum(same(v)), 0) from account where id > $a) = 600 as holds

--: conflict-locks any-level folder=$f
insert into folder values ($f, 0) on conflict (id) do update set n = 0 where false;
select n from folder where id = $f;
update folder set n = n + 1 where id = $f returning n

--: own-writes folder=$n
with i as (insert into folder values ($n, 0) on conflict do nothing returning id)
    select id from i union all select id from folder where id = $n

--: own-writes account=*
update account a set rev = 1 + <<revisions(id)~~(select sum(rev) from account where id <> a.id)>> % 9
    where id <= $a returning id, rev

--: lazy-calls folder=$f
select (select bump($f)) where not exists (select from account where id = $a)

--: redefinitions frequent
select n from setting;
select v from account<<, pg_sleep(0.1)~~>> where id = $a;
select n from setting

--: redefinitions frequent owner setting=*
<<create or replace view setting as select $n as n~~update setting set n = $n>>

--: maintenance alone owner
<<[[create index extra on item ([[v;;(v + id);;folder]]);;drop index extra;;create trigger extra
    before insert or update on item for each row execute function pass();;drop trigger extra
    on item;;alter table [[folder;;seat;;log]] set access method [[vinyl;;memtx]]]]~~>>

--: maintenance alone owner
<<[[create index online on item [[(v) where folder is not null;;(coalesce(folder, v));;(lower(body),
    v) where v > 3;;((v / (folder - 2))) where folder = 1;;using gin (to_tsvector('simple', body));;
    (negated(v))]];;drop index online]]~~>>

--: maintenance frequent alone owner
<<[[create unique index concurrently staged on folder [[(id, n);;((-id));;((-id), n) where
    n > 0]];;drop index [[;;concurrently]] staged]]~~>>

--: maintenance !partitions frequent alone owner
<<[[create unique index concurrently staged_item on item [[((-id));;((-id), v) where folder = 1;;
    (id, to_tsvector('simple', body));;((id + shared.pi()));;(negated(id))]];;drop index
    concurrently staged_item]]~~>>

--: maintenance alone owner
<<alter table item [[add constraint known check (id is not null) not valid;;validate constraint
    known;;validate constraint known;;drop constraint known]]~~>>

--: maintenance alone owner
<<[[analyze item, account, folder;;alter table folder alter n type int using n + 0;;create unique
    index extra on folder (id, n);;alter table account alter rev [[set;;drop]] not null]]~~>>

--: maintenance frequent alone owner
<<alter table [[period detach partition period_[[1;;2]];;entry [[;;drop spare,;;drop spare,;;add
    extra int default $a,;;alter spare type text,]] alter [[amount type int;;period type bigint
    using period + 1;;code type int using [[0;;nullif(code, 1)]];;id type int using 0]]
    [[;;, add other float8 default random()]]]]~~select 1 / 0>>

--: maintenance partitions alone owner
<<set local session_replication_role = replica; [[create table account_3 (like account);
    with moved as (delete from account where zone = 3 returning *)
    insert into account_3 select * from moved;
    alter table account attach partition account_3 for values in (3);;alter table account
    detach partition account_3; insert into account select * from account_3;
    drop table account_3]]~~>>
