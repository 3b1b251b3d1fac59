import { createServer } from "node:http";
import { count } from "drizzle-orm";
import { db, node } from "./db.js";
import { notes } from "./schema.js";

const insert = (into, text, serial) => into.insert(notes).values({ text, serial }).returning().get();
const routes = {
  "": () => db.select().from(notes).orderBy(notes.id).all(),
  plain: (text) => insert(db, text),
  counted: (text) => db.transaction((tx) => insert(tx, text, tx.select({ n: count() }).from(notes).get().n), { behavior: "immediate" }),
};

const server = createServer((request, response) => {
  const [, route, text] = request.url.split("/");
  try {
    response.end(JSON.stringify(routes[route](text)));
  } catch (error) {
    console.error(error);
    response.writeHead(500).end(String(error));
  }
});
const [host, port] = process.argv[2].split(":");
server.listen(port, host);

for (const signal of ["SIGINT", "SIGTERM"]) {
  process.once(signal, () => server.close(() => node.stop()));
}
