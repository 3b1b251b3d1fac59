// Uses a cluster through the stub shop.db: see docs/coding/applications.md.
const Database = require("better-sqlite3");

// better-sqlite3 has its own SQLite, which knows stubs once it has loaded the extension.
new Database(":memory:").loadExtension("libdqlitevfs");
const db = new Database("shop.db");
db.exec("CREATE TABLE IF NOT EXISTS orders(item TEXT)");
db.prepare("INSERT INTO orders VALUES(?)").run("salt");
console.log(db.prepare("SELECT item FROM orders").pluck().all());
db.close();
