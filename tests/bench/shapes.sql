-- The statements of shapes.py, on the tables of shop.py. Arguments follow \bind.
-- Primary keys.
SELECT * FROM orders WHERE id = $1 \bind 777;
SELECT * FROM orders ORDER BY id LIMIT 20;
SELECT * FROM orders ORDER BY id DESC LIMIT 20;
SELECT * FROM orders ORDER BY id LIMIT 20 OFFSET 2000;
SELECT * FROM orders ORDER BY id LIMIT 1000;
SELECT * FROM orders WHERE id > $1 ORDER BY id LIMIT 50 \bind 5000;
SELECT * FROM orders WHERE id < $1 ORDER BY id DESC LIMIT $2 \bind 5000, 50;
SELECT max(id) FROM orders;
SELECT min(id), max(id) FROM events;
SELECT * FROM orders WHERE id BETWEEN $1 AND $2 \bind 1000, 1099;
SELECT * FROM orders WHERE id BETWEEN $1 AND $1 + 9 \bind 1000;
SELECT sum(total) FROM orders WHERE id BETWEEN $1 AND $2 \bind 1000, 11000;
SELECT * FROM items WHERE order_id = $1 \bind 4000;
SELECT * FROM items WHERE (order_id, line) > ($1, $2) ORDER BY order_id, line LIMIT 50 \bind 900, 1;
SELECT * FROM orders WHERE status = 'delivered' ORDER BY id DESC LIMIT 20;
SELECT * FROM orders WHERE status = 'failed' ORDER BY id DESC LIMIT 20;
-- The choice of an index.
SELECT * FROM users WHERE email = $1 \bind 'User77@example.org';
SELECT * FROM users WHERE lower(email) = $1 \bind 'user77@example.org';
SELECT * FROM orders WHERE status = 'delivered' AND user_id = $1 \bind 77;
SELECT * FROM orders WHERE status = $1 AND user_id = $2 \bind 'delivered', 77;
SELECT count(*) FROM orders WHERE tenant = 1 AND created_at >= $1 AND created_at < $2
    \bind '2025-03-01', '2025-03-02';
SELECT count(*) FROM orders WHERE tenant = $1 AND created_at >= $2 \bind 42, '2025-02-01';
SELECT * FROM orders WHERE status = 'delivered' ORDER BY created_at DESC LIMIT 20;
SELECT * FROM orders WHERE status = $1 ORDER BY created_at DESC LIMIT 20 \bind 'failed';
SELECT * FROM orders WHERE tenant = $1 ORDER BY created_at DESC LIMIT 20 \bind 1;
SELECT * FROM orders WHERE tenant = $1 ORDER BY created_at DESC LIMIT 20 \bind 42;
SELECT * FROM events WHERE user_id = $1 ORDER BY created_at DESC LIMIT 1 \bind 77;
SELECT count(*) FROM events WHERE created_at >= $1 AND created_at < $2
    \bind '2025-03-01', '2025-04-01';
SELECT count(*) FROM orders WHERE status = $1 \bind 'delivered';
SELECT EXISTS (SELECT FROM items WHERE product_id = $1) \bind 1;
SELECT 1 FROM orders WHERE tenant = $1 LIMIT 1 \bind 1;
-- Lists, alternatives and patterns.
SELECT * FROM orders WHERE id = ANY ($1) \bind '{5,50,500,5000}';
SELECT count(*) FROM events WHERE id = ANY (ARRAY(SELECT generate_series(1, 3003, 3)));
SELECT count(*) FROM users WHERE id <> ALL (ARRAY(SELECT generate_series(1, 500)));
SELECT * FROM orders WHERE id = 1 OR id = 20 OR id = 300 OR id = 4000 OR id BETWEEN 50 AND 55;
SELECT * FROM items WHERE (order_id, line) IN ((1, 1), (20, 2), (300, 1), (4000, 2));
SELECT * FROM orders WHERE user_id = $1 OR id = $2 \bind 77, 900;
SELECT count(*) FROM orders WHERE shipped_at IS NULL;
SELECT count(*) FROM users WHERE deleted_at IS NOT NULL;
SELECT count(*) FROM users WHERE deleted_at > $1 \bind '2025-12-01';
SELECT * FROM events WHERE kind IN ('login', 'refund') AND created_at > $1 \bind '2025-12-31';
SELECT * FROM products WHERE category = $1 AND price < $2 \bind 4, 500;
SELECT * FROM users WHERE name LIKE 'nabc%';
SELECT * FROM users WHERE name LIKE $1 \bind 'nabc%';
SELECT * FROM orders WHERE $1::int IS NULL OR user_id = $1 \bind 77;
-- Order and limits.
SELECT * FROM users ORDER BY lower(email) LIMIT 20;
SELECT * FROM products ORDER BY price DESC, id LIMIT 20;
SELECT * FROM events ORDER BY created_at LIMIT 20 OFFSET 20000;
SELECT * FROM events WHERE kind IN ('login', 'refund') ORDER BY created_at DESC LIMIT 20;
SELECT DISTINCT user_id FROM orders ORDER BY 1 LIMIT 20;
SELECT count(*) FROM (SELECT DISTINCT tenant FROM orders LIMIT 20) t;
SELECT user_id, count(*) FROM orders GROUP BY user_id ORDER BY user_id LIMIT 20;
SELECT o.id, count(i.line) FROM orders o LEFT JOIN items i ON i.order_id = o.id
    GROUP BY o.id ORDER BY o.id DESC LIMIT 20;
