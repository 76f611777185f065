package basalt.jdbc;

import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.Set;
import java.util.concurrent.ThreadLocalRandom;
import javax.sql.DataSource;

/**
 * A policy that repeats a transaction after a conflict or a failover, unless it may have committed.
 *
 * @param maxConflicts the number of retries after a serialization failure or deadlock
 * @param failoverTimeout the time from the first failure of an instance until the last retry
 */
public record Retry(int maxConflicts, Duration failoverTimeout) {
  /** The policy of 50 conflicts and 30 seconds. */
  public static final Retry DEFAULT = new Retry(50, Duration.ofSeconds(30));

  /** The SQLSTATE of a write that has either committed entirely or not at all. */
  public static final String OUTCOME_UNKNOWN = "08007";

  private static final Set<String> CONFLICTS = Set.of("40001", "40P01");
  private static final Set<String> OUTAGES =
      Set.of("08001", "08003", "08006", "53300", "57P01", "57P02", "57P03", "57P05");
  private static final int MAX_DELAY_MS = 100;

  /**
   * The body of a transaction. It can run several times, so it should have no other effects.
   *
   * @param <T> the type of the result
   */
  @FunctionalInterface
  public interface Work<T> {
    /** Runs the statements of the transaction, without committing it or closing the connection. */
    T run(Connection connection) throws SQLException;
  }

  /**
   * Runs {@code work} in a transaction, commits it, and returns its result.
   *
   * @param source a {@link BasaltDataSource} or a pool of this driver's connections, from which
   *     each attempt takes one
   * @throws SQLException the error of the last attempt. Unless its SQLSTATE is {@link
   *     #OUTCOME_UNKNOWN} or {@code work} has committed by itself, the transaction had no effect.
   */
  public <T> T transaction(DataSource source, Work<T> work) throws SQLException {
    int conflicts = 0;
    int outages = 0;
    long firstOutage = 0;
    while (true) {
      var attempt = new Attempt();
      try {
        return attempt.run(source, work);
      } catch (SQLException e) {
        String state = attempt.mayHaveCommitted ? "" : String.valueOf(e.getSQLState());
        if (OUTAGES.contains(state) && outages++ == 0) {
          firstOutage = System.nanoTime();
        }
        boolean isRetried =
            CONFLICTS.contains(state) && conflicts++ < maxConflicts
                || OUTAGES.contains(state)
                    && failoverTimeout.compareTo(Duration.ofNanos(System.nanoTime() - firstOutage))
                        > 0;
        if (!isRetried || !backOff(conflicts + outages)) {
          throw e;
        }
      }
    }
  }

  /** Sleeps for a random time that grows with {@code failures}. Returns false if interrupted. */
  private static boolean backOff(int failures) {
    int limitMs = Math.min(1 << Math.min(failures - 1, 16), MAX_DELAY_MS);
    try {
      Thread.sleep(ThreadLocalRandom.current().nextInt(limitMs));
      return true;
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
      return false;
    }
  }

  /** One execution of the work on one connection. */
  private static final class Attempt {
    /** Whether the work has ended a transaction by itself, and so cannot be repeated. */
    boolean mayHaveCommitted;

    <T> T run(DataSource source, Work<T> work) throws SQLException {
      Connection connection = source.getConnection();
      try {
        // Another driver would report an unconfirmed commit as an ordinary lost connection.
        var routed = connection.unwrap(RoutedConnection.class);
        connection.setAutoCommit(false);
        long commits = routed.commits();
        T result;
        try {
          result = work.run(connection);
        } finally {
          mayHaveCommitted = routed.commits() != commits;
        }
        // If the work has swallowed an error, PgJDBC's commit would silently roll back.
        routed.checkTransaction();
        connection.commit();
        return result;
      } finally {
        // An error here must neither hide the outcome nor cause a retry after the commit.
        try (connection) {
          if (!connection.getAutoCommit()) {
            connection.rollback();
          }
        } catch (SQLException e) {
          BasaltDriver.LOG.fine(() -> "could not release a connection: " + e.getMessage());
        }
      }
    }
  }
}
