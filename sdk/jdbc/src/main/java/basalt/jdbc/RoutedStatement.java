package basalt.jdbc;

import java.net.SocketTimeoutException;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import org.postgresql.PGStatement;
import org.postgresql.util.PSQLException;

/**
 * A plain, prepared or callable statement that follows its connection from session to session.
 *
 * <p>Every call goes at once to a PgJDBC statement, which validates it, and is also recorded. After
 * a move, the calls are repeated on a new PgJDBC statement. That is cheap, because each session
 * caches its server-side statements by their text.
 */
final class RoutedStatement extends Handler {
  private static final int MAX_ATTEMPTS = 3;

  final Statement proxy;

  private final RoutedConnection connection;
  private final Call constructor;

  /** The text of a prepared or callable statement, or null for a plain one. */
  private final Sql prepared;

  private final Map<String, Call> options = new LinkedHashMap<>();
  private final Map<Integer, Call> parameters = new HashMap<>();
  private final List<Map<Integer, Call>> parameterBatch = new ArrayList<>();
  private final List<Sql> textBatch = new ArrayList<>();

  private Session session;
  private volatile Statement delegate;
  private volatile boolean isCanceled;
  private RoutedResult lastResult;

  /** Wraps a statement of the current session. {@code constructor} creates another one like it. */
  RoutedStatement(RoutedConnection connection, Call constructor, Statement delegate)
      throws SQLException {
    this.connection = connection;
    this.constructor = constructor;
    session = connection.current();
    this.delegate = delegate;
    boolean isPrepared = constructor.name().startsWith("prepare");
    prepared = isPrepared ? connection.cluster.analyze((String) constructor.args()[0]) : null;
    proxy = (Statement) proxy(this, constructor.method().getReturnType(), PGStatement.class);
    if (delegate.getResultSetConcurrency() == ResultSet.CONCUR_UPDATABLE) {
      connection.pin("an updatable result set");
    }
  }

  @Override
  Statement delegate() {
    return delegate;
  }

  @Override
  void expose() throws SQLException {
    connection.expose();
    connection.locked(this::follow);
  }

  @Override
  Object handle(Call call) throws SQLException {
    String name = call.name();
    if (name.startsWith("execute")) {
      isCanceled = false;
      return wrap(connection.locked(() -> execute(call)));
    } else if (call.method().getDeclaringClass() != Statement.class
        && call.args().length > 1
        && name.startsWith("set")) {
      // PgJDBC looks up the types of some values, for which it needs a working session.
      Statement target =
          session.isClosed() ? (Statement) connection.locked(this::follow) : delegate;
      Call setter = call.bindOn(target);
      parameters.put((Integer) call.args()[0], setter);
      return null;
    }
    switch (name) {
      case "getConnection" -> {
        call.on(delegate);
        return connection.proxy;
      }
      case "getWarnings" -> {
        return Notices.withoutRouting(delegate.getWarnings());
      }
      case "getMetaData", "getParameterMetaData" -> {
        return connection.locked(() -> describe(call));
      }
      case "cancel" -> isCanceled = true;
      default -> {}
    }
    Object result = call.on(delegate);
    record(call);
    return wrap(result);
  }

  /** Records a successful call if it has changed the statement. */
  private void record(Call call) {
    switch (call.name()) {
      case "addBatch" -> {
        if (prepared == null) {
          textBatch.add(new Sql((String) call.args()[0]));
        } else {
          parameterBatch.add(Map.copyOf(parameters));
        }
      }
      case "clearBatch" -> clearBatch();
      case "clearParameters" -> parameters.clear();
      case "registerOutParameter" -> options.put("out " + call.args()[0], call);
      default -> {
        if (call.name().startsWith("set") || call.name().equals("closeOnCompletion")) {
          // Two methods can set the same option, so the order of the last calls matters.
          options.remove(call.name());
          options.put(call.name(), call);
        }
      }
    }
  }

  private void clearBatch() {
    parameterBatch.clear();
    textBatch.clear();
  }

  /** Wraps {@code result} if it is a result set. */
  Object wrap(Object result) {
    if (!(result instanceof ResultSet rows)) {
      return result;
    }
    if (lastResult == null || lastResult.delegate() != rows) {
      lastResult = new RoutedResult(connection, proxy, rows);
    }
    return lastResult.proxy;
  }

  /** Returns a PgJDBC statement with the recorded state on the connection's current session. */
  private Statement copy() throws SQLException {
    var copy = (Statement) constructor.on(connection.current().raw);
    // The connection's default may have changed since the statement was created.
    copy.setFetchSize(delegate.getFetchSize());
    for (Sql sql : textBatch) {
      copy.addBatch(sql.text);
    }
    for (Map<Integer, Call> row : parameterBatch) {
      repeat(row, copy);
      ((PreparedStatement) copy).addBatch();
      ((PreparedStatement) copy).clearParameters();
    }
    repeat(options, copy);
    repeat(parameters, copy);
    return copy;
  }

  private static void repeat(Map<?, Call> calls, Statement target) throws SQLException {
    for (Call call : calls.values()) {
      call.on(target);
    }
  }

  /** Moves the statement to the current session, which closes its results. Returns the delegate. */
  private Statement follow() throws SQLException {
    if (session != connection.current() && !delegate.isClosed()) {
      Statement previous = delegate;
      delegate = copy();
      session = connection.current();
      previous.close();
    }
    return delegate;
  }

