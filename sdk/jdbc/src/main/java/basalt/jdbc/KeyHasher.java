package basalt.jdbc;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.ByteArrayOutputStream;
import java.math.BigDecimal;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.sql.Timestamp;
import java.time.Instant;
import java.time.OffsetDateTime;
import java.util.HexFormat;
import java.util.UUID;
import java.util.regex.Pattern;
import org.postgresql.core.Oid;

/** The hash that maps a distribution key to its bucket, as {@code sdk/bucket} specifies it. */
final class KeyHasher {
  private static final int SEED = 13;
  private static final int EXTENSION_DECIMAL = 1;
  private static final int EXTENSION_UUID = 2;
  private static final int EXTENSION_DATETIME = 4;
  private static final int MAX_SCALE = 1000;
  private static final Pattern UUID_TEXT =
      Pattern.compile("\\p{XDigit}{8}(-\\p{XDigit}{4}){3}-\\p{XDigit}{12}");

  private final ByteArrayOutputStream key = new ByteArrayOutputStream();

  /**
   * Appends the next column, given the type to hash it as and the value of its parameter. Returns
   * false if the value that the server will see is not certain.
   */
  boolean write(int oid, Object value) {
    boolean isInteger =
        value instanceof Long
            || value instanceof Integer
            || value instanceof Short
            || value instanceof Byte;
    if (value == null) {
      key.write(0xc0);
    } else if (oid == Oid.BOOL && value instanceof Boolean flag) {
      key.write(flag ? 0xc3 : 0xc2);
    } else if (oid == Oid.INT8 && isInteger) {
      writeSigned(((Number) value).longValue());
    } else if (oid == Oid.FLOAT8 && value instanceof Double number) {
      writeDouble(number);
    } else if (oid == Oid.NUMERIC && isInteger) {
      writeDecimal(BigDecimal.valueOf(((Number) value).longValue()));
    } else if (oid == Oid.NUMERIC
        && value instanceof BigDecimal number
        && Math.abs((long) number.scale()) <= MAX_SCALE
        && number.precision() <= MAX_SCALE) {
      writeDecimal(number);
    } else if (oid == Oid.TEXT && value instanceof String text && !text.endsWith(" ")) {
      // Trailing spaces count in text but not in char(n), and the server reports both as text.
      key.writeBytes(text.getBytes(UTF_8));
    } else if (oid == Oid.UUID && value instanceof String text) {
      return UUID_TEXT.matcher(text).matches() && write(oid, UUID.fromString(text));
    } else if (oid == Oid.UUID && value instanceof UUID uuid) {
      var bytes = ByteBuffer.allocate(16).putLong(uuid.getMostSignificantBits());
      writeExtension(EXTENSION_UUID, bytes.putLong(uuid.getLeastSignificantBits()).array());
    } else if (oid == Oid.TIMESTAMPTZ && value instanceof OffsetDateTime time) {
      return writeInstant(time.toInstant());
    } else if (oid == Oid.TIMESTAMPTZ && value instanceof Timestamp time) {
      // The calendar and time zones of Timestamp differ from the server's for early dates.
      return time.getTime() >= 0 && writeInstant(time.toInstant());
    } else {
      return false;
    }
    return true;
  }

  /** Returns the bucket, from 1 to {@code bucketCount}. The hash is MurmurHash3_x86_32. */
  int bucket(int bucketCount) {
    var bytes = ByteBuffer.wrap(key.toByteArray()).order(ByteOrder.LITTLE_ENDIAN);
    int hash = SEED;
    while (bytes.remaining() >= 4) {
      hash = Integer.rotateLeft(hash ^ scramble(bytes.getInt()), 13) * 5 + 0xe6546b64;
    }
    int tail = 0;
    for (int shift = 0; bytes.hasRemaining(); shift += 8) {
      tail |= (bytes.get() & 0xff) << shift;
    }
    hash ^= scramble(tail) ^ key.size();
    hash = (hash ^ hash >>> 16) * 0x85ebca6b;
    hash = (hash ^ hash >>> 13) * 0xc2b2ae35;
    return Integer.remainderUnsigned(hash ^ hash >>> 16, bucketCount) + 1;
  }

  private static int scramble(int block) {
    return Integer.rotateLeft(block * 0xcc9e2d51, 15) * 0x1b873593;
  }

  private void writeSigned(long value) {
    if (value >= 0) {
      writeUnsigned(value);
    } else if (value >= -32) {
      key.write((int) value);
    } else {
      writeSized(0xd0, value, Long.SIZE + 1 - Long.numberOfLeadingZeros(~value));
    }
  }

  private void writeUnsigned(long value) {
    if (value >= 0 && value < 128) {
      key.write((int) value);
    } else {
      writeSized(0xcc, value, Long.SIZE - Long.numberOfLeadingZeros(value));
    }
  }

  /** Writes a value of {@code bits} in 1, 2, 4 or 8 bytes, which have consecutive markers. */
  private void writeSized(int firstMarker, long value, int bits) {
    int size = bits <= 8 ? 0 : bits <= 16 ? 1 : bits <= 32 ? 2 : 3;
    key.write(firstMarker + size);
    for (int shift = (8 << size) - 8; shift >= 0; shift -= 8) {
      key.write((int) (value >>> shift));
    }
  }

  private void writeDouble(double value) {
    if (value != Math.rint(value) || value < -0x1p63 || value >= 0x1p64) {
      key.writeBytes(ByteBuffer.allocate(8).putLong(Double.doubleToLongBits(value)).array());
    } else if (value >= 0x1p63) {
      writeUnsigned((long) (value - 0x1p64));
    } else {
      writeSigned((long) value);
    }
  }

  private void writeDecimal(BigDecimal value) {
    BigDecimal shortest = value.stripTrailingZeros();
    BigDecimal plain = shortest.setScale(Math.max(shortest.scale(), 0));
    String nibbles = plain.unscaledValue().abs() + (plain.signum() < 0 ? "d" : "c");
    var payload = new KeyHasher();
    payload.writeUnsigned(plain.scale());
    payload.key.writeBytes(HexFormat.of().parseHex("0".repeat(nibbles.length() % 2) + nibbles));
    writeExtension(EXTENSION_DECIMAL, payload.key.toByteArray());
  }

  private boolean writeInstant(Instant time) {
    var payload = ByteBuffer.allocate(time.getNano() == 0 ? 8 : 16).order(ByteOrder.LITTLE_ENDIAN);
    payload.putLong(time.getEpochSecond());
    if (time.getNano() != 0) {
      payload.putInt(time.getNano());
    }
    writeExtension(EXTENSION_DATETIME, payload.array());
    // PgJDBC rounds to microseconds, and turns the extreme values into infinities.
    return time.getNano() % 1000 == 0 && Math.abs(time.getEpochSecond()) < 1L << 38;
  }

  private void writeExtension(int extension, byte[] payload) {
    int length = payload.length;
    if (length <= 16 && Integer.bitCount(length) == 1) {
      key.write(0xd4 + Integer.numberOfTrailingZeros(length));
    } else {
      writeSized(0xc7, length, Integer.SIZE - Integer.numberOfLeadingZeros(length));
    }
    key.write(extension);
    key.writeBytes(payload);
  }
}
