"""Paired measurements: whether one build is slower than another, where single runs scatter more than they differ."""
import math
import random
import statistics

RESAMPLES = 2000


def in_turns(sides, runs, measure):
    """What `measure` gives for each side, `runs` times each; the order alternates."""
    kept = [[] for _ in sides]
    for number in range(runs):
        for at in sorted(range(len(sides)), reverse=number % 2 == 1):
            kept[at].append(measure(sides[at]))
    return kept


def ratio(values, bases, digits=2):
    """The geometric mean of the ratios of all pairs, with its 95 % confidence interval by bootstrap, as text."""
    logs = [math.log(value / base) for value, base in zip(values, bases) if value and base]
    if not logs:
        return "-"
    draw = random.Random(1)
    means = sorted(statistics.fmean(draw.choices(logs, k=len(logs))) for _ in range(RESAMPLES))
    mean, low, high = (math.exp(log) for log in (statistics.fmean(logs), means[RESAMPLES // 40], means[-RESAMPLES // 40]))
    return f"{mean:.{digits}f} ({low:.{digits}f}-{high:.{digits}f})"
