"""What fails a comparison."""

import pytest

from comparison import probes, rules
from comparison.life import COMPLETE, END, LOAD, USUAL, WARNINGS, Count, Life
from comparison.report import report

LIVES = {"shop": Life("shop", None, {"clients": 2, "days": 3}, (Count("files", ("clients",), margin=2),), (USUAL,))}


def results(usual=None, **larger):
    sizes = {USUAL: usual or {}, **larger}
    return {"shop": {size: {LOAD: "2 clients", END: COMPLETE, "files": 100, "exit": "0", WARNINGS: ["old"], **it} for size, it in sizes.items()}}


def judge(old, new, accepted=""):
    return rules.judge(LIVES, old, new, rules.parse_accepted(accepted, LIVES))


def failures(old, new, accepted=""):
    verdict = judge(old, new, accepted)
    failed = [(*finding.place[1:], finding.rule) for finding, line in verdict.findings.items() if not line]
    assert verdict.passes() == (not failed)
    return failed


@pytest.mark.parametrize(("old", "new", "fails"), [(100, 125, False), (100, 126, True), (100, 1, False), (0, 2, False), (0, 3, True)])
def test_a_count_may_be_worse_by_a_quarter_or_by_its_margin(old, new, fails):
    assert failures(results({"files": old}), results({"files": new})) == [(USUAL, "files", rules.WORSE)] * fails


@pytest.mark.parametrize(("size", "files", "fails"), [("clients", 1250, False), ("clients", 1251, True), ("days", 125, False), ("days", 126, True)])
def test_a_count_grows_only_with_its_load_even_if_the_last_release_is_as_bad(size, files, fails):
    both = results(**{size: {"files": files}})
    assert failures(both, both) == [(size, "files", rules.GROWS)] * fails


def test_another_outcome_and_a_new_warning_fail_but_a_warning_may_go():
    assert failures(results(), results({"exit": "1", WARNINGS: ["new"]})) == [(USUAL, "exit", rules.BECOMES), (USUAL, WARNINGS, rules.LOGS)]
    assert failures(results(), results({WARNINGS: []})) == []


def test_a_life_that_fails_on_both_builds_fails():
    both = results({END: "failed: no leader"})
    assert failures(both, both) == [(USUAL, END, rules.FAILS)]


def test_a_result_that_was_not_recorded_fails():
    assert failures(results(), results({"health": "healthy"})) == [(USUAL, "health", rules.FAILS)]


def test_a_line_accepts_only_its_own_difference_up_to_its_limit():
    accepted = "shop | usual | files | worse up to 200 | a cache\nshop | usual | exit | becomes 3 | a new status"
    assert failures(results(), results({"files": 200, "exit": "3"}), accepted) == []
    assert failures(results(), results({"files": 201, "exit": "4"}), accepted) == [(USUAL, "files", rules.WORSE), (USUAL, "exit", rules.BECOMES)]
    new = results({"files": 200, "exit": "3"}, days={"files": 200})
    assert failures(results(days={}), new, accepted) == [("days", "files", rules.WORSE)]


def test_a_line_is_stale_once_its_size_has_run_without_the_difference():
    line = "shop | days | files | grows up to 200 | a leak"
    assert judge(results(), results(), line).passes()
    verdict = judge(results(days={}), results(days={}), line)
    assert not verdict.passes()
    assert f"remove it: {line}" in report(results(days={}), results(days={}), verdict)


@pytest.mark.parametrize(
    "line",
    [
        "shop | usual | files | worse up to 200",
        "shop | usual | files | worse up to 200 | ",
        "shop | usual | files | worse | a cache",
        "shop | usual | flies | worse up to 200 | a cache",
        "shop | weeks | files | worse up to 200 | a cache",
        "ship | usual | files | worse up to 200 | a cache",
    ],
)
def test_a_line_without_a_reason_or_with_an_unknown_name_is_refused(line):
    with pytest.raises(ValueError, match="files|flies"):
        rules.parse_accepted(line, LIVES)


def test_a_release_keeps_only_the_lines_about_growth():
    kept = "# head\nshop | days | files | grows up to 200 | a leak\n"
    assert rules.after_release(f"{kept}shop | usual | files | worse up to 200 | a cache\n", LIVES) == kept


def test_the_table_has_both_counts_and_marks_findings():
    old, new = results(clients={"files": 200}), results({"exit": "1"}, clients={"files": 300})
    lines = report(old, new, judge(old, new, "shop | clients | files | worse up to 300 | a cache")).splitlines()
    assert lines[0].split() == "shop: 2 clients usual 10 x clients".split()
    assert [line.split() for line in lines[2:4]] == ["files 100 -> 100 200 -> 300 *".split(), "exit differs ! 0".split()]
    assert lines[-1] == "compare-release: FAILED: 1 findings, 1 accepted, 0 stale lines"


def test_warnings_are_compared_without_their_numbers(folder):
    lines = ["INFO  node 1 serves", "WARN  node 3f2a at 127.0.0.1:9001 is down", "WARN  node 7 at 127.0.0.1:80 is down", "WARN  slow statement: 6 s"]
    (folder / "node.log").write_text("".join(f"2026-01-31T09:00:00.000Z {line}\n" for line in lines))
    assert probes.warnings(folder) == ["node N at N is down"]


def test_a_reset_dial_counts_only_before_a_node_is_stopped(folder):
    log = folder / "node.log"
    log.write_text("WARN  node 7 is down\n")
    before_the_reset = probes.warnings(folder)
    log.write_text(log.read_text() + "WARN  127.0.0.1:9002 cannot be reached: Connection reset by peer (os error 104)\n")
    both = ["cannot be reached: Connection reset by peer (os error N)", "node N is down"]
    assert probes.warnings(folder) == probes.warnings(folder, before_stops=both) == both
    assert probes.warnings(folder, before_stops=before_the_reset) == ["node N is down"]
