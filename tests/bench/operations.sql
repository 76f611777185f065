-- The operations of operations.py. Each has statements that set it up, and after "run" those that
-- are measured, which must be repeatable. A statement ends with a semicolon at the end of a line.
--
--   [100x]             100 at the usual size, and 1000 at ten times that
--   [cold]             the clause that makes a table cold, in Basalt
--   \for 5 a \; b      the statements a and b five times, with 1 to 5 for [i]
--   COPY ... \rows 5   loads five rows of two integers and a text
--   [table]            the statements that follow this header
CREATE TABLE t (id int PRIMARY KEY, k int, name text, at timestamptz, doc jsonb, tags text[]);
INSERT INTO t SELECT i, i % 100, 'name ' || i, timestamptz '2026-01-01' + i * interval '1 min',
    jsonb_build_object('a', i % 50, 'b', 'x' || i), ARRAY['t' || i % 7, 'u' || i % 90]
    FROM generate_series(1, [5000x]) i;

-- operation: The newest rows of a join with a skewed filter
CREATE TABLE plan (id int PRIMARY KEY, name text UNIQUE);
CREATE TABLE team (id int PRIMARY KEY, plan_id int, name text);
CREATE TABLE call (id int PRIMARY KEY, team_id int, at timestamp);
INSERT INTO plan SELECT i, 'p' || i FROM generate_series(1, 50) i;
INSERT INTO team SELECT i, CASE WHEN i % 4 = 0 THEN 1 ELSE 2 + i % 49 END, 'team ' || i
    FROM generate_series(1, [5000x]) i;
INSERT INTO call SELECT i, 1 + i * 7919 % [5000x], timestamp '2026-01-01' + i * interval '1 s'
    FROM generate_series(1::bigint, [20000x]) i;
CREATE INDEX ON team (plan_id);
CREATE INDEX ON call (team_id);
CREATE INDEX ON call (at);
-- run
\for 20 SELECT call.id FROM call JOIN team ON team.id = team_id JOIN plan ON plan.id = plan_id
    WHERE plan.name = 'p1' ORDER BY at DESC LIMIT 20;

-- operation: A queue with a materialized CTE
CREATE TABLE q (id int PRIMARY KEY, at timestamp);
INSERT INTO q SELECT i, timestamp '2026-01-01' + i * interval '1 s' FROM generate_series(1, [5000x]) i;
CREATE INDEX ON q (at);
-- run
\for 20 WITH c AS MATERIALIZED (SELECT id FROM q ORDER BY at)
    DELETE FROM q WHERE id IN (SELECT id FROM c WHERE pg_try_advisory_xact_lock(id) LIMIT 1);

-- operation: Widening a numeric column
CREATE TABLE item (id int PRIMARY KEY, p numeric(10,2), name varchar(20));
INSERT INTO item SELECT i, i / 7.0, 'item ' || i FROM generate_series(1, [10000x]) i;
-- run
BEGIN;
ALTER TABLE item ALTER COLUMN p TYPE numeric(14,2);
ALTER TABLE item ALTER COLUMN name TYPE varchar(40);
ALTER TABLE item ALTER COLUMN name TYPE text;
ROLLBACK;

-- operation: Comments and grants
\for [30x] CREATE TABLE t[i] (id int PRIMARY KEY, a text, b int UNIQUE, c timestamp);
-- run
\for [30x] COMMENT ON COLUMN t[i].a IS 'column of table [i]';
GRANT SELECT ON ALL TABLES IN SCHEMA work TO PUBLIC;
REVOKE SELECT ON ALL TABLES IN SCHEMA work FROM PUBLIC;

-- operation: Adding and renaming columns
\for [30x] CREATE TABLE t[i] (id int PRIMARY KEY, a text, b int UNIQUE, c timestamp);
INSERT INTO t1 SELECT i, 'row ' || i, i FROM generate_series(1, [10000x]) i;
-- run
\for 10 ALTER TABLE t1 ADD COLUMN d int \; ALTER TABLE t1 ADD COLUMN e int DEFAULT 7
    \; ALTER TABLE t1 RENAME COLUMN d TO f \; ALTER TABLE t1 DROP COLUMN e, DROP COLUMN f;

