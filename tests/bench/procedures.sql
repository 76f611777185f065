-- The five transactions of TPC-C as procedures, over the tables of `basalt bench tpcc`. Each draws
-- its own input, except for the warehouse and the district. There are no remote warehouses, and no
-- order is rolled back.

CREATE FUNCTION uniform(low int, high int) RETURNS int LANGUAGE sql
    AS 'SELECT low + floor(random() * (high - low + 1))::int';

-- Returns a customer of a district. In 60% of the calls, it is found by last name.
CREATE FUNCTION find_customer(w int, d int) RETURNS int LANGUAGE plpgsql AS $$
DECLARE
    syllables text[] := '{BAR,OUGHT,ABLE,PRI,PRES,ESE,ANTI,CALLY,ATION,EING}';
    n int := ((uniform(0, 255) | uniform(0, 999)) + 223) % 1000;
    last_name varchar;
    ids int[];
BEGIN
    IF random() >= 0.6 THEN
        RETURN ((uniform(0, 1023) | uniform(0, 2999)) + 259) % 3000 + 1;
    END IF;
    last_name := syllables[n / 100 + 1] || syllables[n / 10 % 10 + 1] || syllables[n % 10 + 1];
    SELECT array_agg(c_id ORDER BY c_first) INTO ids FROM tpcc_customer
     WHERE c_w_id = w AND c_d_id = d AND c_last = last_name;
    RETURN ids[(cardinality(ids) + 1) / 2];
END $$;

CREATE PROCEDURE new_order(w int, d int) LANGUAGE plpgsql AS $$
DECLARE
    c int := ((uniform(0, 1023) | uniform(0, 2999)) + 259) % 3000 + 1;
    lines int := uniform(5, 15);
    terms record;
    o int;
    item int;
    quantity int;
    price numeric;
    info char(24);
BEGIN
    SELECT c_discount, c_last, c_credit, w_tax INTO STRICT terms
      FROM tpcc_warehouse JOIN tpcc_customer ON c_w_id = w_id
     WHERE w_id = w AND c_d_id = d AND c_id = c;
    UPDATE tpcc_district SET d_next_o_id = d_next_o_id + 1 WHERE d_w_id = w AND d_id = d
        RETURNING d_next_o_id - 1 INTO o;
    INSERT INTO tpcc_orders VALUES (w, d, o, c, localtimestamp, NULL, lines, 1);
    INSERT INTO tpcc_new_order VALUES (w, d, o);
    FOR line IN 1..lines LOOP
        item := ((uniform(0, 8191) | uniform(0, 99999)) + 7911) % 100000 + 1;
        quantity := uniform(1, 10);
        SELECT i_price INTO STRICT price FROM tpcc_item WHERE i_id = item;
        UPDATE tpcc_stock
           SET s_quantity = s_quantity - quantity
                   + CASE WHEN s_quantity - quantity >= 10 THEN 0 ELSE 91 END,
               s_ytd = s_ytd + quantity, s_order_cnt = s_order_cnt + 1
         WHERE s_w_id = w AND s_i_id = item
            RETURNING CASE d WHEN 1 THEN s_dist_01 WHEN 2 THEN s_dist_02 WHEN 3 THEN s_dist_03
                WHEN 4 THEN s_dist_04 WHEN 5 THEN s_dist_05 WHEN 6 THEN s_dist_06
                WHEN 7 THEN s_dist_07 WHEN 8 THEN s_dist_08 WHEN 9 THEN s_dist_09
                ELSE s_dist_10 END INTO info;
        INSERT INTO tpcc_order_line
            VALUES (w, d, o, line, item, w, NULL, quantity, price * quantity, info);
    END LOOP;
END $$;

CREATE PROCEDURE payment(w int, d int) LANGUAGE plpgsql AS $$
DECLARE
    c int := find_customer(w, d);
    amount numeric(6, 2) := uniform(100, 500000) / 100.0;
    warehouse text;
    district text;
    credit text;
