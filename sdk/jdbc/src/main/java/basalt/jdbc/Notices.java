package basalt.jdbc;

import java.sql.SQLWarning;
import java.util.regex.Pattern;
import org.postgresql.util.PSQLWarning;

/** The routing notices, which PgJDBC delivers among the application's warnings. */
final class Notices {
  private static final Pattern ROUTING =
      Pattern.compile("\\{\"route\":\"\\w+\",.*\"topology_version\":(\\d{1,18})[,}].*");

  private Notices() {}

  /** Returns the highest topology version that {@code chain} announces, or -1 if there is none. */
  static long topologyVersion(SQLWarning chain) {
    long highest = -1;
    for (var warning = chain; warning != null; warning = warning.getNextWarning()) {
      highest = Math.max(highest, versionOf(warning));
    }
    return highest;
  }

  /** Returns a copy of {@code chain} without routing notices, or null if nothing else is in it. */
  static SQLWarning withoutRouting(SQLWarning chain) {
    SQLWarning first = null;
    SQLWarning last = null;
    for (var warning = chain; warning != null; warning = warning.getNextWarning()) {
      if (versionOf(warning) < 0) {
        SQLWarning copy =
            warning instanceof PSQLWarning notice
                ? new PSQLWarning(notice.getServerErrorMessage())
                : new SQLWarning(warning.getMessage(), warning.getSQLState(), warning.getCause());
        if (last == null) {
          first = copy;
        } else {
          last.setNextWarning(copy);
        }
        last = copy;
      }
    }
    return first;
  }

  private static long versionOf(SQLWarning warning) {
    var matcher = ROUTING.matcher(String.valueOf(warning.getMessage()));
    boolean isRouting = "00000".equals(warning.getSQLState()) && matcher.matches();
    return isRouting ? Long.parseLong(matcher.group(1)) : -1;
  }
}