  /** Asks the current session for metadata, because only it sees its uncommitted tables. */
  private Object describe(Call call) throws SQLException {
    if (session == connection.current() || delegate.isClosed()) {
      return call.on(delegate);
    }
    try (Statement copy = copy()) {
      return call.on(copy);
    }
  }

  private Object execute(Call call) throws SQLException {
    boolean isBatch = call.name().endsWith("Batch");
    if (delegate.isClosed()
        || connection.current().isClosed()
        || prepared != null && call.args().length > 0) {
      // PgJDBC reports the misuse.
      return call.on(delegate);
    }
    List<Sql> texts =
        prepared != null
            ? List.of(prepared)
            : isBatch ? textBatch : List.of(new Sql((String) call.args()[0]));
    SQLException lostRead = null;
    try {
      for (int attempt = 1; ; attempt++) {
        // A batch is not split, because PgJDBC runs it as one transaction.
        var execution =
            new Execution(
                texts, isBatch && !parameterBatch.isEmpty() ? parameterBatch.get(0) : parameters);
        try {
          return execution.run(call, lostRead);
        } catch (SQLException e) {
          if (!execution.isSent) {
            throw e;
          }
          boolean isLost = session.isClosed() && !isTimeout(e);
          // A session that was ended while idle never read the statement. Neither this nor a
          // refusal proves anything about a batch or a script, which PgJDBC can commit in parts.
          boolean isUnread = isLost && wasIdle(e) && !isBatch && !texts.get(0).isScript;
          boolean isDeclined = "57P03".equals(e.getSQLState()) && session.isIdle() && !isBatch;
          if (execution.mayCommit && session.isClosed() && !isUnread) {
            throw RoutedConnection.outcomeUnknown(e);
          }
          boolean isRetried = isUnread || execution.isRepeatable && (isDeclined || isLost);
          if (!isRetried || attempt == MAX_ATTEMPTS || isCanceled || !connection.recover()) {
            throw e;
          }
          if (isLost && !isUnread && connection.current().raw.getAutoCommit()) {
            // Only its description says that the statement was a read, and that may be outdated.
            execution.forgetDescription();
            lostRead = e;
          }
        }
      }
    } finally {
      if (isBatch && !delegate.isClosed()) {
        delegate.clearBatch();
        clearBatch();
      }
    }
  }

  /** Returns whether the server has ended an idle session, after a timeout or in a drain. */
  private static boolean wasIdle(SQLException error) {
    var message = error instanceof PSQLException server ? server.getServerErrorMessage() : null;
    return "57P05".equals(error.getSQLState())
        || "57P01".equals(error.getSQLState())
            && message != null
            && String.valueOf(message.getDetail()).startsWith("The session was idle");
  }

  private static boolean isTimeout(Throwable error) {
    return error != null
        && (error instanceof SocketTimeoutException || isTimeout(error.getCause()));
  }

  /** One attempt to execute the statement. */
  private final class Execution {
    private final List<Sql> texts;
    private final Map<Integer, Call> keyParameters;
    private Description description;
    private List<String> cacheKey;

    /** Whether the statement was handed to a working session. */
    boolean isSent;

    /** Whether the statement can have taken effect although its session is lost. */
    boolean mayCommit;

    /** Whether the statement is the only work that is lost with its session. */
    boolean isRepeatable;

    Execution(List<Sql> texts, Map<Integer, Call> keyParameters) {
      this.texts = texts;
      this.keyParameters = keyParameters;
    }

    void forgetDescription() {
      if (description != null) {
        connection.cluster.descriptions.remove(cacheKey, description);
      }
    }

    /** {@code lostRead} is the error of an earlier attempt that passed for a read, or null. */
    Object run(Call call, SQLException lostRead) throws SQLException {
      if (connection.canMove()) {
        connection.avoidFailedInstance();
      }
      if (connection.canMove()
          && constructor.name().equals("prepareStatement")
          && prepared.isQuery) {
        description = connection.route(prepared, keyParameters);
      }
      if (connection.current().isClosed()) {
        throw new SQLException("The connection was lost before the statement was sent.", "08006");
      }
      follow();
      if (isCanceled) {
        throw new SQLException("The statement was canceled before it was sent.", "57014");
      }
      boolean isReadOnly = description != null && description.isReadOnly();
      cacheKey = description == null ? null : connection.descriptionKey(prepared);
      isRepeatable = session.isIdle();
      mayCommit = session.isIdle() && session.raw.getAutoCommit() && !isReadOnly;
      for (Sql sql : texts) {
        isRepeatable &= sql.isQuery;
        mayCommit |= sql.mayCommit;
        connection.record(sql);
      }
      if (mayCommit && lostRead != null) {
        throw RoutedConnection.outcomeUnknown(lostRead);
      }
      if (mayCommit) {
        connection.countCommit();
      }
      isSent = true;
      long sentAt = System.nanoTime();
      Object result = call.on(delegate);
      session.usedAt = sentAt;
      long version = delegate.isClosed() ? -1 : Notices.topologyVersion(delegate.getWarnings());
      if (version >= 0) {
        connection.cluster.reportVersion(session.address, version);
        // A schema change may have given the statement another key.
        if (description != null && description.isWorthRenewing(sentAt)) {
          forgetDescription();
        }
      }
      return result;
    }
  }
}
