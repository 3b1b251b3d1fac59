"""A connection to the node: sends steps, and decodes their results."""

from __future__ import annotations

import socket
from typing import Any

from harness import Failure
from harness.tools import wire_client
from script import Result, Step

EMPTY = wire_client.RESPONSES.index("empty")


class Remote:
    reports_lost_transactions = True

    def __init__(self, address: str, database: str, timeout: float) -> None:
        self._wire = wire_client.Conn(address, timeout=timeout)
        self._wire.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._prepared: dict[str, int] = {}
        self._require("open", filename=database)

    def close(self) -> None:
        self._wire.close()

    def run(self, step: Step) -> Result:
        if not self.can_send(step):
            reply = self._wire.call("prepare", sql=step.sql)
            if reply["response"] == "failure":
                return Result(reply["code"], reply["message"])
            replaced, self._prepared[step.sql] = self._prepared.get(step.sql), reply["id"]
            if replaced is not None:
                self._require("finalize", stmt=replaced)
        if step.action == "prepare":
            return Result()
        self.send(step)
        return self.receive(step)

    def can_send(self, step: Step) -> bool:
        """Whether nothing must be prepared first."""
        return step.action != "prepare" and (step.form == "text" or step.sql in self._prepared)

    def send(self, step: Step) -> None:
        request = "exec" if step.action == "exec" else "query"
        if step.form == "text":
            self._wire.send(wire_client.encode_request(f"{request}_sql", sql=step.sql, params=step.parameters))
        else:
            self._wire.send(wire_client.encode_request(request, stmt=self._prepared[step.sql], params=step.parameters))

    def receive(self, step: Step) -> Result:
        rows = []
        while True:
            reply = self._wire.recv()
            rows += [tuple([value for _, value in row]) for row in reply.get("rows", ())]
            is_partial = reply.get("more", False)
            if not is_partial or step.action == "peek":
                break
        if is_partial:
            self._wire.send(wire_client.encode_request("interrupt"))
            while self._wire.recv_raw()[0][4] != EMPTY:
                pass
        if step.form == "once":
            self._require("finalize", stmt=self._prepared.pop(step.sql))
        return Result(rows=rows, is_partial=is_partial, **{field: reply[field] for field in Result._fields if field in reply and field != "rows"})

    def _require(self, request: str, **fields: Any) -> None:
        reply = self._wire.call(request, **fields)
        if reply["response"] == "failure":
            raise Failure(f"{request}: {reply['message']} (code {reply['code']})")
