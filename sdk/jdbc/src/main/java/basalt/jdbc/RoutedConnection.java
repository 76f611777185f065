package basalt.jdbc;

import static basalt.jdbc.BasaltDriver.LOG;
import static java.util.concurrent.TimeUnit.SECONDS;

import java.sql.BatchUpdateException;
import java.sql.Connection;
import java.sql.DatabaseMetaData;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.SQLWarning;
import java.sql.Statement;
import java.sql.Wrapper;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.locks.ReentrantLock;
import org.postgresql.PGConnection;
import org.postgresql.PGNotification;
import org.postgresql.core.QueryExecutorBase;
import org.postgresql.core.TransactionState;
import org.postgresql.jdbc.PgConnection;
import org.postgresql.jdbc.PreferQueryMode;

/**
 * A connection that has up to one session per instance, of which one is <i>current</i>.
 *
 * <p>Everything that the application does goes to the current session. Between transactions, a
 * statement with a key makes its owner's session current, which is a <i>move</i>. To keep a move
 * invisible, each kind of state has one treatment:
 *
 * <pre>
 *   kept by PgJDBC, such as autocommit     the calls are repeated on the new session
 *   settings and sequence values           the new session takes over the reported state
 *   other, such as a temporary table       the server reports it, and the connection stays
 *   PgJDBC's objects in the application    the connection is pinned, and never moves again
 * </pre>
 *
 * <p>If the current session breaks and no state is lost with it, the connection moves. Otherwise it
 * closes, as that of PgJDBC does.
 */
final class RoutedConnection extends Handler {
  /** The time for which a session can be unused before it is tested again. */
  private static final long TRUSTED_IDLE_NS = SECONDS.toNanos(5);

  /** The length of the longest statement that is worth parsing twice, and keeping in the cache. */
  private static final int MAX_DESCRIBED_LENGTH = 64 << 10;

  private static final Call CREATE_STATEMENT;

  static {
    try {
      CREATE_STATEMENT = new Call(Connection.class.getMethod("createStatement"), new Object[0]);
    } catch (NoSuchMethodException e) {
      throw new AssertionError(e);
    }
  }

  /** An operation on the current session. */
  interface Operation {
    Object run() throws SQLException;
  }

  final Connection proxy = (Connection) proxy(this, Connection.class, PGConnection.class);
  final Cluster cluster;

  /** The lock of all mutable state. Closing and canceling do not take it. */
  private final ReentrantLock lock = new ReentrantLock();

  private final Map<String, Session> sessions = new ConcurrentHashMap<>();
  private volatile Session current;
  private volatile boolean isClosed;
  private boolean isPinned;

  /** The {@link System#nanoTime} at which the running operation began, or 0 if there is none. */
  private volatile long busySince;

  /** The last call for each piece of the state that PgJDBC keeps. */
  private final Map<String, Call> clientState = new HashMap<>();

  private long commits;

  /** The error that has aborted the last failed transaction. */
  private SQLException abortCause;

  private RoutedConnection(Properties properties) {
    cluster = Cluster.join(properties, this);
  }

  /** Connects to the first instance that accepts the connection. */
  static Connection open(Properties properties) throws SQLException {
    var connection = new RoutedConnection(properties);
    try {
      connection.current = connection.connectToAny();
    } finally {
      if (connection.current == null) {
        connection.close();
      }
    }
    // In simple mode, PgJDBC executes a statement that it is asked to describe.
    if (connection.current.raw.getPreferQueryMode() == PreferQueryMode.SIMPLE
        || properties.getProperty("replication") != null) {
      connection.pin("the simple query protocol");
    }
    return connection.proxy;
  }

  private Session connectToAny() throws SQLException {
    SQLException failure = null;
    for (String address : cluster.anyInstance()) {
      try {
        Session session = cluster.logIn(address);
        sessions.put(address, session);
        return session;
      } catch (SQLException e) {
        if (!isInstanceFailure(e)) {
          throw e;
        }
        failure = e;
      }
    }
    throw failure;
  }

