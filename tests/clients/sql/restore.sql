-- The schema that pg_dump and pg_restore copy between PostgreSQL and Basalt in both directions.
CREATE SCHEMA fleet;
COMMENT ON SCHEMA fleet IS 'Ships and their voyages';
SET search_path = fleet;

CREATE TYPE state AS ENUM ('moored', 'at sea');
ALTER TYPE state ADD VALUE 'ordered' BEFORE 'moored';
CREATE DOMAIN tons AS numeric(10, 2) DEFAULT 1 NOT NULL CHECK (VALUE > 0);
CREATE TYPE place AS (latitude double precision, longitude double precision);
CREATE SEQUENCE ticket AS integer START 100 INCREMENT 10 MAXVALUE 1000 CYCLE;
CREATE FUNCTION knots(miles numeric, hours numeric DEFAULT 1) RETURNS numeric
    LANGUAGE sql IMMUTABLE STRICT AS 'SELECT miles / hours';
CREATE FUNCTION doubled(n integer) RETURNS integer LANGUAGE sql IMMUTABLE RETURN n * 2;

CREATE TABLE port (
    id serial PRIMARY KEY,
    code char(5) NOT NULL UNIQUE CHECK (code ~ '^[A-Z]+$'),
    name varchar(40) DEFAULT 'unnamed',
    at place,
    opens time,
    closes timetz,
    part_of integer REFERENCES port ON DELETE SET NULL
);
CREATE TABLE ship (
    id bigint GENERATED ALWAYS AS IDENTITY (START 7) PRIMARY KEY,
    serial_number uuid,
    name text NOT NULL,
    state state DEFAULT 'ordered',
    states state[],
    weight tons,
    length real,
    feet double precision GENERATED ALWAYS AS (length * 3.25) STORED,
    holds integer[][],
    flags varchar(2)[] DEFAULT '{}',
    papers jsonb DEFAULT '{}',
    note json,
    seal bytea,
    built date,
    CONSTRAINT sane CHECK (length BETWEEN 1 AND 500 OR state IN ('ordered') AND name <> '')
);
CREATE TABLE voyage (
    ship bigint REFERENCES ship ON UPDATE CASCADE ON DELETE CASCADE,
    number smallint,
    ticket integer DEFAULT nextval('ticket'),
    port char(5) REFERENCES port (code) DEFERRABLE INITIALLY DEFERRED,
    left_at timestamptz(3) DEFAULT now(),
    planned timestamp DEFAULT CURRENT_TIMESTAMP,
    took interval DEFAULT '1 day',
    stay interval day to minute,
    is_paid boolean NOT NULL DEFAULT false,
    PRIMARY KEY (ship, number),
    UNIQUE (ticket) DEFERRABLE
);
CREATE TABLE "Log Book" (ship bigint, number smallint, "select" text, gone integer, page integer);
ALTER TABLE "Log Book" DROP COLUMN gone;

INSERT INTO port (code, name, at, opens, closes, part_of) VALUES
    ('NLRTM', 'Rotterdam', (51.9, 4.5), '06:00', '22:00+01', NULL), ('SEGOT', 'Göteborg', NULL, NULL, NULL, 1);
INSERT INTO ship (serial_number, name, state, states, weight, length, holds, flags, papers, note, seal, built) VALUES
    ('a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11', E'tab\t\\ "x"\n', 'at sea', '{moored,"at sea"}', 12.5, 80.5, '{{1,2},{3,NULL}}',
     '{nl}', '{"a": [1, null]}', '{"b" : 1}', '\x00ff', '1999-12-31');
INSERT INTO ship (name) VALUES ('new');
INSERT INTO voyage (ship, number, port, left_at, planned, took, stay) VALUES
    (7, 1, 'SEGOT', '2024-07-01 00:30:00.123 Europe/Prague', 'infinity', '1 mon -2 days 03:04:05.6', '1 day 2:30');
INSERT INTO "Log Book" VALUES (7, 1, 'calm', 1), (7, 2, NULL, -1);
ALTER TABLE "Log Book" ADD FOREIGN KEY (ship, number) REFERENCES voyage MATCH FULL NOT VALID;
ALTER TABLE "Log Book" ADD CHECK (page > 0) NOT VALID;

CREATE UNIQUE INDEX ship_name ON ship (lower(name)) WHERE state <> 'ordered';
CREATE INDEX ship_built ON ship (built DESC NULLS LAST, length) INCLUDE (name);
CREATE INDEX ship_papers ON ship USING gin (papers);

CREATE VIEW sailing AS SELECT id, name FROM ship WHERE state = 'at sea';
CREATE VIEW ranked AS
    SELECT s.name, rank() OVER (PARTITION BY v.port ORDER BY v.took DESC) AS rank,
           sum(v.number) OVER (ORDER BY v.number ROWS BETWEEN 1 PRECEDING AND CURRENT ROW) AS running,
           v.left_at AT TIME ZONE 'Asia/Tokyo' AS local, extract(year FROM v.left_at) AS year, knots(10, 4)
    FROM sailing s LEFT JOIN voyage v ON v.ship = s.id;
CREATE VIEW parts AS
    WITH RECURSIVE below AS (
        SELECT id, 0 AS depth FROM port WHERE part_of IS NULL
        UNION ALL SELECT p.id, b.depth + 1 FROM port p JOIN below b ON p.part_of = b.id)
    SELECT DISTINCT ON (depth) depth, id FROM below ORDER BY depth, id;
CREATE VIEW flagged AS
    SELECT s.papers ->> 'a' AS a, f.flag, f.nth, s.holds[1:1] AS first, substring(s.name FROM 2 FOR 2) AS part,
           trim(BOTH 'x' FROM s.name) AS trimmed, CASE WHEN s.name LIKE 'n%' THEN 1 ELSE 2 END AS kind
    FROM ship s, LATERAL unnest(s.flags) WITH ORDINALITY AS f (flag, nth)
    WHERE s.id = ANY (ARRAY[7, 8]) AND EXISTS (SELECT FROM voyage WHERE ship = s.id) AND s.name NOT SIMILAR TO 'z%';
CREATE MATERIALIZED VIEW totals AS
    SELECT state, count(*) AS ships, count(*) FILTER (WHERE built IS NULL) AS unbuilt FROM ship GROUP BY ROLLUP (state);
CREATE INDEX totals_ships ON totals (ships);

CREATE COLLATION nocase (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
CREATE TYPE berth AS (quay text COLLATE "sv-x-icu", place int);
CREATE TABLE visit (
    agent text COLLATE nocase PRIMARY KEY, berths berth[], entry "Log Book", days datemultirange, signal bit(4), fee money);
CREATE INDEX visit_agent ON visit (agent COLLATE "de-x-icu");
INSERT INTO visit VALUES ('Åsa', '{"(north,1)",NULL}', '(7,1,"a, b",)', '{[2024-01-01,2024-01-05)}', '1010', 12.5);

COMMENT ON TABLE ship IS 'It''s afloat';
COMMENT ON COLUMN ship.weight IS 'Empty';
COMMENT ON VIEW sailing IS 'At sea now';
COMMENT ON CONSTRAINT sane ON ship IS 'No typing errors';
GRANT USAGE ON SCHEMA fleet TO PUBLIC;
GRANT SELECT ON port, sailing TO PUBLIC;
