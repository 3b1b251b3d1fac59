"""Writes the results of benchmarks into docs/: a short table into the page, all figures into a data file, and plots."""

from __future__ import annotations

import csv
import html
import re
import sys

from harness import ROOT

DOCS = ROOT / "docs"
PAGE = "reference/benchmarks.md"
BLUE, LIGHT_BLUE, YELLOW, GREY = "#2a6f97", "#89c2d9", "#c9a227", "#7a7a7a"
CHARACTER_WIDTH = 7
LONGEST_BAR = 400
# The page's words for a group or a load. The names themselves select loads on the command line, so they stay as released.
TITLES: dict[str, str] = {
    "Juju-like, 0 ms": "Juju-like, no network delay",
    "Juju-like, 2 ms": "Juju-like, 2 ms round trip",
    "a tenth writes": "10% writes",
    "the same, numbers in the text": "sum of 5,000 rows, with literals instead of parameters",
}

# The rate of each library, by its label.
Rates = dict[str, float]
# A title, and the rates of each load.
Chart = tuple[str, list[tuple[str, Rates]]]


def row_title(name: str) -> str:
    """The title in the page's tables for a name of the form "group: load"."""
    return ": ".join(TITLES.get(part, part) for part in name.split(": "))


def colour(label: str) -> str:
    """The same in every plot: blue for this library, yellow for other databases, and grey for plain SQLite."""
    if re.search(r"\bC\b|hiqlite|PostgreSQL", label):
        return YELLOW
    return {"program on a file": GREY, "plain file": GREY, "program on the cluster": LIGHT_BLUE, "defaults": LIGHT_BLUE}.get(label, BLUE)


def bars(charts: list[Chart], labels: list[str]) -> str:
    """An SVG picture of horizontal bars. All bars of a chart have one scale."""
    left = 20 + CHARACTER_WIDTH * max(len(name) for _, loads in charts for name, _ in loads)
    parts, y = [], 28
    for title, loads in charts:
        top = max(rate for _, rates in loads for rate in rates.values()) or 1
        parts.append(f'<text x="10" y="{y}" font-weight="bold">{html.escape(title)} (longer is better)</text>')
        y += 12
        for name, rates in loads:
            y += 8
            parts.append(f'<text x="{left - 10}" y="{y + 8 * len(rates) + 2}" text-anchor="end">{html.escape(name)}</text>')
            for label, rate in rates.items():
                width = max(1, rate / top * LONGEST_BAR)
                parts.append(f'<rect x="{left}" y="{y}" width="{width:.1f}" height="13" fill="{colour(label)}"/>')
                parts.append(f'<text x="{left + 5 + width:.1f}" y="{y + 11}">{rate:,.0f}</text>')
                y += 16
        y += 26
    for label in labels:
        parts.append(f'<rect x="{left}" y="{y - 11}" width="12" height="12" fill="{colour(label)}"/>')
        parts.append(f'<text x="{left + 18}" y="{y}">{html.escape(label)}</text>')
        y += 18
    return picture(parts, left, y)


def ratio_bars(title: str, ratios: dict[str, float]) -> str:
    """An SVG picture of sorted ratios, with a line at 1. A bar has the colour of the faster library."""
    left, scale = 6 * max(map(len, ratios)) + 40, LONGEST_BAR / max(1, *ratios.values())
    parts, y = [f'<text x="10" y="22" font-weight="bold">{html.escape(title)} (shorter is better)</text>'], 46
    parts.append(f'<text x="{left + 35 + scale:.1f}" y="{y - 8}" text-anchor="middle">C</text>')
    for name, ratio in sorted(ratios.items(), key=lambda item: item[1]):
        parts.append(f'<text x="{left - 10}" y="{y + 10}" text-anchor="end">{html.escape(name)}</text>')
        parts.append(f'<text x="{left}" y="{y + 10}">{ratio:.2f}</text>')
        parts.append(f'<rect x="{left + 35}" y="{y}" width="{ratio * scale:.1f}" height="12" fill="{YELLOW if round(ratio, 2) > 1 else BLUE}"/>')
        y += 15
    parts.append(f'<path d="M{left + 35 + scale:.1f} 42V{y}" stroke="black"/>')
    return picture(parts, left, y + 10)


def columns(charts: list[Chart], labels: list[str]) -> str:
    """An SVG picture with a column of bars for each label. Each load has its own scale, for figures of different magnitudes."""
    left, step = 20 + CHARACTER_WIDTH * max(len(name) for _, loads in charts for name, _ in loads), (LONGEST_BAR + 70) // len(labels)
    starts, parts, y = {label: left + step * at for at, label in enumerate(labels)}, [], 22
    for title, loads in charts:
        parts += [f'<text x="{x}" y="{y}" font-weight="bold">{html.escape(text)}</text>' for text, x in {title: 10, **starts}.items()]
        for name, rates in loads:
            y += 18
            parts.append(f'<text x="{left - 10}" y="{y}" text-anchor="end">{html.escape(name)}</text>')
            for label, rate in rates.items():
                width = max(1, rate / (max(rates.values()) or 1) * (step - 66))
                parts.append(f'<rect x="{starts[label]}" y="{y - 11}" width="{width:.1f}" height="13" fill="{colour(label)}"/>')
                parts.append(f'<text x="{starts[label] + 4 + width:.1f}" y="{y}">{rate:,.0f}</text>')
        y += 32
    return picture(parts, left, y - 20)


def picture(parts: list[str], left: int, height: int) -> str:
    size = f'width="{left + LONGEST_BAR + 70}" height="{height}"'
    head = f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="12">'
    return "\n".join([head, '<rect width="100%" height="100%" fill="white"/>', *parts, "</svg>\n"])


def write_section(name: str, text: str) -> None:
    """Replaces what stands between the comments `name` and `end of name` in the page of benchmarks."""
    page = DOCS / PAGE
    marks = f"(<!-- {name} -->\n).*(<!-- end of {name} -->)"
    new, count = re.subn(marks, lambda match: f"{match[1]}{text}\n{match[2]}", page.read_text(), flags=re.S)
    if not count:
        sys.exit(f"docs/{PAGE} has no section <!-- {name} -->")
    page.write_text(new)


def write_data(name: str, tables: str) -> None:
    """Writes the rows of Markdown tables to docs/data/NAME.csv, with an empty line between two tables."""
    lines = [line for line in tables.strip().splitlines() if not line.startswith("|---")]
    rows = [[re.sub(r"(?<=\d),(?=\d{3})", "", cell.strip()) for cell in line.split("|")[1:-1]] for line in lines]
    (DOCS / "data").mkdir(exist_ok=True)
    with (DOCS / "data" / f"{name}.csv").open("w", newline="") as file:
        csv.writer(file, lineterminator="\n").writerows(rows)


def write_plot(name: str, charts: list[Chart], labels: list[str]) -> None:
    """Leaves docs/NAME.svg as it is if none of its loads ran."""
    if charts := [chart for chart in charts if chart[1]]:
        (DOCS / f"{name}.svg").write_text(bars(charts, labels))
