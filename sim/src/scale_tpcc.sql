-- The keys, foreign keys and row accesses of TPC-C. The other columns and most rows are left out,
-- because they do not affect the number of messages or log entries.

CREATE TABLE item (i int PRIMARY KEY, price int) DISTRIBUTED GLOBALLY;
CREATE TABLE warehouse (w int PRIMARY KEY, total int) DISTRIBUTED BY (w);
CREATE TABLE district (w int REFERENCES warehouse, d int, total int, next_order int,
    PRIMARY KEY (w, d)) DISTRIBUTED BY (w);
CREATE TABLE customer (w int, d int, balance int, PRIMARY KEY (w, d),
    FOREIGN KEY (w, d) REFERENCES district) DISTRIBUTED BY (w);
CREATE TABLE history (w int, d int, customer_w int, FOREIGN KEY (w, d) REFERENCES district,
    FOREIGN KEY (customer_w, d) REFERENCES customer) DISTRIBUTED BY (w);
CREATE TABLE stock (w int REFERENCES warehouse, i int REFERENCES item, quantity int,
    PRIMARY KEY (w, i)) DISTRIBUTED BY (w);
CREATE TABLE orders (w int, d int, o int, is_delivered bool, PRIMARY KEY (w, d, o),
    FOREIGN KEY (w, d) REFERENCES customer) DISTRIBUTED BY (w);
CREATE TABLE order_line (w int, d int, o int, i int, supplier int, PRIMARY KEY (w, d, o, i),
    FOREIGN KEY (w, d, o) REFERENCES orders, FOREIGN KEY (supplier, i) REFERENCES stock)
    DISTRIBUTED BY (w);

INSERT INTO item SELECT generate_series(1, 15), 1;
INSERT INTO warehouse SELECT generate_series(1, :warehouses), 0;
INSERT INTO district SELECT w, d, 0, 1 FROM warehouse, generate_series(1, 10) d;
INSERT INTO customer SELECT w, d, 0 FROM district;
INSERT INTO stock SELECT w, i, 50 FROM warehouse, item;

CREATE PROCEDURE new_order(home int, number int, suppliers int[]) LANGUAGE plpgsql AS $$
DECLARE
    order_number int;
BEGIN
    PERFORM total FROM warehouse WHERE w = home;
    PERFORM balance FROM customer WHERE w = home AND d = number;
    UPDATE district SET next_order = next_order + 1 WHERE w = home AND d = number
        RETURNING next_order INTO order_number;
    INSERT INTO orders VALUES (home, number, order_number, false);
    FOR line IN 1..cardinality(suppliers) LOOP
        PERFORM price FROM item WHERE i = line;
        UPDATE stock SET quantity = quantity - 1 WHERE w = suppliers[line] AND i = line;
        INSERT INTO order_line VALUES (home, number, order_number, line, suppliers[line]);
    END LOOP;
END $$;

CREATE PROCEDURE payment(home int, number int, payer int) LANGUAGE plpgsql AS $$
BEGIN
    UPDATE warehouse SET total = total + 1 WHERE w = home;
    UPDATE district SET total = total + 1 WHERE w = home AND d = number;
    UPDATE customer SET balance = balance - 1 WHERE w = payer AND d = number;
    INSERT INTO history VALUES (home, number, payer);
END $$;

CREATE PROCEDURE order_status(home int, number int) LANGUAGE plpgsql AS $$
DECLARE
    last int;
BEGIN
    PERFORM balance FROM customer WHERE w = home AND d = number;
    SELECT max(o) INTO last FROM orders WHERE w = home AND d = number;
    PERFORM i FROM order_line WHERE w = home AND d = number AND o = last;
END $$;

CREATE PROCEDURE delivery(home int, number int) LANGUAGE plpgsql AS $$
BEGIN
    UPDATE customer SET balance = balance + 1 WHERE w = home AND d = number;
    UPDATE orders SET is_delivered = true WHERE w = home AND NOT is_delivered;
END $$;

CREATE PROCEDURE stock_level(home int, number int) LANGUAGE plpgsql AS $$
BEGIN
    PERFORM next_order FROM district WHERE w = home AND d = number;
    PERFORM count(*) FROM order_line l JOIN stock s ON s.w = home AND s.i = l.i
      WHERE l.w = home AND l.d = number AND quantity < 20;
END $$;