SELECT created_at FROM orders UNION ALL SELECT created_at FROM events ORDER BY 1 LIMIT 20;
SELECT DISTINCT ON (user_id) user_id, created_at FROM events WHERE user_id < 20
    ORDER BY user_id, created_at DESC;
SELECT max(created_at) FROM events WHERE kind = $1 \bind 'refund';
SELECT id, row_number() OVER (ORDER BY created_at) FROM orders WHERE user_id = $1 \bind 77;
-- Joins.
SELECT o.id, p.sku FROM orders o JOIN items i ON i.order_id = o.id
    JOIN products p ON p.id = i.product_id WHERE o.user_id = $1 \bind 77;
SELECT i.line, p.sku FROM items i JOIN products p ON p.id = i.product_id
    WHERE i.order_id = ANY ($1) \bind '{5,50,500}';
SELECT o.id FROM orders o LEFT JOIN users u ON u.id = o.user_id WHERE u.email = $1
    \bind 'User77@example.org';
SELECT o.id, i.line FROM orders o LEFT JOIN items i ON i.order_id = o.id
    JOIN users u ON u.id = o.user_id WHERE u.email = $1 \bind 'User77@example.org';
SELECT o.id, p.sku FROM orders o
    LEFT JOIN (items i JOIN products p ON p.id = i.product_id) ON i.order_id = o.id
    WHERE o.user_id = $1 \bind 77;
SELECT o.id, u.name FROM orders o JOIN users u ON u.id = o.user_id
    ORDER BY o.created_at DESC LIMIT 20;
SELECT o.id, u.name FROM orders o JOIN users u ON u.id = o.user_id WHERE u.country = 'us'
    ORDER BY o.id DESC LIMIT 20;
SELECT o.id, u.name FROM orders o JOIN users u ON u.id = o.user_id WHERE u.country = $1
    ORDER BY o.created_at DESC LIMIT 20 \bind 'us';
SELECT o.id, u.name FROM orders o JOIN users u ON u.id = o.user_id
    WHERE u.tenant = (SELECT tenant FROM users WHERE id = $1) ORDER BY o.created_at DESC LIMIT 20
    \bind 3;
SELECT u.id, e.id FROM users u JOIN orders o ON o.user_id = u.id JOIN items i ON i.order_id = o.id
    JOIN products p ON p.id = i.product_id JOIN events e ON e.user_id = u.id WHERE p.sku = $1
    \bind 'sku77';
SELECT d, count(o.id) FROM generate_series(timestamp '2025-03-01', '2025-03-07', '1 day') d
    LEFT JOIN orders o ON o.created_at >= d AND o.created_at < d + interval '1 day' GROUP BY d;
SELECT u.country, sum(o.total) FROM orders o JOIN users u ON u.id = o.user_id GROUP BY 1;
SELECT p.category, sum(i.quantity) FROM items i JOIN products p ON p.id = i.product_id GROUP BY 1;
-- Subqueries.
SELECT * FROM users u WHERE u.id = $1 AND EXISTS (
    SELECT FROM orders o JOIN items i ON i.order_id = o.id WHERE o.user_id = u.id) \bind 77;
SELECT count(*) FROM users WHERE id IN (SELECT user_id FROM orders WHERE status = 'failed');
SELECT * FROM products WHERE id IN (
    SELECT product_id FROM items WHERE order_id IN (SELECT id FROM orders WHERE user_id = $1))
    \bind 77;
