// Prints the schema as pg-structure reads it.
import library from "pg-structure";

const database = await library.default(process.env.URL, { includeSchemas: ["public"] });
const schema = database.schemas.get("public");
for (const table of schema.tables) {
  console.log(table.name, table.comment, table.relations.map((of) => of.name).sort());
  for (const { name, type, notNull, length, precision, scale, ...rest } of table.columns) {
    console.log(name, type.name, notNull, length, precision, scale, rest.defaultWithTypeCast);
  }
  for (const index of table.indexes) {
    const keys = index.columnsAndExpressions.map((key) => key.name ?? key);
    console.log(index.name, index.isUnique, keys, index.partialIndexExpression);
  }
  console.log(table.constraints.map((of) => `${of.name} ${of.expression ?? of.onDelete}`).sort());
  console.log(table.triggers.map((of) => `${of.name} ${of.timing} ${of.events} ${of.function.name}`));
}
console.log(schema.types.map((of) => `${of.name} ${of.category}`).sort());
console.log(schema.functions.map((of) => `${of.signature} ${of.returnType?.name}`).sort());