-- operation: Updating a column beside a large value
CREATE TABLE d (id int PRIMARY KEY, body jsonb, views int);
INSERT INTO d SELECT 1, jsonb_object_agg('k' || i, md5(i::text)), 0 FROM generate_series(1, [2300x]) i;
-- run
\for 100 UPDATE d SET views = views + 1 WHERE id = 1;

-- operation: Reading a column beside a large value
CREATE TABLE d (id int PRIMARY KEY, body jsonb, views int);
INSERT INTO d SELECT n, jsonb_object_agg('k' || i, md5(i::text)), n
    FROM generate_series(1, [2300x]) i, generate_series(1, 10) n GROUP BY n;
CREATE INDEX ON d (views);
-- run
\for 50 SELECT views FROM d WHERE id = 1 \; SELECT id, views FROM d ORDER BY views DESC LIMIT 5;

-- operation: The first page of a cursor
CREATE TABLE big (id int PRIMARY KEY, a int, b text);
INSERT INTO big SELECT i, i % 100, 'row ' || i FROM generate_series(1, [20000x]) i;
-- run
\for 20 BEGIN \; DECLARE c CURSOR FOR SELECT * FROM big ORDER BY id \; FETCH 50 FROM c \; COMMIT;

-- operation: Session-level advisory locks
-- run
\for [100x] SELECT pg_advisory_lock([i]);
\for [100x] SELECT pg_advisory_unlock([i]);

-- operation: Savepoints
CREATE TABLE s (id serial PRIMARY KEY, a int, b text);
-- run
BEGIN;
\for [30x] SAVEPOINT a \; INSERT INTO s (a, b) VALUES ([i], 'one') \; RELEASE a
    \; SAVEPOINT a \; INSERT INTO s (a, b) VALUES ([i], 'two') \; RELEASE a
    \; SAVEPOINT a \; INSERT INTO s (a, b) VALUES ([i], 'three') \; RELEASE a
    \; SAVEPOINT a \; INSERT INTO s (a, b) VALUES ([i], 'four') \; RELEASE a
    \; SAVEPOINT a \; INSERT INTO s (a, b) VALUES ([i], 'five') \; ROLLBACK TO a;
COMMIT;

-- operation: A small load of a cold table
CREATE TABLE log (n int, k int, note text) [cold];
CREATE INDEX ON log (k);
-- run
COPY log FROM STDIN \rows [5000x];

-- operation: A function with a temporary table
CREATE FUNCTION total(n int) RETURNS bigint LANGUAGE plpgsql AS $$ BEGIN
    CREATE TEMPORARY TABLE scratch (id int, amount int) ON COMMIT DROP; INSERT INTO scratch
    SELECT i, i % 7 FROM generate_series(1, n) i; RETURN (SELECT sum(amount) FROM scratch); END $$;
-- run
\for 20 SELECT total([100x]);

-- operation: Deleting batches by ctid
CREATE TABLE event (id int PRIMARY KEY, at int, note text);
INSERT INTO event SELECT i, i, 'row ' || i FROM generate_series(1, [20000x]) i;
CREATE INDEX ON event (at);
-- run
\for 20 DELETE FROM event WHERE ctid IN (SELECT ctid FROM event WHERE at < [10000x] LIMIT 100);

-- operation: Moving batches to another table
CREATE TABLE event (id int PRIMARY KEY, at int, note text);
CREATE TABLE archive (id int PRIMARY KEY, at int, note text);
INSERT INTO event SELECT i, i, 'row ' || i FROM generate_series(1, [20000x]) i;
CREATE INDEX ON event (at);
-- run
\for 20 WITH moved AS (
    DELETE FROM event WHERE id IN (SELECT id FROM event WHERE at < [10000x] ORDER BY at LIMIT 100)
    RETURNING *) INSERT INTO archive SELECT * FROM moved;

