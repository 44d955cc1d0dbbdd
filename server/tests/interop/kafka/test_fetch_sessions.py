"""Fetch sessions, with version 7 of Fetch written to a socket."""

import io
import struct

import pytest
from test_wire import FETCH, MIB, connect, exchange, frame, string

from clients import producer, send

OUT_OF_RANGE = 1
SESSION_NOT_FOUND = 70
INVALID_EPOCH = 71


def array(items):
    return struct.pack(">i", len(items)) + b"".join(items)


class Session:
    def __init__(self, connection, topic):
        self.connection = connection
        self.topic = string(topic)
        self.id = self.epoch = self.error = 0

    def fetch(self, offsets=(), forget=(), bytes_max=MIB):
        """Returns the error, the end offset and the presence of records, by partition."""
        wanted = [struct.pack(">iqqi", index, offset, -1, MIB) for index, offset in offsets]
        body = struct.pack(">iiiibii", -1, 0, 1, bytes_max, 0, self.id, self.epoch)
        for partitions in (wanted, [struct.pack(">i", index) for index in forget]):
            body += array([self.topic + array(partitions)])
        response = io.BytesIO(exchange(self.connection, frame(FETCH, 7, body)))

        def read(layout):
            return struct.unpack(layout, response.read(struct.calcsize(layout)))

        _, self.error, self.id, topics = read(">ihii")
        self.epoch = self.epoch + 1 if self.id else 0
        found = {}
        for _ in range(topics):
            assert response.read(len(self.topic)) == self.topic
            for _ in range(*read(">i")):
                index, error, end, _, _, _, size = read(">ihqqqii")
                found[index] = (error, end, bool(response.read(max(size, 0))))
        return found


@pytest.fixture
def session(node, name):
    """A session at the end of three partitions with one record each."""
    node.create_topic(name, partitions=3)
    send(producer(node), name, [{"value": b"v", "partition": index} for index in range(3)])
    with connect(node) as connection:
        opened = Session(connection, name)
        assert opened.fetch(enumerate([1] * 3)) == dict.fromkeys(range(3), (0, 1, False))
        assert opened.id != 0
        yield opened


def test_response_names_only_partitions_with_news(node, name, session):
    assert session.fetch() == {}
    send(producer(node), name, [{"value": b"v", "partition": index} for index in (1, 2)])
    assert session.fetch(forget=[2]) == {1: (0, 2, True)}
    assert session.fetch() == {1: (0, 2, True)}, "only the consumer moves its position"
    assert session.fetch([(1, 2)]) == {}
    assert (session.fetch(forget=[0, 1]), session.error, session.id) == ({}, 0, 0)


def test_error_is_repeated_and_its_end_is_reported(session):
    assert session.fetch([(0, 9)]) == session.fetch() == {0: (OUT_OF_RANGE, 1, False)}
    assert session.fetch([(0, 1)]) == {0: (0, 1, False)}


def test_partitions_take_turns_at_the_size_limit(session):
    served = [list(session.fetch(enumerate([0] * 3), bytes_max=1)) for _ in range(4)]
    assert served == [[0], [1], [2], [0]]


def test_wrong_epoch_is_refused(session):
    session.epoch += 1
    assert (session.fetch(), session.error) == ({}, INVALID_EPOCH)
    assert session.fetch([(0, 0)]) == {0: (0, 1, True)}


def test_session_belongs_to_its_connection(node, name, session):
    with connect(node) as connection:
        other = Session(connection, name)
        other.id = session.id
        other.epoch = session.epoch
        assert (other.fetch(), other.error) == ({}, SESSION_NOT_FOUND)
    assert (session.fetch(), session.error) == ({}, 0)
