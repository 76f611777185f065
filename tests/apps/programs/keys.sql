-- One table for each kind of key. `serial` identifies a row, and `id` defaults to a new key.
CREATE SEQUENCE numbers;
DO $$
DECLARE kind record;
BEGIN
    FOR kind IN VALUES
        ('integer', 'int', 'nextval(''numbers'')', 'id'),
        ('negative', 'bigint', '-nextval(''numbers'') * 100000000000', 'id'),
        ('large', 'bigint', 'nextval(''numbers'') * 1000000000000', 'id'),
        ('text', 'text', 'md5(nextval(''numbers'')::text)', 'id'),
        ('uuid', 'uuid', 'gen_random_uuid()', 'id'),
        ('time', 'timestamp', 'to_timestamp(nextval(''numbers''))', 'id'),
        ('pair', 'int', 'nextval(''numbers'') / 7', 'id, serial'),
        ('nothing', 'int', '0', NULL)
    LOOP
        EXECUTE format(
            'CREATE TABLE by_%1$s (id %2$s DEFAULT %3$s, serial int, n int DEFAULT 0, padding text %4$s);
             INSERT INTO by_%1$s (serial, padding) SELECT generate_series(1, 200), repeat(''x'', 200)',
            kind.column1, kind.column2, kind.column3, ', PRIMARY KEY (' || kind.column4 || ')');
    END LOOP;
END $$;
ANALYZE;
