CREATE TABLE wallet (id int, zone int, balance int NOT NULL, PRIMARY KEY (id, zone))
    PARTITION BY LIST (zone);
CREATE TABLE wallet_1 PARTITION OF wallet FOR VALUES IN (1);
CREATE TABLE wallet_2 (balance int NOT NULL, zone int, id int, PRIMARY KEY (id, zone));
ALTER TABLE wallet ATTACH PARTITION wallet_2 FOR VALUES IN (2);
CREATE TABLE wallet_rest PARTITION OF wallet DEFAULT;
INSERT INTO wallet SELECT n, 1 + n % 3, 100 FROM generate_series(1, 6) n;

CREATE TABLE booking (
    id bigint PRIMARY KEY, room int, during int4range,
    EXCLUDE USING gist (room WITH =, during WITH &&)
);

CREATE TABLE seat (id int PRIMARY KEY, place int UNIQUE INITIALLY DEFERRED);
INSERT INTO seat SELECT n, n FROM generate_series(1, 3) n;

CREATE ROLE tenant;
CREATE TABLE note (id int PRIMARY KEY, owner text, edits int NOT NULL);
INSERT INTO note SELECT n, CASE n % 2 WHEN 0 THEN 'tenant' END, 0 FROM generate_series(1, 6) n;
GRANT ALL ON note TO tenant;
ALTER TABLE note ENABLE ROW LEVEL SECURITY;
CREATE POLICY own ON note USING (owner = current_user);
