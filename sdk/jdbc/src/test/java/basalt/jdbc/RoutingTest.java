package basalt.jdbc;

import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertFalse;
import static org.junit.Assert.assertNotEquals;
import static org.junit.Assert.assertTrue;

import com.zaxxer.hikari.HikariDataSource;
import java.math.BigDecimal;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.Timestamp;
import java.util.Collections;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.Executors;
import java.util.function.IntFunction;
import org.junit.Test;
import org.postgresql.PGConnection;

/** The choice of instances, checked by the servers' counters. */
public class RoutingTest extends ClusterFixture {
  @Test
  public void keysOfEachTypeAreRouted() throws Exception {
    Map<String, IntFunction<Object>> types =
        Map.of(
            "smallint",
            i -> (short) -i,
            "bigint",
            i -> i * 1_000_000_007L,
            "text",
            i -> "é" + i,
            "varchar(9)",
            i -> "c" + i,
            "float8",
            i -> i / 4.0,
            "numeric",
            i -> BigDecimal.valueOf(i * 50, 2),
            "uuid",
            i -> new UUID(i, -i),
            "timestamptz",
            i -> new Timestamp(i * 500L),
            "bool",
            i -> i % 2 == 0);
    try (var connection = connect("")) {
      for (var type : types.entrySet()) {
        run(
            connection,
            "CREATE TABLE typed (k " + type.getKey() + ", n int) DISTRIBUTED BY (n, k)");
        long before = remoteStatements();
        for (int i = 0; i < 12; i++) {
          run(connection, "INSERT INTO typed VALUES (?, ?)", type.getValue().apply(i), i);
          assertEquals(
              "1",
              run(
                  connection,
                  "SELECT count(*) FROM typed WHERE k = ? AND n = ?",
                  type.getValue().apply(i),
                  i));
        }
        long remote = remoteStatements() - before;
        run(connection, "DROP TABLE typed");
        assertEquals(type.getKey(), 0, remote);
      }
    }
  }

  @Test
  public void batchesTransactionsAndHomesAreRouted() throws Exception {
    run(plain, "CREATE TABLE at_home (id int)");
    try (var connection = connect("");
        var update = connection.prepareStatement("UPDATE item SET v = 'new' WHERE id = ?")) {
      long before = remoteStatements();
      for (boolean isAutoCommit : List.of(false, true)) {
        for (int key : keys) {
          connection.setAutoCommit(isAutoCommit);
          bind(update, key).addBatch();
          update.addBatch();
          update.executeBatch();
          run(connection, READ, key);
          connection.setAutoCommit(true);
          run(connection, "INSERT INTO at_home VALUES (?)", key);
        }
      }
      assertEquals(before, remoteStatements());
    } finally {
      run(plain, "DROP TABLE at_home");
    }
  }

  @Test
  public void followersServeReadsOnly() throws Exception {
    try (var leaders = connect("");
        var followers = connect("&readPreference=replica")) {
      long before = remoteStatements();
      for (int key : keys) {
        run(leaders, READ, key);
        run(followers, "UPDATE item SET v = 'new' WHERE id = ?", key);
        assertEquals(address(leaders), address(followers));
        assertEquals("new", run(followers, READ, key));
        assertNotEquals(address(leaders), address(followers));
      }
      assertEquals(before, remoteStatements());
      followers.setAutoCommit(false);
      for (boolean isReadOnly : List.of(true, false)) {
        followers.setReadOnly(isReadOnly);
        run(followers, READ, keys[2]);
        assertEquals(isReadOnly, !address(leaders).equals(address(followers)));
        followers.commit();
      }
    }
  }

  @Test
  public void aNewKeyIsLearned() throws Exception {
    run(plain, "CREATE TABLE rekeyed (a int, b int) DISTRIBUTED BY (a)");
    try (var connection = connect("")) {
      Callable<Boolean> isRouted =
          () -> {
            long before = remoteStatements();
            for (int key : keys) {
              run(connection, "INSERT INTO rekeyed VALUES (?, ?)", keys[0], key);
            }
            return remoteStatements() == before;
          };
      assertTrue(isRouted.call());
      run(plain, "ALTER TABLE rekeyed DISTRIBUTED BY (b)");
      assertFalse(isRouted.call());
      await(isRouted);
    } finally {
      run(plain, "DROP TABLE rekeyed");
    }
  }

