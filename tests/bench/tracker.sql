-- The statements of shapes.py on the tables of tracker.py. Arguments follow \bind. A statement that
-- begins with \member runs as the role to which the policies apply. Writes are rolled back.
-- Estimates that mislead a plan.
SELECT id FROM notes WHERE tags @> '{7}' ORDER BY id LIMIT 20;
SELECT id FROM notes WHERE tags @> $1 ORDER BY id LIMIT 20 \bind '{7}';
SELECT id FROM notes WHERE k = 7 OR tags @> '{7}' ORDER BY id LIMIT 20;
SELECT id FROM notes WHERE doc @> $1 ORDER BY id LIMIT 20 \bind '{"a": 7}';
SELECT id FROM tasks WHERE status = $1 AND user_id = $2 \bind 'new', 7;
-- Conditions that an index can serve.
SELECT id FROM notes WHERE doc @? '$.a ? (@ == 7)';
SELECT id FROM notes WHERE doc @@ '$.a == 7';
\member SELECT count(*) FROM notes;
SELECT id FROM notes WHERE ctid = ANY (ARRAY(SELECT ctid FROM notes WHERE k = 7));
SELECT id FROM bookings WHERE room = 1 AND during && '[7,9)';
SELECT id FROM bookings ORDER BY guest <-> $1 LIMIT 1 \bind '8f14e45fcee';
-- Work that can be left out.
SELECT fill_array(10000);
WITH c AS MATERIALIZED (SELECT id FROM notes ORDER BY id)
    UPDATE notes SET k = k + 1 WHERE id = (SELECT id FROM c LIMIT 1);
SELECT count(*) >= 0 FROM notes TABLESAMPLE SYSTEM (1);
SELECT id FROM jobs j WHERE state = 'todo'
    AND NOT EXISTS (SELECT FROM jobs o WHERE o.lock = j.lock AND o.state = 'doing')
    ORDER BY priority DESC, id LIMIT 1 FOR UPDATE SKIP LOCKED;
SELECT id FROM usage ORDER BY at DESC LIMIT 20;
\member SELECT count(*) FROM files;
SELECT id FROM notes WHERE doc -> 'b' ->> 'c' = '7';
SELECT use_temporary_table();
-- Object-relational mappers.
SELECT issues.* FROM issues WHERE issues.uid = $1 AND issues.deleted_at IS NULL LIMIT $2
    \bind 'c4ca4238-a0b9-2382-0dcc-509a6f75849b', 1;
SELECT comments.* FROM comments WHERE comments.subject_type = $1
    AND comments.subject_id IN ($2, $3, $4, $5) ORDER BY comments.id \bind 'Issue', 7, 70, 700, 900;
SELECT id FROM comments WHERE (subject_type = $1 AND subject_id = $2)
    OR (subject_type = $3 AND subject_id = $4) ORDER BY created_at LIMIT 50
    \bind 'Issue', 7, 'File', 70;
SELECT coalesce(max(number), 0) + 1 FROM issues WHERE account_id = $1 \bind 1;
SELECT i.id, coalesce(c.total, 0) FROM issues i LEFT JOIN (
    SELECT subject_id, count(*) AS total FROM comments WHERE subject_type = $1 GROUP BY 1) c
    ON c.subject_id = i.id WHERE i.assignee_id = $2 ORDER BY i.id LIMIT 10 \bind 'Issue', 7;
SELECT DISTINCT accounts.* FROM accounts INNER JOIN memberships
    ON memberships.account_id = accounts.id WHERE memberships.user_id = $1 ORDER BY accounts.slug
    \bind 7;
SELECT id FROM issues WHERE (fields -> $1) = $2::jsonb AND account_id = $3 ORDER BY id DESC LIMIT 21
    \bind 'points', '3', 7;
SELECT id FROM issues WHERE fields ->> 'external_id' = ANY ($1) \bind '{x7,x70,x700}';
SELECT id FROM issues WHERE id IN (SELECT value::bigint FROM jsonb_array_elements_text($1))
    \bind '[7, 70, 700]';
SELECT i.id, (SELECT coalesce(json_agg(c.id), '[]')::text FROM (
    SELECT * FROM comments WHERE subject_type = 'Issue' AND subject_id = i.id ORDER BY id LIMIT 5) c)
    FROM issues i WHERE i.account_id = $1 ORDER BY i.number DESC LIMIT 20 \bind 7;
