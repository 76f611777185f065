-- The objects of pg_cron. Their names are also listed in `basalt_types::extension::cron`.
--
-- The functions run with the privileges of their caller. A role that may use the schema can
-- therefore write its own rows of cron.job, and a policy and a trigger enforce all rules.

CREATE SCHEMA cron;
CREATE SEQUENCE cron.jobid_seq;
CREATE SEQUENCE cron.runid_seq;

CREATE TABLE cron.job (
    jobid bigint PRIMARY KEY DEFAULT pg_catalog.nextval('cron.jobid_seq'),
    schedule pg_catalog.text NOT NULL,
    command pg_catalog.text NOT NULL,
    nodename pg_catalog.text NOT NULL DEFAULT 'localhost',
    nodeport integer NOT NULL DEFAULT 5432,
    database pg_catalog.text NOT NULL DEFAULT pg_catalog.current_database(),
    username pg_catalog.text NOT NULL DEFAULT current_user,
    active boolean NOT NULL DEFAULT true,
    jobname pg_catalog.text,
    CONSTRAINT jobname_username_uniq UNIQUE (jobname, username)
) USING memtx;

CREATE TABLE cron.job_run_details (
    jobid bigint,
    runid bigint PRIMARY KEY DEFAULT pg_catalog.nextval('cron.runid_seq'),
    job_pid integer,
    database pg_catalog.text,
    username pg_catalog.text,
    command pg_catalog.text,
    status pg_catalog.text,
    return_message pg_catalog.text,
    start_time timestamp with time zone,
    end_time timestamp with time zone
) USING memtx;

-- No occasion up to handled_until is run again. The run in progress, if any, is runid.
CREATE TABLE cron.job_progress (
    jobid bigint PRIMARY KEY REFERENCES cron.job ON DELETE CASCADE,
    handled_until timestamp with time zone NOT NULL,
    runid bigint,
    instance_id bigint,
    has_failed boolean NOT NULL DEFAULT false
) USING memtx;

ALTER TABLE cron.job ENABLE ROW LEVEL SECURITY;
ALTER TABLE cron.job_run_details ENABLE ROW LEVEL SECURITY;
CREATE POLICY cron_job_policy ON cron.job USING (username OPERATOR(pg_catalog.=) current_user);
CREATE POLICY cron_job_run_details_policy ON cron.job_run_details
    USING (username OPERATOR(pg_catalog.=) current_user);

GRANT SELECT, DELETE ON cron.job, cron.job_run_details TO PUBLIC;
GRANT INSERT (schedule, command, database, username, active, jobname),
    UPDATE (schedule, command, database, username, active) ON cron.job TO PUBLIC;
GRANT USAGE, SELECT ON SEQUENCE cron.jobid_seq TO PUBLIC;
GRANT SELECT ON SEQUENCE cron.runid_seq TO PUBLIC;

CREATE FUNCTION cron.check_job() RETURNS trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM cron_check_schedule(NEW.schedule);
    -- The policy does not bind a role with BYPASSRLS.
    IF NEW.username <> current_user
        AND NOT (SELECT rolsuper FROM pg_roles WHERE rolname = current_user) THEN
        RAISE insufficient_privilege
            USING MESSAGE = 'must be superuser to create a job for another role';
    END IF;
    -- A job is not subject to the host-based rules, which may keep its owner out of a database.
    IF NEW.database <> current_database()
        AND NOT has_function_privilege(
            'cron.schedule_in_database(text, text, text, text, text, boolean)', 'EXECUTE')
        AND NOT has_function_privilege(
            'cron.alter_job(bigint, text, text, text, text, boolean)', 'EXECUTE') THEN
        RAISE insufficient_privilege
            USING MESSAGE = 'permission denied to schedule a job in another database';
    END IF;
    RETURN NEW;
END $$;

-- A new or changed schedule applies from now on. The position moves back only if a clock that was
-- ahead has set it.
CREATE FUNCTION cron.reset_progress() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF TG_OP = 'INSERT' OR (NEW.schedule, NEW.active) <> (OLD.schedule, OLD.active) THEN
        INSERT INTO cron.job_progress AS p (jobid, handled_until) VALUES (NEW.jobid, clock_timestamp())
        ON CONFLICT (jobid) DO UPDATE SET handled_until = CASE
            WHEN p.handled_until > excluded.handled_until + interval '1 minute'
            THEN excluded.handled_until
            ELSE greatest(p.handled_until, excluded.handled_until) END;
    END IF;
    -- A job whose ID the sequence has not reached comes from a dump. If it names another database,
    -- that may be the original, which still runs the same job.
    IF TG_OP = 'INSERT' AND NEW.database <> current_database() THEN
        IF NEW.jobid > coalesce(pg_sequence_last_value('cron.jobid_seq'), 0) THEN
            EXECUTE format('ALTER DATABASE %I SET cron.launch_active_jobs = off', current_database());
            RAISE WARNING 'jobs are paused, because job % runs in database "%"', NEW.jobid, NEW.database
                USING HINT = format('Check cron.job.database, and run ALTER DATABASE %I RESET '
                    || 'cron.launch_active_jobs.', current_database());
        END IF;
    END IF;
    RETURN NULL;
