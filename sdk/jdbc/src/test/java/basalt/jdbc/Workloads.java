package basalt.jdbc;

import static basalt.jdbc.ClusterFixture.run;

import com.zaxxer.hikari.HikariDataSource;
import java.net.URI;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.Scanner;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.atomic.AtomicLong;
import javax.sql.DataSource;

/** The driver's test program, which {@code tests/harness/drivers.py} specifies. */
public final class Workloads {
  private static final String READ = "SELECT balance FROM account WHERE id = ?";
  private static final String ADD = "UPDATE account SET balance = balance + ? WHERE id = ?";
  private static final AtomicLong STEPS = new AtomicLong();
  private static volatile boolean isRunning = true;

  private interface Step {
    void run(DataSource pool) throws Exception;
  }

  public static void main(String[] args) throws Exception {
    var uri = URI.create(args[1]);
    String url =
        "jdbc:%s://%s:%d%s?user=%s"
            .formatted(
                args[0].equals("plain-reads") ? "postgresql" : "basalt",
                uri.getHost(),
                uri.getPort(),
                uri.getPath(),
                uri.getUserInfo().replace(":", "&password="));
    switch (args[0]) {
      case "keyed" -> repeat(url, 1, Workloads::keyed);
      case "bank" -> repeat(url, 4, Workloads::transfer);
      case "writes" -> writes(url);
      default -> reads(url);
    }
  }

  private static long account() {
    return ThreadLocalRandom.current().nextLong(1000) + 1;
  }

  /** Repeats a step in several threads until the input ends. Any exception ends the program. */
  private static void repeat(String url, int count, Step step) throws Exception {
    try (var pool = new HikariDataSource()) {
      pool.setJdbcUrl(url);
      pool.setMaximumPoolSize(count);
      var threads = new Thread[count];
      for (int i = 0; i < count; i++) {
        threads[i] =
            new Thread(
                () -> {
                  try {
                    while (isRunning) {
                      step.run(pool);
                      Thread.sleep(10);
                    }
                  } catch (Throwable e) {
                    e.printStackTrace();
                    System.exit(1);
                  }
                });
        threads[i].start();
      }
      System.in.readAllBytes();
      isRunning = false;
      for (Thread thread : threads) {
        thread.join();
      }
    }
  }

  private static void keyed(DataSource pool) throws SQLException {
    long id = account();
    try {
      try (Connection connection = pool.getConnection()) {
        for (int i = 0; i < 4; i++) {
          run(connection, READ, account());
        }
        run(connection, ADD, 0, account());
      }
      Retry.DEFAULT.transaction(
          pool,
          connection -> {
            try (var batch = ClusterFixture.bind(connection.prepareStatement(ADD), 0, id)) {
              batch.addBatch();
              batch.addBatch();
              batch.executeBatch();
            }
            return run(connection, READ, id);
          });
    } catch (SQLException e) {
      if (!Retry.OUTCOME_UNKNOWN.equals(e.getSQLState())) {
        throw e;
      }
    }
    if (STEPS.incrementAndGet() == 1) {
      System.out.println("ready");
    }
  }

  private static void transfer(DataSource pool) {
    long id = STEPS.incrementAndGet();
    long source = account();
    long target = account();
    try {
      Retry.DEFAULT.transaction(
          pool,
          connection -> {
            run(connection, ADD, -7, source);
            run(connection, ADD, 7, target);
            return run(connection, "INSERT INTO transfer VALUES (?, ?, ?, 7)", id, source, target);
          });
      System.out.println("committed " + id);
    } catch (SQLException e) {
      System.out.println(
          (Retry.OUTCOME_UNKNOWN.equals(e.getSQLState()) ? "unknown " : "failed ") + id);
    }
  }

  /** Makes as many writes in autocommit mode as each input line says, without any retry. */
  private static void writes(String url) throws SQLException {
    try (var connection = DriverManager.getConnection(url)) {
      for (var input = new Scanner(System.in); input.hasNextInt(); ) {
        for (int left = input.nextInt(); left > 0; left--) {
          run(connection, ADD, 1, account());
        }
        System.out.println("done");
      }
    }
  }

  private static void reads(String url) throws SQLException {
    try (var connection = DriverManager.getConnection(url);
        var read = connection.prepareStatement(READ)) {
      for (var input = new Scanner(System.in); input.hasNextInt(); ) {
        for (int left = input.nextInt(); left > 0; left--) {
          read.setLong(1, account());
          read.executeQuery().close();
        }
        System.out.println("done");
      }
    }
  }
}