SELECT id FROM users u WHERE id < 100 AND NOT EXISTS (
    SELECT FROM events e WHERE e.user_id = u.id AND e.kind = 'login');
SELECT id, (SELECT count(*) FROM orders o WHERE o.user_id = u.id) FROM users u ORDER BY id LIMIT 20;
SELECT u.id, e.id FROM (SELECT * FROM users ORDER BY created_at DESC LIMIT 20) u, LATERAL (
    SELECT * FROM events e WHERE e.user_id = u.id ORDER BY created_at DESC LIMIT 3) e;
SELECT count(*) FROM orders o, LATERAL (SELECT * FROM users u WHERE u.id = o.user_id) u;
SELECT u.name, t.spent FROM users u
    JOIN (SELECT user_id, sum(total) AS spent FROM orders GROUP BY 1) t ON t.user_id = u.id
    WHERE u.email = $1 \bind 'User77@example.org';
WITH RECURSIVE chain AS (
    SELECT id, user_id, 1 AS depth FROM orders WHERE id = $1
    UNION ALL SELECT o.id, o.user_id, depth + 1 FROM chain c JOIN orders o ON o.id = c.user_id
    WHERE depth < 20) SELECT * FROM chain \bind 77;
-- Statements in the forms that object-relational mappers generate.
SELECT 1 AS one FROM users WHERE users.email = $1 AND users.id != $2 LIMIT $3
    \bind 'User77@example.org', 5, 1;
SELECT users.* FROM users WHERE users.deleted_at IS NULL AND users.id = $1
    ORDER BY users.id LIMIT $2
    \bind 77, 1;
SELECT users.* FROM users WHERE users.deleted_at IS NULL AND users.id > $1
    ORDER BY users.id LIMIT $2
    \bind 2000, 100;
SELECT orders.* FROM orders WHERE orders.user_id IN ($1, $2, $3, $4, $5)
    \bind 7, 70, 700, 1700, 2700;
SELECT orders.user_id, count(*) FROM orders WHERE orders.user_id IN ($1, $2, $3) GROUP BY 1
    \bind 7, 70, 700;
SELECT count(*) FROM (SELECT 1 AS one FROM orders WHERE tenant = $1 LIMIT $2) subquery_for_count
    \bind 1, 1001;
SELECT DISTINCT users.id, users.created_at FROM users
    LEFT OUTER JOIN orders ON orders.user_id = users.id WHERE orders.status = $1
    ORDER BY users.created_at DESC, users.id LIMIT $2 \bind 'failed', 20;
SELECT users.id FROM users LEFT OUTER JOIN orders ON orders.user_id = users.id
    WHERE orders.id IS NULL AND users.tenant = $1 \bind 42;
SELECT count(DISTINCT orders.id) FROM orders INNER JOIN items ON items.order_id = orders.id
    WHERE items.product_id = $1 \bind 77;
SELECT orders.id, users.email FROM orders INNER JOIN users ON (orders.user_id = users.id)
    WHERE orders.id = $1 LIMIT 21 \bind 777;
SELECT users.id, count(orders.id) AS n FROM users LEFT OUTER JOIN orders
    ON users.id = orders.user_id
    WHERE users.tenant = $1 GROUP BY users.id ORDER BY 2 DESC, 1 LIMIT 10 \bind 42;
SELECT users.id, (SELECT u0.total FROM orders u0 WHERE u0.user_id = (users.id)
    ORDER BY u0.created_at DESC LIMIT 1) FROM users WHERE users.tenant = $1 \bind 42;
SELECT users.id, EXISTS (SELECT 1 AS a FROM orders u0 WHERE u0.status = 'open'
    AND u0.user_id = (users.id) LIMIT 1) FROM users ORDER BY users.created_at DESC LIMIT 25;
SELECT id FROM orders WHERE user_id = $1 AND NOT (status = 'failed' AND status IS NOT NULL)
    \bind 77;
SELECT id FROM users WHERE upper(name::text) LIKE upper($1) AND tenant = $2 \bind '%abc%', 42;
SELECT id FROM users WHERE (id) IN (SELECT t0.user_id FROM orders t0
    WHERE t0.status = $1 AND t0.user_id IS NOT NULL) ORDER BY id LIMIT $2 OFFSET $3
    \bind 'failed', 10, 0;