-- operation: Assigning array elements
CREATE FUNCTION fill(n int) RETURNS int LANGUAGE plpgsql AS $$ DECLARE a int[] = '{}'; BEGIN
    FOR i IN 1..n LOOP a[i] := i; END LOOP; FOR i IN 1..n LOOP a[i] := a[i] + 1; END LOOP; RETURN
    cardinality(a); END $$;
-- run
\for 5 SELECT fill([2000x]);

-- operation: A function in a policy
CREATE TABLE reader (k int, name text, PRIMARY KEY (k, name));
CREATE TABLE doc (id int PRIMARY KEY, k int);
INSERT INTO reader SELECT i, 'pg_monitor' FROM generate_series(1, 100, 2) i;
INSERT INTO doc SELECT i, i % 100 FROM generate_series(1, [2000x]) i;
CREATE FUNCTION may_read(key int) RETURNS bool STABLE LANGUAGE plpgsql AS $$ BEGIN
    RETURN EXISTS (SELECT FROM work.reader WHERE k = key AND name = current_user::text); END $$;
ALTER TABLE doc ENABLE ROW LEVEL SECURITY;
CREATE POLICY readable ON doc USING (may_read(k));
GRANT USAGE ON SCHEMA work TO pg_monitor;
GRANT SELECT ON doc, reader TO pg_monitor;
-- run
SET ROLE pg_monitor;
\for 3 SELECT count(*) FROM doc;
RESET ROLE;

-- operation: Partitions chosen by an immutable function
CREATE TABLE part (k int, v int) PARTITION BY RANGE (k);
\for 20 CREATE TABLE part[i] PARTITION OF part FOR VALUES FROM ([i] * 1000) TO ([i] * 1000 + 1000);
INSERT INTO part SELECT 1000 + i % 20000, i FROM generate_series(1, [20000x]) i;
CREATE FUNCTION f(day date) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN
    RETURN extract(month FROM day) * 1000; END $$;
-- run
\for 20 SELECT sum(v) FROM part WHERE k >= f('2026-03-01') AND k < f('2026-04-01');

-- operation: A large value, updated with a check constraint
CREATE TABLE d (id int PRIMARY KEY, body jsonb, views int CHECK (views >= 0));
INSERT INTO d SELECT 1, jsonb_object_agg('k' || i, md5(i::text)), 0 FROM generate_series(1, [2300x]) i;
-- run
\for 30 UPDATE d SET views = views + 1 WHERE id = 1;

-- operation: A large value, updated through an index
CREATE TABLE d (id int PRIMARY KEY, slug text UNIQUE, body jsonb, views int);
INSERT INTO d SELECT 1, 'a', jsonb_object_agg('k' || i, md5(i::text)), 0 FROM generate_series(1, [2300x]) i;
-- run
\for 30 UPDATE d SET views = views + 1 WHERE slug = 'a' RETURNING views;

-- operation: A large value, updated with a trigger
CREATE TABLE d (id int PRIMARY KEY, body jsonb, views int, changed timestamptz);
INSERT INTO d SELECT 1, jsonb_object_agg('k' || i, md5(i::text)), 0 FROM generate_series(1, [2300x]) i;
CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    NEW.changed := now(); RETURN NEW; END $$;
CREATE TRIGGER touch BEFORE UPDATE ON d FOR EACH ROW EXECUTE FUNCTION touch();
-- run
\for 30 UPDATE d SET views = views + 1 WHERE id = 1;

-- operation: A large value, updated by an upsert
CREATE TABLE d (id int PRIMARY KEY, body jsonb, views int);
INSERT INTO d SELECT 1, jsonb_object_agg('k' || i, md5(i::text)), 0 FROM generate_series(1, [2300x]) i;
-- run
\for 30 INSERT INTO d (id, views) VALUES (1, 1) ON CONFLICT (id) DO UPDATE SET views = d.views + 1;

