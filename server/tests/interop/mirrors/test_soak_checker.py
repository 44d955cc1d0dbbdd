"""The checker of `make soak` detects each kind of violation."""

import pytest
from soak.checker import (
    Ledger,
    check_growth,
    check_messages,
    check_progress,
    check_recent,
    check_stored,
)


@pytest.mark.parametrize(
    ("received", "redelivers", "expected"),
    [
        ([2, 3], False, []),
        ([2, 3, 0, 1], False, []),
        ([2, 3, 2], True, []),
        ([], True, ["lost"]),
        ([2, 3, 2], False, ["doubled"]),
        ([3, 2], True, ["reordered"]),
        ([2, 3, 4, 5], False, ["aborted but read"]),
        ([2, 3, 6], False, ["never sent"]),
        ([0, 2, 3], False, ["partly committed"]),
    ],
)
def test_messages(received, redelivers, expected):
    ledger = Ledger()
    ledger.next_batch(2)
    ledger.acknowledged.update(ledger.next_batch(2))
    ledger.aborted.update(ledger.next_batch(2))
    assert [text.split(":")[0] for text in check_messages(ledger, received, redelivers)] == expected


def test_only_the_numbers_of_one_key_are_ordered():
    ledger = Ledger(keys=2)
    ledger.acknowledged.update(ledger.next_batch(4))
    assert not list(check_messages(ledger, [1, 3, 0, 2]))
    assert list(check_messages(ledger, [2, 1, 0, 3])) == ["reordered: 1, starting with [0]"]
    assert not list(check_messages(ledger, [2, 1, 0, 3], is_ordered=False))


@pytest.mark.parametrize(
    ("stored", "expected"),
    [
        ([1], []),
        ([0, 1, 2], []),
        ([0, 2], ["lost"]),
        ([1, 2, 3], ["never sent"]),
        ([-1, 1], ["never sent"]),
    ],
)
def test_backup_holds_the_recent_messages_and_no_later_ones(stored, expected):
    ledger = Ledger([range(n, n + 1) for n in range(3)], times=[10, 20, 30])
    backup = ledger.since(15, due={0, 1})
    ledger.next_batch(1)
    assert [text.split(":")[0] for text in check_recent(backup, stored)] == expected


def test_second_reading():
    assert not list(check_stored([1, 2, 3], [2, 3], 2))
    for stored in ([3], [1, 2], [1, 3], [1, 2, 3, 3]):
        assert list(check_stored([1, 2, 3], stored, 2))


def test_progress():
    assert not list(check_progress([500], 1000))
    assert list(check_progress([61], 60)) == ["no progress for 60 s"]
    assert list(check_progress([1], 1000)) == ["no progress for 999 s"]


def test_growth():
    assert not list(check_growth([], 60))
    assert not list(check_growth([(0, 1), (1500, 100), (3500, 110)], 3600))
    assert list(check_growth([(1500, 100), (3500, 111)], 3600)) == ["grew from 100 to 111"]
    assert list(check_growth([(1500, 100)], 3600)) == ["not measured"]
