CREATE EXTENSION hstore;
CREATE EXTENSION pg_trgm;

CREATE TABLE doc (id bigint PRIMARY KEY, body text, tags int[], data jsonb, pairs hstore) USING memtx;
INSERT INTO doc
SELECT n, format('w%s v%s', n % 4, n % 3), ARRAY[n % 5], jsonb_build_object('n', n % 3), 'k=>2'
FROM generate_series(1, 24) n;

CREATE INDEX ON doc USING gin (to_tsvector('simple', body));
CREATE INDEX ON doc USING gin (body gin_trgm_ops);
CREATE INDEX ON doc USING gin (data jsonb_path_ops) WHERE id > 0;
CREATE INDEX ON doc USING gin (data, pairs);
CREATE INDEX doc_tags ON doc USING gin (tags);

-- The requests that did not find their own write.
CREATE TABLE missed (request bigint PRIMARY KEY);