SELECT p.id, c.id FROM (SELECT * FROM issues WHERE account_id = $1 ORDER BY number LIMIT 10) p
    LEFT JOIN issues c ON c.parent_id = p.id AND c.deleted_at IS NULL ORDER BY p.number \bind 7;
UPDATE issues SET priority = CASE WHEN id = $1 THEN 1 WHEN id = $2 THEN 2 ELSE priority END
    WHERE id IN ($1, $2) \bind 7, 70;
UPDATE issues i SET priority = v.priority FROM unnest($1::bigint[], $2::int[]) v(id, priority)
    WHERE i.id = v.id \bind '{7,70,700,900}', '{1,2,3,4}';
DELETE FROM comments USING issues WHERE comments.subject_type = 'Issue'
    AND comments.subject_id = issues.id AND issues.assignee_id = $1 \bind 7;
INSERT INTO memberships SELECT $1, user_id, 'member' FROM memberships WHERE account_id = $2
    ON CONFLICT (account_id, user_id) DO UPDATE SET role = excluded.role \bind 7, 8;
-- Job queues.
UPDATE jobs SET state = 'doing', attempts = attempts + 1 WHERE id = (
    SELECT id FROM jobs WHERE state = 'todo' AND queue = $1 AND run_at <= $2
    ORDER BY priority DESC, run_at, id LIMIT 1 FOR UPDATE SKIP LOCKED) RETURNING id
    \bind 'default', '2026-01-01';
WITH next AS (SELECT id FROM jobs WHERE state = 'todo' AND queue = ANY ($1)
    ORDER BY priority DESC, id LIMIT $2 FOR UPDATE SKIP LOCKED)
    UPDATE jobs SET state = 'doing' FROM next WHERE jobs.id = next.id RETURNING jobs.id
    \bind '{default,mail}', 10;
SELECT j.id FROM unnest($1::text[]) q(name), LATERAL (
    SELECT id FROM jobs WHERE state = 'todo' AND queue = q.name ORDER BY priority DESC, run_at, id
    LIMIT 5 FOR UPDATE SKIP LOCKED) j \bind '{default,mail}';
SELECT id FROM jobs WHERE state = 'todo' AND (lock IS NULL OR lock NOT IN (
    SELECT lock FROM jobs WHERE state = 'doing' AND lock IS NOT NULL))
    ORDER BY priority DESC, id LIMIT 1 FOR UPDATE SKIP LOCKED;
DELETE FROM jobs WHERE id IN (
    SELECT id FROM jobs WHERE state = 'done' AND finished_at < $1 ORDER BY id LIMIT 100)
    \bind '2025-06-01';
SELECT id FROM jobs WHERE args @> $1 AND state IN ('todo', 'doing', 'done') ORDER BY id DESC LIMIT 1
    \bind '{"class": "Job7", "issue": 7}';
SELECT queue, count(*), min(run_at) FROM jobs WHERE state = 'todo' GROUP BY queue;
UPDATE jobs SET state = 'todo' WHERE state = 'doing' AND run_at < $1::timestamptz - interval '1 hour'
    \bind '2026-01-01';
WITH RECURSIVE queues AS (
    (SELECT queue FROM jobs WHERE state = 'todo' ORDER BY queue LIMIT 1) UNION ALL
    SELECT (SELECT queue FROM jobs WHERE state = 'todo' AND queue > q.queue ORDER BY queue LIMIT 1)
    FROM queues q WHERE q.queue IS NOT NULL) SELECT * FROM queues;
SELECT id FROM jobs WHERE state = 'done' ORDER BY coalesce(finished_at, run_at) DESC, id LIMIT 25;
-- Applications with many tenants.
SELECT id FROM issues WHERE account_id = $1 AND state = $2 AND deleted_at IS NULL
    ORDER BY updated_at DESC, id LIMIT 25 \bind 1, 'open';
SELECT id FROM issues WHERE account_id = $1 AND labels && $2 ORDER BY number DESC LIMIT 25
    \bind 1, '{area7,area70}';
