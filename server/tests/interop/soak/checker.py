"""Judges the history of a soak. Each check yields its violations as text."""

from bisect import bisect_left
from collections import Counter
from dataclasses import dataclass, field
from itertools import pairwise
from statistics import mean
from time import monotonic

HOUR = 3600
BASELINE = (1200, 1800)
WINDOW_SECONDS = 600
GROWTH_MAX = 1.1
# Half of the topics' retention.
RETAINED_SECONDS = 300
RETURNED = "delivered after its acknowledgement"


@dataclass
class Ledger:
    """What one writer sent. A number that is neither acknowledged nor aborted may be stored."""

    batches: list = field(default_factory=list)
    acknowledged: set = field(default_factory=set)
    aborted: set = field(default_factory=set)
    # A number's key is its remainder. Only the numbers of one key are ordered.
    keys: int = 1
    # The time at which each batch began.
    times: list = field(default_factory=list)
    # Multiplies the size of each message.
    scale: int = 1

    def next_batch(self, size):
        first = self.batches[-1].stop if self.batches else 0
        self.batches.append(range(first, first + size))
        self.times.append(monotonic())
        return self.batches[-1]

    def since(self, time, due):
        """Returns the batches from `time` until now, with only `due` as acknowledged."""
        batches = self.batches[bisect_left(self.times, time) :]
        acknowledged = {number for batch in batches for number in batch} & due
        return Ledger(batches, acknowledged, set(self.aborted), self.keys)


def check_messages(ledger, received, redelivers=False, is_ordered=True):
    counts = Counter(received)
    seen = set(counts)
    # A write with an unknown outcome may take effect after later ones.
    ordered = [number for number in counts if number in ledger.acknowledged and is_ordered]
    by_key = [[n for n in ordered if n % ledger.keys == key] for key in range(ledger.keys)]
    found = {
        "lost": ledger.acknowledged - seen,
        "doubled": [n for n, count in counts.items() if count > 1 and not redelivers],
        "reordered": [after for one in by_key for before, after in pairwise(one) if after < before],
        "aborted but read": ledger.aborted & seen,
        "never sent": seen.difference(*ledger.batches),
        "partly committed": [b[0] for b in ledger.batches if len({n in seen for n in b}) > 1],
    }
    return describe(found)


def check_recent(ledger, stored):
    """`ledger` is from `Ledger.since`. Retention may have removed any of the earlier numbers."""
    if not ledger.acknowledged:
        return ["nothing to compare"]
    return check_messages(ledger, [n for n in stored if not 0 <= n < ledger.batches[0].start])


def describe(found):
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
    early, late = window_means(samples, duration)
    if early is None or late is None:
        yield "not measured"
    elif late > early * GROWTH_MAX:
        yield f"grew from {early:.0f} to {late:.0f}"


def window_means(samples, duration):
    windows = (
        [value for time, value in samples if start <= time <= end]
        for start, end in (BASELINE, (duration - WINDOW_SECONDS, duration))
    )
    return [round(mean(values), 1) if values else None for values in windows]