SELECT id FROM orders WHERE created_at <= (SELECT created_at FROM orders WHERE id = $1)
    ORDER BY created_at DESC LIMIT $2 OFFSET $3 \bind 3000, 20, 1;
SELECT u.id, t.data FROM users u LEFT JOIN LATERAL (
    SELECT coalesce(jsonb_agg(jsonb_build_object('id', o.id, 'total', o.total) ORDER BY o.id), '[]')
    AS data FROM orders o WHERE o.user_id = u.id) t ON true WHERE u.id = $1 \bind 77;
SELECT * FROM (SELECT id, user_id, row_number() OVER (PARTITION BY user_id ORDER BY id DESC) AS n
    FROM events WHERE user_id = ANY ($1)) t WHERE n <= 3 \bind '{7,70,700}';
SELECT o.* FROM unnest($1::int[]) WITH ORDINALITY k(id, n) JOIN orders o USING (id) ORDER BY n
    \bind '{900,5,77,4000}';
SELECT o.id FROM (VALUES (7, 'open'), (70, 'delivered')) v(user_id, status)
    JOIN orders o USING (user_id, status);
-- Feeds, queues and searches.
SELECT id FROM events WHERE created_at < $1 OR (created_at = $1 AND id < $2)
    ORDER BY created_at DESC, id DESC LIMIT 20 \bind '2025-12-30', 900;
SELECT id FROM events WHERE (created_at, id) < ($1, $2) ORDER BY created_at DESC, id DESC LIMIT 20
    \bind '2025-06-01', 900;
SELECT id FROM events WHERE user_id IN (SELECT user_id FROM orders WHERE id < $1)
    ORDER BY created_at DESC LIMIT 20 \bind 30;
SELECT e.id FROM events e JOIN users u ON u.id = e.user_id
    WHERE u.deleted_at IS NULL AND e.kind <> 'login' ORDER BY e.id DESC LIMIT 40;
SELECT id FROM events e WHERE NOT EXISTS (
    SELECT FROM orders o WHERE o.user_id = e.user_id AND o.status = 'failed')
    ORDER BY id DESC LIMIT 20;
(SELECT id, created_at FROM orders WHERE user_id = $1 ORDER BY created_at DESC LIMIT 5) UNION ALL
    (SELECT id, created_at FROM events WHERE user_id = $1 ORDER BY created_at DESC LIMIT 5)
    ORDER BY 2 DESC LIMIT 5 \bind 77;
SELECT user_id FROM orders WHERE id < $1 UNION SELECT user_id FROM events WHERE id < $1 \bind 30;
SELECT user_id FROM orders WHERE status = 'failed' EXCEPT SELECT id FROM users
    WHERE deleted_at IS NOT NULL;
SELECT id FROM orders WHERE shipped_at IS NULL ORDER BY id LIMIT 1;
SELECT id FROM orders WHERE status = 'open' AND created_at <= $1 ORDER BY created_at, id LIMIT 10
    \bind '2025-06-01';
SELECT id FROM orders WHERE status IN ('open', 'failed') AND (shipped_at IS NULL OR shipped_at < $1)
    ORDER BY id LIMIT 10 \bind '2025-01-03';
SELECT min(created_at) FROM orders WHERE status = $1 \bind 'open';
SELECT id FROM events WHERE created_at < $1 ORDER BY created_at LIMIT 500 \bind '2025-02-01';
SELECT id FROM orders ORDER BY shipped_at DESC NULLS LAST LIMIT 20;
SELECT id FROM orders WHERE status = 'open' ORDER BY status, created_at LIMIT 20;
SELECT id FROM users WHERE email = $1 OR name = $1 OR lower(email) = lower($1)
    \bind 'User77@example.org';
SELECT id FROM orders WHERE (status = 'open' OR total < 5) AND (user_id = $1 OR id = $2)
    \bind 77, 26;
SELECT count(*) FROM users WHERE name LIKE $1 \bind '%abc%';
SELECT count(*) FROM users WHERE name ILIKE $1 OR email ILIKE $1 \bind '%abc%';
SELECT id FROM users WHERE name >= $1 ORDER BY name LIMIT 10 \bind 'n8';
SELECT id FROM products WHERE category = ANY ($1) AND price BETWEEN $2 AND $3
    ORDER BY price, id LIMIT 24 \bind '{1,4,9}', 1000, 3000;
