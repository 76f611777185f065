"""The tables of a multi-tenant issue tracker, which have the features that those of shop.py lack.

They have arrays and JSON with GIN indexes, a job queue, monthly partitions and row-level security.
A quarter of the issues belong to account 1, and 90% of the jobs are done. The statistics of
`tasks` are out of date: they were collected before its last 8% of rows, which have a new status.
"""

from tests.bench.shop import STEP

# The role to which the policies apply.
ROLE = "member"
MONTHS = 24
TABLES = """
    CREATE EXTENSION btree_gist;
    CREATE EXTENSION pg_trgm;
    CREATE TABLE bookings (
        id int PRIMARY KEY, room int, during int4range, guest text,
        EXCLUDE USING gist (room WITH =, during WITH &&));
    CREATE TABLE notes (id int PRIMARY KEY, k int, tags int[], doc jsonb);
    CREATE TABLE accounts (
        id int PRIMARY KEY, slug text NOT NULL UNIQUE, plan text NOT NULL, settings jsonb NOT NULL);
    CREATE TABLE memberships (
        account_id int, user_id int, role text NOT NULL, PRIMARY KEY (account_id, user_id));
    CREATE TABLE issues (
        id bigint PRIMARY KEY, uid uuid NOT NULL UNIQUE, account_id int NOT NULL,
        number int NOT NULL, state text NOT NULL, priority int NOT NULL, assignee_id int,
        parent_id bigint, title text NOT NULL, labels text[] NOT NULL, fields jsonb NOT NULL,
        created_at timestamptz NOT NULL, updated_at timestamptz NOT NULL, deleted_at timestamptz);
    CREATE TABLE comments (
        id bigint PRIMARY KEY, subject_type text NOT NULL, subject_id bigint NOT NULL,
        author_id int NOT NULL, body text NOT NULL, created_at timestamptz NOT NULL);
    CREATE TABLE jobs (
        id bigint PRIMARY KEY, queue text NOT NULL, state text NOT NULL, priority int NOT NULL,
        run_at timestamptz NOT NULL, lock text, attempts int NOT NULL, args jsonb NOT NULL,
        finished_at timestamptz);
    CREATE TABLE usage (
        id int NOT NULL, at timestamp NOT NULL, account_id int NOT NULL, metric text NOT NULL,
        amount numeric(12, 2) NOT NULL, PRIMARY KEY (id, at)) PARTITION BY RANGE (at);
    CREATE TABLE files (id int PRIMARY KEY, user_id int NOT NULL, account_id int NOT NULL);
    CREATE TABLE tasks (id int PRIMARY KEY, user_id int NOT NULL, status text NOT NULL)
        WITH (autovacuum_enabled = false)"""
INDEXES = [
    "bookings USING gist (guest gist_trgm_ops)",
    "notes (k)",
    "notes USING gin (tags)",
    "notes USING gin (doc)",
    "memberships (user_id)",
    "issues (account_id, number)",
    "issues (account_id, state, updated_at DESC) WHERE deleted_at IS NULL",
    "issues (assignee_id)",
    "issues (parent_id)",
    "issues (created_at)",
    "issues ((fields ->> 'external_id'))",
    "issues USING gin (labels)",
    "issues USING gin (fields)",
    "issues USING gin (to_tsvector('english', title))",
    "comments (subject_type, subject_id)",
    "comments (author_id, created_at)",
    "jobs (queue, priority DESC, run_at, id) WHERE state = 'todo'",
    "jobs (priority DESC, id) WHERE state = 'todo'",
    "jobs (lock) WHERE state = 'doing'",
    "jobs (state, finished_at)",
    "jobs USING gin (args jsonb_path_ops)",
    "usage (at)",
    "usage (account_id, at)",
    "files (user_id)",
    "tasks (status)",
    "tasks (user_id)",
]
ROUTINES = f"""
    CREATE ROLE {ROLE};
    GRANT SELECT ON notes, files, issues, memberships TO {ROLE};
    CREATE FUNCTION me() RETURNS int STABLE LANGUAGE plpgsql AS 'BEGIN RETURN 7; END';
    ALTER TABLE notes ENABLE ROW LEVEL SECURITY;
    CREATE POLICY own ON notes USING (k = me());
    ALTER TABLE files ENABLE ROW LEVEL SECURITY;
    CREATE POLICY shared ON files USING (user_id = 7 OR EXISTS (
        SELECT FROM memberships m WHERE m.account_id = files.account_id AND m.user_id = 7));
    ALTER TABLE issues ENABLE ROW LEVEL SECURITY;
    CREATE POLICY joined ON issues USING (
        account_id IN (SELECT account_id FROM memberships WHERE user_id = (SELECT me())));
    CREATE FUNCTION fill_array(n int) RETURNS int LANGUAGE plpgsql AS $$
        DECLARE a int[];
        BEGIN FOR i IN 1..n LOOP a[i] := i; END LOOP; RETURN cardinality(a); END $$;
    CREATE FUNCTION use_temporary_table() RETURNS bigint LANGUAGE plpgsql AS $$
        DECLARE n bigint;
        BEGIN
            CREATE TEMPORARY TABLE scratch (id int PRIMARY KEY, v text);
            INSERT INTO scratch VALUES (1, 'a'), (2, 'b');
            SELECT count(*) INTO n FROM scratch;
            DROP TABLE scratch;
            RETURN n;
        END $$;
    CREATE FUNCTION open_issues(account int) RETURNS SETOF issues STABLE LANGUAGE sql AS $$
        SELECT * FROM issues WHERE account_id = account AND state = 'open'
            AND deleted_at IS NULL $$;
    CREATE VIEW issue_summaries AS
        SELECT i.id, i.account_id, i.title, a.slug, c.total
        FROM issues i JOIN accounts a ON a.id = i.account_id LEFT JOIN (
            SELECT subject_id, count(*) AS total FROM comments WHERE subject_type = 'Issue'
            GROUP BY 1) c ON c.subject_id = i.id"""


