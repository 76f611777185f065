// A schema for drizzle-kit. NOTES=1 selects its second version.
import * as pg from "drizzle-orm/pg-core";

export const state = pg.pgEnum("state", ["draft", "done"]);
export const author = pg.pgTable("author", {
  id: pg.integer().primaryKey().generatedAlwaysAsIdentity(),
  email: pg.text().unique("author_email", { nulls: "not distinct" }),
  joined: pg.timestamp({ withTimezone: true }).defaultNow(),
});
export const book = pg.pgTable(
  "book",
  {
    id: pg.uuid().primaryKey().defaultRandom(),
    author: pg.integer().references(() => author.id, { onDelete: "cascade" }),
    state: state().default("draft"),
    ...(process.env.NOTES ? { notes: pg.jsonb() } : {}),
  },
  (table) => [pg.index("book_author").on(table.author)],
);
