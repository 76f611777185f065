// Builds a GraphQL schema from the catalog, and runs a mutation and a query.
import assert from "node:assert/strict";
import { postgraphile } from "postgraphile";
import { makePgService } from "postgraphile/adaptors/pg";
import { grafast } from "postgraphile/grafast";
import { PostGraphileAmberPreset } from "postgraphile/presets/amber";

const service = makePgService({ connectionString: process.env.URL, schemas: ["public"] });
const server = postgraphile({ extends: [PostGraphileAmberPreset], pgServices: [service] });
const { schema, resolvedPreset } = await server.getSchemaResult();
async function execute(source) {
  const { data, errors } = await grafast({ schema, resolvedPreset, requestContext: {}, source });
  assert.equal(errors, undefined);
  return JSON.parse(JSON.stringify(data));
}

await execute(`mutation {
  createBook(input: {book: {authorId: 1, title: "Emma"}}) { book { title } }
}`);
const { allAuthors } = await execute(`{
  allAuthors { nodes { name shout booksByAuthorId { totalCount nodes { title } } } }
}`);
assert.deepEqual(allAuthors.nodes, [
  { name: "Jane", shout: "JANE", booksByAuthorId: { totalCount: 1, nodes: [{ title: "Emma" }] } },
]);
await server.release();