-- operation: A large value, updated beside its index
CREATE TABLE d (id int PRIMARY KEY, body jsonb, views int);
INSERT INTO d SELECT 1, jsonb_object_agg('k' || i, md5(i::text)), 0 FROM generate_series(1, [2300x]) i;
CREATE INDEX ON d USING gin (body);
CREATE INDEX ON d ((body ->> 'k1'));
-- run
\for 10 UPDATE d SET views = views + 1 WHERE id = 1;

-- operation: A large value, locked and referenced
CREATE TABLE d (id int PRIMARY KEY, body jsonb, views int);
CREATE TABLE note (id serial PRIMARY KEY, d int REFERENCES d);
INSERT INTO d SELECT 1, jsonb_object_agg('k' || i, md5(i::text)), 0 FROM generate_series(1, [2300x]) i;
-- run
\for 30 BEGIN \; SELECT views FROM d WHERE id = 1 FOR UPDATE \; INSERT INTO note (d) VALUES (1)
    \; COMMIT;

-- operation: A large value, joined and filtered
CREATE TABLE d (id int PRIMARY KEY, body jsonb, views int);
CREATE TABLE note (id int PRIMARY KEY, d int);
INSERT INTO d SELECT n, jsonb_object_agg('k' || i, md5(i::text)), n
    FROM generate_series(1, [2300x]) i, generate_series(1, 5) n GROUP BY n;
INSERT INTO note SELECT i, 1 + i % 5 FROM generate_series(1, 20) i;
-- run
\for 20 SELECT views FROM note JOIN d ON d.id = note.d WHERE note.id < 9
    \; SELECT id, views + 1 FROM d WHERE id = 2 AND views > 0 \; SELECT id, views FROM d
    \; SELECT sum(views) FROM d WHERE id IN (1, 2, 3);

-- operation: Reading the columns of a table from the catalog
\for [30x] CREATE TABLE t[i] (id int PRIMARY KEY, a text, b int UNIQUE);
-- run
\for 10 SELECT column_name, data_type FROM information_schema.columns
    WHERE table_schema = 'work' AND table_name = 't[i]' ORDER BY ordinal_position;

-- operation: Listing indexes and sizes
\for [30x] CREATE TABLE t[i] (id int PRIMARY KEY, a text, b int UNIQUE);
-- run
SELECT indexname, indexdef FROM pg_indexes WHERE schemaname = 'work';
SELECT relname, pg_total_relation_size(relid) FROM pg_stat_user_tables;

-- operation: Truncating tables between tests
\for [10x] CREATE TABLE t[i] (id serial PRIMARY KEY, a text);
-- run
\for 10 INSERT INTO t[i] (a) VALUES ('x') \; TRUNCATE t[i] RESTART IDENTITY CASCADE;

-- operation: Creating and dropping tables
-- run
\for [5x] CREATE TABLE n[i] (id serial PRIMARY KEY, a text UNIQUE);
\for [5x] DROP TABLE n[i];

-- operation: Creating a view and a function
[table]
-- run
\for 10 CREATE OR REPLACE VIEW v AS SELECT id, k + [i] AS k FROM t
    \; CREATE OR REPLACE FUNCTION f() RETURNS int LANGUAGE sql AS 'SELECT [i]';

-- operation: Setting and dropping NOT NULL
[table]
-- run
ALTER TABLE t ALTER name SET NOT NULL;
ALTER TABLE t ALTER name DROP NOT NULL;

-- operation: Adding a foreign key
[table]
CREATE TABLE p AS SELECT i AS id FROM generate_series(0, 99) i;
ALTER TABLE p ADD PRIMARY KEY (id);
-- run
ALTER TABLE t ADD CONSTRAINT f FOREIGN KEY (k) REFERENCES p;
ALTER TABLE t DROP CONSTRAINT f;

