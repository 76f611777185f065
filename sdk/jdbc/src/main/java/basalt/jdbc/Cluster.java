package basalt.jdbc;

import static basalt.jdbc.BasaltDriver.LOG;
import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import basalt.jdbc.Topology.Instance;
import java.net.URLEncoder;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Properties;
import java.util.Set;
import java.util.WeakHashMap;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Semaphore;
import java.util.concurrent.ThreadLocalRandom;
import org.postgresql.core.BaseConnection;

/**
 * The knowledge of a cluster that all connections with the same URL and properties share.
 *
 * <p>Statements read it without locking. A monitor thread, which ends with the last connection,
 * checks the topology's version after a routing notice with a higher one, after a failure, and
 * while a statement is late, because a hung instance reports no error. It reloads the topology only
 * if the version has risen. Times are values of {@link System#nanoTime}.
 */
final class Cluster {
  private static final long OUTAGE_MIN_NS = MILLISECONDS.toNanos(250);
  private static final long OUTAGE_MAX_NS = SECONDS.toNanos(30);
  private static final long CACHE_LIFETIME_NS = SECONDS.toNanos(60);

  /** The time after which the monitor asks another instance, in case its source is cut off. */
  private static final long SOURCE_LIFETIME_NS = SECONDS.toNanos(5);

  private static final int SOURCE_TIMEOUT_MS = 2000;
  private static final int LATE_MS = 500;
  private static final int REFRESH_GAP_MS = 50;
  private static final int LOGIN_TIMEOUT_SECONDS = 10;
  private static final int MAX_CACHE_ENTRIES = 4096;
  private static final int MAX_CACHED_SQL_LENGTH = 8192;

  /** The clusters by their properties. Its lock also guards each cluster's connections. */
  private static final Map<Map<String, String>, Cluster> ALL = new HashMap<>();

  /** The last failure of an instance, and the period for which it is avoided. */
  private record Outage(long failedAt, long until, long length) {}

  /** The highest version in a routing notice since the last refresh, and the notice's sender. */
  private record Announcement(long version, String address) {}

  /** The descriptions by statement text and by the settings that determine what its names mean. */
  final Map<List<String>, Description> descriptions = new ConcurrentHashMap<>();

  private final Map<String, String> key;
  private final Properties properties = new Properties();
  private final List<String> seeds = new ArrayList<>();
  private final Set<RoutedConnection> connections = Collections.newSetFromMap(new WeakHashMap<>());
  private final Map<String, Sql> statements = new ConcurrentHashMap<>();
  private final Map<String, Outage> outages = new ConcurrentHashMap<>();
  private final Semaphore refreshRequests = new Semaphore(0);
  private volatile Topology topology = Topology.UNKNOWN;
  private volatile Announcement announcement;

  /** Whether the last login failed because of the password, which may have been changed. */
  private volatile boolean isPasswordRejected;

  // Only the monitor thread uses these.
  private Session source;
  private long sourceOpenedAt;

  private Cluster(Map<String, String> key) {
    this.key = key;
    properties.putAll(key);
    String[] hosts = key.get("PGHOST").split(",");
    String[] ports = key.get("PGPORT").split(",");
    for (int i = 0; i < hosts.length; i++) {
      seeds.add(hosts[i] + ":" + ports[Math.min(i, ports.length - 1)]);
    }
    if (Boolean.parseBoolean(key.get("loadBalanceHosts"))) {
      Collections.shuffle(seeds);
    }
    String preference = key.get(BasaltDriver.READ_PREFERENCE);
    properties.setProperty(
        "options",
        key.getOrDefault("options", "")
            + " -c routing_notices=on -c session_state=report"
            + (preference == null ? "" : " -c read_preference=" + preference));
    // Without a limit, a hung instance would block the statement that first needs it.
    if (DriverManager.getLoginTimeout() == 0) {
      properties.putIfAbsent("loginTimeout", Integer.toString(LOGIN_TIMEOUT_SECONDS));
    }
  }

  /** Returns the cluster for {@code properties}, and keeps it until {@code connection} leaves. */
  static Cluster join(Properties properties, RoutedConnection connection) {
    var key = new HashMap<String, String>();
    properties.stringPropertyNames().forEach(name -> key.put(name, properties.getProperty(name)));
    synchronized (ALL) {
      Cluster cluster = ALL.get(key);
      if (cluster == null) {
        cluster = new Cluster(key);
        var monitor = new Thread(cluster::monitor, "basalt-jdbc-monitor");
        monitor.setDaemon(true);
        monitor.start();
        ALL.put(key, cluster);
      }
      cluster.connections.add(connection);
      return cluster;
    }
  }

