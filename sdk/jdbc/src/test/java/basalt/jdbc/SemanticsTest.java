package basalt.jdbc;

import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertThrows;

import java.io.ByteArrayInputStream;
import java.io.StringReader;
import java.sql.BatchUpdateException;
import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.sql.Timestamp;
import java.sql.Types;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Calendar;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.TimeZone;
import java.util.concurrent.FutureTask;
import org.junit.Test;
import org.postgresql.PGConnection;
import org.postgresql.PGStatement;
import org.postgresql.core.BaseConnection;
import org.postgresql.util.PGobject;

/** Scenarios that must give the same observations with this driver as with PgJDBC. */
public class SemanticsTest extends ClusterFixture {
  private interface Scenario {
    void run(Connection connection) throws Exception;
  }

  private final List<Object> seen = new ArrayList<>();
  private final Set<String> visited = new HashSet<>();

  /** Compares the drivers, and checks on how many instances {@link #hop} has ended up. */
  private void compare(int instances, String parameters, Scenario scenario) throws Exception {
    var transcripts = new ArrayList<List<Object>>();
    visited.clear();
    for (boolean isRouted : List.of(false, true)) {
      seen.clear();
      try (var connection = isRouted ? connect(parameters) : connectPlain(parameters)) {
        scenario.run(connection);
      }
      seen.add(run(plain, "SELECT * FROM item WHERE v IS DISTINCT FROM 'old' ORDER BY id"));
      transcripts.add(new ArrayList<>(seen));
      resetRows();
    }
    assertEquals(transcripts.get(0), transcripts.get(1));
    assertEquals(instances, visited.size());
  }

  private void see(Object... observations) {
    seen.addAll(Arrays.asList(observations));
  }

  /** Reads a row, which moves a routed connection to its owner unless it is pinned. */
  private void hop(Connection connection, int key) throws SQLException {
    see(run(connection, "SELECT v FROM public.item WHERE id = ?", key));
    if (connection.isWrapperFor(RoutedConnection.class)) {
      visited.add(address(connection));
    }
  }

  /** Runs {@code scenario} after reading a row of each replica set. */
  private void everywhere(Connection connection, Scenario scenario) throws Exception {
    for (int key : keys) {
      hop(connection, key);
      scenario.run(connection);
    }
  }

  @Test
  public void settingsFollowTheConnection() throws Exception {
    String show =
        """
        SELECT current_setting('app.tenant', true), current_setting('app.local', true),
               current_setting('timezone'), current_setting('search_path'), current_user,
               current_setting('statement_timeout'), current_setting('application_name'),
               current_setting('transaction_isolation'), current_setting('pico_query_metadata')
        """;
    compare(
        3,
        "&currentSchema=public,other&defaultRowFetchSize=1&options=-c%20statement_timeout=99s",
        connection -> {
          for (String sql :
              List.of(
                  "SET app.tenant = 'it''s'; SET TIME ZONE 'Asia/Tokyo'; SET search_path = \"A b\","
                      + " public",
                  "SELECT set_config('app.tenant', 'second', false)",
                  "BEGIN; SET statement_timeout = '77s'; SET app.tenant = 'rolled back'; ROLLBACK",
                  "BEGIN; SET statement_timeout = '88s'; SET LOCAL app.local = 1; COMMIT",
                  "SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL READ COMMITTED",
                  "RESET TIME ZONE; SET ROLE NONE",
                  "RESET ALL",
                  "SET app.tenant = 3",
                  "DISCARD ALL")) {
            run(connection, sql);
            everywhere(connection, same -> see(run(same, show)));
          }
        });
  }

