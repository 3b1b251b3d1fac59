"""A mail archive of any size: messages with indexes and a full-text index, their attachments, and what its users do."""
import itertools
import random
import sqlite3

MAILBOXES = 1000
# What a message takes in the file, about.
MESSAGE_BYTES = 18_500
SCHEMA = """
CREATE TABLE mailbox(id INTEGER PRIMARY KEY, name TEXT UNIQUE, messages INTEGER NOT NULL DEFAULT 0);
CREATE TABLE message(id INTEGER PRIMARY KEY, mailbox INTEGER NOT NULL, message_id TEXT UNIQUE, sender TEXT, received INTEGER,
                     flags INTEGER DEFAULT 0, subject TEXT, body TEXT);
CREATE INDEX message_by_mailbox ON message(mailbox, received);
CREATE INDEX message_by_sender ON message(sender);
CREATE TABLE attachment(message INTEGER PRIMARY KEY, content BLOB);
CREATE VIRTUAL TABLE search USING fts5(subject, body, content=message, content_rowid=id);
CREATE TRIGGER delivered AFTER INSERT ON message BEGIN
    UPDATE mailbox SET messages = messages + 1 WHERE id = new.mailbox;
    INSERT INTO attachment VALUES(new.id, CAST(hex(randomblob(1000)) || printf('%.*c', 14000, '=') AS BLOB));
END;
CREATE TRIGGER expunged AFTER DELETE ON message BEGIN
    UPDATE mailbox SET messages = messages - 1 WHERE id = old.mailbox;
    DELETE FROM attachment WHERE message = old.id;
    INSERT INTO search(search, rowid, subject, body) VALUES('delete', old.id, old.subject, old.body);
END;
"""
INDEXING = """
INSERT INTO search(search) VALUES('rebuild');
CREATE TRIGGER indexed AFTER INSERT ON message BEGIN
    INSERT INTO search(rowid, subject, body) VALUES(new.id, new.subject, new.body);
END;
"""
DELIVER = "INSERT INTO message(mailbox, message_id, sender, received, subject, body) VALUES(?, ?, ?, ?, ?, ?)"
# 1 if the database is consistent; it reads every page of the largest table.
SCAN = "SELECT (SELECT sum(substr(content, -1) = x'3d') FROM attachment) = (SELECT sum(messages) FROM mailbox)"

WORDS = ["".join(parts) for parts in itertools.product([c + v for c in "bdklmnrs" for v in "aeiou"], repeat=3)]
# Words are as frequent as in a language.
TEXT = random.Random(1).choices(WORDS, [1 / rank for rank in range(1, len(WORDS) + 1)], k=300_000)


def words(rng, count):
    at = rng.randrange(len(TEXT) - count)
    return " ".join(TEXT[at:at + count])


def message(rng, domain):
    """The parameters of DELIVER."""
    return [rng.randrange(MAILBOXES), f"{domain}.{rng.getrandbits(64):x}", f"{rng.choice(TEXT)}@example.org", rng.randrange(1 << 30),
            words(rng, 6), words(rng, rng.randrange(50, 400))]


def create(path, mib):
    """Writes an SQLite file of about this size. Returns the number of its messages."""
    rng, count, conn = random.Random(1), (mib << 20) // MESSAGE_BYTES, sqlite3.connect(path)
    conn.executescript("PRAGMA journal_mode = OFF; PRAGMA cache_size = -200000;" + SCHEMA)
    conn.executemany("INSERT INTO mailbox(id, name) VALUES(?, ?)", enumerate(WORDS[:MAILBOXES]))
    conn.executemany(DELIVER, (message(rng, "old") for _ in range(count)))
    conn.executescript(INDEXING)
    conn.close()
    return count


def action(rng, count):
    """A statement and its parameters. Only the first `count` messages are ever deleted."""
    old = [rng.randrange(1, count)]
    return rng.choices([
        (DELIVER, message(rng, "new")),
        ("UPDATE message SET flags = flags + 1 WHERE id = ?", old),
        ("DELETE FROM message WHERE id = ?", old),
        ("SELECT body, content FROM message JOIN attachment ON message = id WHERE id = ?", old),
        ("SELECT sender, subject FROM message WHERE mailbox = ? ORDER BY received DESC LIMIT 20", [rng.randrange(MAILBOXES)]),
        ("SELECT subject FROM search WHERE search MATCH ? ORDER BY rowid DESC LIMIT 10", [rng.choice(WORDS)]),
    ], [10, 25, 5, 40, 10, 10])[0]
