"""A connection that speaks the client protocol, and raises on a failure response."""

import socket
import struct
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any, Union

from .tools import wire_client
from .waiting import TIMEOUT, Failure, Unavailable

Value = Union[int, float, str, bytes, None]

# SQLITE_IOERR_NOT_LEADER and SQLITE_IOERR_LEADERSHIP_LOST.
LEADER_CHANGED = (10250, 10506)
SQLITE_BUSY = 5


class Busy(Failure):
    """The node refused a statement with SQLITE_BUSY, or one of its extended codes."""


class Client:
    """One connection to the node at `address`."""

    def __init__(self, address: str, timeout: float = TIMEOUT) -> None:
        self._address = address
        with self._transport():
            self._connection = wire_client.Conn(address, timeout=timeout)

    def close(self) -> None:
        self._connection.close()

    def fileno(self) -> int:
        """For a selector. A response to the only open request makes it readable."""
        return int(self._connection.sock.fileno())

    def interrupt(self) -> None:
        """Wakes a thread that waits for a response, with `Unavailable`."""
        with suppress(OSError):
            self._connection.sock.shutdown(socket.SHUT_RD)

    def call(self, request: str, **fields: object) -> dict[str, Any]:
        """Sends a request of `tools/wire_client.py`. Returns the fields of the response."""
        with self._transport():
            return self._checked(request, self._connection.call(request, **fields))

    def send(self, request: str, **fields: object) -> None:
        """Sends a request without waiting. `receive` reads the response."""
        with self._transport():
            self._connection.send(wire_client.encode_request(request, **fields))

    def receive(self) -> dict[str, Any]:
        with self._transport():
            return self._checked("a request", self._connection.recv())

    def call_raw(self, request_type: int, body: bytes) -> tuple[int, bytes]:
        """Sends any message. Returns the type and the body of the response."""
        with self._transport():
            self._connection.send(wire_client.message(request_type, body))
            header, response = self._connection.recv_raw()
        return struct.unpack("<IBBH", header)[1], response

    def execute(self, sql: str, parameters: Sequence[Value] = ()) -> None:
        self.call("exec_sql", db=0, sql=sql, params=parameters)

    def query(self, sql: str, parameters: Sequence[Value] = ()) -> list[list[Value]]:
        with self._transport():
            response = self._checked(sql, self._connection.query(sql, parameters or None))
        return [[value for _, value in row] for row in response["rows"]]

    def begin_query(self, sql: str) -> None:
        """Sends a query without waiting. `first_rows` reads the response."""
        self.send("query_sql", db=0, sql=sql)

    def first_rows(self) -> list[list[Value]]:
        return [[value for _, value in row] for row in self.receive()["rows"]]

    @contextmanager
    def _transport(self) -> Iterator[None]:
        try:
            yield
        except (OSError, EOFError) as error:
            raise Unavailable(f"{self._address}: {error}") from None

    def _checked(self, what: str, response: dict[str, Any]) -> dict[str, Any]:
        if response["response"] == "failure":
            code = response["code"]
            kind = Unavailable if code in LEADER_CHANGED else Busy if code & 0xFF == SQLITE_BUSY else Failure
            error = kind(f"{self._address}: {what}: {response['message']} (code {code})")
            error.code = code
            raise error
        return response
