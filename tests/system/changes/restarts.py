"""No restart of a feed, a node or a cluster skips, repeats or misdates a commit silently."""

import json
import shutil
import signal

from harness import Library, free_address, until
from scenarios import POSITION_LOST, insert
from scene import expect

ARCHIVE = ("--archive", "archive", "--archive-interval", "100ms")


def node_with_a_short_log(scene):
    node = scene.enter_context(Library(scene.program.environment["LD_LIBRARY_PATH"], scene.folder).start(scene.folder / "node", free_address(), "snapshot=64,64"))
    until("a leader", lambda: node.open("app").execute("CREATE TABLE IF NOT EXISTS t(id INTEGER PRIMARY KEY, a)"))
    return node, node.open("app")


def stopped_feed(scene, node, *options, state="state"):
    feed = scene.feed(node.address, *options, state=state)
    feed.commit()
    feed.kill()
    return feed


def archived(scene, position, *options):
    """The rows after a position."""
    lines = scene.program.attempt("changes", "--from", "archive", "--after", position, *options, "app").splitlines()
    return [event for event in map(json.loads, lines) if event["op"] != "commit"]


def wait_for_archive(scene, node):
    """The present position, once the archive has it."""
    position = stopped_feed(scene, node, "--initial", state="present").position
    until(f"{position} in the archive", lambda: archived(scene, position) == [])
    return position


def outrun_the_log(scene, node, position, state):
    """Writes to another database until the feed of this directory has lost its position."""
    other = node.open("other")
    other.execute("CREATE TABLE IF NOT EXISTS u(a)")

    def is_lost():
        for _ in range(150):
            other.execute("INSERT INTO u VALUES(1)")
        shutil.rmtree(scene.folder / "probe", ignore_errors=True)
        shutil.copytree(scene.folder / state, scene.folder / "probe")
        stopped_feed(scene, node, state="probe")
        return (scene.folder / "probe/replica-previous").exists()

    until(f"a log without {position}", is_lost)


def what_was_buffered_survives_a_kill(scene):
    node, db = scene.first_node()
    feed = scene.feed(node.address)
    feed.commit()
    db.execute("INSERT INTO t VALUES(0, zeroblob(1000000))")  # fills the pipe
    for key in range(1, 52):
        db.execute("INSERT INTO t VALUES(?, ?)", [key, f"row {key}."])
    until("the last row", lambda: b"row 51." in (scene.folder / "state/replica/backlog/0").read_bytes())
    feed.kill()
    node.kill()
    feed = scene.feed(node.address, "--after", feed.position)
    expect([feed.changes()[0]["new"]["id"] for _ in range(51)], list(range(51)), "the rows without a server")


def a_killed_feed_leaves_whole_lines_and_the_next_marks_its_start(scene):
    node, db = scene.first_node()
    feed = scene.feed(node.address)
    first = feed.event()
    db.execute("WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 9000) INSERT INTO t SELECT i, i FROM n")
    expect((first["start"], feed.event()), (True, insert(1, 1)), "the first lines")
    feed.kill()
    expect({event["op"] for event in feed.fails(-signal.SIGKILL, "")}, {"insert"}, "the fragment")
    for options, lines in (["--after", first["position"]], 9002), (["--initial"], 9002), (["--initial", "--summary"], 1):
        feed = scene.feed(node.address, *options)
        expect([line for line in range(lines) if "start" in feed.event()], [0], f"the marked lines with {options}")
        feed.kill()


def a_run_without_after_warns_and_destroys_nothing(scene):
    node, db = node_with_a_short_log(scene)
    first = stopped_feed(scene, node)
    expect(first.errors(), "", "the messages for a new directory")
    for key, options in enumerate([[], [], ["--initial"]]):
        db.execute("INSERT INTO t VALUES(?, 'missed')", [key])
        present, feed = stopped_feed(scene, node, state=f"new-{key}"), stopped_feed(scene, node, *options)
        expect((feed.position, "--after" in feed.errors()), (present.position, True), f"the start and the warning with {options}")
    feed = scene.feed(node.address, "--after", first.position)
    expect([feed.changes() for _ in range(3)], [[insert(key, "missed")] for key in range(3)], "the missed rows")
    feed.kill()

    outrun_the_log(scene, node, feed.position, "state")
    stopped_feed(scene, node)
    expect(len(scene.feed(node.address, "--after", first.position).fails(POSITION_LOST, "too old")), 7, "the lines before the gap")
    stopped_feed(scene, node, "--after", stopped_feed(scene, node, "--initial").position)
    expect(sorted(path.name for path in (scene.folder / "state").iterdir()), ["database", "replica"], "what stays")


