"""The options of role management in embedded nodes."""

import pytest
from harness import free_address


@pytest.mark.soak
@pytest.mark.lasts(90)
def test_embedded_nodes_forget_a_silent_member_and_hand_over_to_the_preferred_one(python):
    program = """
        small, near, gone = sys.argv[1:]
        with Node("small", address=small, peers=[small], lead="avoid", forget_after="10s") as first:
            with Node("near", address=near, join=[small], lead="prefer") as second:
                with Node("gone", address=gone, join=[small], never_vote=True):
                    until(lambda: len(first.members()) == 3)
                until(lambda: [member.address for member in first.members()] == [small, near])
                until(lambda: (leader := second.leader()) and leader.address == near)
        assert failure(Node, "other", lead="always").kind == "invalid-option"
        assert failure(Node, "other", forget_after="1s").kind == "invalid-option"
    """
    python(program, *(free_address() for _ in range(3)))
