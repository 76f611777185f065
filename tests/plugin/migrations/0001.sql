-- pico.UP
-- In Picodata's dialect, which is the default, INTEGER has 64 bits and tables go in the schema public.
CREATE TABLE IF NOT EXISTS item (id INTEGER PRIMARY KEY, value INTEGER NOT NULL, note TEXT) DISTRIBUTED BY (id);

CREATE PROCEDURE testbed.add(id INTEGER, step INTEGER, OUT value INTEGER)
    LANGUAGE plugin SET basalt.route_by = 'public.item(id)' AS 'add';
CREATE PROCEDURE testbed.act(action TEXT, OUT result TEXT) LANGUAGE plugin AS 'act';
CREATE PROCEDURE testbed.read_accounts(reads INTEGER, accounts INTEGER, OUT total INTEGER) LANGUAGE plugin AS 'read_accounts';
CREATE PROCEDURE testbed.tpcb(aid INTEGER, tid INTEGER, bid INTEGER, delta INTEGER, OUT balance INTEGER)
    LANGUAGE plugin AS 'tpcb';

-- pico.DOWN
DROP TABLE item;
