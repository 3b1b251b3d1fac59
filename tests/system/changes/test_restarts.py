"""No restart of a feed, a node or a cluster skips, repeats or misdates a commit silently."""

import json
import shutil
import signal

from changes.feeds import POSITION_LOST, changes, follow, insert, start_piped
from harness import free_address, retry, until
from harness.basics import first_node, now

ARCHIVE = ("--archive", "archive", "--archive-interval", "100ms")


def node_with_a_short_log(cluster, c_host):
    return first_node(cluster, "snapshot=64,64", host=c_host)


def stopped_feed(cluster, node, *options, state="state"):
    feed = follow(cluster, node.address, *options, state=state)
    feed.commit()
    feed.kill()
    return feed


def archived(cluster, position, *options):
    """The rows after a position."""
    lines = cluster.program.attempt("changes", "--from", "archive", "--after", position, *options, "app").splitlines()
    return [event for event in map(json.loads, lines) if event["op"] != "commit"]


def wait_for_archive(cluster, node):
    """The present position, once the archive has it."""
    position = stopped_feed(cluster, node, "--initial", state="present").position
    until(f"{position} in the archive", lambda: archived(cluster, position) == [])
    return position


def outrun_the_log(cluster, node, position, state):
    """Writes to another database until the feed of this directory has lost its position."""
    other = node.open("other")
    other.execute("CREATE TABLE IF NOT EXISTS u(a)")

    def is_lost():
        for _ in range(150):
            other.execute("INSERT INTO u VALUES(1)")
        shutil.rmtree(cluster.folder / "probe", ignore_errors=True)
        shutil.copytree(cluster.folder / state, cluster.folder / "probe")
        stopped_feed(cluster, node, "--from-now", state="probe")
        return (cluster.folder / "probe/replica-previous").exists()

    until(f"a log without {position}", is_lost)


def test_what_was_buffered_survives_a_kill(cluster):
    node, db = first_node(cluster)
    feed = follow(cluster, node.address)
    feed.commit()
    db.execute("INSERT INTO t VALUES(0, zeroblob(1000000))")  # fills the pipe
    for key in range(1, 52):
        db.execute("INSERT INTO t VALUES(?, ?)", [key, f"row {key}."])
    until("the last row", lambda: b"row 51." in (cluster.folder / "state/replica/backlog/0").read_bytes())
    feed.kill()
    node.kill()
    feed = follow(cluster, node.address, "--after", feed.position)
    assert [feed.changes()[0]["new"]["id"] for _ in range(51)] == list(range(51)), "the rows without a server"


def test_a_killed_feed_leaves_whole_lines_and_the_next_marks_its_start(cluster):
    node, db = first_node(cluster)
    feed = follow(cluster, node.address)
    first = feed.event()
    db.execute("WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 9000) INSERT INTO t SELECT i, i FROM n")
    assert (first["start"], feed.event()) == (True, insert(1, 1)), "the first lines"
    feed.kill()
    assert {event["op"] for event in feed.fails(-signal.SIGKILL, "")} == {"insert"}, "the fragment"
    for options, lines in (["--after", first["position"]], 9002), (["--initial"], 9002), (["--initial", "--summary"], 1):
        feed = follow(cluster, node.address, *options)
        assert [line for line in range(lines) if "start" in feed.event()] == [0], f"the marked lines with {options}"
        feed.kill()


def test_a_run_without_after_must_name_its_start_and_destroys_nothing(cluster, c_host):
    node, db = node_with_a_short_log(cluster, c_host)
    first = stopped_feed(cluster, node)
    assert first.errors() == "", "the messages for a new directory"
    for key, options in enumerate([["--from-now"], ["--from-now"], ["--initial"]]):
        db.execute("INSERT INTO t VALUES(?, 'missed')", [key])
        assert follow(cluster, node.address).fails(1, "--from-now") == [], "the lines of a run that names no start"
        present, feed = stopped_feed(cluster, node, state=f"new-{key}"), stopped_feed(cluster, node, *options)
        assert (feed.position, feed.errors()) == (present.position, ""), f"the start and the messages with {options}"
    feed = follow(cluster, node.address, "--after", first.position)
    assert [feed.changes() for _ in range(3)] == [[insert(key, "missed")] for key in range(3)], "the missed rows"
    feed.kill()

    outrun_the_log(cluster, node, feed.position, "state")
    stopped_feed(cluster, node, "--from-now")
    assert len(follow(cluster, node.address, "--after", first.position).fails(POSITION_LOST, "too old")) == 7, "the lines before the gap"
    stopped_feed(cluster, node, "--after", stopped_feed(cluster, node, "--initial").position)
    assert sorted(path.name for path in (cluster.folder / "state").iterdir()) == ["database", "replica"], "what stays"


