package basalt.jdbc;

import java.util.List;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import java.util.regex.Pattern;

/**
 * The routing properties of a prepared statement, from the server's metadata notice.
 *
 * @param tier the key's tier as a JSON string, or {@code null} in JSON for the default tier
 * @param key the columns of the distribution key, or none if parameters do not determine it
 * @param homeBucket a bucket of the home that has all tables of the statement, or 0
 * @param isReadOnly whether a follower can run the statement, and it is safe to repeat
 * @param createdAt the {@link System#nanoTime} at which the server was asked
 */
record Description(
    String tier, List<Column> key, int homeBucket, boolean isReadOnly, long createdAt) {
  // Quotes inside the notice's copy of the query are escaped, so these cannot match there.
  private static final Pattern TIER = Pattern.compile("\"tier\":(\"(?:[^\"\\\\]|\\\\.)*+\")");
  private static final Pattern KEY = Pattern.compile("\"dk_meta\":\\[([\\[\\]\\d,]*)]");
  private static final Pattern COLUMN = Pattern.compile("\\[(\\d+),(\\d+)]");
  private static final Pattern BUCKET = Pattern.compile("\"bucket\":(\\d+)");

  /** A key column, as the number of its parameter and the type to hash it as. */
  record Column(int parameter, int oid) {}

  /** Parses the message of a metadata notice. Any other text describes a write without a key. */
  static Description parse(String notice) {
    List<Column> key =
        COLUMN
            .matcher(find(KEY, notice, ""))
            .results()
            .map(
                pair ->
                    new Column(Integer.parseInt(pair.group(1)), Integer.parseInt(pair.group(2))))
            .toList();
    int homeBucket = Integer.parseInt(find(BUCKET, notice, "0"));
    // The server can report a query as read-only although it calls a function that writes. Such a
    // query has neither a key nor a home.
    boolean isReadOnly =
        notice.contains("\"read_only\":true") && (!key.isEmpty() || homeBucket > 0);
    return new Description(
        find(TIER, notice, Topology.DEFAULT_TIER), key, homeBucket, isReadOnly, System.nanoTime());
  }

  private static String find(Pattern pattern, String notice, String absent) {
    var matcher = pattern.matcher(notice);
    return matcher.find() ? matcher.group(1) : absent;
  }

  /**
   * Returns whether to ask again now that the statement has left its instance. A statement without
   * a key may do so every time, and is therefore renewed less often.
   */
  boolean isWorthRenewing(long now) {
    return now - createdAt > TimeUnit.SECONDS.toNanos(key.isEmpty() && homeBucket == 0 ? 10 : 1);
  }

  /** Returns the bucket for the setter calls in {@code parameters}, or 0 if it is not certain. */
  int bucket(Map<Integer, Call> parameters, int bucketCount) {
    var hasher = new KeyHasher();
    for (Column column : key) {
      Call setter = parameters.get(column.parameter);
      // The fourth argument of setObject rounds the value.
      if (setter == null
          || setter.args().length > 3
          || !hasher.write(column.oid, setter.name().equals("setNull") ? null : setter.args()[1])) {
        return 0;
      }
    }
    return key.isEmpty() ? homeBucket : hasher.bucket(bucketCount);
  }
}
