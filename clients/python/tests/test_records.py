"""The flat list of records behaves like a list of `Record`."""

import random
import weakref

from sprawl._records import Record, Records


class Recipient:
    pass


def new_record(sequence, size):
    return Record(
        head=b"%d" % sequence,
        payload=bytes(size),
        size=size,
        topic=f"t{sequence}",
        order_key=(f"t{sequence}", b"k"),
        is_resend=sequence % 7 == 0,
        recipient=Recipient(),
        sequence=sequence,
        queued_at=0.5,
        may_be_stored=False,
    )


def test_records_match_a_plain_list():
    generator = random.Random(0)
    records = Records()
    expected = []
    for sequence in range(600):
        expected.append(new_record(sequence, generator.randrange(9)))
        assert records.append(expected[-1]) == len(expected)
        assert records.first() == expected[0]
        if generator.random() < 0.3:
            count = generator.randint(0, min(len(expected), 12))
            taken = list(records.take(count))
            assert taken == expected[:count]
            del expected[:count]
            if generator.random() < 0.5:
                expected = taken[::2] + expected
                records.prepend(Records(taken[::2]))
        assert list(records) == expected
        assert records.recipients() == [record.recipient for record in expected]
        assert records.heads() == [record.head for record in expected]
        assert records.payloads() == [record.payload for record in expected]
        assert records.topics() == [record.topic for record in expected]
        assert records.order_keys() == [record.order_key for record in expected]
        assert records.has_resend() == any(record.is_resend for record in expected)
        assert list(records.select(range(0, len(expected), 3))) == expected[::3]
        sizes = [record.size for record in expected]
        assert records.size() == sum(sizes)
        fitting = [n for n in range(min(len(sizes), 5) + 1) if sum(sizes[:n]) <= 16]
        assert records.count_within(5, 16) == fitting[-1]


def test_taken_records_are_freed_while_others_remain():
    records = Records()
    for sequence in range(10):
        records.append(new_record(sequence, 0))
    reference = weakref.ref(records.take(1).first().recipient)
    assert reference() is None
    assert records.first().sequence == 1
