// Prints the schema as extract-pg-schema, the library behind the type generator Kanel, reads it.
import library from "extract-pg-schema";

// The specific name of a routine ends in its OID.
const withoutOids = (key, value) => (/specific_?name/i.test(key) ? undefined : value);
const schemas = await library.extractSchemas({ connectionString: process.env.URL });
for (const objects of Object.values(schemas.public).filter(Array.isArray)) {
  objects.sort((a, b) => a.name.localeCompare(b.name));
}
console.log(JSON.stringify(schemas.public, withoutOids, 1));
