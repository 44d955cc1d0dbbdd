"""Judges the history of a soak. Each check yields its violations as text."""

from collections import Counter
from dataclasses import dataclass, field
from itertools import pairwise
from statistics import mean

HOUR = 3600
BASELINE = (1200, 1800)
WINDOW_SECONDS = 600
GROWTH_MAX = 1.1


@dataclass
class Ledger:
    """What one writer sent. A number that is neither acknowledged nor aborted may be stored."""

    batches: list = field(default_factory=list)
    acknowledged: set = field(default_factory=set)
    aborted: set = field(default_factory=set)

    def next_batch(self, size):
        first = self.batches[-1].stop if self.batches else 0
        self.batches.append(range(first, first + size))
        return self.batches[-1]


def check_messages(ledger, received, redelivers=False):
    counts = Counter(received)
    seen = set(counts)
    # A write with an unknown outcome may take effect after later ones.
    ordered = [number for number in counts if number in ledger.acknowledged]
    found = {
        "lost": ledger.acknowledged - seen,
        "doubled": [n for n, count in counts.items() if count > 1 and not redelivers],
        "reordered": [after for before, after in pairwise(ordered) if after < before],
        "aborted but read": ledger.aborted & seen,
        "never sent": seen.difference(*ledger.batches),
        "partly committed": [b[0] for b in ledger.batches if len({n in seen for n in b}) > 1],
    }
    for kind, numbers in found.items():
        if numbers:
            yield f"{kind}: {len(numbers)}, starting with {sorted(numbers)[:10]}"


def check_stored(received, stored, at_least):
    """Retention removes only old messages, so a second reading must end like the first."""
    if len(stored) < at_least or stored != received[len(received) - len(stored) :]:
        yield f"a second reading differs: {len(stored)} of {len(received)} messages"


def check_progress(times, duration):
    """`times` are the seconds at which a workload or fault succeeded."""
    during = [time for time in times if time <= duration]
    longest = max(after - before for before, after in pairwise([0, *during, duration]))
    if not during or longest > WINDOW_SECONDS:
        yield f"no progress for {longest:.0f} s"


def check_growth(samples, duration):
    """`samples` are pairs of a second and the use of one resource."""
    if duration < HOUR:
        return
    early, late = (
        [value for time, value in samples if start <= time <= end]
        for start, end in (BASELINE, (duration - WINDOW_SECONDS, duration))
    )
    if not early or not late:
        yield "not measured"
    elif mean(late) > mean(early) * GROWTH_MAX:
        yield f"grew from {mean(early):.0f} to {mean(late):.0f}"
