// Runs the steps of `benches/run jobs` through node:sqlite. usage: steps.mjs ours|plain PACKAGE
import process from "node:process";
import { createInterface } from "node:readline";
import { DatabaseSync } from "node:sqlite";

const [side, entry] = process.argv.slice(2);
const node = side === "ours" ? await (await import(entry)).start("embedded") : null;

/** @returns {DatabaseSync} */
function connect() {
  return node ? node.connect("app") : new DatabaseSync("plain.db");
}

/**
 * @param {DatabaseSync} db
 * @param {string} sql
 * @returns {(number: number) => void}
 */
function prepare(db, sql) {
  const statements = sql.split(";").map((text) => ({ prepared: db.prepare(text), takesNumber: text.includes("?") }));
  return (number) => statements.forEach(({ prepared, takesNumber }) => (takesNumber ? prepared.all(number) : prepared.all()));
}

const db = connect();
for await (const line of createInterface({ input: process.stdin })) {
  const [how, times, sql] = line.split("\t");
  if (how === "together") db.exec("BEGIN");
  const run = prepare(db, sql);
  for (let number = 0; number < Number(times); number++) {
    if (how === "connect") {
      const other = connect();
      prepare(other, sql)(number);
      other.close();
    } else {
      run(number);
    }
  }
  if (how === "together") db.exec("COMMIT");
  process.stdout.write("done\n");
}
db.close();
await node?.stop();