  @Test
  public void propertiesFollowTheConnection() throws Exception {
    for (String mode : List.of("transaction", "always")) {
      compare(
          3,
          "&readOnlyMode=" + mode,
          connection -> {
            var extensions = connection.unwrap(PGConnection.class);
            connection.setTransactionIsolation(Connection.TRANSACTION_REPEATABLE_READ);
            connection.setSchema("other");
            connection.setClientInfo("ApplicationName", "mine");
            connection.setNetworkTimeout(Runnable::run, 99_000);
            connection.setHoldability(ResultSet.HOLD_CURSORS_OVER_COMMIT);
            extensions.setPrepareThreshold(1);
            extensions.addDataType("json", PGobject.class);
            for (int round = 0; round < 4; round++) {
              connection.setReadOnly(round % 2 == 0);
              connection.setAutoCommit(round > 1);
              everywhere(
                  connection,
                  same -> {
                    see(
                        same.getTransactionIsolation(),
                        run(same, "SHOW search_path"),
                        same.getClientInfo());
                    see(
                        same.getNetworkTimeout(),
                        same.getHoldability(),
                        extensions.getPrepareThreshold());
                    see(
                        same.getAutoCommit(),
                        same.isReadOnly(),
                        run(same, "SHOW transaction_read_only"));
                    if (!same.getAutoCommit()) {
                      same.commit();
                    }
                  });
            }
          });
    }
  }

  @Test
  public void preparedStatementsFollowTheSchema() throws Exception {
    run(
        plain,
        "CREATE SCHEMA tenant; CREATE TABLE tenant.item (id int, v int) DISTRIBUTED BY (id)");
    try {
      compare(
          3,
          "&prepareThreshold=1",
          connection -> {
            connection.setAutoCommit(false);
            for (String schema : List.of("public", "tenant")) {
              connection.setSchema(schema);
              connection.commit();
              everywhere(
                  connection,
                  same -> {
                    see(run(same, READ, 1));
                    same.commit();
                  });
            }
          });
    } finally {
      run(plain, "DROP SCHEMA tenant CASCADE");
    }
  }

  @Test
  public void localStatePinsTheConnection() throws Exception {
    for (String[] pair :
        new String[][] {
          {"CREATE TEMP TABLE scratch AS SELECT 1 AS a", "SELECT * FROM scratch"},
          {"SELECT pg_advisory_lock(7)", "SELECT pg_try_advisory_lock(7)"},
          {"LISTEN news", "SELECT pg_listening_channels()"},
          {"PREPARE p AS SELECT 1", "EXECUTE p"},
          {"DECLARE c CURSOR WITH HOLD FOR SELECT generate_series(1, 9)", "FETCH c"},
          {"DO $$BEGIN EXECUTE 'LIS' || 'TEN news'; END$$", "SELECT pg_listening_channels()"},
          {"SELECT set_config('app.large', repeat('x', 99999), false)", "SHOW app.large"}
        }) {
      compare(
          1,
          "",
          connection -> {
            run(connection, READ, keys[0]);
            run(connection, pair[0]);
            everywhere(connection, same -> see(run(same, pair[1])));
            run(connection, "SELECT pg_advisory_unlock_all()");
          });
    }
  }

  @Test
  public void settingsOfRoutinesFollowTheConnection() throws Exception {
    run(
        plain,
        """
        CREATE FUNCTION inner_login() RETURNS text LANGUAGE plpgsql
            AS $$BEGIN RETURN set_config('app.user', 'ann', false); END$$;
        CREATE FUNCTION login() RETURNS text LANGUAGE sql AS 'SELECT inner_login()';
        CREATE VIEW logins AS SELECT login();
        CREATE FUNCTION on_visit() RETURNS trigger LANGUAGE plpgsql
            AS $$BEGIN PERFORM login(); RETURN NULL; END$$;
        CREATE TABLE visit (id int) DISTRIBUTED BY (id);
        CREATE TRIGGER visited AFTER INSERT ON visit FOR EACH ROW EXECUTE FUNCTION on_visit();
        CREATE TABLE checked (id int CHECK (login() <> ''));
        """);
    try {
      for (String sql :
          List.of(
              "SELECT login()",
              "TABLE logins",
              "INSERT INTO visit VALUES (1)",
              "INSERT INTO checked VALUES (1)",
              "DO $$BEGIN EXECUTE 'SET app.user = ann'; END$$")) {
        compare(
            3,
            "",
            connection -> {
              run(connection, sql);
              everywhere(
                  connection, same -> see(run(same, "SELECT current_setting('app.user', true)")));
            });
      }
    } finally {
      run(
          plain,
          "DROP VIEW logins; DROP TABLE visit, checked; DROP FUNCTION on_visit, login,"
              + " inner_login");
    }
  }

