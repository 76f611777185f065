package basalt.jdbc;

import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;

/** A result set that leads back to the application's statement instead of to that of a session. */
final class RoutedResult extends Handler {
  final ResultSet proxy = (ResultSet) proxy(this, ResultSet.class);

  private final RoutedConnection connection;
  private final Statement statement;
  private final ResultSet rows;

  RoutedResult(RoutedConnection connection, Statement statement, ResultSet rows) {
    this.connection = connection;
    this.statement = statement;
    this.rows = rows;
  }

  @Override
  ResultSet delegate() {
    return rows;
  }

  @Override
  void expose() throws SQLException {
    connection.expose();
  }

  @Override
  Object handle(Call call) throws SQLException {
    return switch (call.name()) {
      case "getStatement" -> call.on(rows) == null ? null : statement;
      case "getWarnings" -> Notices.withoutRouting(rows.getWarnings());
      default -> call.on(rows);
    };
  }
}
