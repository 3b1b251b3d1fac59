"""The quick form of `make compare-release`: this build against the counts that were recorded on the last release."""

import pytest

from comparison import builds, lives, rules
from comparison.report import report


@pytest.mark.full
@pytest.mark.lasts(40)
def test_ordinary_lives_cost_no_more_than_on_the_last_release(dist, program_path, folder, debian, private_network):
    debian("sid")
    build, recorded = builds.of_checkout(dist, program_path, folder / "site"), lives.load(lives.RECORDED)
    results = lives.measure(build, lives.QUICK_LIVES, folder, is_quick=True)
    verdict = rules.judge(lives.LIVES, recorded, results, rules.parse_accepted(lives.ACCEPTED.read_text(), lives.LIVES))
    # The report of a failure shows the logs in `folder` itself.
    for life in {finding.place[0] for finding, line in verdict.findings.items() if not line}:
        for log in folder.glob(f"{life}-*/*.log"):
            (folder / f"{log.parent.name}-{log.name}").symlink_to(log)
    assert verdict.passes(), report(recorded, results, verdict)