  /** Returns false for an error that every instance would report, such as a wrong password. */
  private static boolean isInstanceFailure(SQLException error) {
    return String.valueOf(error.getSQLState()).matches("(08|53|57)...");
  }

  Session current() {
    return current;
  }

  @Override
  Wrapper delegate() {
    return current.raw;
  }

  @Override
  void expose() throws SQLException {
    locked(() -> pin("direct use of PgJDBC's objects"));
  }

  @Override
  Object handle(Call call) throws SQLException {
    switch (call.name()) {
      case "close" -> close();
      case "abort" -> {
        // This comes first, or a statement that the abort interrupts would be repeated elsewhere.
        if (call.args()[0] != null) {
          isClosed = true;
        }
        call.on(current.raw);
        sessions.values().forEach(Session::abort);
        cluster.leave(this);
      }
      case "isClosed" -> {
        // A running operation can still replace a broken session.
        return isClosed || busySince == 0 && current.isClosed();
      }
      case "cancelQuery" -> call.on(current.raw);
      default -> {
        return locked(() -> handleLocked(call));
      }
    }
    return null;
  }

  private Object handleLocked(Call call) throws SQLException {
    Object[] args = call.args();
    switch (call.name()) {
      case "createStatement", "prepareStatement", "prepareCall" -> {
        return new RoutedStatement(this, call, (Statement) call.on(current.raw)).proxy;
      }
      case "commit" -> {
        return commit(call);
      }
      case "getMetaData" -> {
        call.on(current.raw);
        return proxy(new MetaData(), DatabaseMetaData.class);
      }
      case "getWarnings" -> {
        return Notices.withoutRouting(current.raw.getWarnings());
      }
      case "setAutoCommit",
          "setReadOnly",
          "setHoldability",
          "setNetworkTimeout",
          "setTypeMap",
          "setPrepareThreshold",
          "setDefaultFetchSize",
          "setAutosave",
          "setAdaptiveFetch",
          "addDataType" -> {
        if (call.name().equals("setAutoCommit")
            && (boolean) args[0]
            && !current.raw.getAutoCommit()) {
          commit(call);
        } else {
          call.on(current.raw);
        }
        clientState.put(call.name().equals("addDataType") ? "type " + args[0] : call.name(), call);
        return null;
      }
      case "getCopyAPI",
              "getLargeObjectAPI",
              "getFastpathAPI",
              "getReplicationAPI",
              "getBackendPID" ->
          pin(call.name());
      default -> {}
    }
    return call.on(current.raw);
  }

  /** Runs an operation of the application, and closes the connection if its session is lost. */
  Object locked(Operation operation) throws SQLException {
    lock.lock();
    boolean isOutermost = lock.getHoldCount() == 1;
    boolean hadFailed = hasFailedTransaction();
    try {
      if (isOutermost) {
        busySince = System.nanoTime();
        // Fetching from a result can break the session, and its transaction, without this lock.
        closeIfBroken();
      }
      return operation.run();
    } catch (SQLException e) {
      if (!hadFailed && hasFailedTransaction()) {
        abortCause = e;
      }
      if ("57P03".equals(e.getSQLState())) {
        reportFailure();
      }
      throw e;
    } finally {
      if (isOutermost) {
        closeIfBroken();
        busySince = 0;
      }
      lock.unlock();
    }
  }

  private void closeIfBroken() {
    if (!isClosed && current.isClosed()) {
      reportFailure();
      close();
    }
  }

  private void reportFailure() {
    cluster.reportFailure(current.address, "a session has failed");
  }

  private void close() {
    isClosed = true;
    sessions.values().forEach(Session::close);
    cluster.leave(this);
  }

  /** Returns the current session if an operation has been running since before {@code time}. */
  Session busySince(long time) {
    long since = busySince;
    return since != 0 && since - time < 0 ? current : null;
  }

  // Transactions.

