// Runs graphile-worker's migrations, and then jobs with a queue, a key and a failure.
import assert from "node:assert/strict";
import { makeWorkerUtils, runOnce } from "graphile-worker";

const options = { connectionString: process.env.URL };
const utils = await makeWorkerUtils(options);
await utils.migrate();
for (let n = 0; n < 10; n++) {
  await utils.addJob("record", { n }, n % 2 ? { queueName: "odd" } : {});
}
await utils.addJob("record", { n: -1 }, { jobKey: "replaced" });
await utils.addJob("record", { n: 10 }, { jobKey: "replaced" });
await utils.addJob("fail", {}, { maxAttempts: 1 });

const done = [];
const taskList = {
  record: ({ n }) => void done.push(n),
  fail: () => Promise.reject(new Error("expected")),
};
// A run can end while the named queue is still locked for the job that finished last.
for (let run = 0; run < 10 && done.length < 11; run++) {
  await runOnce({ ...options, concurrency: 3, taskList });
}
await utils.release();
assert.deepEqual(done.sort((a, b) => a - b), [...Array(11).keys()]);