  @Test
  public void aRoutineCanBeginToChangeItsSession() throws Exception {
    String define = "CREATE OR REPLACE FUNCTION enter() RETURNS text LANGUAGE sql AS $$SELECT %s$$";
    try {
      compare(
          3,
          "",
          connection -> {
            for (String body : List.of("''", "set_config('app.user', 'ann', false)")) {
              run(plain, define.formatted(body));
              run(connection, "SELECT enter()");
              everywhere(
                  connection, same -> see(run(same, "SELECT current_setting('app.user', true)")));
            }
          });
    } finally {
      run(plain, "DROP FUNCTION enter");
    }
  }

  @Test
  public void routingResumesWhenLocalStateEnds() throws Exception {
    compare(
        3,
        "",
        connection -> {
          run(connection, READ, keys[2]);
          run(connection, "SELECT pg_advisory_lock(7); LISTEN news; NOTIFY news");
          run(connection, READ, keys[1]);
          see(run(connection, "SELECT pg_advisory_unlock(7); UNLISTEN news"));
          hop(connection, keys[0]);
          see(connection.unwrap(PGConnection.class).getNotifications(60_000).length);
          run(connection, "CREATE TEMP TABLE scratch (a int)");
          run(connection, "DISCARD ALL");
          everywhere(connection, same -> {});
        });
  }

  @Test
  public void sequenceValuesFollowTheConnection() throws Exception {
    String update = "UPDATE item SET v = nextval('counter') WHERE id = ?";
    run(
        plain,
        """
        CREATE SEQUENCE counter;
        CREATE FUNCTION latest() RETURNS bigint LANGUAGE plpgsql AS 'BEGIN RETURN lastval(); END'
        """);
    try (var connection = connect("")) {
      for (String query : List.of("SELECT latest()", "SELECT currval('counter')")) {
        for (int key : keys) {
          run(connection, update, key);
          String value = run(plain, READ, key);
          everywhere(connection, same -> assertEquals(value, run(same, query)));
        }
      }
      assertEquals(3, visited.size());
    } finally {
      run(plain, "DROP FUNCTION latest; DROP SEQUENCE counter");
    }
  }

  @Test
  public void newDefaultsOfTheRoleDoNotReachAnOpenConnection() throws Exception {
    try (var connection = connect("")) {
      String query = "SELECT current_setting('lock_timeout')";
      run(plain, "ALTER ROLE CURRENT_USER SET lock_timeout = '77s'");
      everywhere(connection, same -> assertEquals("0", run(same, query)));
    } finally {
      run(plain, "ALTER ROLE CURRENT_USER RESET ALL");
    }
  }

  @Test
  public void transactionsStayOnOneSession() throws Exception {
    compare(
        3,
        "",
        connection -> {
          // A statement from before the transaction must join it.
          var early = connection.prepareStatement("UPDATE item SET v = ? WHERE id = ?");
          var plainEarly = connection.createStatement();
          connection.setAutoCommit(false);
          everywhere(
              connection,
              same -> {
                bind(early, "kept", keys[1]).execute();
                var savepoint = same.setSavepoint();
                plainEarly.execute("UPDATE item SET v = 'undone'");
                see(
                    state(() -> run(same, INSERT, keys[2], "")),
                    state(() -> run(same, READ, keys[0])));
                same.rollback(savepoint);
                see(run(same, READ, keys[1]), run(same, READ, keys[2]));
                same.rollback();
              });
          var first = connection.setSavepoint("first");
          bind(early, "undone", keys[0]).execute();
          connection.rollback(first);
          bind(early, "committed", keys[1]).execute();
          connection.setAutoCommit(true);
          run(connection, "BEGIN");
          bind(early, "undone", keys[2]).execute();
          run(connection, "ROLLBACK");
          see(state(connection::commit));
        });
  }

