-- The operations of operations.py. Each has statements that set it up, and after "run" those that
-- are measured, which must be repeatable. A statement ends with a semicolon at the end of a line.
--
--   [100x]             100 at the usual size, and 1000 at ten times that
--   [cold]             the clause that makes a table cold, in Basalt
--   \for 5 a \; b      the statements a and b five times, with 1 to 5 for [i]
--   COPY ... \rows 5   loads five rows of two integers and a text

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
