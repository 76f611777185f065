-- The tables and functions of workloads.py, except those of posts.sql and of TPC-C. For a home,
-- the clauses `DISTRIBUTED BY` are removed.

CREATE TABLE branch (id int PRIMARY KEY, balance int);
CREATE TABLE teller (id int PRIMARY KEY, balance int);
CREATE TABLE account (id int PRIMARY KEY, balance int);
CREATE TABLE history (teller int, branch int, account int, delta int, at timestamp);
INSERT INTO branch SELECT g, 0 FROM generate_series(1, 2000) g;
INSERT INTO teller SELECT g, 0 FROM generate_series(1, 10000) g;
INSERT INTO account SELECT g, 0 FROM generate_series(1, 20000) g;
CREATE FUNCTION pay(a int, t int, b int, delta int) RETURNS int LANGUAGE plpgsql AS $$
DECLARE result int;
BEGIN
    UPDATE account SET balance = balance + delta WHERE id = a;
    SELECT balance INTO result FROM account WHERE id = a;
    UPDATE teller SET balance = balance + delta WHERE id = t;
    UPDATE branch SET balance = balance + delta WHERE id = b;
    INSERT INTO history VALUES (t, b, a, delta, current_timestamp);
    RETURN result;
END $$;

CREATE TABLE member (id serial PRIMARY KEY, branch int REFERENCES branch, email text UNIQUE);

CREATE TABLE stock (tenant int, id int, count int, PRIMARY KEY (tenant, id))
    DISTRIBUTED BY (tenant);
CREATE TABLE sale (tenant int, id bigint, item int, PRIMARY KEY (tenant, id))
    DISTRIBUTED BY (tenant);
INSERT INTO stock SELECT t, i, 0 FROM generate_series(1, 2000) t, generate_series(1, 10) i;
CREATE FUNCTION sell(t int, i int, s bigint) RETURNS int LANGUAGE plpgsql AS $$
DECLARE result int;
BEGIN
    SELECT count INTO result FROM stock WHERE tenant = t AND id = i;
    UPDATE stock SET count = count - 1 WHERE tenant = t AND id = i;
    UPDATE stock SET count = count + 1 WHERE tenant = t AND id = 10;
    INSERT INTO sale VALUES (t, s, i);
    RETURN result;
END $$;

-- A web shop.
CREATE TABLE web_session (key text PRIMARY KEY, member int, expires timestamptz);
CREATE TABLE product (
    id int PRIMARY KEY, name text, price numeric(8, 2), stock int CHECK (stock >= 0)
);
CREATE TABLE purchase (id bigserial PRIMARY KEY, buyer int REFERENCES author, at timestamptz);
CREATE TABLE purchase_line (
    purchase bigint REFERENCES purchase, product int REFERENCES product, price numeric(8, 2),
    PRIMARY KEY (purchase, product)
);
CREATE INDEX ON purchase (buyer);
INSERT INTO web_session SELECT 'key' || g, g, '2100-01-01' FROM generate_series(1, 2000) g;
INSERT INTO product SELECT g, 'product ' || g, g % 100, 1000000 FROM generate_series(1, 10000) g;

-- A job queue.
CREATE TABLE job (
    id uuid PRIMARY KEY DEFAULT gen_random_uuid(), queue int, run_at timestamptz DEFAULT now(),
    arguments jsonb
);
CREATE INDEX ON job (queue, run_at);
INSERT INTO job (queue, arguments) SELECT g % 16, '{}' FROM generate_series(1, 2000) g;

-- A ledger.
CREATE TABLE transfer (key text PRIMARY KEY, amount int);
CREATE TABLE entry (
    transfer text REFERENCES transfer, account int REFERENCES account, amount int,
    PRIMARY KEY (transfer, account)
);

-- A forum.
CREATE TABLE comment (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, post int REFERENCES post,
    author int REFERENCES author, body text
);
CREATE INDEX ON comment (post);
CREATE TABLE last_read (author int, post int, comment bigint, PRIMARY KEY (author, post));
CREATE FUNCTION count_comment() RETURNS trigger LANGUAGE plpgsql AS
    'BEGIN UPDATE post SET comments = comments + 1 WHERE id = NEW.post; RETURN NULL; END';
CREATE TRIGGER count_comment AFTER INSERT ON comment FOR EACH ROW EXECUTE FUNCTION count_comment();

-- A document store with workspaces.
CREATE TABLE document (workspace int, id int, version int, body jsonb, PRIMARY KEY (workspace, id))
    DISTRIBUTED BY (workspace);
CREATE TABLE revision (
    workspace int, document int, version int, body jsonb, PRIMARY KEY (workspace, document, version)
) DISTRIBUTED BY (workspace);
INSERT INTO document
    SELECT w, d, 1, '{"title": "draft", "tags": ["a", "b"]}'
    FROM generate_series(1, 2000) w, generate_series(1, 5) d;