  @Test
  public void batchesKeepCountsKeysAndAtomicity() throws Exception {
    for (String parameters : List.of("", "&reWriteBatchedInserts=true")) {
      compare(
          3,
          parameters,
          connection -> {
            var upsert =
                connection.prepareStatement(
                    INSERT + " ON CONFLICT DO NOTHING", new String[] {"id"});
            var insert = connection.prepareStatement(INSERT);
            var texts = connection.createStatement();
            for (int round = 0; round < 3; round++) {
              for (int id : new int[] {100 + round, 1, 200 + round, 300 + round}) {
                bind(upsert, id, "a").addBatch();
                bind(insert, 1000 + id + round, "b").addBatch();
                texts.addBatch("UPDATE item SET v = 'c' WHERE id < " + id % 7);
              }
              hop(connection, keys[round]);
              see(Arrays.toString(upsert.executeBatch()), text(upsert.getGeneratedKeys()));
              see(
                  Arrays.toString(insert.executeLargeBatch()),
                  Arrays.toString(texts.executeBatch()));
              see(upsert.executeBatch().length);
              for (int id : new int[] {500, 501, 502, 1}) {
                bind(insert, id, "lost").addBatch();
              }
              var error = assertThrows(BatchUpdateException.class, insert::executeBatch);
              see(error.getSQLState(), Arrays.toString(error.getUpdateCounts()));
              bind(insert, 600, "cleared").addBatch();
              insert.clearBatch();
            }
          });
    }
  }

  @Test
  public void parametersAreCapturedWhenTheyAreSet() throws Exception {
    compare(
        3,
        "",
        connection -> {
          var query =
              connection.prepareStatement(
                  "SELECT ?::bytea, ?::timestamp, ?::json, ?::int[], ?::bytea, ?::text, ?::text,"
                      + " ?::text[] FROM item WHERE id = ?");
          for (int i = 0; i < 3; i++) {
            byte[] bytes = {1, 2};
            var time = new Timestamp(0);
            var calendar = Calendar.getInstance(TimeZone.getTimeZone("Asia/Tokyo"));
            var json = new PGobject();
            json.setType("json");
            json.setValue("1");
            var array = connection.createArrayOf("int4", new Integer[] {1, null});
            var stream = new ByteArrayInputStream(new byte[] {3, 4, 5});
            var builder = new StringBuilder("a");
            String[] strings = {"b"};
            query.setBytes(1, bytes);
            query.setTimestamp(2, time, calendar);
            query.setObject(3, json);
            query.setArray(4, array);
            query.setBinaryStream(5, stream, 2);
            query.setCharacterStream(6, new StringReader("text"), 3);
            query.setObject(7, builder, Types.VARCHAR);
            query.setObject(8, strings);
            query.setInt(9, keys[(i + 1) % 3]);
            bytes[0] = 9;
            time.setTime(9_000);
            calendar.setTimeZone(TimeZone.getTimeZone("UTC"));
            json.setValue("9");
            array.free();
            builder.append(9);
            strings[0] = "9";
            hop(connection, keys[i]);
            see(text(query.executeQuery()), stream.read());
          }
          see(state(() -> query.setInt(10, 1)), state(() -> query.setObject(1, new Object())));
          query.clearParameters();
          see(state(query::execute), state(() -> query.execute("SELECT 1")));
        });
  }

  @Test
  public void statementsKeepTheirOptionsAndIdentity() throws Exception {
    compare(
        3,
        "",
        connection -> {
          var query =
              connection.prepareStatement(
                  "SELECT g FROM item, generate_series(1, 9) g WHERE id = ? ORDER BY 1",
                  ResultSet.TYPE_SCROLL_INSENSITIVE,
                  ResultSet.CONCUR_READ_ONLY);
          var call = connection.prepareCall("{? = call upper(?)}");
          var metadata = connection.getMetaData();
          call.registerOutParameter(1, Types.VARCHAR);
          call.setString(2, "a");
          query.setMaxRows(4);
          query.setQueryTimeout(99);
          query.unwrap(PGStatement.class).setPrepareThreshold(2);
          ResultSet previous = bind(query, keys[2]).executeQuery();
          for (int key : keys) {
            ResultSet rows = bind(query, key).executeQuery();
            everywhere(
                connection,
                same -> see(call.execute(), call.getString(1), query.getMetaData().isNullable(1)));
            see(
                previous.isClosed(),
                rows.last(),
                rows.getRow(),
                query.getQueryTimeout(),
                query.getWarnings());
            see(
                rows.getStatement() == query,
                query.getResultSet() == rows,
                query.getConnection() == connection);
            see(
                query.unwrap(PGStatement.class).getPrepareThreshold(),
                query.equals(query),
                query.equals(call));
            previous = rows;
          }
          try (var tables = metadata.getTables(null, "public", "item", null)) {
            see(
                metadata.getConnection() == connection,
                tables.getStatement().getConnection() == connection,
                text(tables));
          }
          query.closeOnCompletion();
          previous.close();
          see(query.isClosed(), state(query::execute), state(() -> query.setInt(1, 1)));
          connection.close();
          connection.close();
          see(
              connection.isClosed(),
              connection.isValid(1),
              state(connection::createStatement),
              state(call::execute));
        });
  }

