package basalt.jdbc;

import java.sql.Connection;
import java.sql.Driver;
import java.sql.DriverManager;
import java.sql.DriverPropertyInfo;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import java.util.Properties;
import java.util.logging.Logger;
import java.util.regex.Pattern;

/**
 * The driver for URLs of the form {@code jdbc:basalt://host:port[,host:port...]/database}.
 *
 * <p>The prefix {@code jdbc:postgresql+basalt:} is equivalent, for tools that choose their SQL
 * dialect by the start of the URL. The properties are those of PgJDBC, and {@code readPreference}.
 */
public final class BasaltDriver implements Driver {
  static final Logger LOG = Logger.getLogger("basalt.jdbc");
  static final Driver PGJDBC = new org.postgresql.Driver();
  static final String READ_PREFERENCE = "readPreference";

  private static final Pattern PREFIX = Pattern.compile("^jdbc:(postgresql\\+)?basalt:");
  private static final List<String> READ_PREFERENCES = List.of("leader", "replica", "any");

  static {
    try {
      DriverManager.registerDriver(new BasaltDriver());
    } catch (SQLException e) {
      throw new ExceptionInInitializerError(e);
    }
  }

  /** Creates a driver. {@link DriverManager} finds one by itself. */
  public BasaltDriver() {}

  @Override
  public Connection connect(String url, Properties info) throws SQLException {
    return acceptsURL(url) ? RoutedConnection.open(parse(url, info)) : null;
  }

  @Override
  public boolean acceptsURL(String url) throws SQLException {
    if (url == null) {
      throw new SQLException("The URL is missing.", "08001");
    }
    return PREFIX.matcher(url).find();
  }

  private static String toPgJdbc(String url) {
    return PREFIX.matcher(url).replaceFirst("jdbc:postgresql:");
  }

  /** Merges the URL and {@code info} by PgJDBC's rules, and validates the result. */
  private static Properties parse(String url, Properties info) throws SQLException {
    var properties = org.postgresql.Driver.parseURL(toPgJdbc(url), info);
    if (properties == null) {
      // The URL can contain a password, so the message does not repeat it.
      throw new SQLException("The URL is not valid.", "08001");
    }
    String preference = properties.getProperty(READ_PREFERENCE, "leader");
    if (!READ_PREFERENCES.contains(preference)) {
      throw new SQLException("readPreference must be one of " + READ_PREFERENCES + ".", "22023");
    }
    return properties;
  }

  @Override
  public DriverPropertyInfo[] getPropertyInfo(String url, Properties info) throws SQLException {
    var given = info == null ? new Properties() : info;
    String value = parse(url, given).getProperty(READ_PREFERENCE, "leader");
    var preference = new DriverPropertyInfo(READ_PREFERENCE, value);
    preference.description = "The replicas that run queries and read-only transactions";
    preference.choices = READ_PREFERENCES.toArray(String[]::new);
    var all = new ArrayList<>(List.of(PGJDBC.getPropertyInfo(toPgJdbc(url), given)));
    all.add(preference);
    return all.toArray(DriverPropertyInfo[]::new);
  }

  @Override
  public int getMajorVersion() {
    return 0;
  }

  @Override
  public int getMinorVersion() {
    return 2;
  }

  @Override
  public boolean jdbcCompliant() {
    return PGJDBC.jdbcCompliant();
  }

  @Override
  public Logger getParentLogger() {
    return LOG;
  }
}
