-- pico.UP
CREATE TABLE account (id bigint PRIMARY KEY, balance bigint NOT NULL) DISTRIBUTED BY (id);
CREATE TABLE tally (id bigint PRIMARY KEY, calls bigint NOT NULL) DISTRIBUTED BY (id);
INSERT INTO account SELECT n, 100 FROM generate_series(1, 6) n;

CREATE PROCEDURE count_call(id bigint) LANGUAGE plugin SET basalt.route_by = 'tally(id)' AS 'count_call';

CREATE PROCEDURE transfer(payer bigint, payee bigint, amount bigint)
    LANGUAGE plugin SET basalt.route_by = 'account(payer)' AS 'transfer';

CREATE PROCEDURE transfer_in_sql(payer bigint, payee bigint, amount bigint)
    LANGUAGE sql SET basalt.route_by = 'account(payer)' AS $$
    UPDATE bank.account SET balance = balance - amount WHERE id = payer;
    UPDATE bank.account SET balance = balance + amount WHERE id = payee;
$$;
