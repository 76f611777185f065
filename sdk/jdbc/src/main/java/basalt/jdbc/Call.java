package basalt.jdbc;

import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.Reader;
import java.io.StringReader;
import java.lang.reflect.Array;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.math.BigDecimal;
import java.math.BigInteger;
import java.sql.Blob;
import java.sql.Clob;
import java.sql.SQLException;
import java.sql.SQLType;
import java.sql.SQLXML;
import java.time.temporal.TemporalAccessor;
import java.util.Calendar;
import java.util.Date;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.Set;
import java.util.UUID;
import java.util.regex.Pattern;
import org.postgresql.util.ByteStreamWriter;
import org.postgresql.util.PGobject;

/** A call of a JDBC method, which can be repeated on the object of another session. */
record Call(Method method, Object[] args) {
  private static final Set<Class<?>> IMMUTABLE =
      Set.of(
          String.class,
          Character.class,
          Boolean.class,
          Byte.class,
          Short.class,
          Integer.class,
          Long.class,
          Float.class,
          Double.class,
          BigDecimal.class,
          BigInteger.class,
          UUID.class);
  private static final Pattern DECIMAL = Pattern.compile("-?\\d+(\\.\\d+)?(E-?\\d+)?");

  /** The contents of a stream parameter, from which each repetition gets a new stream. */
  private record Buffer(byte[] bytes, String text) {
    Object open() {
      return bytes != null ? new ByteArrayInputStream(bytes) : new StringReader(text);
    }
  }

  String name() {
    return method.getName();
  }

  /** Makes the call on {@code target}, and passes on its result or exception. */
  Object on(Object target) throws SQLException {
    Object[] actual = args;
    if (args.length > 1 && args[1] instanceof Buffer buffer) {
      actual = args.clone();
      actual[1] = buffer.open();
    }
    try {
      return method.invoke(target, actual);
    } catch (InvocationTargetException e) {
      if (e.getCause() instanceof SQLException cause) {
        throw cause;
      } else if (e.getCause() instanceof Error cause) {
        throw cause;
      }
      throw (RuntimeException) e.getCause();
    } catch (IllegalAccessException e) {
      throw new AssertionError(e);
    }
  }

  /**
   * Makes this call of a parameter's setter on {@code target}. Returns a call that sets the same
   * value later, even if the application has reused the argument in the meantime.
   */
  Call bindOn(Object target) throws SQLException {
    if (args[1] instanceof InputStream || args[1] instanceof Reader) {
      args[1] = readStream();
    }
    on(target);
    for (int i = 1; i < args.length; i++) {
      args[i] = copy(args[i]);
    }
    return this;
  }

  /**
   * Reads the stream argument up to the stated length, because the application may need the rest.
   */
  private Buffer readStream() throws SQLException {
    long length =
        args.length == 3 && !name().equals("setObject")
            ? ((Number) args[2]).longValue()
            : Integer.MAX_VALUE;
    int limit = (int) Math.max(0, Math.min(length, Integer.MAX_VALUE));
    try {
      if (args[1] instanceof InputStream stream) {
        return new Buffer(stream.readNBytes(limit), null);
      }
      var text = new StringBuilder();
      var chunk = new char[4096];
      for (int count = 0; count >= 0 && text.length() < limit; ) {
        count = ((Reader) args[1]).read(chunk, 0, Math.min(chunk.length, limit - text.length()));
        text.append(chunk, 0, Math.max(count, 0));
      }
      return new Buffer(null, text.toString());
    } catch (IOException e) {
      throw new SQLException("The stream of a parameter could not be read.", "58030", e);
    }
  }

  private static Object copy(Object value) throws SQLException {
    if (value == null || IMMUTABLE.contains(value.getClass()) || isKeptAsItIs(value)) {
      return value;
    } else if (value instanceof Number && DECIMAL.matcher(value.toString()).matches()) {
      return new BigDecimal(value.toString());
    } else if (value instanceof Date date) {
      return date.clone();
    } else if (value instanceof Calendar calendar) {
      return calendar.clone();
    } else if (value instanceof Map<?, ?> map) {
      return new LinkedHashMap<>(map);
    } else if (value instanceof PGobject object) {
      try {
        return object.clone();
      } catch (CloneNotSupportedException e) {
        throw new SQLException("A PGobject parameter must support clone().", "0A000", e);
      }
    } else if (value instanceof java.sql.Array array) {
      // PgJDBC binds a foreign array by these two values, which remain valid after free().
      String type = array.getBaseTypeName();
      String text = array.toString();
      return Handler.proxy(
          (proxy, method, args) -> method.getName().equals("getBaseTypeName") ? type : text,
          java.sql.Array.class);
    } else if (value.getClass().isArray()) {
      int length = Array.getLength(value);
      Object copy = Array.newInstance(value.getClass().getComponentType(), length);
      System.arraycopy(value, 0, copy, 0, length);
      for (int i = 0; copy instanceof Object[] elements && i < length; i++) {
        Object element = copy(elements[i]);
        elements[i] =
            elements.getClass().getComponentType().isInstance(element) ? element : elements[i];
      }
      return copy;
    }
    // PgJDBC has accepted the value, and converts any other class through its text.
    return value.toString();
  }

  /** Returns whether {@code value} is immutable, or a handle that PgJDBC has to read by itself. */
  private static boolean isKeptAsItIs(Object value) {
    return value instanceof Buffer
        || value instanceof TemporalAccessor
        || value instanceof SQLType
        || value instanceof Blob
        || value instanceof Clob
        || value instanceof SQLXML
        || value instanceof ByteStreamWriter;
  }
}
