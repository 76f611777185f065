// Tests pg-logical-replication against the server in $URL, which publishes the table `pet`. The
// client confirms each message at its position plus one, even within a transaction.
const assert = require("node:assert");
const { test } = require("node:test");
const { Client } = require("pg");
const { LogicalReplicationService, PgoutputPlugin } = require("pg-logical-replication");

const TRANSACTIONS = 10;
const ROWS = 3;

// Streams the slot until `handle` returns true. Ends early if the slot is still in use.
async function stream(handle) {
  const service = new LogicalReplicationService({ connectionString: process.env.URL });
  const plugin = new PgoutputPlugin({ protoVersion: 1, publicationNames: ["pets"] });
  let isDone = false;
  await new Promise((resolve, reject) => {
    service.on("error", () => {});
    service.on("data", (_, message) => {
      if (!isDone && handle(message)) {
        isDone = true;
        resolve(service.stop());
      }
    });
    service.subscribe(plugin, "node").catch((error) => {
      isDone || error.code === "55006" ? resolve(service.stop()) : reject(error);
    });
  });
}

test("pg-logical-replication", async (t) => {
  const db = new Client(process.env.URL);
  await db.connect();
  t.after(() => db.end());
  await db.query("SELECT * FROM pg_create_logical_replication_slot($1, $2)", ["node", "pgoutput"]);
  for (let first = 0; first < TRANSACTIONS * ROWS; first += ROWS) {
    await db.query("INSERT INTO pet SELECT generate_series($1::int, $2)", [first, first + ROWS - 1]);
  }

  // Each connection gets one new transaction, and ends in the middle of the next one.
  const received = new Set();
  while (received.size < TRANSACTIONS * ROWS) {
    const before = received.size;
    let open = [];
    await stream((message) => {
      if (message.tag === "insert") open.push(message.new.id);
      if (message.tag === "commit") {
        assert.equal(open.length, ROWS);
        open.forEach((id) => received.add(id));
        open = [];
      }
      return received.size === TRANSACTIONS * ROWS || (received.size > before && open.length > 0);
    });
  }
});