SELECT id FROM issues WHERE labels @> $1 ORDER BY created_at DESC LIMIT 25 \bind '{bug}';
SELECT count(*) FROM issues WHERE labels @> $1 AND fields @> $2
    \bind '{bug,area7}', '{"source": "web"}';
SELECT id FROM issues WHERE $1 = ANY (labels) AND account_id = $2 \bind 'bug', 7;
SELECT id FROM issues WHERE to_tsvector('english', title) @@ websearch_to_tsquery('english', $1)
    ORDER BY created_at DESC LIMIT 20 \bind 'error w7';
SELECT i.id FROM issues i JOIN memberships m USING (account_id) WHERE m.user_id = $1
    AND i.deleted_at IS NULL ORDER BY i.created_at DESC LIMIT 20 \bind 7;
SELECT id FROM issues i WHERE assignee_id = $1 OR id IN (
    SELECT subject_id FROM comments WHERE author_id = $1 AND subject_type = 'Issue')
    ORDER BY id DESC LIMIT 20 \bind 7;
\member SELECT id FROM issues WHERE state = 'open' ORDER BY created_at DESC LIMIT 20;
SELECT * FROM issue_summaries WHERE id = $1 \bind 700;
SELECT id FROM open_issues($1) ORDER BY updated_at DESC, id LIMIT 10 \bind 1;
WITH RECURSIVE tree AS (SELECT id, ARRAY[id] AS path FROM issues WHERE id = $1 UNION ALL
    SELECT i.id, path || i.id FROM issues i JOIN tree t ON i.parent_id = t.id
    WHERE i.id <> ALL (path)) SELECT id FROM tree ORDER BY path \bind 77;
SELECT c.id FROM comments c JOIN issues i ON i.id = c.subject_id AND c.subject_type = 'Issue'
    JOIN accounts a ON a.id = i.account_id WHERE a.slug = $1 ORDER BY c.id DESC LIMIT 20
    \bind 'account1';
-- Reports.
SELECT label, count(*) FROM issues, unnest(labels) label WHERE account_id = $1 GROUP BY 1
    ORDER BY 2 DESC, 1 LIMIT 10 \bind 1;
SELECT fields ->> 'source', sum((fields ->> 'points')::int) FROM issues GROUP BY 1;
SELECT date_trunc('month', at), metric, sum(amount) FROM usage WHERE account_id = $1 GROUP BY 1, 2
    \bind 7;
SELECT sum(amount) FROM usage WHERE at >= date_trunc('month', $1::timestamp) AND at < $1
    AND account_id = $2 \bind '2025-06-20', 1;
SELECT a.id, u.at FROM accounts a, LATERAL (
    SELECT at FROM usage WHERE account_id = a.id ORDER BY at DESC LIMIT 1) u WHERE a.plan = 'paid';
SELECT min(at), max(at) FROM usage;
SELECT day, sum(total) OVER (ORDER BY day ROWS 6 PRECEDING) FROM (
    SELECT at::date AS day, sum(amount) AS total FROM usage WHERE at >= $1 GROUP BY 1) d
    \bind '2025-10-01';
SELECT * FROM (SELECT account_id, id, rank() OVER (PARTITION BY account_id ORDER BY priority, id) r
    FROM issues WHERE state = 'open') t WHERE r <= 3;
SELECT a.id FROM accounts a WHERE NOT EXISTS (
    SELECT FROM issues i WHERE i.account_id = a.id AND i.created_at > $1)
    AND (SELECT count(*) FROM memberships m WHERE m.account_id = a.id) > 1 \bind '2025-12-30';
SELECT to_char(i.created_at, 'YYYY-MM'), count(DISTINCT c.author_id),
    max(c.created_at - i.created_at) FROM issues i LEFT JOIN comments c
    ON c.subject_type = 'Issue' AND c.subject_id = i.id WHERE i.account_id = $1 GROUP BY 1 \bind 7;
SELECT jsonb_object_agg(state, total) FROM (SELECT state, count(*) AS total FROM issues
    WHERE created_at::date BETWEEN $1 AND $2 GROUP BY 1) s \bind '2025-03-01', '2025-03-31';
SELECT assignee_id, string_agg(title, ', ' ORDER BY id) FROM issues WHERE state = 'open'
    AND assignee_id IS NOT NULL GROUP BY 1 HAVING count(*) > 1 ORDER BY 1 LIMIT 20;
