"""An ordinary SQLite program. Under dqlite-run, the stub shop.db leads it to a cluster: see docs/coding/applications.md."""

import sqlite3

db = sqlite3.connect("shop.db")
with db:
    db.execute("CREATE TABLE IF NOT EXISTS orders(item TEXT)")
    db.execute("INSERT INTO orders VALUES(?)", ["tea"])
print(db.execute("SELECT item FROM orders").fetchall())
db.close()