-- operation: Building a GIN index
[table]
-- run
CREATE INDEX g ON t USING gin (doc);
DROP INDEX g;

-- operation: Copying a table with CREATE TABLE AS
[table]
-- run
CREATE TABLE c AS SELECT * FROM t;
DROP TABLE c;

-- operation: Refreshing a materialized view concurrently
[table]
CREATE MATERIALIZED VIEW m AS SELECT id, k, name FROM t;
CREATE UNIQUE INDEX ON m (id);
-- run
UPDATE t SET k = k + 1 WHERE id <= 10;
REFRESH MATERIALIZED VIEW CONCURRENTLY m;

-- operation: Analyzing a table
[table]
-- run
ANALYZE t;

-- operation: Setting and resetting parameters
-- run
\for [20x] BEGIN \; SET LOCAL statement_timeout = '5s'
    \; SELECT set_config('app.user', '[i]', true) \; SELECT current_setting('app.user') \; COMMIT;

-- operation: Preparing and deallocating
[table]
-- run
\for 50 PREPARE p[i] AS SELECT name FROM t WHERE id = $1 \; EXECUTE p[i] ([i]);
DEALLOCATE ALL;

-- operation: Notifying
-- run
\for [30x] SELECT pg_notify('channel', 'message [i]');

-- operation: Taking sequence values
CREATE SEQUENCE s;
-- run
\for 30 SELECT nextval('s');
SELECT max(nextval('s')) FROM generate_series(1, [5000x]);

-- operation: Locking a table
[table]
-- run
\for 30 BEGIN \; LOCK TABLE t IN EXCLUSIVE MODE \; UPDATE t SET k = k + 1 WHERE id = 1 \; COMMIT;

-- operation: Upserting a batch from arrays
[table]
-- run
INSERT INTO t (id, name) SELECT * FROM unnest(ARRAY(SELECT generate_series(1, [1000x])),
    array_fill('n'::text, ARRAY[[1000x]])) ON CONFLICT (id) DO UPDATE SET name = excluded.name;

-- operation: Merging a batch
[table]
-- run
MERGE INTO t USING generate_series(1, [1000x]) s (id) ON t.id = s.id
    WHEN MATCHED THEN UPDATE SET k = k + 1 WHEN NOT MATCHED THEN INSERT (id) VALUES (s.id);

-- operation: Updating from an aggregate
[table]
CREATE TABLE s AS SELECT i AS k, 0::bigint AS n FROM generate_series(0, 99) i;
-- run
\for 3 UPDATE s SET n = (SELECT count(*) FROM t WHERE t.k = s.k) WHERE k < 10;

-- operation: Changing a key of each document
[table]
-- run
UPDATE t SET doc = jsonb_set(doc, '{a}', to_jsonb(k)) - 'c' WHERE k < 30;

-- operation: Deleting with a cascade
[table]
CREATE TABLE c (id serial PRIMARY KEY, t int REFERENCES t ON DELETE CASCADE);
INSERT INTO c (t) SELECT id FROM t, generate_series(1, 2);
CREATE INDEX ON c (t);
-- run
BEGIN;
DELETE FROM t WHERE k < 10;
ROLLBACK;

-- operation: Deleting duplicates
[table]
-- run
BEGIN;
DELETE FROM t WHERE id IN (SELECT id FROM (SELECT id,
    row_number() OVER (PARTITION BY k, doc -> 'a' ORDER BY id) AS n FROM t) d WHERE n > 40);
ROLLBACK;

-- operation: An audit trigger
[table]
CREATE TABLE log (id bigserial PRIMARY KEY, old jsonb, new jsonb);
CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    INSERT INTO log (old, new) VALUES (to_jsonb(OLD), to_jsonb(NEW)); RETURN NULL; END $$;
CREATE TRIGGER audit AFTER UPDATE ON t FOR EACH ROW EXECUTE FUNCTION audit();
-- run
UPDATE t SET name = name WHERE k < 10;

