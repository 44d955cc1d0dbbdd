"""The long life of an application, with five client libraries on their default settings."""

import os
import re
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing
from typing import Any

from confluent_kafka import Consumer, ConsumerGroupState, KafkaException, TopicPartition
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewTopic,
    OffsetSpec,
)
from reference_kafka.application import LIBRARIES, Application, Call
from reference_kafka.differential import FINISH, WAIT_SECONDS, Pair, Side, Transcript

SELECTED = os.environ.get("DIFFERENTIAL_CASES", ".*")
GROUP_SIZE = 20


def only(futures: dict[Any, Future]) -> Any:
    (future,) = futures.values()
    return future.result(WAIT_SECONDS)


def until(what: str, condition: Callable[[], object]) -> None:
    """Polls slowly, as many cases wait at once. A broker may not yet know a topic or a group."""
    deadline = time.monotonic() + WAIT_SECONDS
    last_error = None
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except KafkaException as error:
            last_error = error
        time.sleep(0.5)
    raise TimeoutError(f"timed out waiting for {what}; the last error was {last_error}")


class Case:
    """The topic and the group of one case, and its results. Keys count up from 0."""

    def __init__(self, name: str, side: Side, admin: AdminClient, app: Application) -> None:
        self.side = side
        self.admin = admin
        self.app = app
        self.topic = name
        self.group = name
        self.partitions: list[TopicPartition] = []
        self.results: dict[str, str] = {}
        self._next_key = 0

    def note(self, operation: str, result: object) -> None:
        self.results[f"{operation} #{len(self.results)}"] = str(result)

    def create(self, partitions: int, config: dict[str, str] | None = None) -> None:
        only(self.admin.create_topics([NewTopic(self.topic, partitions, config=config or {})]))
        self.partitions = [TopicPartition(self.topic, number) for number in range(partitions)]
        until("the topic's leaders", lambda: self.total(OffsetSpec.latest()) == 0)

    def configure(self, key: str, value: str) -> None:
        entry = ConfigEntry(key, value, incremental_operation=AlterConfigOpType.SET)
        topic = ConfigResource("topic", self.topic, incremental_configs=[entry])
        only(self.admin.incremental_alter_configs([topic]))

    def total(self, spec: OffsetSpec) -> int:
        # list_offsets never refreshes the leaders that the client has cached.
        self.admin.list_topics(self.topic, WAIT_SECONDS)
        found = self.admin.list_offsets(dict.fromkeys(self.partitions, spec))
        return sum(future.result(WAIT_SECONDS).offset for future in found.values())

    def await_commits(self) -> None:
        def has_no_lag() -> bool:
            committed = observer.committed(self.partitions, WAIT_SECONDS)
            return sum(max(one.offset, 0) for one in committed) == self.total(OffsetSpec.latest())

        # librdkafka's admin call for offsets crashes the process while a coordinator loads.
        with closing(Consumer(self.side.login() | {"group.id": self.group})) as observer:
            until("the group's commits", has_no_lag)

    def describe_group(self) -> Any:
        return only(self.admin.describe_consumer_groups([self.group]))

    def send(self, count: int, size: int = 100) -> None:
        keys = ",".join(str(self._next_key + number) for number in range(count))
        self._next_key += count
        stored = self.app.start("send", self.topic, keys, str(size)).wait()
        self.note(f"send {count} of {size} bytes", stored)

    def join(self) -> Call:
        return self.app.start("join", self.topic, self.group, "none")

    def receive(self, label: str, count: int, members: list[Call] | None = None) -> None:
        """Notes what the members, or one new member, have read when they leave without a lag."""
        members = members or [self.join()]

        # Most of the libraries may repeat a record by default, when a leader moves.
        def received() -> set[str]:
            for member in members:
                member.check()
            return {line for member in members for line in member.lines}

        until(f"{count} records {label}", lambda: len(received()) >= count)
        self.await_commits()
        for member in members:
            self.app.start("leave", member.id)
        for member in members:
            member.wait()
        self.note(f"receive {label}", sorted(received()))


def restart_and_reset(case: Case) -> None:
    case.create(3)
    case.send(20)
    case.receive("at first", 20)
    case.send(10)
    case.receive("after a restart", 10)
    case.note("state", case.describe_group().state)
    case.app.start("rewind", case.topic, case.group).wait()
    case.receive("after a reset", 30)


