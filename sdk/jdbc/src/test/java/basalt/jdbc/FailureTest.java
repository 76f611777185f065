package basalt.jdbc;

import static basalt.jdbc.FaultySockets.LOSE_RESPONSE_TO;
import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertFalse;
import static org.junit.Assert.assertThrows;
import static org.junit.Assert.assertTrue;

import java.net.Socket;
import java.sql.BatchUpdateException;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.FutureTask;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.Test;

/** Lost connections and conflicts. A repeated write would show as a second exclamation mark. */
public class FailureTest extends ClusterFixture {

  private static final String APPEND = "UPDATE item SET v = v || left(?, 1) WHERE id = ?";

  /** A parameter value, so that a fault hits the execution and not the description. */
  private static final String MARK = "!fault";

  private final AtomicInteger attempts = new AtomicInteger();

  private static String appendAndLoseResponse(Connection connection, int key) throws SQLException {
    LOSE_RESPONSE_TO.set(MARK);
    return run(connection, APPEND, MARK, key);
  }

  @Test
  public void anUnansweredWriteIsReportedAndNotRepeated() throws Exception {
    try (var connection = connect("")) {
      assertEquals("08007", state(() -> appendAndLoseResponse(connection, 1)));
      assertTrue(connection.isClosed());
    }
    try (var connection = connect("");
        var batch = connection.prepareStatement(APPEND)) {
      bind(batch, MARK, 2).addBatch();
      LOSE_RESPONSE_TO.set(MARK);
      assertEquals(
          "08007", assertThrows(BatchUpdateException.class, batch::executeBatch).getSQLState());
    }
    for (int key = 3; key <= 5; key++) {
      try (var connection = connect("")) {
        connection.setAutoCommit(false);
        run(connection, APPEND, "!", key);
        LOSE_RESPONSE_TO.set("COMMIT");
        assertEquals(
            "08007",
            state(
                key == 3
                    ? connection::commit
                    : key == 4
                        ? () -> connection.setAutoCommit(true)
                        : () -> run(connection, "COMMIT")));
      }
    }
    assertEquals("5", run(plain, "SELECT count(*) FROM item WHERE v = 'old!'"));
  }

  @Test
  public void aQueryThatWritesThroughAFunctionIsNotRepeated() throws Exception {
    run(
        plain,
        """
        CREATE FUNCTION append(text) RETURNS text LANGUAGE plpgsql
            AS $$BEGIN UPDATE item SET v = v || left($1, 1) WHERE id = 1; RETURN ''; END$$;
        CREATE TABLE at_home AS SELECT 1 AS id
        """);
    try {
      for (String rest :
          List.of(
              "append(?) WHERE ? = 1",
              "append(?) FROM item WHERE id = ?",
              "FROM item WHERE v <> append(?) AND id = ?",
              "append(?) FROM at_home WHERE id = ?")) {
        try (var connection = connect("")) {
          LOSE_RESPONSE_TO.set(MARK);
          assertEquals(rest, "08007", state(() -> run(connection, "SELECT " + rest, MARK, 1)));
        }
      }
      assertEquals("old!!!!", run(plain, READ, 1));
    } finally {
      run(plain, "DROP FUNCTION append; DROP TABLE at_home");
    }
  }

  @Test
  public void aReadOrTheFirstStatementOfATransactionIsRepeated() throws Exception {
    try (var connection = connect("")) {
      run(connection, "SET app.a = 'kept'");
      LOSE_RESPONSE_TO.set("pico_query_metadata");
      assertEquals("old", run(connection, READ, 1));
      LOSE_RESPONSE_TO.set(MARK);
      assertEquals("old", run(connection, READ + " AND v <> ?", 1, MARK));
      connection.setAutoCommit(false);
      assertEquals("1", appendAndLoseResponse(connection, 1));
      assertEquals("kept", run(connection, "SHOW app.a"));
      connection.commit();
    }
    assertEquals("old!", run(plain, READ, 1));
  }