  void leave(RoutedConnection connection) {
    synchronized (ALL) {
      connections.remove(connection);
      if (connections.isEmpty()) {
        refreshRequests.release();
      }
    }
  }

  Topology topology() {
    return topology;
  }

  /** Returns the analysis of a prepared statement's text. */
  Sql analyze(String text) {
    if (text.length() > MAX_CACHED_SQL_LENGTH) {
      return new Sql(text);
    }
    trimCaches();
    return statements.computeIfAbsent(text, Sql::new);
  }

  /** Empties each cache that is full. */
  void trimCaches() {
    for (var cache : List.of(statements.keySet(), descriptions.keySet())) {
      if (cache.size() > MAX_CACHE_ENTRIES) {
        cache.clear();
      }
    }
  }

  /** Discards everything that depends on the schema. */
  void forgetSchema() {
    descriptions.clear();
  }

  /**
   * Opens a session that the application has not asked for, unless that could lock out its user.
   */
  Session connect(String address) throws SQLException {
    if (isPasswordRejected) {
      throw new SQLException("The password has been rejected before.", "28P01");
    }
    return logIn(address);
  }

  /** Opens a session, and records whether the instance has accepted it. */
  Session logIn(String address) throws SQLException {
    // Other threads keep avoiding an instance that has failed, while this one tries it.
    outages.computeIfPresent(
        address,
        (same, last) -> {
          long length = Math.min(last.length * 2, OUTAGE_MAX_NS);
          return new Outage(last.failedAt, System.nanoTime() + length, length);
        });
    String database = URLEncoder.encode(key.getOrDefault("PGDBNAME", ""), UTF_8);
    try {
      var raw =
          BasaltDriver.PGJDBC.connect("jdbc:postgresql://" + address + "/" + database, properties);
      if (raw == null) {
        throw new SQLException("The address \"" + address + "\" is not valid.", "08001");
      }
      var session = new Session(address, (BaseConnection) raw);
      if (!seeds.contains(address)) {
        checkMembership(session);
      }
      outages.computeIfPresent(
          address, (same, last) -> new Outage(last.failedAt, last.failedAt, 0));
      isPasswordRejected = false;
      return session;
    } catch (SQLException e) {
      if ("28P01".equals(e.getSQLState())) {
        isPasswordRejected = true;
      }
      reportFailure(address, e.getMessage());
      throw e;
    }
  }

  /**
   * Closes a new session and fails if it belongs to another cluster. An advertised address can lead
   * there if it is a loopback or private address, or has been reused.
   */
  private void checkMembership(Session session) throws SQLException {
    try {
      int timeoutMs = session.raw.getNetworkTimeout();
      session.raw.setNetworkTimeout(Runnable::run, (int) SECONDS.toMillis(LOGIN_TIMEOUT_SECONDS));
      if (!topology.includes(session)) {
        throw new SQLException(
            "The instance at " + session.address + " belongs to another cluster.", "08001");
      }
      session.raw.setNetworkTimeout(Runnable::run, timeoutMs);
    } catch (SQLException e) {
      session.close();
      throw e;
    }
  }

  /** Avoids an instance for a while, and has the topology checked. */
  void reportFailure(String address, String reason) {
    LOG.fine(() -> "avoiding instance " + address + ": " + reason);
    long now = System.nanoTime();
    outages.compute(
        address,
        (same, last) -> {
          long length = Math.max(last == null ? 0 : last.length, OUTAGE_MIN_NS);
          return new Outage(now, now + length, length);
        });
    refreshRequests.release();
  }

  /** Has the topology reloaded if a routing notice from {@code address} shows that it is stale. */
  void reportVersion(String address, long version) {
    Announcement last = announcement;
    if (version > topology.version() && (last == null || version > last.version)) {
      announcement = new Announcement(version, address);
      refreshRequests.release();
    }
  }

  boolean hasFailedSince(String address, long time) {
    Outage outage = outages.get(address);
    return outage != null && outage.failedAt - time > 0;
  }

  boolean isAvailable(String address) {
    Outage outage = outages.get(address);
    return outage == null || outage.until - System.nanoTime() <= 0;
  }

