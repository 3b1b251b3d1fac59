import { directory, options } from "./options.js";
import Database from "better-sqlite3";
import { start } from "dqlite-embed";
import { drizzle } from "drizzle-orm/better-sqlite3";

export const node = await start(directory, { ...options, sqlite: Database });
await node.waitUntilReady();
export const db = drizzle(node.connect("app", { timeout: 20_000 }));
