"""The generated tables of the page of benchmarks have the row titles that `--write` would give them."""

import csv
import re
import runpy

import pytest
from harness import ROOT


@pytest.mark.parametrize("section", ["hosts", "ordinary", "ordinary-multi-thread"])
def test_each_row_has_the_title_of_a_measured_load(section):
    row_title = runpy.run_path(str(ROOT / "benches/driver/pages.py"))["row_title"]
    with (ROOT / f"docs/data/{section}.csv").open() as file:
        titles = {row_title(row["load"]) for row in csv.DictReader(file)}
    page = (ROOT / "docs/reference/benchmarks.md").read_text()
    (text,) = re.findall(f"<!-- {section} -->(.*)<!-- end of {section} -->", page, re.S)
    heading, *rows = re.findall(r"^\| (.*?) \|", text, re.M)
    assert heading == "load"
    # The data files have no separators of thousands.
    assert {row.replace(",", "") for row in rows} <= {title.replace(",", "") for title in titles}
