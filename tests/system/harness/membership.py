"""Finding the leader among nodes with known IDs, and changing the membership through it."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TypeVar

from .node import Node
from .waiting import Failure, Unavailable, repeat

T = TypeVar("T")

# In the order of their numbers in the client protocol.
ROLES = ("voter", "stand-by", "spare")


def on_leader(nodes: Mapping[int, Node], work: Callable[[Node], T], retry: type[Failure] = Unavailable) -> T:
    """Runs `work` once one of these nodes, by their IDs, leads. Repeats it if it returns False or raises `retry`."""

    def attempt() -> T:
        for node_id, node in nodes.items():
            if node.call("leader")["id"] == node_id:
                try:
                    return work(node)
                except retry as error:
                    raise Unavailable(str(error)) from None
        raise Unavailable("none of them leads")

    return repeat(f"the leader among nodes {list(nodes)}", attempt, lambda result: result is not False)


def make_voter(node_id: int, address: str, nodes: Mapping[int, Node]) -> None:
    """Has the leader among `nodes` add a running node, and waits until that node votes."""
    on_leader(nodes, lambda leader: advance_to_role(leader, node_id, address, "voter"))


def advance_to_role(leader: Node, node_id: int, address: str, role: str | None) -> bool:
    """Whether the node is a member with this role, or with any if None. If not, requests the next change towards that."""
    roles = {server["id"]: ROLES[server["role"]] for server in leader.call("cluster", format=1)["servers"]}
    if node_id not in roles:
        request_change(leader, "add", id=node_id, address=address)
    elif role and roles[node_id] != role:
        request_change(leader, "assign", id=node_id, role=ROLES.index(role))
    else:
        return True
    return False


def request_change(leader: Node, request: str, **fields: object) -> None:
    """A leader refuses a change while another is under way or the node is behind, so a refusal calls for another try."""
    try:
        leader.call(request, **fields)
    except Failure as error:
        raise Unavailable(str(error)) from None
