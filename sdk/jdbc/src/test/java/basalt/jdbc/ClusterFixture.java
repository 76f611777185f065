package basalt.jdbc;

import static org.junit.Assert.assertThrows;
import static org.junit.Assert.assertTrue;
import static org.junit.Assume.assumeTrue;

import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import java.util.StringJoiner;
import java.util.concurrent.Callable;
import org.junit.After;
import org.junit.Before;
import org.junit.Rule;
import org.junit.function.ThrowingRunnable;
import org.junit.rules.Timeout;

/**
 * The base of the tests that need three replica sets of three. They are skipped unless the variable
 * BASALT_JDBC_URL has a URL with a user and a password. BASALT_JDBC_OTHER_PORT is the port of
 * another cluster with the same user.
 */
public abstract class ClusterFixture {
  static final String URL = System.getenv("BASALT_JDBC_URL");
  static final String READ = "SELECT v FROM item WHERE id = ?";
  static final String INSERT = "INSERT INTO item VALUES (?, ?)";

  /** One key of {@code item} on each replica set. Their rows have the value "old". */
  static int[] keys;

  @Rule public final Timeout timeout = Timeout.seconds(300);

  /** A connection of PgJDBC itself. */
  Connection plain;

  @Before
  public void createTable() throws SQLException {
    assumeTrue(URL != null);
    plain = connectPlain("");
    if (keys == null) {
      run(
          plain,
          "DROP TABLE IF EXISTS item; CREATE TABLE item (id int PRIMARY KEY, v text) DISTRIBUTED BY"
              + " (id)");
      String sql =
          """
          SELECT min(id) FROM generate_series(1, 99) id JOIN _pico_bucket
              ON bucket_id('item', id) BETWEEN bucket_id_start AND bucket_id_end
           GROUP BY current_replicaset_name
          """;
      keys = run(plain, sql).lines().mapToInt(Integer::parseInt).toArray();
    }
    resetRows();
  }

  void resetRows() throws SQLException {
    run(plain, "DELETE FROM item; INSERT INTO item SELECT g, 'old' FROM generate_series(1, 99) g");
  }

  @After
  public void checkForLeaks() throws Exception {
    FaultySockets.isRefusing = false;
    FaultySockets.portMap = port -> port;
    if (plain != null) {
      plain.close();
      await(
          () ->
              FaultySockets.OPEN.isEmpty()
                  && Thread.getAllStackTraces().keySet().stream()
                      .noneMatch(thread -> thread.getName().startsWith("basalt-jdbc")));
      assertTrue("a fault was not used", FaultySockets.LOSE_RESPONSE_TO.getAndSet(null) == null);
    }
  }

  static String url(String parameters) {
    return URL + "&sslmode=disable&socketFactory=" + FaultySockets.class.getName() + parameters;
  }

  static Connection connect(String parameters) throws SQLException {
    return DriverManager.getConnection(url(parameters));
  }

  static Connection connectPlain(String parameters) throws SQLException {
    return DriverManager.getConnection(
        URL.replace("jdbc:basalt:", "jdbc:postgresql:") + parameters);
  }

  static BasaltDataSource dataSource() {
    var source = new BasaltDataSource();
    source.setUrl(url(""));
    return source;
  }

  /** Returns the address of the instance that a routed connection currently uses. */
  static String address(Connection connection) throws SQLException {
    return connection.unwrap(RoutedConnection.class).current().address;
  }

  /** Runs SQL, which is prepared if it has parameters, and returns its rows or its update count. */
  static String run(Connection connection, String sql, Object... parameters) throws SQLException {
    try (var statement =
        parameters.length == 0 ? connection.createStatement() : connection.prepareStatement(sql)) {
      boolean hasRows =
          statement instanceof PreparedStatement prepared
              ? bind(prepared, parameters).execute()
              : statement.execute(sql);
      return hasRows ? text(statement.getResultSet()) : "" + statement.getUpdateCount();
    }
  }

  static PreparedStatement bind(PreparedStatement statement, Object... parameters)
      throws SQLException {
    for (int i = 0; i < parameters.length; i++) {
      statement.setObject(i + 1, parameters[i]);
    }
    return statement;
  }

  static String text(ResultSet rows) throws SQLException {
    var lines = new StringJoiner("\n");
    while (rows.next()) {
      List<String> values = new ArrayList<>();
      for (int i = 1; i <= rows.getMetaData().getColumnCount(); i++) {
        values.add(rows.getString(i));
      }
      lines.add(String.join("|", values));
    }
    return lines.toString();
  }

  static String state(ThrowingRunnable failing) {
    return assertThrows(SQLException.class, failing).getSQLState();
  }

  /** Returns the number of statements that have left their instance, by the servers' counters. */
  long remoteStatements() throws SQLException {
    return Long.parseLong(
        run(
            plain,
            "SELECT sum(forwarded_statements + distributed_statements) FROM basalt_stat_routing"));
  }

  static void await(Callable<Boolean> condition) throws Exception {
    for (int polls = 0; !condition.call(); polls++) {
      assertTrue("timed out", polls < 6000);
      Thread.sleep(10);
    }
  }
}
