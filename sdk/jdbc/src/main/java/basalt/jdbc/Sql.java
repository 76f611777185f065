package basalt.jdbc;

import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Locale;
import java.util.Set;
import java.util.regex.Pattern;

/**
 * The effects that a text of SQL can have on its session, judged by its tokens.
 *
 * <p>The analysis errs toward finding an effect, which at worst costs the routing of a connection.
 * It finds only the names of the settings that change. Their values are read from the server, which
 * accounts for errors, rollbacks and {@code RESET}.
 */
final class Sql {
  private static final Set<String> QUERIES =
      Set.of("select", "insert", "update", "delete", "merge", "with", "values", "table");
  private static final Set<String> SEQUENCE_READERS = Set.of("currval", "lastval");
  private static final Set<String> SESSION_FUNCTIONS =
      Set.of(
          "pg_advisory_lock",
          "pg_advisory_lock_shared",
          "pg_try_advisory_lock",
          "pg_try_advisory_lock_shared",
          "pg_backend_pid",
          "setseed",
          "currval",
          "lastval");
  private static final Set<String> BEFORE_TEMPORARY =
      Set.of("create", "replace", "global", "local", "into");
  private static final Set<String> BEFORE_BODY_STATEMENT =
      Set.of(";", "begin", "atomic", "then", "else", "loop");

  // PgJDBC changes the first setting by itself, and the others cannot be copied.
  private static final Set<String> UNCOPIED_SETTINGS =
      Set.of("default_transaction_read_only", "session_authorization", "seed");
  private static final Pattern DOLLAR_QUOTE = Pattern.compile("\\$(?:[\\p{L}_][\\p{L}\\d_]*+)?\\$");

  final String text;

  /** The identifiers and keywords, in lower case. */
  final Set<String> words = new HashSet<>();

  /** The names of the settings that the text can change beyond the end of a transaction. */
  final Set<String> settings = new HashSet<>();

  /** The word that creates state that no other session can take over, or null if there is none. */
  String localState;

  /** Whether the text is one query or data change, which neither starts nor ends a transaction. */
  boolean isQuery;

  boolean mayCommit;
  boolean changesSchema;

  /** Whether the text resets all settings. */
  boolean resets;

  /** The words, the string constants with a leading quote, and all other characters one by one. */
  private List<String> tokens = new ArrayList<>();

  /** Analyzes the statements of a client, or if {@code isBody}, a stored definition. */
  Sql(String text, boolean isBody) {
    this.text = text;
    for (int at = 0; at < text.length(); ) {
      at = scanToken(at);
    }
    int statements = 0;
    for (int i = 0; i < tokens.size(); i++) {
      String token = token(i);
      if (i == 0
          || (isBody ? BEFORE_BODY_STATEMENT.contains(token(i - 1)) : token(i - 1).equals(";"))) {
        statements += token.equals(";") ? 0 : 1;
        analyzeStatement(i);
      }
      boolean isTemporary = token.equals("temp") || token.equals("temporary");
      if (SESSION_FUNCTIONS.contains(token)
          || token.contains("pg_temp")
          || isTemporary && BEFORE_TEMPORARY.contains(token(i - 1))
          || token.equals("hold") && token(i - 1).equals("with")
          || isBody && token.equals("execute")) {
        localState = token.contains("pg_temp") ? "pg_temp" : token;
      } else if (token.equals("set_config")) {
        boolean isConstant = token(i + 2).startsWith("'") && token(i + 3).equals(",");
        addSetting(isConstant ? token(i + 2).substring(1) : "");
      }
    }
    isQuery = statements == 1 && QUERIES.contains(token(0));
    tokens = null;
  }

  boolean readsSequenceState() {
    return localState != null && SEQUENCE_READERS.stream().anyMatch(words::contains);
  }

  private String token(int index) {
    return index >= 0 && index < tokens.size() ? tokens.get(index) : "";
  }

  private void analyzeStatement(int start) {
    switch (token(start)) {
      case "commit", "end" -> mayCommit = true;
      // The statements after these run in a transaction of their own.
      case "rollback", "abort" -> mayCommit |= !words.contains("to");
      case "create", "alter", "drop" -> changesSchema = true;
      case "listen", "prepare", "do", "load" -> localState = token(start);
      case "discard" -> resets = true;
      case "set", "reset" -> analyzeSet(start + 1);
      default -> {}
    }
  }

  /** Analyzes SET or RESET, whose name or special syntax begins at the token {@code at}. */
  private void analyzeSet(int at) {
    var name = new StringBuilder(token(at));
    for (int i = at + 1; token(i).equals("."); i += 2) {
      name.append('.').append(token(i + 1));
    }
    switch (name.toString()) {
      case "session" -> analyzeSet(token(at + 1).equals("session") ? tokens.size() : at + 1);
      case "local" -> {
        // A custom setting continues to exist after the transaction, with an empty value.
        if (token(at + 2).equals(".")) {
          analyzeSet(at + 1);
        }
      }
      case "transaction", "constraints" -> {}
      case "all" -> resets = true;
      case "time" -> addSetting("timezone");
      case "schema" -> addSetting("search_path");
      case "authorization", "names", "xml" -> addSetting("");
      case "characteristics" -> {
        boolean hasMode = words.contains("only") || words.contains("write");
        addSetting(hasMode ? "" : "default_transaction_isolation");
        addSetting("default_transaction_deferrable");
      }
      default -> addSetting(name.toString());
    }
  }

  /** Records a change of the setting {@code name}, which is empty if it is not known. */
  private void addSetting(String name) {
    if (name.isEmpty() || UNCOPIED_SETTINGS.contains(name)) {
      localState = "set";
    } else if (!name.startsWith("transaction_")) {
      settings.add(name);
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
      addToken(text.substring(start, end), first > '9');
    } else if (first == '$') {
      var tag = DOLLAR_QUOTE.matcher(text).region(start, text.length());
      if (tag.lookingAt()) {
        int close = text.indexOf(tag.group(), tag.end());
        addToken("'" + text.substring(tag.end(), close < 0 ? text.length() : close), false);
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
    String content = text.substring(start + 1, Math.min(end, text.length()));
    addToken(quote == '"' ? content.replace("\"\"", "\"") : "'" + content, quote == '"');
    return end + 1;
  }

  private void addToken(String token, boolean isWord) {
    String folded = token.toLowerCase(Locale.ROOT);
    tokens.add(folded);
    if (isWord) {
      words.add(folded);
    }
  }

  private static boolean isWordCharacter(char character) {
    return Character.isLetterOrDigit(character) || character == '_' || character > 127;
  }
}