  @Test
  public void theTopologyIsNotReloadedWhileItsVersionStays() throws Exception {
    String version = "SELECT value FROM _pico_property WHERE key = 'topology_version'";
    String before;
    do {
      before = run(plain, version);
      FaultySockets.REQUESTS.clear();
      try (var connection = connect("")) {
        run(connection, READ, 1);
        run(connection, "SELECT count(*) FROM item");
        // A late statement makes the monitor ask for the version.
        await(
            () -> {
              run(connection, "SELECT pg_sleep(1.1)");
              return requestsWith("topology_version") > 1;
            });
      }
    } while (!before.equals(run(plain, version)));
    assertEquals(1, requestsWith("_pico_bucket"));
  }

  private static long requestsWith(String text) {
    return FaultySockets.REQUESTS.stream().filter(request -> request.contains(text)).count();
  }

  @Test
  public void hikariRoutesWithBothKindsOfConfiguration() throws Exception {
    var threads = Executors.newFixedThreadPool(6);
    for (boolean usesDriver : List.of(true, false)) {
      try (var pool = new HikariDataSource()) {
        if (usesDriver) {
          pool.setJdbcUrl(url(""));
        } else {
          pool.setDataSourceClassName(BasaltDataSource.class.getName());
          pool.addDataSourceProperty("url", url(""));
        }
        pool.setMaximumPoolSize(3);
        pool.setAutoCommit(usesDriver);
        pool.setSchema("public");
        pool.setTransactionIsolation("TRANSACTION_READ_COMMITTED");
        pool.setConnectionInitSql("SET app.pool = 'yes'");
        pool.setIsolateInternalQueries(true);
        long before = remoteStatements();
        Callable<Object> reads =
            () -> {
              for (int i = 0; i < 30; i++) {
                try (Connection connection = pool.getConnection()) {
                  connection.unwrap(PGConnection.class).getParameterStatuses();
                  assertEquals("old", run(connection, READ, i + 1));
                  assertEquals("yes", run(connection, "SHOW app.pool"));
                  assertTrue(connection.isValid(60));
                }
              }
              return null;
            };
        for (var result : threads.invokeAll(Collections.nCopies(6, reads))) {
          result.get();
        }
        assertEquals(before, remoteStatements());
      }
    }
    threads.shutdown();
  }

  @Test
  public void longStatementsAreNotKept() throws Exception {
    try (var connection = connect("")) {
      assertEquals("old", run(connection, READ + " --" + "x".repeat(100_000), 1));
      assertEquals(0, connection.unwrap(RoutedConnection.class).cluster.descriptions.size());
    }
  }

  @Test
  public void threadsCanConnectAtOnceAndShareAConnection() throws Exception {
    var threads = Executors.newFixedThreadPool(6);
    try (var shared = connect("&ApplicationName=shared")) {
      Callable<Object> reads =
          () -> {
            try (var own = connect("")) {
              for (int id = 1; id < 30; id++) {
                assertEquals(
                    "" + id,
                    run(id % 2 == 0 ? own : shared, "SELECT id FROM item WHERE id = ?", id));
              }
            }
            return null;
          };
      for (var result : threads.invokeAll(Collections.nCopies(6, reads))) {
        result.get();
      }
    }
    threads.shutdown();
  }

  @Test
  public void newConnectionsSpreadOverTheLeaders() throws Exception {
    try (var first = connect("")) {
      run(first, READ, 1);
      var addresses = new HashSet<String>();
      await(
          () -> {
            try (var connection = connect("")) {
              addresses.add(address(connection));
            }
            return addresses.size() == 3;
          });
    }
  }

  @Test
  public void urlsAndCredentialsAreChecked() throws Exception {
    try (var open =
        DriverManager.getConnection(URL.replace("basalt://", "postgresql+basalt://127.0.0.1:1,"))) {
      assertEquals("old", run(open, READ, 1));
      assertEquals("28P01", state(() -> DriverManager.getConnection(URL + "&password=wrong")));
    }
    assertEquals("22023", state(() -> connect("&readPreference=nearest")));
    assertEquals(
        "08001", state(() -> DriverManager.getConnection("jdbc:basalt://127.0.0.1:1/basalt")));
    assertFalse(new BasaltDriver().acceptsURL("jdbc:postgresql://localhost/basalt"));
  }
}
