"""Moves money between accounts, and checks the sum as it goes. usage: transfers.py DATABASE SECONDS SEED"""
import random
import sqlite3
import sys
import time

ACCOUNTS, EACH = 50, 100
random.seed(sys.argv[3])
db = sqlite3.connect(sys.argv[1], isolation_level=None, timeout=30)
end, done, refused = time.time() + float(sys.argv[2]), 0, 0
while time.time() < end or done < 3:
    try:
        if random.random() < 0.3:
            total, count = db.execute("SELECT sum(money), count(*) FROM accounts").fetchone()
            if (total, count) != (ACCOUNTS * EACH, ACCOUNTS):
                sys.exit(f"{ACCOUNTS * EACH} on {ACCOUNTS} accounts expected, found {total} on {count}")
            continue
        db.execute(random.choice(["BEGIN IMMEDIATE", "BEGIN"]))
        a, b = random.sample(range(ACCOUNTS), 2)
        (money,) = db.execute("SELECT money FROM accounts WHERE id = ?", (a,)).fetchone()
        amount = random.randint(0, money)
        db.execute("UPDATE accounts SET money = money - ?, text = ? WHERE id = ?", (amount, "x" * random.randint(0, 3000), a))
        db.execute("UPDATE accounts SET money = money + ? WHERE id = ?", (amount, b))
        db.execute("COMMIT" if random.random() < 0.9 else "ROLLBACK")
        done += 1
    except sqlite3.OperationalError as error:
        # What SQLite's documentation says of a transaction that met another writer, or lost its disk.
        refused += 1
        if db.in_transaction:
            db.execute("ROLLBACK")
print(done, refused)