  @Test
  public void aReadThatHasBecomeAWriteIsNotRepeated() throws Exception {
    String query = "SELECT v FROM shown WHERE id = ? AND v <> ?";
    run(
        plain,
        """
        CREATE FUNCTION append() RETURNS text LANGUAGE plpgsql
            AS $$BEGIN UPDATE item SET v = v || '!' WHERE id = 2; RETURN ''; END$$;
        CREATE VIEW shown AS SELECT id, v FROM item
        """);
    try (var connection = connect("")) {
      assertEquals("old", run(connection, query, 1, ""));
      run(plain, "CREATE OR REPLACE VIEW shown AS SELECT 1 AS id, (SELECT append()) AS v");
      run(plain, query, 1, "x");
      String once = run(plain, READ, 2);
      resetRows();
      LOSE_RESPONSE_TO.set(MARK);
      assertEquals("08007", state(() -> run(connection, query, 1, MARK)));
      assertEquals(once, run(plain, READ, 2));
    } finally {
      run(plain, "DROP VIEW shown; DROP FUNCTION append");
    }
  }

  @Test
  public void aWriteToASessionThatTimedOutWhileUnusedRunsElsewhere() throws Exception {
    try (var connection = connect("&ApplicationName=idle&options=-c%20idle_session_timeout=1s")) {
      run(connection, READ, keys[1]);
      run(connection, APPEND, "", keys[0]);
      String sessions = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'idle'";
      // Only the session for the second key stays in use.
      await(() -> run(connection, READ, keys[1]) != null && run(plain, sessions).equals("1"));
      assertEquals("1", run(connection, APPEND, "!", keys[0]));
    }
    assertEquals("old!", run(plain, READ, keys[0]));
  }

  @Test
  public void anAdvertisedAddressOfAnotherClusterIsNotUsed() throws Exception {
    int other = Integer.parseInt(System.getenv("BASALT_JDBC_OTHER_PORT"));
    FaultySockets.portMap = port -> URL.contains(":" + port + "/") ? port : other;
    try (var first = connect("")) {
      for (int key : keys) {
        assertEquals("1", run(first, APPEND, "!", key));
        try (var second = connect("")) {
          assertEquals("3", run(second, "SELECT count(*) FROM _pico_replicaset"));
        }
      }
    }
  }

  @Test
  public void aDeclinedStatementRunsElsewhere() throws Exception {
    run(
        plain,
        """
        CREATE SEQUENCE calls;
        CREATE FUNCTION decline_once() RETURNS bigint LANGUAGE plpgsql AS $$BEGIN
          IF nextval('calls') = 1 THEN RAISE SQLSTATE '57P03'; END IF;
          RETURN 1;
        END$$
        """);
    try (var connection = connect("")) {
      run(connection, READ, 1);
      String first = address(connection);
      assertEquals("1", run(connection, "SELECT decline_once()"));
      assertFalse(first.equals(address(connection)));
    } finally {
      run(plain, "DROP FUNCTION decline_once; DROP SEQUENCE calls");
    }
  }

  @Test
  public void losingStateClosesTheConnection() throws Exception {
    for (String sql : List.of("BEGIN; UPDATE item SET v = '' WHERE id = 2", "LISTEN news; BEGIN")) {
      try (var connection = connect("")) {
        run(connection, sql);
        assertEquals("08006", state(() -> appendAndLoseResponse(connection, 1)));
        assertEquals("08003", state(() -> run(connection, READ, 1)));
      }
    }
    for (String sql : List.of("LISTEN news", "SELECT pg_advisory_lock(7)")) {
      try (var connection = connect("")) {
        run(connection, sql);
        for (Socket socket : FaultySockets.OPEN) {
          socket.close();
        }
        assertTrue(state(() -> run(connection, READ, 1)).startsWith("08"));
        assertFalse(connection.isValid(1));
      }
    }
    assertEquals("0", run(plain, "SELECT count(*) FROM item WHERE v <> 'old'"));
  }

  @Test
  public void unreachableInstancesCostOnlyAHop() throws Exception {
    try (var connection = connect("&readPreference=replica")) {
      FaultySockets.isRefusing = true;
      for (int key : keys) {
        assertEquals("1", run(connection, APPEND, "!", key));
        assertEquals("old!", run(connection, READ, key));
      }
      FaultySockets.isRefusing = false;
      await(
          () -> {
            long before = remoteStatements();
            for (int key : keys) {
              run(connection, APPEND, "", key);
            }
            return remoteStatements() == before;
          });
    }
  }

