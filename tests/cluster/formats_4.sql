-- The kinds of objects that format 4 has added. See test_formats.py.
CREATE EXTENSION vector;
CREATE EXTENSION ltree;
CREATE EXTENSION intarray;
CREATE EXTENSION unaccent;
CREATE SCHEMA lab;
CREATE TYPE lab.hours AS RANGE (subtype = time);
CREATE DOMAIN lab.digit AS positive CHECK (VALUE < 10);
CREATE FUNCTION lab.distance(a int, b int) RETURNS int IMMUTABLE LANGUAGE plpgsql
    AS 'BEGIN RETURN abs(a - b); END';
CREATE OPERATOR lab.<-> (leftarg = int, rightarg = int, function = lab.distance);
CREATE FUNCTION lab.label(pair) RETURNS text IMMUTABLE RETURN ($1).label;
CREATE CAST (pair AS text) WITH FUNCTION lab.label(pair);
CREATE TEXT SEARCH CONFIGURATION lab.plain (copy = english);
ALTER TEXT SEARCH CONFIGURATION lab.plain ALTER MAPPING FOR word WITH unaccent, simple;

-- The table is cold, so that its files contain the entries of each index.
CREATE TABLE lab.sample (
    id int PRIMARY KEY,
    digit lab.digit,
    embedding vector(2),
    half halfvec(2),
    path ltree,
    tags int[],
    open lab.hours,
    span int4range,
    network inet,
    document xml,
    expires timestamptz
) USING vinyl;
ALTER TABLE lab.sample SET (expires_at = 'expires', row_versions = true);
CREATE INDEX ON lab.sample (path);
CREATE INDEX ON lab.sample (open);
CREATE INDEX ON lab.sample USING gist (path);
CREATE INDEX ON lab.sample USING gist (span);
CREATE INDEX ON lab.sample USING spgist (network);
CREATE INDEX ON lab.sample USING gin (tags gin__int_ops);
CREATE INDEX ON lab.sample USING hnsw (embedding vector_l2_ops);
CREATE INDEX ON lab.sample (digit) INCLUDE (path) WITH (global);
INSERT INTO lab.sample
SELECT g, g % 9 + 1, ARRAY[g, -g]::vector, ARRAY[g, 0.5]::vector::halfvec,
       ('top.n' || g || '.leaf')::ltree, ARRAY[g, g + 1],
       lab.hours(time '01:00' + g * interval '1 min', '23:00'), int4range(g, g + 2),
       ('10.' || g || '.0.0/16')::inet, ('<n>' || g || '</n>')::xml, '9000-01-01 00:00Z'
  FROM generate_series(1, 200) g;
CREATE INDEX ON lab.sample (lab.distance(id, 100));
ANALYZE lab.sample;
CREATE VIEW lab.modern AS
    SELECT any_value(json_object('id': id)::text) AS object FROM lab.sample WHERE id = 3;

-- A load of a new table has log entries of its own.
BEGIN;
CREATE TABLE lab.loaded (id int PRIMARY KEY, note text);
INSERT INTO lab.loaded SELECT g, repeat('y', 200) FROM generate_series(1, 6000) g;
COMMIT;
