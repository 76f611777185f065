package basalt.jdbc;

import static org.junit.Assert.assertEquals;

import java.util.TreeSet;
import org.junit.Test;

public class SqlTest {
  private static void check(boolean isBody, String cases) {
    for (String line : cases.lines().toList()) {
      String[] parts = line.split(" *=> *", -1);
      var sql = new Sql(parts[0], isBody);
      var effects = new TreeSet<>(sql.settings);
      effects.add(
          sql.localState != null ? "pin" : sql.isQuery ? "query" : sql.mayCommit ? "commit" : "");
      assertEquals(line, parts[1], String.join(" ", effects).trim());
    }
  }

  @Test
  public void statements() {
    check(
        false,
        """
        UPDATE t SET temp = 1; => query
        /* a /* SET a.b */ ; */ SELECT 'it''s; LISTEN a', E'\\'; LISTEN a' -- ; LISTEN a => query
        SELECT $x$; $$ LISTEN a $x$, a$b$, $1 => query
        SELECT '\\'; LISTEN a => pin
        SELECT 1; SELECT 2 =>
        INSERT INTO t VALUES (1); COMMIT => commit
        ROLLBACK; INSERT INTO t VALUES (1) => commit
        ROLLBACK TO a =>
        set SESSION App."Tenant" to 1 => app.tenant
        SET session.id = 1 => session.id
        SET LOCAL work_mem = 1 =>
        SET LOCAL app.id = 1 => app.id
        RESET TIME ZONE; SET SCHEMA 'a'; SET ROLE b => role search_path timezone
        SET TRANSACTION READ ONLY =>
        SET SESSION AUTHORIZATION a => pin
        SET SESSION SESSION AUTHORIZATION a => pin
        SELECT pg_catalog.set_config('a.b', ?, false) => a.b query
        SELECT set_config('a.' || ?, ?, false) => pin
        SELECT pg_advisory_xact_lock(1) => query
        SELECT "pg_advisory_lock"(1) => pin
        SELECT 1 INTO TEMP t => pin
        SET search_path = 'pg_temp' => pin search_path
        DECLARE c CURSOR WITH HOLD FOR SELECT 1 => pin
        SELECT 'unterminated => query
        SELECT E'\\ => query
        /* unterminated =>
        """);
  }

  @Test
  public void routineBodies() {
    check(
        true,
        """
        BEGIN UPDATE t SET a = 1; END => commit
        BEGIN IF a THEN SET app.a = 1; END IF; END => app.a commit
        BEGIN RETURN QUERY EXECUTE a; END => pin
        """);
  }
}
