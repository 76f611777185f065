-- COPY, prepared statements and cursors. The expected output is that of PostgreSQL 15.
CREATE TABLE copied (a int PRIMARY KEY, b varchar(3), c text NOT NULL DEFAULT 'd', CHECK (a < 100));
-- The rows are in bucket order, so that both servers return them in the same order.
COPY copied FROM STDIN;
1	x	one
2	\N	t\twotab\\ \x41\101
\.
COPY copied TO STDOUT;
COPY copied (c, a) TO STDOUT WITH (FORMAT csv, HEADER, DELIMITER ';');
-- Errors report the line and column.
COPY copied FROM STDIN;
3	y
\.
COPY copied FROM STDIN;
3	y	z	w
\.
COPY copied FROM STDIN;
3	y	z
x	y	z
\.
COPY copied FROM STDIN;
4	long	z
\.
COPY copied FROM STDIN;
5	l	z
6	l	z
1	l	z
7	l	z
\.
COPY copied FROM STDIN;
5	l	z
6	l	\N
\.
COPY copied FROM STDIN;
500	l	abc
\.
COPY copied (a, b) FROM STDIN (FORMAT csv);
6,"a""b"
7,
8,""
9,"unterminated
\.
COPY copied (a, b) FROM STDIN (FORMAT csv);
6,"a""b"
7,
8,""
\.
COPY copied (a, b, c) FROM STDIN (FORMAT csv, HEADER MATCH);
a,b,d
\.
COPY copied (a, b, c) FROM STDIN (FORMAT csv, HEADER MATCH);
a,b
\.
-- Options. These use \copy, because psql 15.20 skips the lines after a rejected COPY FROM STDIN.
COPY (SELECT * FROM copied ORDER BY a) TO STDOUT (FORMAT csv, FORCE_QUOTE *);
COPY (SELECT * FROM copied ORDER BY a) TO STDOUT (FORMAT csv, FORCE_QUOTE (b), NULL 'NULL');
COPY (SELECT * FROM copied ORDER BY a) TO STDOUT (HEADER);
\copy copied FROM /dev/null (FORMAT xml)
\copy copied FROM /dev/null (DELIMITER 'ab')
\copy copied FROM /dev/null (DELIMITER 'a')
\copy copied FROM /dev/null (DELIMITER E'\n')
\copy copied FROM /dev/null (NULL E'\n')
\copy copied FROM /dev/null (QUOTE 'a')
\copy copied FROM /dev/null (FORMAT csv, QUOTE 'ab')
\copy copied FROM /dev/null (FORMAT csv, QUOTE ',')
\copy copied FROM /dev/null (ESCAPE 'a')
\copy copied FROM /dev/null (FORMAT csv, ESCAPE 'ab')
\copy copied FROM /dev/null (FORMAT csv, FORCE_QUOTE (a))
\copy copied FROM /dev/null (FORCE_QUOTE (a))
COPY copied TO STDOUT (FORMAT csv, FORCE_NOT_NULL (a));
\copy copied FROM /dev/null (FORCE_NULL (a))
\copy copied FROM /dev/null (FORMAT csv, NULL ',')
\copy copied FROM /dev/null (FORMAT csv, NULL '"')
\copy copied FROM /dev/null (FORMAT binary, DELIMITER ',')
\copy copied FROM /dev/null (FORMAT binary, HEADER)
\copy copied FROM /dev/null (FORMAT csv, FORMAT text)
\copy copied FROM /dev/null (foo)
\copy copied FROM /dev/null (HEADER 5)
COPY copied TO STDOUT (HEADER MATCH);
\copy copied FROM /dev/null (ENCODING 'xx')
\copy copied (a) FROM /dev/null (FORMAT csv, FORCE_NOT_NULL (b))
\copy copied (zz) FROM /dev/null
\copy copied (a, a) FROM /dev/null
COPY copied TO STDOUT WHERE a = 1;
\copy (SELECT 1) FROM /dev/null
COPY (INSERT INTO copied VALUES (41)) TO STDOUT;
COPY copied FROM '/tmp/x';
COPY copied TO PROGRAM 'x';
COPY copied FROM STDIN WHERE a > 20 AND b IS NOT NULL;
21	x	y
15	x	y
22	\N	y
\.
COPY copied FROM STDIN CSV HEADER QUOTE '''' NULL 'nix' FORCE NOT NULL b;
a,b,c
30,nix,'it''s'
\.
COPY (SELECT * FROM copied ORDER BY a) TO STDOUT WITH DELIMITER '|' NULL AS '-';
COPY (DELETE FROM copied WHERE a = 8 RETURNING a) TO STDOUT;
DROP TABLE copied;
-- Prepared statements.
PREPARE p (int, text) AS SELECT $1 + 1 AS n, $2 AS t;
EXECUTE p (1, 'x');
EXECUTE p (1);
EXECUTE p (1, 2);
EXECUTE q;
PREPARE p AS SELECT 1;
DEALLOCATE p;
DEALLOCATE p;
-- Cursors.
DECLARE c CURSOR FOR SELECT 1;
BEGIN;
DECLARE c SCROLL CURSOR FOR SELECT n FROM generate_series(1, 5) AS s (n);
FETCH c;
FETCH 2 FROM c;
FETCH PRIOR IN c;
FETCH ALL c;
FETCH c;
FETCH BACKWARD 2 FROM c;
FETCH ABSOLUTE -2 c;
FETCH RELATIVE -1 c;
MOVE BACKWARD ALL c;
MOVE 3 FROM c;
DECLARE c CURSOR FOR SELECT 1;
ROLLBACK;
BEGIN;
DECLARE d NO SCROLL CURSOR WITH HOLD FOR SELECT n FROM generate_series(1, 3) AS s (n);
FETCH 2 d;
COMMIT;
FETCH 2 d;
FETCH PRIOR d;
SELECT name, is_holdable, is_binary, is_scrollable FROM pg_cursors;
CLOSE d;
FETCH d;
