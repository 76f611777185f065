CREATE TABLE account (id bigint PRIMARY KEY, version bigint NOT NULL, value bigint NOT NULL) $ENGINE;
CREATE TABLE transfer (id bigint PRIMARY KEY, version bigint NOT NULL, value bigint NOT NULL);
CREATE TABLE counter (id bigint PRIMARY KEY, version bigint NOT NULL, value bigint NOT NULL) $ENGINE;
CREATE TABLE observation (id bigint PRIMARY KEY, version bigint NOT NULL, value bigint NOT NULL);
CREATE TABLE batch (id bigint PRIMARY KEY, version bigint NOT NULL, value bigint NOT NULL) $ENGINE;
CREATE TABLE sheet (id bigint PRIMARY KEY, version bigint NOT NULL, value bigint NOT NULL) $ENGINE;
CREATE TABLE seat (id bigint PRIMARY KEY, version bigint NOT NULL, value bigint NOT NULL UNIQUE)
    DISTRIBUTED GLOBALLY;
ALTER TABLE counter REPLICA IDENTITY FULL;
CREATE TABLE gauge (id bigint PRIMARY KEY, version bigint NOT NULL, value bigint) $ENGINE;
CREATE VIEW filtered AS SELECT * FROM gauge WHERE $FILTER;
ALTER TABLE gauge REPLICA IDENTITY FULL;
INSERT INTO gauge SELECT id, 0, 2 * id FROM generate_series(1, 5) id;
INSERT INTO account SELECT id, 0, 100 FROM generate_series(1, 12) id;
INSERT INTO counter SELECT id, 0, 0 FROM generate_series(1, 4) id;
INSERT INTO batch SELECT id, 0, 0 FROM generate_series(1, 24) id;
INSERT INTO seat VALUES (1, 0, 1), (2, 0, 2);
CREATE FUNCTION negated(x bigint) RETURNS bigint LANGUAGE plpgsql IMMUTABLE
    AS 'BEGIN x := -x; RETURN x; END';
CREATE PUBLICATION everything FOR TABLES IN SCHEMA feed;
CREATE PUBLICATION mirrored FOR TABLE account, transfer, counter, observation, batch, sheet, seat,
    gauge WHERE ($FILTER)
