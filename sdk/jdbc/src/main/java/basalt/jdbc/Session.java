package basalt.jdbc;

import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.StringJoiner;
import org.postgresql.core.BaseConnection;
import org.postgresql.core.BaseStatement;
import org.postgresql.core.QueryExecutor;
import org.postgresql.core.TransactionState;

/**
 * A PgJDBC connection to one instance, and the driver's own queries on it. Those run only between
 * the application's transactions, and never begin one.
 */
final class Session {
  private static final int PING_TIMEOUT_SECONDS = 5;

  /** The code that can run when a statement names a routine, view or table, by that name. */
  private static final String DEFINITIONS =
      """
      SELECT body FROM (
        SELECT proname, concat(prosrc, ' ', pg_get_function_sqlbody(oid))
          FROM pg_catalog.pg_proc WHERE pronamespace <> 'pg_catalog'::regnamespace
        UNION ALL
        SELECT relname, pg_get_viewdef(oid)
          FROM pg_catalog.pg_class WHERE relkind = 'v' AND lower(relname) IN (%1$s)
        UNION ALL
        SELECT relname, body FROM pg_catalog.pg_class JOIN (
          SELECT tgrelid, tgfoid::regproc::text FROM pg_catalog.pg_trigger WHERE NOT tgisinternal
          UNION ALL SELECT adrelid, pg_get_expr(adbin, adrelid) FROM pg_catalog.pg_attrdef
          UNION ALL SELECT polrelid, concat(pg_get_expr(polqual, polrelid), ' ',
                           pg_get_expr(polwithcheck, polrelid)) FROM pg_catalog.pg_policy
          UNION ALL SELECT inhparent, inhrelid::regclass::text FROM pg_catalog.pg_inherits
          UNION ALL SELECT confrelid, conrelid::regclass::text FROM pg_catalog.pg_constraint
                     WHERE contype = 'f' AND (confdeltype NOT IN ('a', 'r')
                                              OR confupdtype NOT IN ('a', 'r'))
        ) part (relation, body) ON relation = oid
      ) definition (name, body) WHERE lower(name) IN (%1$s)
      """;

  final String address;
  final BaseConnection raw;

  /** The {@link System#nanoTime} at which the session was last known to work. */
  long usedAt = System.nanoTime();

  /** The values of the settings that the application has changed, as last read or written. */
  private Map<String, String> settings = Map.of();

  Session(String address, BaseConnection raw) {
    this.address = address;
    this.raw = raw;
  }

  boolean isIdle() {
    return raw.getTransactionState() == TransactionState.IDLE;
  }

  boolean isClosed() {
    return raw.getQueryExecutor().isClosed();
  }

  /** Returns whether the instance responds, and closes the session if it does not. */
  boolean ping() throws SQLException {
    if (raw.isValid(PING_TIMEOUT_SECONDS)) {
      usedAt = System.nanoTime();
    } else {
      abort();
    }
    return !isClosed();
  }

  /** Closes the socket, even if another thread is waiting on it. */
  void abort() {
    raw.getQueryExecutor().abort();
  }

  void close() {
    try {
      raw.close();
    } catch (SQLException e) {
      abort();
    }
  }

  /**
   * Runs SQL, and returns the rows of its first result. Its notices do not reach the application.
   */
  List<String[]> query(String sql) throws SQLException {
    try (var statement = (BaseStatement) raw.createStatement()) {
      statement.setFetchSize(0);
      boolean hasRows = statement.executeWithFlags(sql, QueryExecutor.QUERY_SUPPRESS_BEGIN);
      ResultSet result = statement.getResultSet();
      var rows = new ArrayList<String[]>();
      while (hasRows && result.next()) {
        var row = new String[result.getMetaData().getColumnCount()];
        for (int i = 0; i < row.length; i++) {
          row[i] = result.getString(i + 1);
        }
        rows.add(row);
      }
      return rows;
    }
  }

  /** Asks for the key of a statement, given the types of its parameters, without executing it. */
  Description describe(String sql, Collection<Call> parameters) throws SQLException {
    query("SET pico_query_metadata = on");
    // Only Parse causes a notice. The space makes this a text that PgJDBC has not yet prepared.
    try (PreparedStatement statement = raw.prepareStatement(" " + sql)) {
      for (Call setter : parameters) {
        setter.on(statement);
      }
      statement.getParameterMetaData();
      String notice = "";
      for (var next = statement.getWarnings(); next != null; next = next.getNextWarning()) {
        notice = next.getMessage();
      }
      return Description.parse(notice);
    } finally {
      try {
        query("RESET pico_query_metadata");
      } catch (SQLException e) {
        abort();
      }
    }
  }

  /** Returns the values of those of the settings {@code names} that exist. */
  Map<String, String> readSettings(Set<String> names) throws SQLException {
    var values = new HashMap<String, String>();
    String sql = "SELECT name, current_setting(name, true) FROM unnest(ARRAY[%s]) name";
    for (String[] row : query(sql.formatted(literals(names)))) {
      if (row[1] != null) {
        values.put(row[0], row[1]);
      }
    }
    settings = values;
    return values;
  }

  /**
   * Changes those of the session's settings that are not known to have the {@code wanted} value.
   */
  void writeSettings(Map<String, String> wanted) throws SQLException {
    var changes = new StringJoiner(", ", "SELECT ", "").setEmptyValue("");
    for (var setting : wanted.entrySet()) {
      if (!setting.getValue().equals(settings.get(setting.getKey()))) {
        String arguments = literals(List.of(setting.getKey(), setting.getValue()));
        changes.add("pg_catalog.set_config(" + arguments + ", false)");
      }
    }
    if (changes.length() > 0) {
      // PgJDBC discards its prepared statements after SET search_path, but not after set_config.
      boolean hasNewPath = !Objects.equals(wanted.get("search_path"), settings.get("search_path"));
      query(changes + (hasNewPath ? "; DEALLOCATE ALL" : ""));
    }
    settings = wanted;
  }

  /**
   * Returns whether a statement with the given words can change its session indirectly, through any
   * chain of routines, views, triggers, defaults and policies.
   */
  boolean mayChangeSession(Set<String> words) throws SQLException {
    var seen = new HashSet<>(words);
    for (Set<String> names = words; !names.isEmpty(); ) {
      var next = new HashSet<String>();
      for (String[] row : query(DEFINITIONS.formatted(literals(names)))) {
        var body = new Sql(String.valueOf(row[0]), true);
        if (body.localState != null || body.resets || !body.settings.isEmpty()) {
          return true;
        }
        next.addAll(body.words);
      }
      next.removeAll(seen);
      seen.addAll(next);
      names = next;
    }
    return false;
  }

  private String literals(Collection<String> values) throws SQLException {
    var list = new StringJoiner(", ");
    for (String value : values) {
      list.add("'" + raw.escapeLiteral(value) + "'");
    }
    return list.toString();
  }
}
