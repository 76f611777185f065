package basalt.jdbc;

import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertFalse;
import static org.junit.Assert.assertTrue;

import java.math.BigDecimal;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.Timestamp;
import java.time.OffsetDateTime;
import java.util.UUID;
import org.junit.Test;
import org.postgresql.core.Oid;

public class KeyHasherTest {
  @Test
  public void bucketsAreThoseOfTheServer() throws Exception {
    int checked = 0;
    for (String line :
        Files.readAllLines(Path.of(System.getProperty("basedir", "."), "../bucket/vectors.tsv"))) {
      if (line.isEmpty() || line.startsWith("#")) {
        continue;
      }
      String[] fields = line.split("\t", -1);
      var hasher = new KeyHasher();
      boolean isHashed = true;
      for (int i = 1; i < fields.length; i += 3) {
        int oid = Integer.parseInt(fields[i]);
        String text = fields[i + 1];
        boolean isSupported =
            !text.endsWith(" ") && !(oid >= Oid.TIMESTAMPTZ && text.matches("(?i)nan|-?infinity"));
        assertEquals(line, isSupported, write(hasher, oid, text));
        isHashed &= isSupported;
      }
      if (isHashed) {
        assertEquals(line, Integer.parseInt(fields[0]), hasher.bucket(3000));
        checked++;
      }
    }
    assertTrue(checked > 100);
  }

  private static boolean write(KeyHasher hasher, int oid, String text) {
    if (text.equals("\\N")) {
      return hasher.write(oid, null);
    }
    boolean isFinite = !text.matches("(?i)nan|-?infinity");
    return switch (oid) {
      case Oid.BOOL -> hasher.write(oid, Boolean.valueOf(text));
      case Oid.INT2 -> hasher.write(Oid.INT8, Short.valueOf(text));
      case Oid.INT4 -> hasher.write(Oid.INT8, Integer.valueOf(text));
      case Oid.INT8 -> hasher.write(oid, Long.valueOf(text));
      case Oid.FLOAT4 -> hasher.write(Oid.FLOAT8, (double) Float.parseFloat(text));
      case Oid.FLOAT8 -> hasher.write(oid, Double.valueOf(text));
      case Oid.NUMERIC -> hasher.write(oid, isFinite ? new BigDecimal(text) : text);
      case Oid.UUID -> hasher.write(oid, UUID.fromString(text));
      case Oid.TIMESTAMPTZ -> hasher.write(oid, isFinite ? OffsetDateTime.parse(text) : text);
      default -> hasher.write(Oid.TEXT, text);
    };
  }

  @Test
  public void uncertainValuesAreNotHashed() {
    assertFalse(new KeyHasher().write(Oid.FLOAT8, 0.1f));
    assertFalse(new KeyHasher().write(Oid.INT8, "0x10"));
    assertFalse(new KeyHasher().write(Oid.UUID, "1-2-3-4-5"));
    assertFalse(new KeyHasher().write(Oid.NUMERIC, new BigDecimal("1e999999999")));
    assertFalse(new KeyHasher().write(Oid.TIMESTAMPTZ, OffsetDateTime.MAX.withNano(0)));
    assertFalse(new KeyHasher().write(Oid.TIMESTAMPTZ, Timestamp.valueOf("1500-01-01 00:00:00")));
    assertFalse(
        new KeyHasher().write(Oid.TIMESTAMPTZ, Timestamp.valueOf("2020-01-01 00:00:00.0000005")));
  }
}