  private Object commit(Call call) throws SQLException {
    boolean isSent =
        !current.isClosed() && current.raw.getTransactionState() == TransactionState.OPEN;
    if (isSent) {
      countCommit();
    }
    try {
      return call.on(current.raw);
    } catch (SQLException e) {
      throw isSent && current.isClosed() ? outcomeUnknown(e) : e;
    }
  }

  /** Returns the error for a write that was sent but not answered. */
  static SQLException outcomeUnknown(SQLException cause) {
    String message = "The connection was lost, and it is not known whether the write committed.";
    return cause instanceof BatchUpdateException batch
        ? new BatchUpdateException(
            message, Retry.OUTCOME_UNKNOWN, 0, batch.getLargeUpdateCounts(), cause)
        : new SQLException(message, Retry.OUTCOME_UNKNOWN, cause);
  }

  void countCommit() {
    commits++;
  }

  /** Returns the number of requests that may have committed a transaction. */
  long commits() {
    return commits;
  }

  private boolean hasFailedTransaction() {
    return current.raw.getTransactionState() == TransactionState.FAILED;
  }

  /** Throws the error that has aborted the current transaction, if it is aborted. */
  void checkTransaction() throws SQLException {
    if (hasFailedTransaction()) {
      throw abortCause != null
          ? abortCause
          : new SQLException("The transaction is aborted.", "25P02");
    }
  }

  // Session state.

  /** Keeps the connection on its current session from now on. Returns false, as in "not moved". */
  boolean pin(String reason) {
    if (!isPinned) {
      LOG.fine(() -> "pinning a connection to " + current.address + " because of " + reason);
    }
    isPinned = true;
    return false;
  }

  /** Returns whether the connection must keep its session, at least for now. */
  private boolean isTied() {
    return isPinned || current.state().isPinned();
  }

  /** Records the effects of {@code sql}, which is about to run on the current session. */
  void record(Sql sql) {
    // A connection that has a temporary table may create more of them all the time.
    if (sql.changesSchema && !isTied()) {
      cluster.forgetSchema();
    }
    if (sql.readsBackendPid) {
      pin("pg_backend_pid");
    }
  }

  // Routing.

  /** Returns whether the connection is between transactions, and has no state that ties it. */
  boolean canMove() {
    return !isClosed && current.isIdle() && !isTied();
  }

  /** Leaves the current session if its instance has failed. Requires {@link #canMove}. */
  void avoidFailedInstance() throws SQLException {
    if (cluster.hasFailedSince(current.address, current.usedAt)) {
      boolean hasMoved = !cluster.isAvailable(current.address) && moveToAny();
      if (!hasMoved && !current.ping()) {
        recover();
      }
    }
  }

  /** Returns the key under which the description of {@code sql} is cached. */
  List<String> descriptionKey(Sql sql) {
    SessionState state = current.state();
    return List.of(sql.text, state.searchPath(), state.users().get(0), state.users().get(1));
  }

  /**
   * Moves to the instance that has the rows of a prepared query, if it is known and can be reached.
   * Requires {@link #canMove}. Returns the description of the query, or null if there is none.
   */
  Description route(Sql sql, Map<Integer, Call> parameters) throws SQLException {
    if (sql.text.length() > MAX_DESCRIBED_LENGTH) {
      return null;
    }
    Description description;
    try {
      description = describe(sql, parameters);
    } catch (SQLException e) {
      // Nothing of the application's has been sent yet.
      if (current.isClosed() && !recover()) {
        throw e;
      }
      return null;
    }
    boolean isReadOnly =
        current.raw.getAutoCommit() ? description.isReadOnly() : current.raw.isReadOnly();
    String preference = isReadOnly ? current.state().readPreference() : "leader";
    List<String> addresses =
        cluster.choose(cluster.topology().owner(description, parameters), preference);
    if (!addresses.contains(current.address)) {
      addresses.sort(Comparator.comparing(address -> !sessions.containsKey(address)));
      moveTo(addresses);
    }
    return description;
  }

