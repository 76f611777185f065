-- New-Order and Payment of TPC-C as functions, over the tables of `basalt bench tpcc`. The client
-- draws the input. `remote` is the warehouse of the first line, or that of the customer.

CREATE FUNCTION new_order(w int, d int, c int, remote int, items int[]) RETURNS int
LANGUAGE plpgsql AS $$
DECLARE
    terms record;
    o int;
    supplier int := remote;
    price numeric;
    info char(24);
BEGIN
    SELECT c_discount, c_last, c_credit, w_tax INTO STRICT terms
      FROM tpcc_warehouse JOIN tpcc_customer ON c_w_id = w_id
     WHERE w_id = w AND c_d_id = d AND c_id = c;
    UPDATE tpcc_district SET d_next_o_id = d_next_o_id + 1 WHERE d_w_id = w AND d_id = d
        RETURNING d_next_o_id - 1 INTO o;
    INSERT INTO tpcc_orders VALUES (w, d, o, c, localtimestamp, NULL, 10, (remote = w)::int);
    INSERT INTO tpcc_new_order VALUES (w, d, o);
    FOR line IN 1..10 LOOP
        SELECT i_price INTO STRICT price FROM tpcc_item WHERE i_id = items[line];
        UPDATE tpcc_stock
           SET s_quantity = s_quantity - 5 + CASE WHEN s_quantity >= 15 THEN 0 ELSE 91 END,
               s_ytd = s_ytd + 5, s_order_cnt = s_order_cnt + 1
         WHERE s_w_id = supplier AND s_i_id = items[line] RETURNING s_dist_01 INTO info;
        INSERT INTO tpcc_order_line
            VALUES (w, d, o, line, items[line], supplier, NULL, 5, price * 5, info);
        supplier := w;
    END LOOP;
    RETURN o;
END $$;

CREATE FUNCTION payment(w int, d int, c int, remote int, amount numeric) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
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
     WHERE c_w_id = remote AND c_d_id = d AND c_id = c RETURNING c_credit INTO credit;
    INSERT INTO tpcc_history
        VALUES (remote, d, c, w, d, localtimestamp, amount, warehouse || '    ' || district);
    RETURN credit;
END $$;
