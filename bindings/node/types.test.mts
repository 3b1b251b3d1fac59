// What the types accept and refuse. tools/lint compiles this; it never runs.
import type { DatabaseSync } from "node:sqlite";
import Database from "better-sqlite3";
import { start } from "./lib/types.js";

await using builtIn = await start("data", { peers: ["10.0.0.1:9001"], memory: "1G", signal: AbortSignal.timeout(1) });
builtIn.connect("app", { readOnly: true, stale: 100 }) satisfies DatabaseSync;
// @ts-expect-error An option of the other binding.
builtIn.connect("app", { readonly: true });

await using better = await start("data", { sqlite: Database });
better.connect("app", { readonly: true }) satisfies Database.Database;
// @ts-expect-error A connection of the other binding.
better.connect("app") satisfies DatabaseSync;

better.connect("app", { provisional: true });
// @ts-expect-error A choice is a boolean.
better.database("app", { provisional: "yes" });

// @ts-expect-error Milliseconds are a number.
await start("data", { timeout: "1m" });