BEGIN
    UPDATE tpcc_warehouse SET w_ytd = w_ytd + amount WHERE w_id = w RETURNING w_name INTO warehouse;
    UPDATE tpcc_district SET d_ytd = d_ytd + amount WHERE d_w_id = w AND d_id = d
        RETURNING d_name INTO district;
    UPDATE tpcc_customer
       SET c_balance = c_balance - amount, c_ytd_payment = c_ytd_payment + amount,
           c_payment_cnt = c_payment_cnt + 1
     WHERE c_w_id = w AND c_d_id = d AND c_id = c RETURNING c_credit INTO credit;
    IF credit = 'BC' THEN
        UPDATE tpcc_customer SET c_data = left(concat_ws(' ', c, d, w, d, w, amount, c_data), 500)
         WHERE c_w_id = w AND c_d_id = d AND c_id = c;
    END IF;
    INSERT INTO tpcc_history
        VALUES (w, d, c, w, d, localtimestamp, amount, warehouse || '    ' || district);
END $$;

CREATE PROCEDURE order_status(w int, d int) LANGUAGE plpgsql AS $$
DECLARE
    c int := find_customer(w, d);
    o int;
BEGIN
    PERFORM c_balance, c_first, c_middle, c_last FROM tpcc_customer
      WHERE c_w_id = w AND c_d_id = d AND c_id = c;
    SELECT o_id INTO STRICT o FROM tpcc_orders
     WHERE o_w_id = w AND o_d_id = d AND o_c_id = c ORDER BY o_id DESC LIMIT 1;
    PERFORM ol_i_id, ol_supply_w_id, ol_quantity, ol_amount, ol_delivery_d FROM tpcc_order_line
      WHERE ol_w_id = w AND ol_d_id = d AND ol_o_id = o;
END $$;

CREATE PROCEDURE delivery(w int, unused_district int) LANGUAGE plpgsql AS $$
DECLARE
    carrier int := uniform(1, 10);
    o int;
    c int;
    total numeric;
BEGIN
    FOR d IN 1..10 LOOP
        SELECT no_o_id INTO o FROM tpcc_new_order WHERE no_w_id = w AND no_d_id = d
         ORDER BY no_o_id LIMIT 1 FOR UPDATE;
        CONTINUE WHEN NOT FOUND;
        DELETE FROM tpcc_new_order WHERE no_w_id = w AND no_d_id = d AND no_o_id = o;
        UPDATE tpcc_orders SET o_carrier_id = carrier WHERE o_w_id = w AND o_d_id = d AND o_id = o
            RETURNING o_c_id INTO c;
        UPDATE tpcc_order_line SET ol_delivery_d = localtimestamp
         WHERE ol_w_id = w AND ol_d_id = d AND ol_o_id = o;
        SELECT sum(ol_amount) INTO total FROM tpcc_order_line
         WHERE ol_w_id = w AND ol_d_id = d AND ol_o_id = o;
        UPDATE tpcc_customer SET c_balance = c_balance + total, c_delivery_cnt = c_delivery_cnt + 1
         WHERE c_w_id = w AND c_d_id = d AND c_id = c;
    END LOOP;
END $$;

CREATE PROCEDURE stock_level(w int, d int) LANGUAGE plpgsql AS $$
DECLARE
    threshold int := uniform(10, 20);
    o int;
BEGIN
    SELECT d_next_o_id INTO o FROM tpcc_district WHERE d_w_id = w AND d_id = d;
    PERFORM count(DISTINCT s_i_id)
       FROM tpcc_order_line JOIN tpcc_stock ON s_w_id = w AND s_i_id = ol_i_id
      WHERE ol_w_id = w AND ol_d_id = d AND ol_o_id >= o - 20 AND ol_o_id < o
        AND s_quantity < threshold;
END $$;
