"""Runs one of Alembic's batch migrations with foreign keys on, which is refused, and then with them off: see docs/coding/applications.md."""

from typing import Any

from alembic.ddl.sqlite import SQLiteImpl  # type: ignore[import-not-found, unused-ignore]
from alembic.migration import MigrationContext  # type: ignore[import-not-found, unused-ignore]
from alembic.operations import Operations  # type: ignore[import-not-found, unused-ignore]
from sqlalchemy import event  # type: ignore[import-not-found, unused-ignore]
from sqlalchemy.exc import IntegrityError  # type: ignore[import-not-found, unused-ignore]
from with_sqlalchemy import engine


class DqliteImpl(SQLiteImpl):  # type: ignore[misc, unused-ignore]
    __dialect__ = "dqlite"


def migrate() -> str:
    """Alters a parent table that has two child rows. Returns the outcome."""
    with engine.begin() as db:
        db.exec_driver_sql("CREATE TABLE authors(id INTEGER PRIMARY KEY, name TEXT)")
        db.exec_driver_sql("CREATE TABLE books(author INTEGER REFERENCES authors ON DELETE CASCADE)")
        db.exec_driver_sql("INSERT INTO authors VALUES(1, 'Ada')")
        db.exec_driver_sql("INSERT INTO books VALUES(1), (1)")
    try:
        with engine.begin() as db, Operations(MigrationContext.configure(db)).batch_alter_table("authors") as batch:
            batch.alter_column("name", nullable=False)
        outcome = "migrated"
    except IntegrityError:
        outcome = "refused"
    with engine.begin() as db:
        left = int(db.exec_driver_sql("SELECT count(*) FROM books").scalar_one())
        db.exec_driver_sql("DROP TABLE books")
        db.exec_driver_sql("DROP TABLE authors")
    engine.dispose()
    return f"{outcome}, {left} of 2 child rows are left"


print(f"foreign keys on: {migrate()}")


def disable_foreign_keys(connection: Any, _record: Any) -> None:
    connection.cursor().execute("PRAGMA foreign_keys = OFF")


event.listen(engine, "connect", disable_foreign_keys)
print(f"foreign keys off: {migrate()}")
