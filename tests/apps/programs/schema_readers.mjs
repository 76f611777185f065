// Prints the schema as the library in $READER reads it.
const connectionString = process.env.URL;
// The order of rows without ORDER BY, OIDs and sizes differ between servers.
const UNSTABLE = /^(id|\w+_id|\w+ID|bytes|size|\w+_estimate)$/;
// The schemas of clinic.sql.
const SCHEMAS = ["public", "billing"];

const readers = {
  async "@databases/pg-schema-introspect"({ default: { default: getSchema, connect } }) {
    const database = connect({ connectionString, bigIntMode: "string" });
    return Promise.all(SCHEMAS.map((schemaName) => getSchema(database, { schemaName })));
  },
  async "@dbml/connector"({ default: { connector } }) {
    return connector.fetchSchemaJson(connectionString, "postgres");
  },
  async "@immich/sql-tools"({ schemaFromDatabase }) {
    const connection = { connectionType: "url", url: connectionString };
    return Promise.all(SCHEMAS.map((schemaName) => schemaFromDatabase({ connection, schemaName })));
  },
  async "@mikro-orm/entity-generator"({ EntityGenerator }) {
    const { DatabaseSchema, MikroORM } = await import("@mikro-orm/postgresql");
    const orm = await MikroORM.init({
      clientUrl: connectionString,
      discovery: { warnWhenNoEntities: false },
      extensions: [EntityGenerator],
    });
    const entities = await orm.entityGenerator.generate();
    // The migration generator compares the entities with this model.
    const { em, config } = orm;
    const model = await DatabaseSchema.create(em.getConnection(), em.getPlatform(), config);
    const tables = model.getTables().map((table) => [table, table.getForeignKeys()]);
    return [entities.map((text) => text.split("\n")), JSON.parse(JSON.stringify(tables))];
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
  async "pg-diff-api/src/api/CompareApi.js"({ default: CompareApi }) {
    const { default: core } = await import("pg-diff-api/src/core.js");
    const { username: user, password, hostname: host, port, pathname } = new URL(connectionString);
    const database = pathname.slice(1);
    const client = await core.makePgClient({ user, password, host, port, database });
    // pg-diff derives its patch from this description of each database.
    const schemaCompare = { roles: [user, "nurse"] };
    return CompareApi.collectSchemaObjects(client, { compareOptions: { schemaCompare } });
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
