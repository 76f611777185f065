-- pico.UP

-- Every replica set has a copy of the tariffs, and a hold is stored with its account. A charge
-- therefore needs only the account's leader.
CREATE TABLE tariff (id integer PRIMARY KEY, price bigint NOT NULL CHECK (price > 0)) DISTRIBUTED GLOBALLY;

CREATE TABLE account (
    id bigint PRIMARY KEY,
    tariff integer NOT NULL,
    balance bigint NOT NULL CHECK (balance >= 0),
    held bigint NOT NULL DEFAULT 0,
    spent bigint NOT NULL DEFAULT 0
) DISTRIBUTED BY (id);

CREATE TABLE hold (
    account bigint,
    request bigint,
    amount bigint NOT NULL,
    expires timestamptz NOT NULL,
    is_settled boolean NOT NULL,
    PRIMARY KEY (account, request)
) DISTRIBUTED BY (account);

CREATE INDEX hold_expires ON hold (expires);

CREATE PROCEDURE reserve(id bigint, request bigint, units bigint, OUT amount bigint)
    LANGUAGE plugin SET basalt.route_by = 'account(id)' AS 'reserve';

CREATE PROCEDURE settle(id bigint, request bigint)
    LANGUAGE plugin SET basalt.route_by = 'account(id)' AS 'settle';

-- pico.DOWN
DROP PROCEDURE reserve, settle;
DROP TABLE hold, account, tariff;