  private Description describe(Sql sql, Map<Integer, Call> parameters) throws SQLException {
    Description description = cluster.descriptions.get(descriptionKey(sql));
    if (description == null) {
      try {
        if (cluster.topology() == Topology.UNKNOWN) {
          cluster.refresh(current);
        }
        description = current.describe(sql.text, parameters.values());
      } catch (SQLException e) {
        if (current.isClosed()) {
          throw e;
        }
        // If the statement is at fault, executing it reports the error.
        LOG.fine(() -> "could not describe a statement: SQLSTATE " + e.getSQLState());
        description = Description.parse("");
      }
      cluster.trimCaches();
      cluster.descriptions.put(descriptionKey(sql), description);
    }
    return description;
  }

  /**
   * Leaves a failed session that had no transaction. Returns false if it has state that is needed.
   */
  boolean recover() {
    reportFailure();
    return moveToAny();
  }

  private boolean moveToAny() {
    List<String> addresses = new ArrayList<>(cluster.anyInstance());
    // The instance that has just failed is the last resort.
    addresses.remove(current.address);
    addresses.add(current.address);
    return moveTo(addresses);
  }

  /**
   * Makes a session on the first reachable address current. Returns false if nothing has changed.
   */
  private boolean moveTo(List<String> addresses) {
    for (String address : addresses) {
      if (isTied() || isClosed || address.equals(current.address) && !current.isClosed()) {
        return false;
      }
      Session next = null;
      try {
        next = sessionAt(address);
        moveTo(next);
        return true;
      } catch (SQLException e) {
        if (next != null && !next.isClosed() && !isInstanceFailure(e)) {
          return pin("state that could not be copied: SQLSTATE " + e.getSQLState());
        } else if (next != null) {
          cluster.reportFailure(address, e.getMessage());
        }
      }
    }
    return false;
  }

  private void moveTo(Session next) throws SQLException {
    // These calls come first, because some of them change settings.
    for (Call call : clientState.values()) {
      call.on(next.raw);
    }
    next.takeOver(current.state());
    Session previous = current;
    current = next;
    // Notifications from before an UNLISTEN may not have been collected yet.
    for (PGNotification notification : previous.raw.getQueryExecutor().getNotifications()) {
      ((QueryExecutorBase) next.raw.getQueryExecutor()).addNotification(notification);
    }
    if (!previous.isClosed()) {
      SQLWarning warnings = previous.raw.getWarnings();
      if (warnings != null) {
        next.raw.unwrap(PgConnection.class).addWarning(warnings);
        previous.raw.clearWarnings();
      }
      // The metadata of an earlier result can still run queries, which must not open a transaction.
      previous.raw.setAutoCommit(true);
    }
  }

  /** Returns a working session on an instance, which is opened if necessary. */
  private Session sessionAt(String address) throws SQLException {
    Session session = sessions.get(address);
    if (session != null && !session.isClosed()) {
      // A write on a session that has broken unnoticed would needlessly have an unknown outcome.
      boolean isSuspect =
          System.nanoTime() - session.usedAt > TRUSTED_IDLE_NS
              || cluster.hasFailedSince(address, session.usedAt);
      if (!isSuspect || session.ping()) {
        return session;
      }
    }
    sessions.values().removeIf(Session::isClosed);
    session = cluster.connect(address);
    sessions.put(address, session);
    // Another thread may have closed the connection without seeing this session.
    if (isClosed) {
      session.close();
    }
    return session;
  }

  /** The database's metadata, which follows the connection from session to session. */
  private final class MetaData extends Handler {
    @Override
    DatabaseMetaData delegate() throws SQLException {
      return current.raw.getMetaData();
    }

    @Override
    void expose() throws SQLException {
      RoutedConnection.this.expose();
    }

    @Override
    Object handle(Call call) throws SQLException {
      Object result =
          call.name().equals("getConnection") ? proxy : locked(() -> call.on(delegate()));
      if (result instanceof ResultSet rows) {
        return new RoutedStatement(RoutedConnection.this, CREATE_STATEMENT, rows.getStatement())
            .wrap(rows);
      }
      return result;
    }
  }
}
