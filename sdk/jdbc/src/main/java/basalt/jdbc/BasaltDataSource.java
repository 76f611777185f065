package basalt.jdbc;

import java.io.PrintWriter;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Properties;
import java.util.logging.Logger;
import javax.sql.DataSource;

/** A source of shard-aware connections. It does not pool them, so put a pool on top of it. */
public final class BasaltDataSource implements DataSource {
  private volatile String url;
  private volatile String user;
  private volatile String password;
  private volatile int loginTimeoutSeconds;
  private volatile PrintWriter logWriter;

  /** Creates a data source, which needs a {@linkplain #setUrl URL} before it can connect. */
  public BasaltDataSource() {}

  /** Returns the URL, or null if it has not been set. */
  public String getUrl() {
    return url;
  }

  /** Sets a {@linkplain BasaltDriver URL}, whose parameters override all other properties. */
  public void setUrl(String url) {
    this.url = url;
  }

  /** Returns the user name, or null if it has not been set. */
  public String getUser() {
    return user;
  }

  /** Sets the user name of new connections. */
  public void setUser(String user) {
    this.user = user;
  }

  /** Sets the password of new connections. */
  public void setPassword(String password) {
    this.password = password;
  }

  @Override
  public Connection getConnection() throws SQLException {
    return getConnection(user, password);
  }

  @Override
  public Connection getConnection(String user, String password) throws SQLException {
    var info = new Properties();
    if (user != null) {
      info.setProperty("user", user);
    }
    if (password != null) {
      info.setProperty("password", password);
    }
    if (loginTimeoutSeconds > 0) {
      info.setProperty("loginTimeout", Integer.toString(loginTimeoutSeconds));
    }
    Connection connection = new BasaltDriver().connect(url, info);
    if (connection == null) {
      throw new SQLException("The URL must start with \"jdbc:basalt:\".", "08001");
    }
    return connection;
  }

  @Override
  public int getLoginTimeout() {
    return loginTimeoutSeconds;
  }

  @Override
  public void setLoginTimeout(int seconds) {
    loginTimeoutSeconds = seconds;
  }

  @Override
  public PrintWriter getLogWriter() {
    return logWriter;
  }

  /** Stores the writer. Like PgJDBC, the driver logs only to its {@link #getParentLogger}. */
  @Override
  public void setLogWriter(PrintWriter writer) {
    logWriter = writer;
  }

  @Override
  public Logger getParentLogger() {
    return BasaltDriver.LOG;
  }

  @Override
  public boolean isWrapperFor(Class<?> type) {
    return type.isInstance(this);
  }

  @Override
  public <T> T unwrap(Class<T> type) throws SQLException {
    if (!isWrapperFor(type)) {
      throw new SQLException("Cannot unwrap to " + type.getName());
    }
    return type.cast(this);
  }
}