def retention_overtakes_group(case: Case) -> None:
    case.create(3)
    case.send(20)
    case.receive("at first", 20)
    case.send(20)
    until("replication", lambda: case.total(OffsetSpec.latest()) >= 40)
    case.configure("retention.ms", "1000")
    until("retention", lambda: case.total(OffsetSpec.earliest()) == case.total(OffsetSpec.latest()))
    case.configure("retention.ms", "-1")
    case.send(10)
    case.receive("after the gap", 10)


def large_records(case: Case) -> None:
    case.create(3)
    for _ in range(2):
        case.send(1, 990_000)
    case.receive("whole", 2)


def record_above_the_limit(case: Case) -> None:
    case.create(3, {"max.message.bytes": "10000"})
    case.send(1, 20_000)
    case.send(1)
    case.receive("without the refused one", 1)


def large_requests(case: Case) -> None:
    """Each node gets 11 MB, which franz-go, sarama and kafkajs can put in one request."""
    case.create(48)
    case.send(3300, 10_000)
    until("all records", lambda: case.total(OffsetSpec.latest()) >= 3300)
    only(case.admin.delete_topics([case.topic]))


def large_group(case: Case) -> None:
    def is_balanced() -> bool:
        for member in members:
            member.check()
        group = case.describe_group()
        if group.state != ConsumerGroupState.STABLE:
            return False
        return [len(one.assignment.topic_partitions) for one in group.members] == [1] * GROUP_SIZE

    case.create(GROUP_SIZE)
    members = [case.join() for _ in range(GROUP_SIZE)]
    until("a partition for each member", is_balanced)
    group = case.describe_group()
    case.note("protocol", (group.type, group.partition_assignor))
    case.send(60)
    case.receive("together", 60, members)


def record_kills_consumer(case: Case) -> None:
    """The successor gets the record once the session of the dead member has ended."""
    case.create(3)
    case.send(10)
    until("replication", lambda: case.total(OffsetSpec.latest()) >= 10)
    with Application(case.side, case.app.library) as victim:
        victim.start("join", case.topic, case.group, "10")
        case.await_commits()
        case.send(1)
        until("the consumer's death", victim.process.poll)
    case.receive("after the death", 1)


def unusual_names(case: Case) -> None:
    case.topic = f".db..{case.topic}."
    case.group += " at https://example.com" + "/a_b" * 80
    case.create(3)
    case.send(10)
    case.receive("at first", 10)
    groups = case.admin.list_consumer_groups().result(WAIT_SECONDS).valid
    case.note("listed", [one.group_id for one in groups if one.group_id[:20] == case.group[:20]])


# These mostly wait, so they run at once, with all libraries.
LIGHT_CASES = [
    restart_and_reset,
    retention_overtakes_group,
    large_records,
    record_above_the_limit,
    record_kills_consumer,
    unusual_names,
]
# These run in turn. Together they would starve the nodes of a small machine.
HEAVY_CASES = [large_requests, large_group]


def run_case(steps: Callable[[Case], None], case: Case) -> dict[str, str]:
    try:
        steps(case)
    except (KafkaException, RuntimeError, TimeoutError) as error:
        return case.results | {FINISH: repr(error)}
    return case.results | {FINISH: "ok"}


def run_cases(side: Side) -> Transcript:
    admin = AdminClient(side.login() | {"allow.auto.create.topics": False})
    # Kafka creates the topic of its coordinators at the first request for a group.
    with closing(Consumer(side.login() | {"group.id": "first"})) as first:
        partitions = [TopicPartition("first", 0)]
        until("the coordinators", lambda: first.committed(partitions, WAIT_SECONDS))
    runs = {}
    with ExitStack() as stack:
        apps = [stack.enter_context(Application(side, library)) for library in LIBRARIES]
        for cases, at_once in [(LIGHT_CASES, len(LIGHT_CASES) * len(apps)), (HEAVY_CASES, 1)]:
            with ThreadPoolExecutor(at_once) as pool:
                for steps in cases:
                    for app in apps:
                        name = f"{app.library}-{steps.__name__}"
                        if re.fullmatch(SELECTED, name):
                            runs[name] = pool.submit(run_case, steps, Case(name, side, admin, app))
    return {name: run.result() for name, run in runs.items()}


def test_applications_behave_as_on_kafka(pair: Pair) -> None:
    pair.compare("clients", run_cases)
