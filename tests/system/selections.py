"""Finds the parts of a selection that match nothing. pytest itself fails only if the whole selection is empty."""

import os
import re
from pathlib import Path

from _pytest.mark import KeywordMatcher


def stale_filters(config, collected, selected):
    """Each word of -k must match a collected scenario, and each path must have a selected scenario."""
    matchers = [KeywordMatcher.from_item(item) for item in collected] if config.option.keyword else []
    return [
        *(f"-k {word}" for word in words(config.option.keyword) if not any(matches(word) for matches in matchers)),
        *(argument for argument in config.args if not names_any(config, argument, selected)),
    ]


def words(expression):
    return [word for word in re.findall(r"[^\s()]+", expression) if word not in ("and", "or", "not")]


def names_any(config, argument, items):
    name, _, test = argument.partition("::")
    path = Path(os.path.abspath(config.invocation_params.dir / name))
    return any(item.path.is_relative_to(path) and item.nodeid.partition("::")[2].startswith(test) for item in items)
