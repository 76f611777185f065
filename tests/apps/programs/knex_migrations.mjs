// Runs Knex migrations in one transaction, uses the query builder, and rolls them back.
import assert from "node:assert/strict";
import Knex from "knex";

const migrations = {
  create: {
    async up(db) {
      await db.schema.createTable("item", (t) => {
        t.increments();
        t.string("name").notNullable().unique();
        t.integer("stock");
        t.enu("state", ["new", "used"]).defaultTo("new");
        t.timestamps(true, true);
      });
      await db("item").insert([1, 2, 3].map((n) => ({ name: `item ${n}`, stock: n })));
    },
    down: (db) => db.schema.dropTable("item"),
  },
  widen: {
    up: (db) => db.schema.alterTable("item", (t) => t.bigInteger("stock").notNullable().alter()),
    down: (db) => db.schema.alterTable("item", (t) => t.integer("stock").alter()),
  },
};
const migrationSource = {
  getMigrations: async () => Object.keys(migrations),
  getMigrationName: (name) => name,
  getMigration: async (name) => migrations[name],
};
const db = Knex({ client: "pg", connection: process.env.URL, migrations: { migrationSource } });
await db.migrate.latest();
assert.equal((await db("item").columnInfo()).stock.type, "bigint");
await db("item").insert({ name: "item 1", stock: 2 ** 40 }).onConflict("name").merge();
assert.deepEqual(await db("item").sum("stock"), [{ sum: String(2 ** 40 + 5) }]);
await db("item").where("stock", ">", 3).del();
await db.migrate.rollback();
assert.equal(await db.schema.hasTable("item"), false);
await db.destroy();
