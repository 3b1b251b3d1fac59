"""Links to the manual of release 7 still lead to a page and a heading, in the book and in the package dqlite-doc."""

import json
import re
import subprocess
from pathlib import Path

from harness import ROOT, require


def earlier_addresses():
    for line in Path(__file__).with_name("release-7.txt").read_text().splitlines()[1:]:
        page, *headings = line.split()
        page = "index.html" if page == "README.md" else page.replace(".md", ".html")
        yield from ((page, fragment) for fragment in ["", *(f"#{heading}" for heading in headings)])


def resolves(page, fragment):
    """Follows a redirect as its script does: to the heading's own target, or else to the same heading of the page's."""
    if not page.is_file():
        return False
    text = page.read_text()
    if moved := re.search(r'http-equiv="refresh" content="0; url=([^"#]+)', text, re.I):
        headings = json.loads(re.search(r"const (?:fragmentMap|headings) =\s*(\{.*?\})", text, re.S)[1])
        path, mark, heading = headings.get(fragment, moved[1] + fragment).partition("#")
        return resolves(page.parent / path, mark + heading)
    return not fragment or f'id="{fragment[1:]}"' in text


def check(site):
    assert not resolves(site / "docs/operations.html", "#no-such-heading")
    assert [page + fragment for page, fragment in earlier_addresses() if not resolves(site / page, fragment)] == []


def test_the_package_keeps_earlier_addresses(folder):
    require("cmark-gfm")
    subprocess.run(["debian/manual", folder], cwd=ROOT, check=True)
    check(folder)


def test_the_book_keeps_earlier_addresses(folder, online):
    with online():
        subprocess.run([ROOT / "tools/book", "--check", "--into", folder / "site"], check=True)
    if not (folder / "site").exists():
        require("mdbook")
    check(folder / "site")
