package basalt.jdbc;

import java.util.List;
import java.util.regex.Pattern;

/**
 * The state of a session between two transactions, as the server reports it.
 *
 * @param text the server's description, with which another session can take over the state
 * @param isPinned whether the state cannot leave its session
 * @param searchPath the value of {@code search_path} as a JSON string, or empty for the default
 * @param users the session user and the role, in the same form
 * @param readPreference the value of {@code read_preference}
 */
record SessionState(
    String text, boolean isPinned, String searchPath, List<String> users, String readPreference) {
  /** The name of the startup option and of the reported parameter. */
  static final String PARAMETER = "session_state";

  // Quotes inside a JSON string are escaped, so these cannot match there.
  private static final Pattern SEARCH_PATH = setting("search_path");
  private static final Pattern SESSION_USER = setting("session_authorization");
  private static final Pattern ROLE = setting("role");
  private static final Pattern READ_PREFERENCE = setting("read_preference");

  /** Parses a report. A session that has sent none, and so has an empty text, is pinned. */
  static SessionState parse(String text) {
    String preference = value(READ_PREFERENCE, text);
    return new SessionState(
        text,
        text.isEmpty() || text.startsWith("{\"pinned\":"),
        value(SEARCH_PATH, text),
        List.of(value(SESSION_USER, text), value(ROLE, text)),
        preference.isEmpty() ? "leader" : preference);
  }

  private static Pattern setting(String name) {
    return Pattern.compile("\"" + name + "\":\"((?:[^\"\\\\]++|\\\\.)*+)\"");
  }

  /** Returns the last value of a setting, because assigned values follow the startup values. */
  private static String value(Pattern setting, String text) {
    String value = "";
    for (var matcher = setting.matcher(text); matcher.find(); ) {
      value = matcher.group(1);
    }
    return value;
  }
}