  @Test
  public void aChangedPasswordIsTriedOnlyOnce() throws Exception {
    String password =
        org.postgresql.Driver.parseURL(plain.getMetaData().getURL(), null).getProperty("password");
    try (var connection = connect("")) {
      run(plain, "ALTER USER CURRENT_USER PASSWORD 'Changed-pass1'");
      int before = FaultySockets.ATTEMPTS.get();
      for (int key : keys) {
        assertEquals("old", run(connection, READ, key));
      }
      assertEquals(before + 1, FaultySockets.ATTEMPTS.get());
      try (var renewed = connect("&password=Changed-pass1")) {
        assertEquals("old", run(renewed, READ, 1));
      }
    } finally {
      run(plain, "ALTER USER CURRENT_USER PASSWORD '" + password + "'");
    }
  }

  @Test
  public void abortEndsARunningRead() throws Exception {
    try (var connection = connect("")) {
      for (int key : keys) {
        run(connection, READ, key);
      }
      run(plain, "BEGIN; LOCK TABLE item");
      var running = new FutureTask<>(() -> state(() -> run(connection, READ, 1)));
      new Thread(running).start();
      try (var observer = connectPlain("")) {
        await(() -> !run(observer, "SELECT count(*) FROM basalt_stat_lock_waits").equals("0"));
      }
      connection.abort(Runnable::run);
      assertEquals("08006", running.get());
      assertTrue(connection.isClosed());
      await(FaultySockets.OPEN::isEmpty);
    }
  }

  @Test
  public void aSocketTimeoutIsNotRetried() throws Exception {
    try (var connection = connect("")) {
      run(connection, READ, 1);
      run(plain, "BEGIN; LOCK TABLE item");
      connection.setNetworkTimeout(Runnable::run, 100);
      assertEquals("08006", state(() -> run(connection, READ, 1)));
      assertTrue(connection.isClosed());
    }
  }

  @Test
  public void retryRepeatsConflictsAndLostTransactions() throws Exception {
    int last =
        Retry.DEFAULT.transaction(
            dataSource(),
            connection -> {
              int attempt = attempts.incrementAndGet();
              run(connection, READ, 1);
              if (attempt <= 2) {
                run(plain, APPEND, "?", 1);
              } else if (attempt == 3) {
                appendAndLoseResponse(connection, 1);
              }
              try {
                run(connection, APPEND, "!", 1);
              } catch (SQLException e) {
                // A swallowed conflict must not turn into a commit that silently rolls back.
                if (attempt == 1) {
                  throw e;
                }
              }
              return attempt;
            });
    assertEquals(4, last);
    assertEquals("old??!", run(plain, READ, 1));
  }

  @Test
  public void retryStopsWhenTheWorkMayHaveCommitted() throws Exception {
    assertEquals(
        "08007",
        state(
            () ->
                Retry.DEFAULT.transaction(
                    dataSource(),
                    connection -> {
                      LOSE_RESPONSE_TO.set("COMMIT");
                      return run(connection, APPEND, "!", 1);
                    })));
    assertEquals(
        "40001",
        state(
            () ->
                Retry.DEFAULT.transaction(
                    dataSource(),
                    connection -> {
                      run(connection, APPEND, "!", 2);
                      connection.commit();
                      throw new SQLException("conflict", "40001");
                    })));
    assertEquals("2", run(plain, "SELECT count(*) FROM item WHERE v = 'old!'"));
  }

  @Test
  public void retryIsBounded() {
    for (String code : List.of("40P01", "57P03", "23505")) {
      attempts.set(0);
      assertEquals(
          code,
          state(
              () ->
                  new Retry(2, Duration.ZERO)
                      .transaction(
                          dataSource(),
                          connection -> {
                            attempts.incrementAndGet();
                            throw new SQLException("failed", code);
                          })));
      assertEquals(code.equals("40P01") ? 3 : 1, attempts.get());
    }
  }
}
