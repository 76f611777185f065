// Tests Sequelize and TypeORM against the server in $URL: schemas, relations and migrations.
const assert = require("node:assert");
const { test } = require("node:test");
const { Sequelize, DataTypes, Op, fn, col, literal } = require("sequelize");
const { DataSource, EntitySchema, MoreThan } = require("typeorm");

test("Sequelize", async (t) => {
  const db = new Sequelize(process.env.URL, { dialect: "postgres", logging: false });
  t.after(() => db.close());
  const Author = db.define("Author", {
    name: { type: DataTypes.STRING(40), allowNull: false, unique: true },
    mood: { type: DataTypes.ENUM("sad", "happy"), defaultValue: "happy" },
    tags: DataTypes.ARRAY(DataTypes.TEXT),
    data: DataTypes.JSONB,
    born: DataTypes.DATEONLY,
    key: { type: DataTypes.UUID, defaultValue: DataTypes.UUIDV4 },
  });
  const Book = db.define("Book", { title: DataTypes.TEXT, price: DataTypes.DECIMAL(8, 2) }, {
    indexes: [{ fields: ["title", { name: "price", order: "DESC" }] }], paranoid: true,
  });
  const Topic = db.define("Topic", { name: DataTypes.TEXT }, { timestamps: false });
  Author.hasMany(Book, { as: "books", foreignKey: { name: "authorId", allowNull: false }, onDelete: "CASCADE" });
  Book.belongsTo(Author, { as: "author", foreignKey: "authorId" });
  Book.belongsToMany(Topic, { through: "BookTopics" });
  Topic.belongsToMany(Book, { through: "BookTopics" });

  await t.test("creating and altering tables", async () => {
    await db.sync({ force: true });
    await db.sync({ alter: true });
  });
  await t.test("nested objects", async () => {
    const author = await Author.create({
      name: "Božena", tags: ["a", "b c"], data: { a: { b: [1, null] } }, born: "1820-02-04",
      books: [{ title: "one", price: "1.50" }, { title: "two", price: "20.00" }],
    }, { include: "books" });
    assert.strictEqual(author.id, 1);
    const found = await Author.findOne({ where: { name: "Božena" }, include: { model: Book, as: "books", required: true }, order: [["books", "price", "DESC"]] });
    assert.deepStrictEqual(found.books.map((book) => book.price), ["20.00", "1.50"]);
    assert.deepStrictEqual([found.mood, found.tags, found.data, found.born], ["happy", ["a", "b c"], { a: { b: [1, null] } }, "1820-02-04"]);
  });
  await t.test("conditions", async () => {
    await Author.bulkCreate([{ name: "x", tags: ["b"], data: { a: 1 } }, { name: "y", mood: "sad" }]);
    const names = async (where) => (await Author.findAll({ where, order: ["name"] })).map((author) => author.name);
    assert.deepStrictEqual(await names({ tags: { [Op.contains]: ["b"] } }), ["x"]);
    assert.deepStrictEqual(await names({ data: { a: { b: { [Op.ne]: null } } } }), ["Božena"]);
    assert.deepStrictEqual(await names({ name: { [Op.iLike]: "BO%" } }), ["Božena"]);
    assert.deepStrictEqual(await names({ [Op.or]: [{ mood: "sad" }, { name: { [Op.in]: ["x"] } }] }), ["x", "y"]);
  });
  await t.test("many-to-many relations, grouping and counts", async () => {
    const [one, two] = await Book.findAll({ order: ["id"] });
    const topics = await Topic.bulkCreate([{ name: "t1" }, { name: "t2" }]);
    await one.setTopics(topics);
    await two.addTopic(topics[0]);
    const rows = await Topic.findAll({
      attributes: ["name", [fn("COUNT", col("Books.id")), "books"]], include: { model: Book, attributes: [], through: { attributes: [] } },
      group: ["Topic.id"], order: ["name"], raw: true,
    });
    assert.deepStrictEqual(rows, [{ name: "t1", books: "2" }, { name: "t2", books: "1" }]);
    const page = await Book.findAndCountAll({ include: ["author", Topic], distinct: true, limit: 1, order: [["id", "DESC"]] });
    assert.deepStrictEqual([page.count, page.rows[0].author.name], [2, "Božena"]);
  });
  await t.test("upserts, updates and constraint violations", async () => {
    await Author.upsert({ name: "x", mood: "sad" }, { conflictFields: ["name"] });
    assert.strictEqual(await Author.count({ where: { mood: "sad" } }), 2);
    const [count, rows] = await Book.update({ price: literal("price + 1") }, { where: { title: "one" }, returning: true });
    assert.deepStrictEqual([count, rows[0].price], [1, "2.50"]);
    await assert.rejects(Author.create({ name: "x" }), { name: "SequelizeUniqueConstraintError" });
    await assert.rejects(Book.create({ title: "t", authorId: 99 }), { name: "SequelizeForeignKeyConstraintError" });
    await Book.destroy({ where: { title: "two" } });
    assert.deepStrictEqual([await Book.count(), await Book.count({ paranoid: false })], [1, 2]);
  });
  await t.test("transactions", async () => {
    await assert.rejects(db.transaction({ isolationLevel: "SERIALIZABLE" }, async (transaction) => {
      await Author.destroy({ where: { name: "Božena" }, transaction });
      assert.strictEqual(await Book.count({ transaction }), 0);
      throw new Error("no");
    }), { message: "no" });
    assert.strictEqual(await Book.count(), 1);
  });
  await t.test("schema changes", async () => {
    const changes = db.getQueryInterface();
    await changes.addColumn("Authors", "height", { type: DataTypes.INTEGER, defaultValue: 5, allowNull: false });
    await changes.changeColumn("Authors", "height", { type: DataTypes.BIGINT });
    await changes.renameColumn("Authors", "height", "size");
    await changes.addIndex("Authors", ["size"], { name: "by_size" });
    const columns = await changes.describeTable("Authors");
    assert.deepStrictEqual([columns.size.type, columns.size.allowNull, columns.mood.special], ["BIGINT", true, ["sad", "happy"]]);
    assert((await changes.showIndex("Authors")).some((index) => index.name === "by_size"));
    await changes.removeIndex("Authors", "by_size");
    await changes.removeColumn("Authors", "size");
  });
  await t.test("dropping the schema", () => db.drop({ cascade: true }));
});

