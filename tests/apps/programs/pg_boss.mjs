// Installs pg-boss's partitioned schema, and sends, fetches and completes jobs.
import assert from "node:assert/strict";
import { PgBoss } from "pg-boss";

const boss = new PgBoss(process.env.URL);
boss.on("error", assert.ifError);
await boss.start();
await boss.createQueue("mail");
await boss.createQueue("reports", { partition: true });
for (const queue of ["mail", "reports"]) {
  for (let n = 0; n < 10; n++) await boss.send(queue, { n });
  const jobs = await boss.fetch(queue, { batchSize: 20 });
  assert.deepEqual(jobs.map((job) => job.data.n).sort(), [...Array(10).keys()]);
  await boss.complete(queue, jobs.map((job) => job.id));
}
await boss.supervise();
await boss.stop();
