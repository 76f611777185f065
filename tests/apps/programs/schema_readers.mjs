// Prints the schema as the library in $READER reads it.
const connectionString = process.env.URL;
// The order of rows without ORDER BY, OIDs and sizes differ between servers.
const UNSTABLE = /^(id|\w+_id|bytes|size|\w+_estimate)$/;

const readers = {
  async "@dbml/connector"({ default: { connector } }) {
    return connector.fetchSchemaJson(connectionString, "postgres");
  },
  async "@supabase/postgres-meta"({ PostgresMeta }) {
    const meta = new PostgresMeta({ connectionString });
    const result = {};
    for (const kind of ["tables", "views", "functions", "policies", "triggers", "types"]) {
      const { data, error } = await meta[kind].list({ includedSchemas: ["public"] });
      if (error) throw new Error(`${kind}: ${error.message}`);
      result[kind] = data;
    }
    return result;
  },
  async "knex-schema-inspector"({ SchemaInspector }) {
    const { default: knex } = await import("knex");
    const inspector = SchemaInspector(knex({ client: "pg", connection: connectionString }));
    return Promise.all([inspector.tableInfo(), inspector.columnInfo(), inspector.foreignKeys()]);
  },
  async "kysely-codegen"({ PostgresDialect, generate }) {
    const dialect = new PostgresDialect();
    const db = await dialect.introspector.connect({ connectionString, dialect });
    return (await generate({ db, dialect, outFile: null })).split("\n");
  },
  async "sequelize-auto"({ default: SequelizeAuto }) {
    const { Sequelize } = await import("sequelize");
    const sequelize = new Sequelize(connectionString, { logging: false });
    const { text } = await new SequelizeAuto(sequelize, null, null, { noWrite: true }).run();
    return Object.values(text).map((model) => model.split("\n"));
  },
  async "zapatos/generate"({ generate }) {
    const { readFileSync } = await import("node:fs");
    await generate({ db: { connectionString }, warningListener: false });
    return readFileSync("zapatos/schema.d.ts", "utf8").split("\n");
  },
};

function stable(value) {
  if (value === null || typeof value !== "object") return value;
  const byText = (a, b) => JSON.stringify(a).localeCompare(JSON.stringify(b));
  if (Array.isArray(value)) return value.map(stable).sort(byText);
  const kept = Object.entries(value).filter(([key]) => !UNSTABLE.test(key));
  return Object.fromEntries(kept.map(([key, item]) => [key, stable(item)]).sort(byText));
}

const log = console.log;
console.log = () => {};
const schema = await readers[process.env.READER](await import(process.env.READER));
log(JSON.stringify(stable(schema), null, 1));
process.stdout.write("", () => process.exit());