const Customer = new EntitySchema({
  name: "Customer",
  columns: {
    id: { type: "int", primary: true, generated: true },
    name: { type: "varchar", length: 40, unique: true },
    kind: { type: "enum", enum: ["new", "old"], default: "new" },
    settings: { type: "jsonb", nullable: true },
    tags: { type: "text", array: true, default: [] },
    since: { type: "timestamp with time zone", createDate: true },
    version: { type: "int", version: true },
  },
  relations: { orders: { type: "one-to-many", target: "Purchase", inverseSide: "customer", cascade: true } },
});
const Purchase = new EntitySchema({
  name: "Purchase",
  columns: {
    id: { type: "uuid", primary: true, generated: "uuid" },
    total: { type: "numeric", precision: 10, scale: 2 },
  },
  indices: [{ columns: ["total"] }],
  checks: [{ expression: "total >= 0" }],
  relations: { customer: { type: "many-to-one", target: "Customer", inverseSide: "orders", onDelete: "CASCADE", nullable: false } },
});

class AddNote1700000000000 {
  name = "AddNote1700000000000";
  async up(runner) {
    await runner.query("CREATE TABLE note (id serial PRIMARY KEY, body text NOT NULL)");
  }
  async down(runner) {
    await runner.query("DROP TABLE note");
  }
}

test("TypeORM", async (t) => {
  const db = new DataSource({
    type: "postgres", url: process.env.URL, entities: [Customer, Purchase], migrations: [AddNote1700000000000], uuidExtension: "pgcrypto",
    installExtensions: false,
  });
  await db.initialize();
  t.after(() => db.destroy());
  await t.test("synchronizing leaves no pending changes", async () => {
    await db.synchronize();
    const pending = await db.driver.createSchemaBuilder().log();
    assert.deepStrictEqual(pending.upQueries.map((query) => query.query), []);
  });
  const customers = db.getRepository("Customer");
  await t.test("nested objects", async () => {
    const saved = await customers.save({ name: "a", settings: { a: [1] }, tags: ["x"], orders: [{ total: 5 }, { total: 7.5 }] });
    assert.deepStrictEqual([saved.id, saved.kind, saved.version], [1, "new", 1]);
    const found = await customers.findOne({ where: { name: "a", orders: { total: MoreThan(6) } }, relations: { orders: true } });
    assert.deepStrictEqual(found.orders.map((order) => order.total), ["7.50"]);
    const customer = await customers.findOneBy({ name: "a" });
    customer.kind = "old";
    assert.strictEqual((await customers.save(customer)).version, 2);
  });
  await t.test("pagination over a join", async () => {
    await customers.save([..."bcdef"].map((name, k) => ({ name, orders: [{ total: k }] })));
    const [rows, count] = await customers.createQueryBuilder("c").leftJoinAndSelect("c.orders", "o")
      .where("o.total > :least", { least: 0 }).orderBy("c.name", "DESC").addOrderBy("o.total").skip(1).take(2).getManyAndCount();
    assert.deepStrictEqual([rows.map((row) => row.name), count], [["e", "d"], 5]);
  });
  await t.test("transactions and locks", async () => {
    await assert.rejects(db.transaction("SERIALIZABLE", async (manager) => {
      await manager.findOne("Customer", { where: { id: 1 }, lock: { mode: "pessimistic_write" } });
      await manager.delete("Customer", { id: 1 });
      await manager.insert("Customer", { name: "b" });
    }), { code: "23505" });
    assert.strictEqual(await customers.count(), 6);
    await customers.upsert({ name: "b", kind: "old" }, ["name"]);
    assert.strictEqual(await customers.countBy({ kind: "old" }), 2);
  });
  await t.test("running and reverting migrations", async () => {
    assert.strictEqual((await db.runMigrations()).length, 1);
    await db.query("INSERT INTO note (body) VALUES ($1)", ["text"]);
    assert.strictEqual((await db.runMigrations()).length, 0);
    await db.undoLastMigration();
    await assert.rejects(db.query("SELECT * FROM note"), { code: "42P01" });
  });
  await t.test("dropping the schema", async () => {
    const runner = db.createQueryRunner();
    for (const table of ["purchase", "customer", "migrations"]) {
      await runner.dropTable(table, true, true);
    }
    await runner.query("DROP TYPE customer_kind_enum");
    await runner.release();
  });
});