def repeated_new_copies_keep_the_one_that_was_resumed(scene):
    node, db = scene.first_node()
    position = stopped_feed(scene, node, "--after", stopped_feed(scene, node).position).position
    db.execute("INSERT INTO t VALUES(1, 'missed')")
    for _ in range(3):
        stopped_feed(scene, node, "--initial")
    expect(scene.feed(node.address, "--after", position).changes(), [insert(1, "missed")], "the missed row")
    expect(sorted(path.name for path in (scene.folder / "state").iterdir()), ["database", "replica"], "what stays")


def a_restarted_node_marks_the_times_that_it_has_forgotten(scene):
    node, db = scene.first_node("--keep-log-for", "12h")
    position = stopped_feed(scene, node).position
    db.execute("INSERT INTO t VALUES(1, 'before')")
    node.stop()
    node = scene.serve("node", node.address)
    until("a leader", lambda: node.open("app").query("SELECT * FROM t"))
    feed = scene.feed(node.address, "--after", position)
    expect([feed.event().get("time_uncertain") for _ in range(3)][2], True, "the mark of an old commit")
    node.open("app").execute("INSERT INTO t VALUES(2, 'after')")
    expect([list(feed.event()) for _ in range(2)][1], ["op", "position", "time"], "the keys of a new one")


def a_replaced_timeline_ends_with_its_status(scene):
    node, db = scene.first_node(*ARCHIVE)
    position = wait_for_archive(scene, node)
    db.execute("INSERT INTO t VALUES(1, 'old')")
    until("the row", lambda: archived(scene, position))
    node.stop()
    scene.program.require("restore", "--new", "restored", "--address", node.address, "--from", "archive")
    node = scene.serve("restored", node.address, *ARCHIVE)
    until("a leader", lambda: node.open("app").execute("REPLACE INTO t VALUES(2, 'new')"))
    wait_for_archive(scene, node)
    events = scene.changes("--from", "archive", "--after", position, "app").fails(POSITION_LOST, "replaced")
    expect(events[1:-1], [insert(1, "old")], "the rows of the old timeline")
    expect(archived(scene, position, "--until", events[-1]["time"]), [insert(1, "old")], "the same up to a time before the restore")
    history, term, index, _ = position.split("-")
    scene.changes("--from", "archive", "--after", f"{history}-{term}-{int(index) + 9}-00000000", "app").fails(POSITION_LOST, "replaced")


def a_quiet_position_outlasts_the_archive_and_a_gap_has_its_status(scene):
    node, db = node_with_a_short_log(scene)
    other, feed = node.open("other"), scene.feed(node.address)
    feed.commit()
    quiet = feed.position
    other.execute("CREATE TABLE u(a)")
    command = [*scene.program.command, "archive", "--servers", node.address, "--to", "archive", "--interval", "100ms"]
    archiver = scene.start(*command)
    wait_for_archive(scene, node)
    db.execute("INSERT INTO t VALUES(1, 'received')")
    feed.commit()
    feed.kill()
    db.execute("INSERT INTO t VALUES(2, 'missed')")
    last = wait_for_archive(scene, node)
    scene.changes("--from", "archive", "--after", quiet, "app").fails(POSITION_LOST, "oldest")
    for _ in range(2):
        expect(archived(scene, quiet, "--state", "state"), [insert(1, "received"), insert(2, "missed")], "the rows")

    archiver.process.terminate()
    archiver.process.wait()
    outrun_the_log(scene, node, last, "state")
    scene.start(*command)
    wait_for_archive(scene, node)
    for options in [feed.position], [quiet, "--state", "state"]:
        events = scene.changes("--from", "archive", "--after", *options, "app").fails(POSITION_LOST, "gap")
        expect(events[-2], insert(2, "missed"), "the last row before the gap")


ALL = [
    a_quiet_position_outlasts_the_archive_and_a_gap_has_its_status,
    a_replaced_timeline_ends_with_its_status,
    a_run_without_after_warns_and_destroys_nothing,
    repeated_new_copies_keep_the_one_that_was_resumed,
    what_was_buffered_survives_a_kill,
    a_killed_feed_leaves_whole_lines_and_the_next_marks_its_start,
    a_restarted_node_marks_the_times_that_it_has_forgotten,
]