  /** Returns the available {@code members} that suit a read preference, or else all that are. */
  List<String> choose(Iterable<Instance> members, String preference) {
    var preferred = new ArrayList<String>();
    var others = new ArrayList<String>();
    for (Instance member : members) {
      if (member.isOnline() && isAvailable(member.address())) {
        boolean isPreferred = !preference.equals(member.isLeader() ? "replica" : "leader");
        (isPreferred ? preferred : others).add(member.address());
      }
    }
    var chosen = preferred.isEmpty() ? others : preferred;
    Collections.shuffle(chosen, ThreadLocalRandom.current());
    return chosen;
  }

  /** Returns the addresses to try for work without a key: leaders, followers and then seeds. */
  List<String> anyInstance() {
    var members = topology.instances().values();
    var addresses = new LinkedHashSet<>(choose(members, "leader"));
    addresses.addAll(choose(members, "any"));
    seeds.stream().filter(this::isAvailable).forEach(addresses::add);
    addresses.addAll(seeds);
    return new ArrayList<>(addresses);
  }

  /** Replaces the topology if that of {@code session} is newer. */
  void refresh(Session session) throws SQLException {
    Topology fetched = topology.refresh(session);
    synchronized (outages) {
      Topology old = topology;
      if (!fetched.supersedes(old)) {
        return;
      }
      old.instances()
          .forEach(
              (address, before) -> {
                Instance after = fetched.instances().get(address);
                if (after == null) {
                  outages.remove(address);
                } else if (!after.incarnation().equals(before.incarnation())) {
                  // The instance may have restarted, so it can be tried, but its idle sessions are
                  // suspect.
                  outages.put(address, new Outage(System.nanoTime(), System.nanoTime(), 0));
                } else if (after.isLeader() && !before.isLeader()) {
                  outages.computeIfPresent(
                      address, (same, last) -> new Outage(last.failedAt, last.failedAt, 0));
                }
              });
      topology = fetched;
    }
    LOG.fine(() -> "loaded topology version " + fetched.version());
  }

  private void monitor() {
    long cachedSince = System.nanoTime();
    try {
      while (true) {
        boolean isRequested = refreshRequests.tryAcquire(LATE_MS, MILLISECONDS);
        refreshRequests.drainPermits();
        synchronized (ALL) {
          if (connections.isEmpty() && ALL.remove(key, this)) {
            return;
          }
        }
        long now = System.nanoTime();
        if (now - cachedSince > CACHE_LIFETIME_NS) {
          forgetSchema();
          cachedSince = now;
        }
        var late = new HashSet<String>();
        lateSessions(now).forEach(session -> late.add(session.address));
        if (source != null
            && (now - sourceOpenedAt > SOURCE_LIFETIME_NS || late.contains(source.address))) {
          closeSource();
        }
        if (isRequested || !late.isEmpty()) {
          if (checkTopology(late)) {
            lateSessions(now).stream().filter(this::isOffline).forEach(Session::abort);
          }
          Thread.sleep(REFRESH_GAP_MS);
        }
      }
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
    } finally {
      synchronized (ALL) {
        ALL.remove(key, this);
      }
      closeSource();
    }
  }

  /** Returns the sessions whose running operation was already late at the time {@code now}. */
  private List<Session> lateSessions(long now) {
    long limit = now - MILLISECONDS.toNanos(LATE_MS);
    synchronized (ALL) {
      return connections.stream()
          .map(open -> open.busySince(limit))
          .filter(Objects::nonNull)
          .toList();
    }
  }

  private boolean isOffline(Session session) {
    Instance instance = topology.instances().get(session.address);
    return instance != null && !instance.isOnline();
  }

  /** Refreshes the topology from an instance that is not late. Returns false if none answered. */
  private boolean checkTopology(Set<String> late) {
    Announcement announced = announcement;
    announcement = null;
    try {
      if (source != null) {
        refresh(source);
      }
      boolean isBehind = announced != null && announced.version > topology.version();
      if (source == null || isBehind) {
        closeSource();
        var others = anyInstance().stream().filter(at -> !late.contains(at) && isAvailable(at));
        String address = isBehind ? announced.address : others.findFirst().orElse(null);
        if (address != null) {
          source = connect(address);
          sourceOpenedAt = System.nanoTime();
          source.raw.setNetworkTimeout(Runnable::run, SOURCE_TIMEOUT_MS);
          refresh(source);
        }
      }
    } catch (SQLException e) {
      // The evidence of a change recurs for as long as it matters, and then causes another attempt.
      LOG.fine(() -> "could not check the topology: " + e.getMessage());
      closeSource();
    }
    return source != null;
  }

  private void closeSource() {
    if (source != null) {
      source.close();
      source = null;
    }
  }
}