  @Test
  public void cursorsFetchInParts() throws Exception {
    compare(
        3,
        "",
        connection -> {
          connection.setAutoCommit(false);
          var query =
              connection.prepareStatement(
                  "SELECT g FROM item, generate_series(1, 9) g WHERE id = ? ORDER BY 1");
          query.setFetchSize(2);
          for (int key : keys) {
            ResultSet rows = bind(query, key).executeQuery();
            hop(connection, keys[0]);
            see(rows.getFetchSize(), text(rows), rows.getWarnings());
            // The portal ends with the transaction, which shows that rows were left on the server.
            ResultSet unfinished = query.executeQuery();
            connection.commit();
            see(state(() -> text(unfinished)));
          }
        });
  }

  @Test
  public void onlyTheApplicationsWarningsAreVisible() throws Exception {
    compare(
        3,
        "",
        connection -> {
          var statement = connection.createStatement();
          connection.setClientInfo("unknown", "");
          everywhere(
              connection,
              same -> {
                statement.execute(
                    "SELECT count(*) FROM item; DROP TABLE IF EXISTS missing; SELECT count(*) FROM"
                        + " item");
                see(statement.getWarnings().getMessage(), statement.getWarnings().getNextWarning());
                see(same.getWarnings().getMessage(), same.getWarnings().getNextWarning());
              });
        });
  }

  @Test
  public void cancelAndTimeoutReachTheRightSession() throws Exception {
    compare(
        3,
        "",
        connection ->
            everywhere(
                connection,
                same -> {
                  try (var blocker = connectPlain("");
                      var update = same.prepareStatement("UPDATE item SET v = '' WHERE id = ?")) {
                    blocker.setAutoCommit(false);
                    run(blocker, "UPDATE item SET v = '' WHERE id = ?", keys[0]);
                    update.cancel();
                    var running = new FutureTask<>(() -> state(bind(update, keys[0])::execute));
                    new Thread(running).start();
                    await(
                        () ->
                            !run(plain, "SELECT count(*) FROM basalt_stat_lock_waits").equals("0"));
                    update.cancel();
                    see(running.get());
                    blocker.rollback();
                  }
                  try (Statement sleep = same.createStatement()) {
                    sleep.setQueryTimeout(1);
                    see(state(() -> sleep.execute("SELECT pg_sleep(200)")));
                  }
                }));
  }

  @Test
  public void objectsOfOneSessionPinTheConnection() throws Exception {
    compare(
        1,
        "",
        connection -> {
          var copy = connection.unwrap(PGConnection.class).getCopyAPI();
          connection.setAutoCommit(false);
          everywhere(
              connection,
              same -> {
                copy.copyIn("COPY item FROM STDIN", new StringReader("100\tundone\n"));
                same.rollback();
              });
        });
    compare(
        1,
        "",
        connection -> {
          var raw = connection.unwrap(BaseConnection.class);
          raw.execSQLUpdate("SET app.a = 1");
          everywhere(
              connection, same -> see(run(same, "SHOW app.a"), same.isWrapperFor(String.class)));
        });
    compare(
        1,
        "",
        connection -> {
          var rows =
              connection
                  .createStatement(ResultSet.TYPE_FORWARD_ONLY, ResultSet.CONCUR_UPDATABLE)
                  .executeQuery("SELECT * FROM item");
          connection.setAutoCommit(false);
          everywhere(
              connection,
              same -> {
                rows.next();
                rows.updateString("v", "undone");
                rows.updateRow();
                same.rollback();
              });
        });
  }

  @Test
  public void describingDoesNotExecute() throws Exception {
    for (String mode : List.of("simple", "extendedForPrepared")) {
      compare(
          mode.equals("simple") ? 1 : 3,
          "&preferQueryMode=" + mode,
          connection ->
              everywhere(
                  connection,
                  same -> {
                    run(same, "UPDATE item SET v = v || '!' WHERE id = ?", 1);
                    see(state(() -> run(same, "SELECT * FROM missing WHERE id = ?", 1)));
                  }));
    }
  }
}
