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
-- System catalogs.
SELECT attname FROM pg_attribute WHERE attrelid = 'orders'::regclass AND attnum > 0;
SELECT count(*) FROM pg_class WHERE relname = $1 \bind 'orders';
SELECT column_name FROM information_schema.columns WHERE table_name = $1 \bind 'orders';
SELECT i.relname FROM pg_class c JOIN pg_index x ON x.indrelid = c.oid
    JOIN pg_class i ON i.oid = x.indexrelid WHERE c.relname = $1 \bind 'orders';
SELECT a.attname, t.typname FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid
    WHERE a.attrelid = 'orders'::regclass AND a.attnum > 0;
