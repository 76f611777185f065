package basalt.jdbc;

import static org.junit.Assert.assertEquals;

import org.junit.Test;

public class SqlTest {
  @Test
  public void statements() {
    String cases =
        """
        UPDATE t SET commit = 1; => query
        /* a /* ; END */ ; */ SELECT 'it''s; COMMIT', E'\\'; COMMIT' -- ; COMMIT => query
        SELECT $x$; $$ COMMIT $x$, a$b$, $1 => query
        SELECT '\\'; COMMIT => commit
        SELECT 1; SELECT 2 =>
        INSERT INTO t VALUES (1); COMMIT => commit
        ROLLBACK; INSERT INTO t VALUES (1) => commit
        ROLLBACK; DELETE FROM t WHERE a SIMILAR TO 'b' => commit
        ROLLBACK TO a =>
        ROLLBACK WORK TO SAVEPOINT a =>
        SELECT "pg_backend_pid"() => pin
        SELECT 'pg_backend_pid' => query
        SELECT 'unterminated => query
        SELECT E'\\ => query
        /* unterminated =>
        """;
    for (String line : cases.lines().toList()) {
      String[] parts = line.split(" *=> *", -1);
      var sql = new Sql(parts[0]);
      String kind = sql.isQuery ? "query" : sql.mayCommit ? "commit" : "";
      assertEquals(line, parts[1], sql.readsBackendPid ? "pin" : kind);
    }
  }
}