def rows(users):
    """Returns the number of rows of each table, and the select list that computes row `i`."""
    accounts, keys = max(10, users // 100), max(10, users // 10)

    def time(count):
        return f"timestamptz '2025-01-01 00:00+00' + i * 31536000 / {count} * interval '1 second'"

    account = f"CASE WHEN i % 4 = 0 THEN 1 ELSE 2 + i * 31 % {accounts - 1} END"
    selects = {
        "bookings": "i, 1, int4range(3 * i::int, 3 * i::int + 2), left(md5(i::text), 12)",
        "notes": f"""i, i % {keys}, ARRAY[i % {keys}, {keys} + i % 3],
            jsonb_build_object('a', i % {keys}, 'b', jsonb_build_object('c', i % {keys}, 'd', 'x'),
                'text', md5(i::text))""",
        "accounts": """i, 'account' || i, CASE WHEN i % 10 = 0 THEN 'paid' ELSE 'free' END,
            jsonb_build_object('seats', i % 50, 'beta', i % 20 = 0)""",
        "memberships": f"""1 + i % {accounts}, 1 + i / 3,
            CASE WHEN i % 7 = 0 THEN 'admin' ELSE 'member' END""",
        "issues": f"""i, md5(i::text)::uuid, {account}, i,
            CASE WHEN i % 7 = 0 THEN 'open' ELSE 'closed' END, i % 5,
            CASE WHEN i % 3 > 0 THEN 1 + i * 7919 % {keys} END,
            CASE WHEN i % 10 > 0 AND i > 10 THEN i / 10 END,
            'error ' || (ARRAY['login', 'export', 'billing'])[1 + i % 3] || ' w' || i % {keys},
            ARRAY[CASE WHEN i % 3 = 0 THEN 'feature' ELSE 'bug' END, 'area' || i % 997],
            jsonb_build_object('external_id', 'x' || i, 'source', (ARRAY['web', 'api'])[1 + i % 2],
                'points', i % 13, 'watchers', jsonb_build_array(i % {keys}, i * 7 % {keys})),
            {time(users)}, {time(users)} + i * 613 % 1000 * interval '1 hour',
            CASE WHEN i % 41 = 0 THEN {time(users)} END""",
        "comments": f"""i, CASE WHEN i % 9 = 0 THEN 'File' ELSE 'Issue' END,
            1 + i * 613 % {users * 3 // 4}, 1 + i * 3571 % {keys}, md5(i::text),
            {time(users * 2)}""",
        "jobs": f"""i, CASE WHEN i % 50 = 1 THEN 'mail' ELSE 'default' END,
            CASE WHEN i <= {users * 9 // 10} THEN 'done' WHEN i % 250 = 0 THEN 'doing'
                ELSE 'todo' END,
            i % 3, {time(users)}, CASE WHEN i % 2 = 0 THEN 'lock' || i % 1000 END, i % 4,
            jsonb_build_object('class', 'Job' || i % 8, 'issue', i),
            CASE WHEN i <= {users * 9 // 10} THEN {time(users)} END""",
        "usage": f"""i, timestamp '2024-01-01' + i * 63072000 / {users} * interval '1 second',
            {account}, 'metric' || i % 5, i * 7919 % 10000 / 100.0""",
        "files": f"i, 1 + i % {keys}, 1 + i % {accounts}",
        "tasks": f"i, i % {keys}, CASE WHEN i > {users} THEN 'new' ELSE 's' || i % 10 / 9 END",
    }
    counts = {"accounts": accounts, "memberships": keys * 3, "comments": users * 2}
    counts |= {"files": users * 4 // 5, "bookings": keys}
    return {table: (counts.get(table, users), select) for table, select in selects.items()}


def load(database, users):
    """Creates and fills the tables in a `shop.Database`."""
    connection, tables = database.connection, rows(users)

    def insert(table, start, count):
        for first in range(start, count + 1, STEP):
            numbers = f"generate_series({first}::bigint, {min(count, first + STEP - 1)}) AS s(i)"
            connection.execute(f"INSERT INTO {table} SELECT {tables[table][1]} FROM {numbers}")

    def month(number):
        return f"'{2024 + number // 12}-{1 + number % 12}-01'"

    connection.execute("SET TIME ZONE 'UTC'")
    connection.execute(TABLES)
    for number in range(MONTHS):
        bounds = f"FROM ({month(number)}) TO ({month(number + 1)})"
        connection.execute(f"CREATE TABLE usage_{number} PARTITION OF usage FOR VALUES {bounds}")
    for table, (count, _) in tables.items():
        insert(table, 1, count)
    for index in INDEXES:
        connection.execute(f"CREATE INDEX ON {index}")
    connection.execute(ROUTINES)
    connection.execute(f"VACUUM ANALYZE {', '.join(tables)}")
    insert("tasks", users + 1, users * 108 // 100)
