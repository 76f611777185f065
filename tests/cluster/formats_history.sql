-- The changes that the incremental backup of each format has after formats.sql, with the remaining
-- kinds of objects. See test_formats.py.
CREATE ROLE clerk LOGIN PASSWORD 'Golden-1-clerk' CONNECTION LIMIT 5 IN ROLE auditor;
ALTER ROLE clerk SET work_mem = '5MB';
COMMENT ON ROLE clerk IS 'golden';
CREATE SCHEMA shop AUTHORIZATION clerk;
ALTER DEFAULT PRIVILEGES IN SCHEMA shop GRANT SELECT ON TABLES TO auditor WITH GRANT OPTION;
CREATE EXTENSION btree_gist;
CREATE SEQUENCE shop.ticket INCREMENT -3 START -10 CYCLE;
SELECT setval('shop.ticket', -40);
CREATE FUNCTION shop.twice(n int DEFAULT 4) RETURNS int IMMUTABLE RETURN 2 * n;
CREATE FUNCTION shop.first(VARIADIC anyarray) RETURNS anyelement LANGUAGE sql
    SECURITY DEFINER SET search_path = shop AS 'SELECT $1[1]';
CREATE TABLE shop.booking (
    id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    obsolete text,
    room int CHECK (shop.twice(room) < 100),
    seat int UNIQUE DEFERRABLE,
    during int4range,
    parent int REFERENCES shop.booking ON DELETE SET NULL DEFERRABLE INITIALLY DEFERRED,
    source regclass DEFAULT 'account',
    EXCLUDE USING gist (room WITH =, during WITH &&)
);
INSERT INTO shop.booking (room, seat, during) SELECT g, g, '[1,5)' FROM generate_series(1, 5) g;
ALTER TABLE shop.booking DROP obsolete, ALTER seat TYPE bigint;
ALTER TABLE shop.booking ADD price positive DEFAULT 7, ADD CHECK (room > 1) NOT VALID;
ALTER TABLE shop.booking REPLICA IDENTITY FULL;
CREATE INDEX ON shop.booking (price DESC) INCLUDE (room);
UPDATE shop.booking SET parent = 2 WHERE id = 3;
DELETE FROM shop.booking WHERE id = 4;
CREATE PROCEDURE shop.cancel(booked int) BEGIN ATOMIC DELETE FROM shop.booking WHERE id = booked; END;
CREATE VIEW shop.small WITH (security_barrier) AS
    SELECT id, room FROM shop.booking WHERE room < 3 WITH CHECK OPTION;
CREATE FUNCTION shop.ignore() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
CREATE TRIGGER instead INSTEAD OF DELETE ON shop.small FOR EACH ROW EXECUTE FUNCTION shop.ignore();
CREATE TRIGGER whole AFTER UPDATE ON shop.booking REFERENCING NEW TABLE AS changed
    EXECUTE FUNCTION shop.ignore('argument');
CREATE CONSTRAINT TRIGGER late AFTER INSERT ON shop.booking DEFERRABLE
    FOR EACH ROW WHEN (new.room > 2) EXECUTE FUNCTION shop.ignore();
CREATE TABLE shop.stock (region text, item int) PARTITION BY LIST (lower(region));
CREATE TABLE shop.north PARTITION OF shop.stock FOR VALUES IN ('n') PARTITION BY HASH (item);
CREATE TABLE shop.north_0 PARTITION OF shop.north FOR VALUES WITH (MODULUS 2, REMAINDER 0);
CREATE TABLE shop.north_1 PARTITION OF shop.north FOR VALUES WITH (MODULUS 2, REMAINDER 1);
INSERT INTO shop.stock VALUES ('n', 0);
TRUNCATE shop.stock;
INSERT INTO shop.stock SELECT 'N', generate_series(1, 6);
ALTER TYPE mood ADD VALUE 'calm' BEFORE 'fine';
CREATE PUBLICATION rooms FOR TABLE shop.booking (id, room) WHERE (room > 2) WITH (publish = 'insert');
CREATE TABLE filler (id int PRIMARY KEY, note text) USING vinyl;
INSERT INTO filler VALUES (1, 'short');
CREATE DATABASE annex OWNER clerk;
ALTER DATABASE annex SET timezone = 'Asia/Tokyo';
CREATE PLUGIN testbed 0.1.0;
ALTER PLUGIN testbed 0.1.0 ADD SERVICE main TO TIER default;
ALTER PLUGIN testbed MIGRATE TO 0.1.0;
