"""The checker of `make soak` detects each kind of violation."""

import pytest
from soak.acks import Ack, Election, Fault, Leader, Redelivery, unexcused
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


def fault(kind):
    """Strikes node a from second 100 to 105."""
    moves = {0: "ab", 2: "bc", 3: "ba"}
    found = {n: Election(Leader(old, 1), Leader(new, 2), 106) for n, (old, new) in moves.items()}
    return Fault(kind, "a", 100, 105, found)


@pytest.mark.parametrize(
    ("kind", "acked", "partition", "delivered", "is_excused"),
    [
        pytest.param("kill", 99.9, 0, 107, True, id="just before the leader dies"),
        pytest.param("pause", 105.1, 0, 107, True, id="at a replaced leader that resumes"),
        pytest.param("break_link", 101, 0, 107, True, id="at an isolated leader"),
        pytest.param("break_link", 101, 3, 107, False, id="a follower is cut off"),
        pytest.param("kill", 98, 0, 107, False, id="long before the fault"),
        pytest.param("pause", 106.5, 0, 107, False, id="after the leader knows"),
        pytest.param("kill", 103, 0, 107, False, id="at the next leader"),
        pytest.param("kill", 99.5, 0, 99.9, False, id="delivered before the fault"),
        pytest.param("pause", 99.9, 1, 107, False, id="the leader stays"),
        pytest.param("break_link", 101, 2, 107, False, id="a handover between other nodes"),
        pytest.param("kill", 99.9, 3, 107, False, id="a follower dies"),
        pytest.param("flip_bit", 99.9, 0, 107, False, id="no node fails"),
        pytest.param("kill", 99.9, None, 107, False, id="a Kafka commit"),
    ],
)
def test_only_a_failover_excuses_a_lost_ack(kind, acked, partition, delivered, is_excused):
    again = Redelivery(7, delivered, Ack(acked - 0.01, acked, partition))
    assert list(unexcused([again], [fault(kind)])) == ([] if is_excused else [7])


def test_a_failover_does_not_excuse_losing_the_second_ack():
    again = [Redelivery(7, time + 2, Ack(time, time, 0)) for time in (100, 103)]
    assert list(unexcused(again, [fault("pause")])) == [7]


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
