import { integer, sqliteTable, text } from "drizzle-orm/sqlite-core";

export const notes = sqliteTable("notes_note", {
  id: integer().primaryKey(),
  // Not unique, so that a write that is applied twice shows.
  text: text(),
  serial: integer(),
});
