-- Definitions that depend on the search path, on the date style and on each other. Dependents have
-- names that sort first, so pg_dump needs pg_depend to create them in a valid order.
CREATE SCHEMA shop;
CREATE TYPE state AS ENUM ('unrelated');
SET search_path = shop, public;
SET DateStyle = 'SQL, DMY';

CREATE TYPE state AS ENUM ('new', 'done');
CREATE DOMAIN open_state AS state DEFAULT 'new' CHECK (VALUE <> 'done');
CREATE SEQUENCE "it's a ticket";
CREATE SEQUENCE unused;
CREATE FUNCTION code() RETURNS text LANGUAGE sql AS $$SELECT 'j' || nextval('"it''s a ticket"')$$;
CREATE TABLE job (
    id serial PRIMARY KEY,
    code text DEFAULT code(),
    ticket bigint DEFAULT nextval('"it''s a ticket"'),
    state open_state,
    history state[] DEFAULT ARRAY['new'::state] CHECK (history <> '{done}'),
    due date DEFAULT '13/02/2020'::date + 1,
    flag int DEFAULT 40 CHECK (1::bigint << flag > 1000 AND code LIKE 'j%' ESCAPE '!')
);
INSERT INTO job DEFAULT VALUES;

CREATE FUNCTION jobs() RETURNS SETOF job LANGUAGE sql AS 'SELECT * FROM job';
CREATE VIEW ids AS SELECT id, date '01/02/2020' AS day FROM jobs();
CREATE FUNCTION count_ids(s state DEFAULT 'new') RETURNS bigint LANGUAGE sql
    RETURN (SELECT count(*) FROM ids);
CREATE VIEW counted AS SELECT count_ids(), (VALUES (1)) AS one;

CREATE MATERIALIZED VIEW second_source AS SELECT id FROM job;
CREATE MATERIALIZED VIEW first_reader AS SELECT * FROM second_source NATURAL JOIN job;

CREATE TABLE no_columns ();
INSERT INTO no_columns SELECT FROM generate_series(1, 3);
CREATE TABLE only_generated (n int GENERATED ALWAYS AS (7) STORED);
INSERT INTO only_generated DEFAULT VALUES;

CREATE FUNCTION describe(j job, VARIADIC extra text[] DEFAULT '{}', OUT label text)
    LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = shop, pg_temp
    AS $$ BEGIN label := j.code || array_to_string(extra, '') || (SELECT count(*) FROM job); END $$;
CREATE TABLE tally (n int);
CREATE FUNCTION bump() RETURNS trigger LANGUAGE plpgsql
    AS $$ BEGIN new.n := new.n + tg_argv[0]::int; RETURN new; END $$;
CREATE TRIGGER bump BEFORE INSERT OR UPDATE OF n ON tally
    FOR EACH ROW WHEN (new.n > 0) EXECUTE FUNCTION bump('10');
CREATE TRIGGER disabled BEFORE INSERT ON tally FOR EACH ROW EXECUTE FUNCTION bump('100');
ALTER TABLE tally DISABLE TRIGGER disabled;
CREATE CONSTRAINT TRIGGER deferred AFTER INSERT ON tally INITIALLY DEFERRED
    FOR EACH ROW EXECUTE FUNCTION bump('0');
COMMENT ON TRIGGER bump ON tally IS 'adds ten';
CREATE PROCEDURE add_twice(amount int) BEGIN ATOMIC
    INSERT INTO tally VALUES (amount);
    INSERT INTO tally VALUES (amount);
END;
INSERT INTO tally VALUES (1);