-- operation: A loop that catches errors
[table]
-- run
DO $$ BEGIN FOR i IN 1..[200x] LOOP BEGIN INSERT INTO t (id) VALUES (i); EXCEPTION
    WHEN unique_violation THEN NULL; END; END LOOP; END $$;

-- operation: A loop with dynamic SQL
[table]
-- run
DO $$ DECLARE n int; BEGIN FOR i IN 1..[200x] LOOP
    EXECUTE format('SELECT k FROM %I WHERE id = %s', 't', i) INTO n; END LOOP; END $$;

-- operation: A loop that appends to a string and a document
-- run
DO $$ DECLARE s text = ''; d jsonb = '[]'; BEGIN FOR i IN 1..[200x] LOOP
    s := s || i || ','; d := d || to_jsonb(i); END LOOP; END $$;

-- operation: A function that returns rows one by one
[table]
CREATE FUNCTION names() RETURNS SETOF text LANGUAGE plpgsql AS $$ DECLARE r record; BEGIN
    FOR r IN SELECT * FROM t LOOP RETURN NEXT r.name; END LOOP; END $$;
-- run
SELECT count(*) FROM names();

-- operation: Walking a tree
[table]
CREATE INDEX ON t ((id / 4));
-- run
WITH RECURSIVE r AS (SELECT id, ARRAY[id] AS path FROM t WHERE id = 1
    UNION ALL SELECT t.id, path || t.id FROM r JOIN t ON t.id / 4 = r.id) SELECT count(*) FROM r;

-- operation: The latest row of each group
[table]
CREATE INDEX ON t (k, at DESC);
-- run
\for 3 SELECT DISTINCT ON (k) k, name FROM t ORDER BY k, at DESC;

-- operation: A page with its total count
[table]
-- run
\for 3 SELECT id, name, count(*) OVER () FROM t WHERE k < 50 ORDER BY name LIMIT 20 OFFSET 40;

-- operation: Building nested JSON
[table]
-- run
SELECT json_agg(g) FROM (SELECT k, json_agg(json_build_object('id', id, 'doc', doc) ORDER BY id)
    FROM t GROUP BY k) g;

-- operation: Expanding JSON
[table]
-- run
SELECT key, count(*) FROM t, jsonb_each_text(doc) GROUP BY key;

-- operation: Filtering by a document
[table]
-- run
\for 3 SELECT count(*) FROM t WHERE doc @> '{"a": 7}' OR (doc ->> 'a')::int = 8;

-- operation: Counting tags
[table]
-- run
SELECT tag, count(*) FROM t, unnest(tags) tag WHERE tags && '{t1,t2}' GROUP BY tag;

-- operation: Searching without regard to case
[table]
-- run
\for 3 SELECT count(*) FROM t WHERE name ILIKE '%E 12%' OR name ~* 'e 7+$';

-- operation: A report by day with gaps filled
[table]
-- run
SELECT day, count(id) FROM generate_series(timestamptz '2026-01-01', '2026-03-01', '1 day') day
    LEFT JOIN t ON date_trunc('day', at) = day GROUP BY day ORDER BY day;

-- operation: Percentiles and a rollup
[table]
-- run
SELECT k / 10, percentile_cont(0.9) WITHIN GROUP (ORDER BY id), count(DISTINCT name)
    FROM t GROUP BY ROLLUP (k / 10);

-- operation: Formatting and replacing text
[table]
-- run
SELECT max(to_char(at, 'YYYY-MM-DD HH24:MI') || regexp_replace(name, '\d', 'x', 'g')) FROM t;

-- operation: Picking random rows
[table]
-- run
\for 3 SELECT * FROM t ORDER BY random() LIMIT 5;

-- operation: Comparing two tables
[table]
CREATE TABLE c AS SELECT * FROM t WHERE k > 0;
-- run
SELECT count(*) FROM (SELECT * FROM t EXCEPT SELECT * FROM c) d;
