"""Sends SQL to a cluster over TLS, with sqlalchemy-dqlite: see docs/coding/applications.md."""

import asyncio
import ssl

from sqlalchemy import create_engine, text  # type: ignore[import-not-found, unused-ignore]

tls = ssl.create_default_context(cafile="certs/ca.crt")
tls.load_cert_chain("certs/shop.crt", "certs/shop.key")


async def dial(address: str) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    host, _, port = address.rpartition(":")
    # Every certificate of `dqlite-node certificate` is valid for the name "dqlite".
    return await asyncio.open_connection(host.strip("[]"), int(port), ssl=tls, server_hostname="dqlite")


engine = create_engine("dqlite://127.0.0.1:9001/shop", connect_args={"dial_func": dial})

if __name__ == "__main__":
    with engine.begin() as db:
        db.execute(text("CREATE TABLE IF NOT EXISTS orders(item TEXT)"))
        db.execute(text("INSERT INTO orders VALUES(:item)"), {"item": "rice"})
        print(db.execute(text("SELECT item FROM orders")).all())
    engine.dispose()
