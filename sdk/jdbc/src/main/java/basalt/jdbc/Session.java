package basalt.jdbc;

import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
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
  private static final String TAKE_OVER =
      "SELECT pg_catalog.set_config('" + SessionState.PARAMETER + "', ?, false)";

  final String address;
  final BaseConnection raw;

  /** The {@link System#nanoTime} at which the session was last known to work. */
  long usedAt = System.nanoTime();

  private SessionState state = SessionState.parse("");

  /** Whether the driver has changed a setting for itself, so that reports must be ignored. */
  private boolean isDescribing;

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
    state();
    isDescribing = true;
    // Only Parse causes a notice. The space makes this a text that PgJDBC has not yet prepared.
    try (PreparedStatement statement = raw.prepareStatement(" " + sql)) {
      query("SET pico_query_metadata = on");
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
        isDescribing = false;
      } catch (SQLException e) {
        abort();
      }
    }
  }

  /** Returns the state after the last transaction, which remains known if the session breaks. */
  SessionState state() {
    String text = raw.getQueryExecutor().getParameterStatus(SessionState.PARAMETER);
    if (text != null && !isDescribing && !text.equals(state.text())) {
      state = SessionState.parse(text);
      if (state.isPinned()) {
        BasaltDriver.LOG.fine(() -> "the session on " + address + " reports " + text);
      }
    }
    return state;
  }

  /** Gives the session the state of another one, unless it has that state already. */
  void takeOver(SessionState wanted) throws SQLException {
    SessionState before = state();
    if (before.text().equals(wanted.text())) {
      return;
    }
    try (var statement = raw.prepareStatement(TAKE_OVER)) {
      statement.setFetchSize(0);
      statement.setString(1, wanted.text());
      ((BaseStatement) statement).executeWithFlags(QueryExecutor.QUERY_SUPPRESS_BEGIN);
    }
    if (!state().text().equals(wanted.text())) {
      throw new SQLException("The session has not taken over the state.", "55000");
    }
    // PgJDBC discards its prepared statements after SET search_path, but not after set_config.
    if (!before.searchPath().equals(wanted.searchPath())) {
      query("DEALLOCATE ALL");
    }
  }
}
