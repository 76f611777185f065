-- The schema, expressions and places that places.py combines. A line that starts with `-- #`
-- begins a section, and one that starts with `-- name:` begins a case.

-- # schema
CREATE TYPE pair AS (a int, b text);
CREATE TYPE mood AS ENUM ('sad', 'ok', 'glad');
CREATE DOMAIN counter AS int CHECK (VALUE >= 0);
CREATE TABLE t (id int PRIMARY KEY, g int, n int);
INSERT INTO t VALUES (1, 1, 2), (2, 1, NULL), (3, 2, 0), (4, NULL, 3);
CREATE TABLE u (k int PRIMARY KEY, v int, label text);
INSERT INTO u VALUES (1, 3, 'one'), (2, 1, 'two'), (3, NULL, NULL), (5, 1, 'five');
CREATE TABLE w (id int PRIMARY KEY, n int, list int[], p pair);
INSERT INTO w VALUES (1, 1, '{1,2,3}', '(1,a)'), (2, 2, '{4}', NULL), (5, NULL, NULL, '(,b)');
CREATE VIEW u_view AS SELECT k, v + 1 AS v FROM u WHERE k < 5;
CREATE VIEW w_view AS SELECT id, n FROM w WHERE id < 5;
CREATE FUNCTION twice(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT $1 + $1';
CREATE FUNCTION strict_one(int) RETURNS int IMMUTABLE STRICT LANGUAGE sql AS 'SELECT 1';
CREATE FUNCTION lookup(key int) RETURNS int STABLE LANGUAGE sql AS 'SELECT v FROM u WHERE k = key';
CREATE FUNCTION volatile_lookup(int) RETURNS int LANGUAGE sql AS 'SELECT v FROM u WHERE k = $1';
CREATE FUNCTION total(int[]) RETURNS int IMMUTABLE LANGUAGE sql
    AS 'SELECT sum(e)::int FROM unnest($1) e';
CREATE FUNCTION successor(i int, step int DEFAULT 1) RETURNS int IMMUTABLE LANGUAGE plpgsql
    AS 'BEGIN RETURN i + step; END';
CREATE FUNCTION procedural_lookup(key int) RETURNS int STABLE LANGUAGE plpgsql
    AS 'BEGIN RETURN (SELECT v FROM u WHERE k = key); END';
CREATE FUNCTION same(anyelement) RETURNS anyelement IMMUTABLE LANGUAGE sql AS 'SELECT $1';
CREATE FUNCTION how_many(VARIADIC int[]) RETURNS int IMMUTABLE LANGUAGE sql
    AS 'SELECT cardinality(array_remove($1, NULL))';
CREATE FUNCTION halves(i int, OUT low int, OUT high int) IMMUTABLE LANGUAGE sql
    AS 'SELECT i / 2, i - i / 2';
CREATE FUNCTION up_to(int) RETURNS SETOF int IMMUTABLE LANGUAGE sql
    AS 'SELECT generate_series(1, $1)';
CREATE FUNCTION down_from(i int) RETURNS SETOF int IMMUTABLE LANGUAGE plpgsql
    AS 'BEGIN RETURN QUERY SELECT generate_series(i, 1, -1); END';
CREATE FUNCTION add(int, int) RETURNS int IMMUTABLE STRICT LANGUAGE plpgsql
    AS 'BEGIN RETURN $1 + $2; END';
CREATE AGGREGATE added(int) (SFUNC = add, STYPE = int);
CREATE PROCEDURE store(value int) LANGUAGE sql AS 'INSERT INTO w VALUES (9, value)';

-- # expressions
-- Each has the type integer and a small value that is not negative. `@` is an operand, which the
-- place provides.
-- name: operand
@
-- name: null
NULL::int
-- name: arithmetic
(@ * 3 + 1) % 4
-- name: shift
(@ << 1) >> 1
-- name: qualified operator
@ OPERATOR(pg_catalog.+) 1
-- name: prefix operator
OPERATOR(pg_catalog.-) (- @)
-- name: casts
CAST(@::text AS numeric(4, 1))::int
-- name: domain
(@::counter)::int
-- name: case
CASE WHEN @ > 1 THEN 2 WHEN @ IS NULL THEN 1 END
-- name: simple case
CASE @ WHEN 1 THEN 2 ELSE 1 END
-- name: coalesce
coalesce(nullif(@, 1), greatest(@, 2), least(3, @))
-- name: between
(@ BETWEEN SYMMETRIC 3 AND 2)::int
-- name: list
(@ IN (1, 3, NULL) IS NOT TRUE)::int
-- name: distinct from
(@ IS DISTINCT FROM 2)::int
-- name: any of an array
(@ = ANY (ARRAY[1, 2]) AND @ < ALL ('{3,4}'))::int
-- name: subscript
(ARRAY[3, 1, 2])[@]
-- name: slice
cardinality((ARRAY[[1, 2], [3, 4]])[@:][:1])
-- name: empty arrays
cardinality(ARRAY[ARRAY[]]::int[] || ARRAY[]::int[] || @)
-- name: row comparison
((@, 1) < (2, 2))::int
-- name: row in a list
((@, 1) IN ((1, 1), (3, 1)))::int
-- name: row is null
(ROW(@, NULL) IS NULL)::int
-- name: field
(ROW(@, 'x')::pair).a
-- name: enum
(CASE WHEN @ > 1 THEN 'glad' ELSE 'sad' END::mood > 'ok')::int
-- name: collation
(@::text COLLATE "C" < '3')::int
-- name: patterns
(@::text LIKE '1%' ESCAPE '!' OR @::text SIMILAR TO '[23]' OR @::text ~ '^9')::int
-- name: special syntax
position('b' IN substring(trim(BOTH 'x' FROM overlay('xabc' PLACING 'b' FROM 2)) FROM @ FOR 2))
-- name: time
extract(hour FROM timestamp '2020-01-01' + @ * interval '1' hour)::int
-- name: time zone
extract(hour FROM (timestamp '2020-01-01' + @ * interval '1h') AT TIME ZONE 'UTC' AT TIME ZONE 'UTC')::int
-- name: overlaps
((date '2020-01-01', date '2020-01-01' + @) OVERLAPS (date '2020-01-03', date '2020-01-09'))::int
-- name: json
('[1, 2, 3]'::jsonb ->> @)::int
-- name: json subscript
('[1, 2, 3]'::jsonb)[@]::int
-- name: range
(int4range(1, 3) OPERATOR(pg_catalog.&&) int4range(@, 9))::int
-- name: named notation
extract(day FROM make_interval(days => @))::int
-- name: session function
@ + (current_user = '')::int + (current_date < '2000-01-01')::int
-- name: setting
@ + coalesce(current_setting('my.absent', true)::int, 0)
-- name: volatile function
@ + (random() > 2)::int
-- name: object identifier
@ + ('u'::regclass::oid = 0)::int
-- name: inlined function
twice(@)
-- name: strict function
strict_one(@)
-- name: function with a query
lookup(@)
-- name: volatile function with a query
volatile_lookup(@)
-- name: immutable function with a query
total(ARRAY[@, 1])
-- name: procedural function
successor(step => 1, i => @)
-- name: procedural function with a query
procedural_lookup(@)
-- name: polymorphic function
same(@)
-- name: variadic function
how_many(@, 1) + how_many(VARIADIC ARRAY[@])
-- name: output parameter
(halves(@)).high
-- name: nested functions
successor(lookup(twice(@)))
-- name: nested functions with queries
lookup(lookup(@))
-- name: subquery
(SELECT min(v) FROM u)
-- name: subquery of the operand
(SELECT @)
-- name: correlated subquery
(SELECT v FROM u WHERE k = @)
-- name: correlated aggregate
(SELECT count(*)::int FROM u WHERE k < @)
-- name: nested subqueries
(SELECT (SELECT min(v) FROM u WHERE k >= @ AND k > o.k) FROM u o WHERE o.k = 1)
-- name: subquery of a view
(SELECT v FROM u_view WHERE k = @)
-- name: exists
(EXISTS (SELECT FROM u WHERE v = @))::int
-- name: in a subquery
(@ IN (SELECT v FROM u))::int
-- name: not in a correlated subquery
(1 NOT IN (SELECT v FROM u WHERE k < @))::int
-- name: all of a subquery
(@ >= ALL (SELECT k FROM u WHERE k < 3))::int
-- name: row in a subquery
((@, 1) IN (SELECT k, v FROM u))::int
-- name: row compared with a subquery
((@, 1) <= (SELECT k, v FROM u WHERE k = 2))::int
-- name: array subquery
cardinality(ARRAY(SELECT k FROM u WHERE k <= @ ORDER BY k))
-- name: subquery with a limit
(SELECT k FROM u ORDER BY k LIMIT 1 OFFSET @)
-- name: subquery with a set operation
(SELECT min(c) FROM (SELECT @ UNION SELECT k FROM u WHERE k > 1) q (c))
-- name: subquery with values
(SELECT max(c) FROM (VALUES (@), (2)) q (c))
-- name: subquery with a common table
(WITH q AS (SELECT @ AS c) SELECT max(a.c + b.c) FROM q a, q b)
-- name: recursive subquery
(WITH RECURSIVE q (c) AS (SELECT 0 UNION SELECT c + 1 FROM q WHERE c < @) SELECT max(c) FROM q)
-- name: subquery with a window
(SELECT sum(k + @) OVER (ORDER BY k)::int FROM u ORDER BY k LIMIT 1)
-- name: subquery with groups
(SELECT min(v) FROM u GROUP BY v HAVING count(*) >= @ ORDER BY 1 LIMIT 1)
-- name: subquery of a function
(SELECT count(*)::int FROM up_to(@) a, down_from(@) b WHERE a = b)
-- name: subquery of a whole row
((SELECT u FROM u WHERE k = @)).v
-- name: subquery in a function
twice((SELECT v FROM u WHERE k = @))
-- name: subquery in a procedural function
successor((SELECT procedural_lookup(k) FROM u WHERE k = @))
-- name: guarded subquery
CASE WHEN @ > 2 THEN (SELECT 4 / (@ - 2)) ELSE 1 END
-- name: aggregate
max(@)
-- name: filtered aggregate
(count(DISTINCT @) FILTER (WHERE @ > 1))::int
-- name: ordered-set aggregate
percentile_disc(0.5) WITHIN GROUP (ORDER BY @)
-- name: user-defined aggregate
added(@)
-- name: outer aggregate
(SELECT max(@))
-- name: window function
(rank() OVER (ORDER BY @))::int
-- name: user-defined window aggregate
added(@) OVER (ORDER BY @)
-- name: set-returning function
generate_series(@, @)
-- name: user-defined set-returning function
up_to(least(@, 1))
-- name: function of a set
lookup(generate_series(@, @))
-- name: set of a function of a set
generate_series(1, least(lookup(generate_series(@, @)), 1))
-- name: set compared with a subquery
(generate_series(@, @) IN (SELECT v FROM u))::int
-- name: function of an aggregate
lookup(max(@))
-- name: function of a window function
lookup((rank() OVER (ORDER BY @))::int)

-- # places
-- `?` is the expression. The name of a place is followed by its operand.
-- name: select list; t.n
SELECT id, ? AS e FROM t
-- name: without a table; 2
SELECT ? AS e
-- name: column name; t.n
SELECT ? FROM t
-- name: where; t.n
SELECT id FROM t WHERE ? = 1 OR id = 4
-- name: key condition; 2
SELECT id FROM t WHERE id = ?
-- name: distinct; t.n
SELECT DISTINCT ? AS e FROM t ORDER BY ?
-- name: distinct on; t.n
SELECT DISTINCT ON (?) id FROM t ORDER BY ?, id
-- name: order by; t.n
SELECT id FROM t ORDER BY 0 + ? DESC, id LIMIT 2
-- name: with ties; t.n
SELECT id FROM t ORDER BY 0 + ? FETCH FIRST 1 ROW WITH TIES
-- name: group by; t.n
SELECT 0 + ? AS e, count(*) FROM t GROUP BY 0 + ?
-- name: group by position; t.n
SELECT ? AS e, count(*) FROM t GROUP BY 1
-- name: grouping sets; t.n
SELECT 0 + ? AS e, grouping(0 + ?), count(*) FROM t GROUP BY ROLLUP (0 + ?, g)
-- name: over a grouping key; t.g
SELECT g, ? AS e FROM t GROUP BY g
-- name: over a key of grouping sets; t.g
SELECT g, ? AS e FROM t GROUP BY ROLLUP (g)
-- name: ungrouped column; t.n
SELECT g, ? AS e FROM t GROUP BY g
-- name: over an aggregate; min(t.n)
SELECT g, ? AS e FROM t GROUP BY g
-- name: having; t.g
SELECT g FROM t GROUP BY g HAVING ? = 1
-- name: aggregate argument; t.n
SELECT g, sum(?), count(DISTINCT ?) FROM t GROUP BY g
-- name: aggregate order; t.n
SELECT array_agg(id ORDER BY 0 + ?, id) FROM t
-- name: aggregate filter; t.n
SELECT count(*) FILTER (WHERE ? = 1) FROM t
-- name: user-defined aggregate argument; t.n
SELECT g, added(?) FROM t GROUP BY g
-- name: within group; t.n
SELECT mode() WITHIN GROUP (ORDER BY 0 + ?) FROM t
-- name: direct argument; t.g
SELECT g, percentile_disc(? / 100.0) WITHIN GROUP (ORDER BY id) FROM t GROUP BY g
-- name: window argument; t.n
SELECT id, sum(?) OVER (ORDER BY id), lag(id, ?) OVER (ORDER BY id) FROM t
-- name: window filter; t.n
SELECT id, count(*) FILTER (WHERE ? = 1) OVER (ORDER BY id) FROM t
-- name: window partition; t.n
SELECT id, count(*) OVER (PARTITION BY ?) FROM t
-- name: named window; t.n
SELECT id, rank() OVER named FROM t WINDOW named AS (ORDER BY 0 + ?)
-- name: over a window; (row_number() OVER (ORDER BY t.id))::int
SELECT id, ? AS e FROM t
-- name: frame offset; 2
SELECT id, sum(id) OVER (ORDER BY id ROWS (?) PRECEDING) FROM t
-- name: range offset; 2
SELECT id, sum(id) OVER (ORDER BY id RANGE BETWEEN CURRENT ROW AND (?) FOLLOWING) FROM t
-- name: correlated frame offset; t.id
SELECT id, (SELECT sum(id) OVER (ORDER BY id ROWS (?) PRECEDING) FROM w ORDER BY id DESC LIMIT 1) FROM t
-- name: limit; 2
SELECT id FROM t ORDER BY id LIMIT ?
-- name: offset; 2
SELECT id FROM t ORDER BY id OFFSET ?
-- name: fetch; 2
SELECT id FROM t ORDER BY id OFFSET (?) ROWS FETCH FIRST (1 + ?) ROWS ONLY
-- name: correlated limit; t.n
SELECT id, ARRAY(SELECT id FROM w ORDER BY id LIMIT ?) FROM t
-- name: lateral offset; t.n
SELECT t.id, s.id FROM t, LATERAL (SELECT id FROM w ORDER BY id OFFSET ?) s
-- name: limit of a set operation; 2
SELECT id FROM t UNION SELECT id FROM w ORDER BY 1 LIMIT ?
-- name: set operation; t.n
SELECT ? AS e FROM t EXCEPT ALL SELECT n FROM w
-- name: values; 2
VALUES (?, 1), (0, ?)
-- name: order of values; column1
VALUES (1), (2), (3) ORDER BY 0 + ?, 1 LIMIT 2
-- name: order of a parenthesized query; t.n
(SELECT id FROM t) ORDER BY 0 + ?, 1 LIMIT 2
-- name: order after a parenthesized limit; t.n
(SELECT id FROM t LIMIT 2) ORDER BY 0 + ? DESC, 1 DESC OFFSET 1
-- name: lateral values; t.n
SELECT id, e FROM t, LATERAL (VALUES (?), (0)) s (e)
-- name: inner join; t.n
SELECT t.id, w.id FROM t JOIN w ON w.id = ?
-- name: left join; (t.n + w.n)
SELECT t.id, w.id FROM t LEFT JOIN w ON ? = 1
-- name: right join; t.n
SELECT t.id, w.id FROM t RIGHT JOIN w ON w.id = ?
-- name: full join; t.n
SELECT t.id, w.id FROM t FULL JOIN w ON w.id = t.id AND ? = 1
-- name: nullable side; t.n
SELECT w.id, s.e FROM w LEFT JOIN (SELECT id, ? AS e FROM t) s USING (id)
-- name: subquery in from; t.n
SELECT * FROM (SELECT id, ? AS e FROM t) s WHERE e > 0
-- name: lateral subquery; t.n
SELECT id, e FROM t LEFT JOIN LATERAL (SELECT ? AS e WHERE t.id > 1) s ON true
-- name: function in from; t.n
SELECT id, e FROM t, generate_series(1, ?) e
-- name: uncorrelated function in from; 2
SELECT * FROM generate_series(1, ?) WITH ORDINALITY
-- name: SQL function in from; t.n
SELECT id, e FROM t LEFT JOIN up_to(?) e ON true
-- name: procedural function in from; t.n
SELECT id, e FROM t, down_from(?) e
-- name: scalar function in from; t.n
SELECT id, s.* FROM t, halves(?) s
-- name: rows from; t.n
SELECT id, s.* FROM t, ROWS FROM (unnest(ARRAY[?]), up_to(?)) s
-- name: record function in from; t.n
SELECT id, s.* FROM t, jsonb_to_record(jsonb_build_object('e', ?)) s (e int)
-- name: table sample; 2
SELECT id FROM t TABLESAMPLE BERNOULLI (100 + 0 * coalesce(?, 0))
-- name: set-returning argument; t.n
SELECT id, generate_series(1, ?) FROM t
-- name: subscript; t.n
SELECT id, (ARRAY[5, 6, 7])[?], (ARRAY[5, 6, 7])[?:?] FROM t
-- name: constructors; t.n
SELECT ARRAY[?, 1], ROW(?, 'x')::pair FROM t
-- name: case branch; t.n
SELECT id, CASE WHEN id > 1 THEN ? END FROM t
-- name: list; t.n
SELECT id, id IN (?, 4), ? BETWEEN 1 AND 2 FROM t
-- name: function argument; t.n
SELECT id, twice(?), lookup(?), successor(?) FROM t
-- name: key of a subquery; t.n
SELECT id FROM t WHERE ? IN (SELECT n FROM w)
-- name: scalar subquery; t.n
SELECT id, (SELECT ? FROM w WHERE id = 1) AS e FROM t
-- name: exists; (t.n + w.n)
SELECT id FROM t WHERE EXISTS (SELECT FROM w WHERE ? = 1)
-- name: common table; t.n
WITH c AS MATERIALIZED (SELECT id, ? AS e FROM t) SELECT * FROM c JOIN c d USING (e)
-- name: recursive term; r.i
WITH RECURSIVE r (i, e) AS (SELECT 1, 0 UNION ALL SELECT i + 1, ? FROM r WHERE i < 4) TABLE r
-- name: locking query; t.n
SELECT id, ? AS e FROM t WHERE id < 4 ORDER BY id LIMIT 2 FOR UPDATE
-- name: cursor; t.n
DECLARE c CURSOR FOR SELECT id, ? AS e FROM t; FETCH ALL c
-- name: prepared statement; $1
PREPARE p (int) AS SELECT id, ? AS e FROM t; EXECUTE p(2)
-- name: argument of execute; 2
PREPARE p (int) AS SELECT $1; EXECUTE p(?)
-- name: argument of call; 2
CALL store(?); TABLE w
-- name: insert; 2
INSERT INTO w VALUES (7, ?); TABLE w
-- name: insert of several rows; 2
INSERT INTO w VALUES (10 + coalesce(?, 0), 1), (7, ?); TABLE w
-- name: insert from a query; t.n
INSERT INTO w SELECT id + 10, ? FROM t; TABLE w
-- name: insert returning; w.n
INSERT INTO w VALUES (7, 2), (8, NULL) RETURNING id, ? AS e
-- name: conflict update; (excluded.n + w.n)
INSERT INTO w VALUES (1, 1), (2, 1), (7, 1) ON CONFLICT (id) DO UPDATE SET n = ?; TABLE w
-- name: conflict condition; excluded.n
INSERT INTO w VALUES (1, 1), (2, 2) ON CONFLICT (id) DO UPDATE SET n = 9 WHERE ? = 1; TABLE w
-- name: update; w.n
UPDATE w SET n = ?; TABLE w
-- name: update of a key; w.n
UPDATE w SET id = 10 + coalesce(?, 0) WHERE id = 2; TABLE w
-- name: update of a row; w.n
UPDATE w SET (n, list) = (?, ARRAY[?]); TABLE w
-- name: update from a subquery; w.n
UPDATE w SET (n, list) = (SELECT ?, ARRAY[1]); TABLE w
-- name: update of an element and a field; w.n
UPDATE w SET list[coalesce(?, 1)] = 9, p.a = ?; TABLE w
-- name: update condition; w.n
UPDATE w SET n = 9 WHERE ? = 1; TABLE w
-- name: update with a join; t.n
UPDATE w SET n = ? FROM t WHERE t.id = w.id RETURNING w.id, w.n, ? AS e
-- name: update of a view; w_view.n
UPDATE w_view SET n = ? WHERE ? > 0 RETURNING id, n, ? AS e
-- name: delete; w.n
DELETE FROM w WHERE ? = 1; TABLE w
-- name: delete returning; w.n
DELETE FROM w RETURNING id, ? AS e
-- name: modifying common table; w.n
WITH c AS (UPDATE w SET n = ? RETURNING id, ? AS e) TABLE c
-- name: merge condition; t.n
MERGE INTO w USING t ON w.id = t.id AND ? = 1 WHEN MATCHED THEN DELETE; TABLE w
-- name: merge clause condition; (t.n + w.n)
MERGE INTO w USING t ON w.id = t.id WHEN MATCHED AND ? = 1 THEN DELETE
    WHEN MATCHED THEN UPDATE SET n = 9; TABLE w
-- name: merge actions; t.n
MERGE INTO w USING t ON w.id = t.id WHEN MATCHED THEN UPDATE SET n = ?
    WHEN NOT MATCHED THEN INSERT VALUES (t.id, ?); TABLE w
-- name: create table as; t.n
CREATE TABLE c AS SELECT id, ? AS e FROM t; TABLE c
-- name: view; t.n
CREATE VIEW v AS SELECT id, ? AS e FROM t; SELECT * FROM v WHERE id > 1
-- name: printed view; t.n
CREATE VIEW v AS SELECT id, ? AS e FROM t;
DO $$ BEGIN EXECUTE 'CREATE VIEW copy AS ' || pg_get_viewdef('v'); END $$; TABLE copy
-- name: view after renames; t.n
CREATE VIEW v AS SELECT id, ? AS e FROM t;
ALTER TABLE t RENAME n TO k; ALTER TABLE t RENAME TO renamed; TABLE v
-- name: materialized view; t.n
CREATE MATERIALIZED VIEW v AS SELECT id, ? AS e FROM t WITH NO DATA;
REFRESH MATERIALIZED VIEW v; TABLE v
-- name: condition of an updated view; w.n
CREATE VIEW v AS SELECT id, n FROM w WHERE ? = 1; UPDATE v SET n = 9; TABLE w
-- name: column of an updated view; w.n
CREATE VIEW v AS SELECT id, n, ? AS e FROM w; UPDATE v SET n = e WHERE e > 0 RETURNING *
-- name: column of a nested view; w.n
CREATE VIEW v AS SELECT id, n, ? AS e FROM w; CREATE VIEW o AS SELECT id, n, e + 1 AS f FROM v;
WITH i AS (INSERT INTO o VALUES (7, 2) RETURNING *), d AS (DELETE FROM o WHERE f > 1 RETURNING *)
TABLE i UNION ALL TABLE d
-- name: check option; w.n
CREATE VIEW v AS SELECT id, n FROM w WHERE ? = 1 WITH CHECK OPTION;
INSERT INTO v VALUES (7, 2); TABLE w
-- name: policy; t.n
ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON t USING (? = 1);
SET LOCAL ROLE visitor; TABLE t
-- name: policy of a write; w.n
ALTER TABLE w ENABLE ROW LEVEL SECURITY;
CREATE POLICY p ON w USING (? > 0) WITH CHECK (? IS NOT NULL);
SET LOCAL ROLE visitor; UPDATE w SET n = 2 RETURNING id
-- name: check constraint; n
CREATE TABLE c (n int CHECK (? = 1)); INSERT INTO c VALUES (2) RETURNING *
-- name: added constraint; n
ALTER TABLE w ADD CHECK (? < 3); INSERT INTO w VALUES (7, 1) RETURNING *
-- name: domain constraint; VALUE
CREATE DOMAIN d AS int CHECK (? = 1); SELECT 2::d AS e
-- name: default; 2
CREATE TABLE c (id int, n int DEFAULT (?)); INSERT INTO c VALUES (1) RETURNING *
-- name: default of an added column; 2
ALTER TABLE w ADD e int DEFAULT (?); TABLE w
-- name: generated column; n
CREATE TABLE c (n int, e int GENERATED ALWAYS AS (?) STORED);
INSERT INTO c VALUES (1), (2), (NULL) RETURNING *
-- name: index expression; n
CREATE INDEX ON t ((?)); INSERT INTO t VALUES (7, 1, 1); SELECT id FROM t WHERE ? = 1
-- name: index predicate; n
CREATE UNIQUE INDEX ON w ((id / 10)) WHERE ? = 1 AND id > 5;
INSERT INTO w VALUES (7, 2), (8, 2) ON CONFLICT DO NOTHING; SELECT count(*) FROM w
-- name: partition key; n
CREATE TABLE c (n int) PARTITION BY LIST ((?)); CREATE TABLE c1 PARTITION OF c FOR VALUES IN (1);
CREATE TABLE c2 PARTITION OF c DEFAULT; INSERT INTO c VALUES (1), (2), (NULL); TABLE c1
-- name: conversion of a column; n
ALTER TABLE w ALTER n TYPE bigint USING ?; TABLE w
-- name: trigger condition; NEW.n
CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
CREATE TRIGGER f BEFORE INSERT ON w FOR EACH ROW WHEN (? = 1) EXECUTE FUNCTION f();
INSERT INTO w VALUES (7, 1), (8, 2), (9, NULL) RETURNING id
-- name: trigger body; NEW.n
CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN NEW.n := ?; RETURN NEW; END $$;
CREATE TRIGGER f BEFORE INSERT ON w FOR EACH ROW EXECUTE FUNCTION f();
INSERT INTO w VALUES (7, 1), (8, 2), (9, NULL) RETURNING id, n
-- name: parameter default; 2
CREATE FUNCTION f(i int DEFAULT ?) RETURNS int LANGUAGE sql AS 'SELECT i'; SELECT f()
-- name: SQL function; arg
CREATE FUNCTION f(arg int) RETURNS int STABLE LANGUAGE sql AS $$ SELECT ? $$; SELECT id, f(n) FROM t
-- name: SQL function with a limit; $1
CREATE FUNCTION f(int) RETURNS SETOF int STABLE LANGUAGE sql
    AS $$ SELECT id FROM w ORDER BY id OFFSET ? $$; SELECT id, f FROM t, f(n)
-- name: SQL function with a write; arg
CREATE FUNCTION f(arg int) RETURNS int LANGUAGE sql
    AS $$ UPDATE w SET n = ? WHERE id = 1 RETURNING n $$; SELECT f(2)
-- name: standard body; arg
CREATE FUNCTION f(arg int) RETURNS int RETURN ?; SELECT id, f(n) FROM t
-- name: atomic body; arg
CREATE PROCEDURE f(arg int) BEGIN ATOMIC INSERT INTO w SELECT 7, ?; END; CALL f(2); TABLE w
-- name: return; arg
CREATE FUNCTION f(arg int) RETURNS int LANGUAGE plpgsql AS $$ BEGIN RETURN ?; END $$;
SELECT id, f(n) FROM t
-- name: control structures; arg
CREATE FUNCTION f(arg int) RETURNS SETOF int LANGUAGE plpgsql AS $$
DECLARE first int := ?; list int[] := '{}';
BEGIN
    IF (?) = 1 THEN RETURN NEXT -1; END IF;
    FOR i IN 1..coalesce(?, 0) LOOP RETURN NEXT i; EXIT WHEN i > ?; END LOOP;
    list[coalesce(?, 1)] := ?;
    RETURN NEXT first + list[1];
END $$; SELECT id, f(n) FROM t
-- name: queries of a routine; arg
CREATE FUNCTION f(arg int) RETURNS SETOF int LANGUAGE plpgsql AS $$
DECLARE e int; c CURSOR (bound int) FOR SELECT bound + ?;
BEGIN
    SELECT ? INTO e FROM w WHERE id = 1; RETURN NEXT e;
    OPEN c(?); FETCH c INTO e; CLOSE c; RETURN NEXT e;
    EXECUTE 'SELECT $1' INTO e USING ?; RETURN NEXT e;
    RETURN QUERY SELECT id FROM w ORDER BY id LIMIT ?;
END $$; SELECT id, f(n) FROM t
-- name: call in a routine; arg
DO $$ DECLARE arg int := 2; BEGIN CALL store(?); END $$; TABLE w