def test_a_directory_is_used_once_it_has_had_a_copy(cluster):
    node, _ = first_node(cluster)
    follow(cluster, free_address(), "--timeout", "0").fails(1, "no server can be followed")
    stopped_feed(cluster, node)
    stopped_feed(cluster, node, "--initial")
    shutil.rmtree(cluster.folder / "state/replica")  # as after a kill at the start of a new copy
    follow(cluster, node.address).fails(1, "a feed has used")


def test_repeated_new_copies_keep_the_one_that_was_resumed(cluster):
    node, db = first_node(cluster)
    position = stopped_feed(cluster, node, "--after", stopped_feed(cluster, node).position).position
    db.execute("INSERT INTO t VALUES(1, 'missed')")
    for _ in range(3):
        stopped_feed(cluster, node, "--initial")
    assert follow(cluster, node.address, "--after", position).changes() == [insert(1, "missed")], "the missed row"
    assert sorted(path.name for path in (cluster.folder / "state").iterdir()) == ["database", "replica"], "what stays"


def test_a_restarted_node_marks_the_times_that_it_has_forgotten(cluster):
    node, db = first_node(cluster, "--keep-log-for", "12h")
    position = stopped_feed(cluster, node).position
    db.execute("INSERT INTO t VALUES(1, 'before')")
    node.stop()
    cluster.start(node)
    retry("a leader", lambda: node.open("app").query("SELECT * FROM t"))
    feed = follow(cluster, node.address, "--after", position)
    assert [feed.event().get("time_uncertain") for _ in range(3)][2] is True, "the mark of an old commit"
    node.open("app").execute("INSERT INTO t VALUES(2, 'after')")
    assert [list(feed.event()) for _ in range(2)][1] == ["op", "position", "time"], "the keys of a new one"


def test_until_fails_among_commits_whose_times_are_lost(cluster):
    node, db = first_node(cluster)
    command = [*cluster.program.command, "archive", "--servers", node.address, "--to", "archive", "--interval", "100ms"]
    archiver = start_piped(cluster, *command)
    position = wait_for_archive(cluster, node)
    archiver.process.terminate()
    archiver.process.wait()
    db.execute("INSERT INTO t VALUES(1, 'undated')")
    moment = now()
    node.stop()
    cluster.start(node)
    retry("a leader", lambda: node.open("app").query("SELECT * FROM t"))
    start_piped(cluster, *command)
    until("the row", lambda: archived(cluster, position) == [insert(1, "undated")])
    changes(cluster, "--from", "archive", "--after", position, "--until", moment, "app").fails(1, "Leave out --until")


def test_a_replaced_timeline_ends_with_its_status(cluster):
    node, db = first_node(cluster, *ARCHIVE)
    position = wait_for_archive(cluster, node)
    db.execute("INSERT INTO t VALUES(1, 'old')")
    until("the row", lambda: archived(cluster, position))
    node.stop()
    cluster.program.require("restore", "--new", "restored", "--address", node.address, "--from", "archive")
    node = cluster.serve("restored", node.address, *ARCHIVE)
    retry("a leader", lambda: node.open("app").execute("REPLACE INTO t VALUES(2, 'new')"))
    wait_for_archive(cluster, node)
    events = changes(cluster, "--from", "archive", "--after", position, "app").fails(POSITION_LOST, "replaced")
    assert events[1:-1] == [insert(1, "old")], "the rows of the old timeline"
    assert archived(cluster, position, "--until", events[-1]["time"]) == [insert(1, "old")], "the same up to a time before the restore"
    history, term, index, _ = position.split("-")
    changes(cluster, "--from", "archive", "--after", f"{history}-{term}-{int(index) + 9}-00000000", "app").fails(POSITION_LOST, "replaced")


def test_a_quiet_position_outlasts_the_archive_and_a_gap_has_its_status(cluster, c_host):
    node, db = node_with_a_short_log(cluster, c_host)
    other, feed = node.open("other"), follow(cluster, node.address)
    feed.commit()
    quiet = feed.position
    other.execute("CREATE TABLE u(a)")
    command = [*cluster.program.command, "archive", "--servers", node.address, "--to", "archive", "--interval", "100ms"]
    archiver = start_piped(cluster, *command)
    wait_for_archive(cluster, node)
    db.execute("INSERT INTO t VALUES(1, 'received')")
    feed.commit()
    feed.kill()
    db.execute("INSERT INTO t VALUES(2, 'missed')")
    last = wait_for_archive(cluster, node)
    changes(cluster, "--from", "archive", "--after", quiet, "app").fails(POSITION_LOST, "oldest")
    for _ in range(2):
        assert archived(cluster, quiet, "--state", "state") == [insert(1, "received"), insert(2, "missed")], "the rows"

    archiver.process.terminate()
    archiver.process.wait()
    outrun_the_log(cluster, node, last, "state")
    start_piped(cluster, *command)
    wait_for_archive(cluster, node)
    for options in [feed.position], [quiet, "--state", "state"]:
        events = changes(cluster, "--from", "archive", "--after", *options, "app").fails(POSITION_LOST, "gap")
        assert events[-2] == insert(2, "missed"), "the last row before the gap"
