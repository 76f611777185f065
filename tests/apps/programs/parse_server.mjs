// Starts Parse Server, and stores and queries objects through its client.
import assert from "node:assert";
import { createRequire } from "node:module";

const require = createRequire(import.meta.url);
const { ParseServer } = require("parse-server");

const port = Number(process.env.PORT);
await ParseServer.startApp({
  databaseURI: process.env.URL,
  appId: "shop",
  masterKey: "only-for-this-test",
  serverURL: `http://127.0.0.1:${port}/parse`,
  mountPath: "/parse",
  host: "127.0.0.1",
  port,
  allowClientClassCreation: true,
  directAccess: false,
});

const { Parse } = globalThis;
const owner = await Parse.User.signUp("ann", "secret");
const book = (pages) => new Parse.Object("Book", { pages, owner, tags: ["new"], meta: { n: 1 } });
const [first] = await Promise.all([1, 2, 3].map((pages) => book(pages).save()));
first.increment("pages", 10);
first.addUnique("tags", "used");
await first.save();

const pages = async (query) => (await query.ascending("pages").find()).map((b) => b.get("pages"));
const books = () => new Parse.Query("Book");
assert.deepEqual(await pages(books().greaterThan("pages", 2)), [3, 11]);
assert.deepEqual(await pages(books().containsAll("tags", ["new", "used"])), [11]);
assert.equal(await books().equalTo("meta.n", 1).equalTo("owner", owner).count(), 3);
await Parse.User.logIn("ann", "secret");
process.exit(0);
