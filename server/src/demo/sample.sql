-- The sample schema of `basalt demo`. Customers and orders are sharded by warehouse, so the rows of
-- one warehouse are co-located. The small warehouse table is not sharded.

CREATE TABLE warehouse (
    w_id   integer PRIMARY KEY,
    w_city text NOT NULL
) USING MEMTX DISTRIBUTED GLOBALLY;

CREATE TABLE customer (
    c_w_id integer,
    c_id   integer,
    c_name text NOT NULL,
    PRIMARY KEY (c_w_id, c_id)
) USING MEMTX DISTRIBUTED BY (c_w_id);

CREATE TABLE orders (
    o_w_id  integer,
    o_id    integer,
    o_c_id  integer NOT NULL,
    o_date  date NOT NULL DEFAULT current_date,
    o_item  text NOT NULL,
    o_total numeric(10, 2) NOT NULL,
    PRIMARY KEY (o_w_id, o_id)
) USING MEMTX DISTRIBUTED BY (o_w_id);

INSERT INTO warehouse VALUES (1, 'Lisbon'), (2, 'Nairobi'), (3, 'Osaka'), (4, 'Toronto');

INSERT INTO customer VALUES
    (1, 1, 'Ana Costa'),
    (1, 2, 'Rui Mendes'),
    (2, 1, 'Amani Otieno'),
    (2, 2, 'Grace Wanjiru'),
    (3, 1, 'Yui Tanaka'),
    (3, 2, 'Ken Mori'),
    (4, 1, 'Maya Singh'),
    (4, 2, 'Leo Tremblay');

INSERT INTO orders VALUES
    (1, 1, 1, '2026-03-02', 'tent',         249.00),
    (1, 2, 2, '2026-03-05', 'compass',       24.50),
    (1, 3, 1, '2026-03-11', 'lantern',       39.90),
    (2, 1, 1, '2026-03-03', 'binoculars',   129.00),
    (2, 2, 2, '2026-03-08', 'backpack',      89.00),
    (2, 3, 2, '2026-03-14', 'water bottle',  14.25),
    (3, 1, 1, '2026-03-01', 'hiking boots', 159.00),
    (3, 2, 2, '2026-03-09', 'camp stove',    64.00),
    (3, 3, 1, '2026-03-15', 'trail map',      9.75),
    (4, 1, 2, '2026-03-04', 'canoe',        899.00),
    (4, 2, 2, '2026-03-04', 'paddle',        54.00),
    (4, 3, 1, '2026-03-12', 'sleeping bag', 119.50);
