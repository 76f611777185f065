package basalt.jdbc;

import java.util.ArrayList;
import java.util.List;
import java.util.Locale;
import java.util.Set;
import java.util.regex.Pattern;

/**
 * The kind of a text of SQL, judged by its tokens. It determines whether the text can be routed and
 * repeated. Its effects on the session are not inferred, because the server reports them.
 */
final class Sql {
  private static final Set<String> QUERIES =
      Set.of("select", "insert", "update", "delete", "merge", "with", "values", "table");
  private static final Pattern DOLLAR_QUOTE = Pattern.compile("\\$(?:[\\p{L}_][\\p{L}\\d_]*+)?\\$");

  final String text;

  /** Whether the text is one query or data change, which neither starts nor ends a transaction. */
  boolean isQuery;

  /** Whether the text has several statements. */
  boolean isScript;

  boolean mayCommit;
  boolean changesSchema;

  /** Whether the text asks for the process ID, which is valid only for one session. */
  boolean readsBackendPid;

  /** The words in lower case, a quote for each string constant, and all other characters. */
  private List<String> tokens = new ArrayList<>();

  Sql(String text) {
    this.text = text;
    for (int at = 0; at < text.length(); ) {
      at = scanToken(at);
    }
    int statements = 0;
    for (int i = 0; i < tokens.size(); i++) {
      if ((i == 0 || token(i - 1).equals(";")) && !token(i).equals(";")) {
        statements++;
        analyzeStatement(i);
      }
    }
    isQuery = statements == 1 && QUERIES.contains(token(0));
    isScript = statements > 1;
    readsBackendPid = tokens.contains("pg_backend_pid");
    tokens = null;
  }

  private String token(int index) {
    return index < tokens.size() ? tokens.get(index) : "";
  }

  private void analyzeStatement(int start) {
    switch (token(start)) {
      case "commit", "end" -> mayCommit = true;
      // The statements after these run in a transaction of their own.
      case "rollback", "abort" ->
          mayCommit |= !token(start + 1).equals("to") && !token(start + 2).equals("to");
      case "create", "alter", "drop" -> changesSchema = true;
      default -> {}
    }
  }

  /** Consumes the token, comment or space at {@code start}, and returns its end. */
  private int scanToken(int start) {
    char first = text.charAt(start);
    int end = start + 1;
    if (text.startsWith("--", start)) {
      while (end < text.length() && text.charAt(end) != '\n' && text.charAt(end) != '\r') {
        end++;
      }
    } else if (text.startsWith("/*", start)) {
      end++;
      for (int depth = 1; depth > 0 && end < text.length(); ) {
        int change = text.startsWith("/*", end) ? 1 : text.startsWith("*/", end) ? -1 : 0;
        depth += change;
        end += change == 0 ? 1 : 2;
      }
    } else if (first == '\'' || first == '"') {
      return scanQuoted(start, false);
    } else if ((first == 'e' || first == 'E') && text.startsWith("'", end)) {
      return scanQuoted(end, true);
    } else if (isWordCharacter(first)) {
      while (end < text.length()
          && (isWordCharacter(text.charAt(end)) || text.charAt(end) == '$')) {
        end++;
      }
      tokens.add(text.substring(start, end).toLowerCase(Locale.ROOT));
    } else if (first == '$') {
      var tag = DOLLAR_QUOTE.matcher(text).region(start, text.length());
      if (tag.lookingAt()) {
        int close = text.indexOf(tag.group(), tag.end());
        tokens.add("'");
        return close < 0 ? text.length() : close + tag.group().length();
      }
    } else if (!Character.isWhitespace(first)) {
      tokens.add(String.valueOf(first));
    }
    return end;
  }

  private int scanQuoted(int start, boolean hasEscapes) {
    char quote = text.charAt(start);
    int end = start + 1;
    while (end < text.length()) {
      boolean isQuote = text.charAt(end) == quote;
      boolean isDoubled = isQuote && end + 1 < text.length() && text.charAt(end + 1) == quote;
      if (isQuote && !isDoubled) {
        break;
      }
      end += isDoubled || hasEscapes && text.charAt(end) == '\\' ? 2 : 1;
    }
    tokens.add(quote == '"' ? text.substring(start + 1, Math.min(end, text.length())) : "'");
    return end + 1;
  }

  private static boolean isWordCharacter(char character) {
    return Character.isLetterOrDigit(character) || character == '_' || character > 127;
  }
}
