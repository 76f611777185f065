-- The tables of the joins in workloads.py.

CREATE TABLE author (id int PRIMARY KEY, name text, karma int);
CREATE TABLE post (id int PRIMARY KEY, author int, title text, comments int DEFAULT 0);
CREATE INDEX post_author ON post (author);
INSERT INTO author SELECT g, 'author ' || g, 0 FROM generate_series(1, 2000) g;
INSERT INTO post SELECT g, g % 2000 + 1, 'title ' || g FROM generate_series(1, 20000) g;