SELECT id, count(*) OVER () FROM orders WHERE tenant = $1 ORDER BY id LIMIT 20 \bind 42;
SELECT u.id, o.id FROM users u LEFT JOIN orders o ON o.user_id = u.id
    WHERE o.id = $1 OR o.user_id = $2
    \bind 900, 77;
SELECT o.id, i.line FROM orders o JOIN items i ON i.order_id = o.id WHERE o.id BETWEEN $1 AND $2
    \bind 1000, 1020;
SELECT b.product_id, count(*) FROM items a JOIN items b USING (order_id)
    WHERE a.product_id = $1 AND b.product_id <> $1 GROUP BY 1 \bind 77;
WITH recent AS (SELECT * FROM orders ORDER BY created_at DESC LIMIT 50)
    SELECT r.id, sum(i.quantity * p.price) FROM recent r JOIN items i ON i.order_id = r.id
    JOIN products p ON p.id = i.product_id GROUP BY 1;
WITH mine AS (SELECT * FROM orders WHERE user_id = $1)
    SELECT id FROM mine WHERE total = (SELECT max(total) FROM mine) \bind 77;
SELECT (SELECT count(*) FROM orders WHERE user_id = $1), (SELECT count(*) FROM events
    WHERE user_id = $1),
    (SELECT max(created_at) FROM events WHERE user_id = $1) \bind 77;
SELECT id FROM products WHERE sku = ANY ($1) AND price > 0 \bind '{sku5,sku50,sku500}';
SELECT lag(created_at) OVER (ORDER BY created_at) FROM events WHERE user_id = $1 \bind 77;
SELECT u.id FROM users u WHERE u.tenant = $1
    AND (SELECT sum(total) FROM orders o WHERE o.user_id = u.id) > 10000 \bind 42;
-- Reports.
SELECT count(*) FROM events;
SELECT status, count(*) FROM orders GROUP BY 1;
SELECT status, count(*), sum(total) FROM orders WHERE tenant = $1 GROUP BY 1 \bind 42;
SELECT count(*) FILTER (WHERE status = 'open'), count(*) FILTER (WHERE shipped_at IS NULL)
    FROM orders;
SELECT sum(CASE WHEN status IN ('open', 'failed') THEN total ELSE 0 END) FROM orders;
SELECT date_trunc('day', created_at), count(*) FROM events WHERE created_at >= $1 GROUP BY 1
    \bind '2025-12-01';
SELECT count(DISTINCT user_id) FROM events WHERE kind = 'login' AND created_at >= $1
    \bind '2025-12-01';
SELECT user_id, sum(total) FROM orders GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 10;
SELECT product_id FROM items GROUP BY 1 HAVING count(*) > 100;
SELECT country, tenant, count(*) FROM users WHERE tenant < 5 GROUP BY ROLLUP (1, 2);
SELECT id FROM orders ORDER BY total DESC, id LIMIT 10;
SELECT percentile_disc(0.9) WITHIN GROUP (ORDER BY total) FROM orders WHERE created_at >= $1
    \bind '2025-12-01';
SELECT id, sum(total) OVER (ORDER BY id) FROM orders WHERE tenant = $1 \bind 42;
SELECT count(*) FROM products p WHERE NOT EXISTS (SELECT FROM items i WHERE i.product_id = p.id);
SELECT count(*) FROM users WHERE id NOT IN (SELECT user_id FROM orders WHERE status = 'open');
SELECT p.category, sum(i.quantity * p.price) FROM orders o JOIN items i ON i.order_id = o.id
    JOIN products p ON p.id = i.product_id WHERE o.created_at >= $1 GROUP BY 1 \bind '2025-12-24';
SELECT count(*) FROM products p WHERE price > (SELECT avg(price) FROM products
    WHERE category = p.category)
    AND id < 30;
SELECT * FROM orders WHERE created_at >= $1 \bind '2025-12-01';
-- System catalogs.
SELECT attname FROM pg_attribute WHERE attrelid = 'orders'::regclass AND attnum > 0;
SELECT count(*) FROM pg_class WHERE relname = $1 \bind 'orders';
SELECT column_name FROM information_schema.columns WHERE table_name = $1 \bind 'orders';
SELECT i.relname FROM pg_class c JOIN pg_index x ON x.indrelid = c.oid
    JOIN pg_class i ON i.oid = x.indexrelid WHERE c.relname = $1 \bind 'orders';
SELECT a.attname, t.typname FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid
    WHERE a.attrelid = 'orders'::regclass AND a.attnum > 0;
