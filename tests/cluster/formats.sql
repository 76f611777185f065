-- The contents of the golden cluster of each format. See test_formats.py.
CREATE EXTENSION pg_trgm;
CREATE EXTENSION hstore;
CREATE EXTENSION citext;
CREATE TYPE mood AS ENUM ('sad', 'fine', 'glad');
CREATE TYPE pair AS (id integer, label text);
CREATE DOMAIN positive AS integer CHECK (VALUE > 0);
CREATE COLLATION german (provider = icu, locale = 'de');

-- Every column has an index, so that the test covers the key encoding of its type.
CREATE TABLE every_type AS
SELECT g AS id, g % 2 = 0 AS c_bool, g::smallint AS c_int2, -g * 1e12::bigint AS c_int8,
       (g / 4.0)::real AS c_float4, (g / -8.0)::float8 AS c_float8, g * 1.25 AS c_numeric,
       'é' || g AS c_text, ('v' || g)::varchar(9) AS c_varchar, ('c' || g)::char(4) AS c_char,
       ('ä' || g) COLLATE german AS c_collated, ('Ci' || g)::citext AS c_citext,
       decode(md5(g::text), 'hex') AS c_bytea, date '1999-12-28' + g AS c_date,
       time '01:02' + g * interval '1 s' AS c_time, timetz '01:02+03' + g * interval '1 s' AS c_timetz,
       timestamp '1970-01-01' + g * interval '1 h' AS c_timestamp,
       timestamptz '2030-01-01 00:00Z' + g * interval '1 h' AS c_timestamptz,
       g * interval '1 mon 1 day 1 s' AS c_interval, md5(g::text)::uuid AS c_uuid,
       jsonb_build_object('g', g, 'a', ARRAY[g]) AS c_jsonb, ('10.0.0.' || g)::inet AS c_inet,
       ('08:00:2b:01:02:' || lpad(g::text, 2, '0'))::macaddr AS c_macaddr, g::bit(8) AS c_bit,
       g::numeric::money AS c_money, g::oid AS c_oid, ARRAY[g, NULL] AS c_array,
       int4range(g, g + 2) AS c_range, int4multirange(int4range(g, g + 1)) AS c_multirange,
       (enum_range(NULL::mood))[g % 3 + 1] AS c_enum, (g, 'p')::pair AS c_pair,
       g::positive AS c_domain, hstore('k', g::text) AS u_hstore, point(g, -g) AS u_point,
       json_build_array(g) AS u_json, to_tsvector('english', 'jumping foxes ' || g) AS u_tsvector
  FROM generate_series(1, 20) g;
ALTER TABLE every_type ADD PRIMARY KEY (id);
CREATE TABLE every_type_cold (LIKE every_type INCLUDING ALL) USING vinyl;
INSERT INTO every_type_cold SELECT * FROM every_type;
DO $$
DECLARE
    target record;
BEGIN
    FOR target IN SELECT table_name, column_name FROM information_schema.columns
                   WHERE table_name = 'every_type_cold' AND column_name LIKE 'c\_%' LOOP
        EXECUTE format('CREATE INDEX ON %I (%I)', target.table_name, target.column_name);
    END LOOP;
END $$;
CREATE INDEX ON every_type_cold USING gin (u_tsvector);
CREATE INDEX ON every_type USING gin (c_text gin_trgm_ops);

CREATE TABLE currency (code text PRIMARY KEY) DISTRIBUTED GLOBALLY;
INSERT INTO currency VALUES ('EUR'), ('JPY');
CREATE TABLE account (
    name text PRIMARY KEY,
    number serial UNIQUE,
    currency text NOT NULL DEFAULT 'EUR' REFERENCES currency,
    balance numeric CHECK (balance >= 0),
    doubled numeric GENERATED ALWAYS AS (2 * balance) STORED
);
CREATE INDEX ON account (lower(name)) WHERE balance > 0;
CREATE TABLE event (day date, note text) PARTITION BY RANGE (day);
CREATE TABLE event_old PARTITION OF event FOR VALUES FROM (MINVALUE) TO ('2020-01-01') USING vinyl;
CREATE TABLE event_new PARTITION OF event DEFAULT;
CREATE FUNCTION log_account() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO event VALUES (date '2019-12-25' + NEW.balance::integer, NEW.name);
    RETURN NULL;
END $$;
CREATE TRIGGER opened AFTER INSERT ON account FOR EACH ROW EXECUTE FUNCTION log_account();
INSERT INTO account (name, balance) SELECT 'A' || g, g FROM generate_series(1, 20) g;
CREATE VIEW rich AS SELECT name, doubled FROM account WHERE balance > 15;
CREATE MATERIALIZED VIEW total AS SELECT sum(balance) FROM account;
CREATE ROLE auditor;
GRANT SELECT (name, balance) ON account TO auditor;
ALTER TABLE account ENABLE ROW LEVEL SECURITY;
CREATE POLICY small ON account TO auditor USING (balance < 3);
COMMENT ON TABLE account IS 'golden';
CREATE PUBLICATION accounts FOR TABLE account;
CREATE TABLE undecided (id integer PRIMARY KEY);
