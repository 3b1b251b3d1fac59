"""An ordinary program: reads a table that nobody changes again and again, in transactions. usage: reader.py DATABASE
It ends with its input."""
import select
import sqlite3
import sys

db = sqlite3.connect(sys.argv[1], isolation_level=None)
db.execute("PRAGMA cache_size = 5")
done, errors, expected = 0, 0, None
while not select.select([sys.stdin], [], [], 0)[0]:
    try:
        db.execute("BEGIN")
        found = [db.execute("SELECT count(*), sum(a), total(length(b)) FROM t").fetchone() for _ in range(2)]
        db.execute("COMMIT")
    except sqlite3.OperationalError:
        errors += 1
        if db.in_transaction:
            db.execute("ROLLBACK")
        continue
    expected = expected or found[0]
    if found != [expected] * 2:
        sys.exit(f"{expected} twice expected, found {found}")
    done += 1
    print(f"{done} scans, {errors} errors")
