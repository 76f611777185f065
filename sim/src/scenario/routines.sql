CREATE TABLE account (id int PRIMARY KEY, balance int NOT NULL, version int NOT NULL);
CREATE TABLE audit (account int, version int, delta int);
CREATE TABLE folder (id int PRIMARY KEY);
CREATE TABLE entry (id bigint PRIMARY KEY, folder int REFERENCES folder ON DELETE CASCADE);
CREATE TABLE entry_log (id bigint, delta int);
INSERT INTO account SELECT n, 100, 0 FROM generate_series(1, 6) n;
INSERT INTO folder VALUES (1), (2);

CREATE FUNCTION next_version() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    new.version := old.version + 1;
    RETURN new;
END $$;

CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO audit VALUES (new.id, new.version, new.balance - old.balance);
    RETURN NULL;
END $$;

CREATE FUNCTION log_entry() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO entry_log VALUES (coalesce(new.id, old.id), tg_argv[0]::int);
    RETURN old;
END $$;

CREATE TRIGGER next_version BEFORE UPDATE ON account FOR EACH ROW EXECUTE FUNCTION next_version();
CREATE TRIGGER audit AFTER UPDATE ON account FOR EACH ROW EXECUTE FUNCTION audit();
CREATE TRIGGER removed BEFORE DELETE ON entry FOR EACH ROW EXECUTE FUNCTION log_entry('-1');
CREATE CONSTRAINT TRIGGER added AFTER INSERT ON entry INITIALLY DEFERRED
    FOR EACH ROW EXECUTE FUNCTION log_entry('1');

-- Writes back a balance that it has read, which is correct only in a serializable transaction.
CREATE FUNCTION transfer(payer int, payee int, amount int) RETURNS int LANGUAGE plpgsql AS $$
DECLARE
    rest int;
BEGIN
    SELECT balance - amount INTO STRICT rest FROM account WHERE id = payer;
    UPDATE account SET balance = rest WHERE id = payer;
    UPDATE account SET balance = balance + amount WHERE id = payee;
    RETURN rest;
END $$;

-- Abandons half of a transfer, and then makes a whole one.
CREATE PROCEDURE retry_transfer(request bigint, payer int, payee int) LANGUAGE plpgsql
    SET basalt.route_by = 'account(payer)' AS $$
BEGIN
    UPDATE account SET balance = balance - 1 WHERE id = payer;
    INSERT INTO entry VALUES (request, NULL);
    RAISE 'abandoned';
EXCEPTION WHEN OTHERS THEN
    PERFORM transfer(payer, payee, 1);
END $$;
