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