END $$;

CREATE TRIGGER check_job BEFORE INSERT OR UPDATE ON cron.job
    FOR EACH ROW EXECUTE FUNCTION cron.check_job();
CREATE TRIGGER reset_progress AFTER INSERT OR UPDATE ON cron.job
    FOR EACH ROW EXECUTE FUNCTION cron.reset_progress();

CREATE FUNCTION cron.check_login(role_name pg_catalog.text, database_name pg_catalog.text)
RETURNS pg_catalog.void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT has_database_privilege(role_name::name, database_name, 'CONNECT') THEN
        RAISE insufficient_privilege USING MESSAGE = format(
            'role "%s" may not connect to database "%s"', role_name, database_name);
    ELSIF NOT (SELECT rolcanlogin FROM pg_roles WHERE rolname = role_name) THEN
        RAISE insufficient_privilege USING MESSAGE = format('role "%s" cannot log in', role_name);
    END IF;
END $$;

CREATE FUNCTION cron.schedule(job_name pg_catalog.text, schedule pg_catalog.text,
    command pg_catalog.text)
RETURNS bigint LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
DECLARE
    id bigint;
BEGIN
    PERFORM cron.check_login(current_user::text, current_database()::text);
    INSERT INTO cron.job (jobname, schedule, command) VALUES ($1, $2, $3)
    ON CONFLICT (jobname, username) DO UPDATE
        SET schedule = excluded.schedule, command = excluded.command, database = excluded.database
    RETURNING jobid INTO id;
    RETURN id;
END $$;

CREATE FUNCTION cron.schedule(schedule pg_catalog.text, command pg_catalog.text)
RETURNS bigint LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN cron.schedule(NULL::text, $1, $2);
END $$;

CREATE FUNCTION cron.schedule_in_database(job_name pg_catalog.text, schedule pg_catalog.text,
    command pg_catalog.text, database pg_catalog.text, username pg_catalog.text DEFAULT NULL,
    active boolean DEFAULT true)
RETURNS bigint LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
DECLARE
    role_name text := coalesce($5, current_user::text);
    database_name text := coalesce($4, current_database()::text);
    id bigint;
BEGIN
    PERFORM cron.check_login(role_name, database_name);
    INSERT INTO cron.job (jobname, schedule, command, database, username, active)
    VALUES ($1, $2, $3, database_name, role_name, coalesce($6, true))
    ON CONFLICT (jobname, username) DO UPDATE
        SET schedule = excluded.schedule, command = excluded.command, database = excluded.database
    RETURNING jobid INTO id;
    RETURN id;
END $$;

CREATE FUNCTION cron.alter_job(job_id bigint, schedule pg_catalog.text DEFAULT NULL,
    command pg_catalog.text DEFAULT NULL, database pg_catalog.text DEFAULT NULL,
    username pg_catalog.text DEFAULT NULL, active boolean DEFAULT NULL)
RETURNS pg_catalog.void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
DECLARE
    role_name text;
    database_name text;
BEGIN
    IF $2 IS NULL AND $3 IS NULL AND $4 IS NULL AND $5 IS NULL AND $6 IS NULL THEN
        RAISE invalid_parameter_value USING MESSAGE = 'no updates specified';
    END IF;
    UPDATE cron.job AS j
    SET schedule = coalesce($2, j.schedule), command = coalesce($3, j.command),
        database = coalesce($4, j.database), username = coalesce($5, j.username),
        active = coalesce($6, j.active)
    WHERE j.jobid = $1
    RETURNING j.username, j.database INTO role_name, database_name;
    IF NOT FOUND THEN
        RAISE undefined_object USING MESSAGE = format('could not find valid entry for job %s', $1);
    ELSIF $4 IS NOT NULL OR $5 IS NOT NULL THEN
        PERFORM cron.check_login(role_name, database_name);
    END IF;
END $$;

CREATE FUNCTION cron.unschedule(job_id bigint)
RETURNS boolean LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    DELETE FROM cron.job WHERE jobid = job_id;
    IF NOT FOUND THEN
        RAISE undefined_object USING MESSAGE = format('could not find valid entry for job %s', job_id);
    END IF;
    RETURN true;
END $$;

CREATE FUNCTION cron.unschedule(job_name pg_catalog.text)
RETURNS boolean LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    DELETE FROM cron.job WHERE jobname = job_name AND username = current_user;
    IF NOT FOUND THEN
        RAISE undefined_object USING MESSAGE = format('could not find valid entry for job %L', job_name);
    END IF;
    RETURN true;
END $$;

REVOKE ALL ON FUNCTION cron.alter_job, cron.schedule_in_database, cron.reset_progress FROM PUBLIC;
