"""Forks, threads, exit and imports."""

import mmap
import os
import subprocess
import sys
import threading
from pathlib import Path
from unittest import mock

import pytest
from mock_node import WAIT_SECONDS, store_all, wait_for

import sprawl
from sprawl._fork import _choose_pid_function
from sprawl._senders import THREADS_MAX

FORK = """
client = sprawl.Client(sys.argv[1])
producer = client.producer(sprawl.ProducerOptions(linger=20))
consumer = client.join("g", "t")
message, queued = consumer.receive(), producer.send("t", "before")
with producer._lock, client._transport._lock:
    if os.fork() == 0:
        for inherited in (consumer.receive, message.ack, queued.result):
            try:
                inherited()
                os._exit(1)
            except sprawl.ClosedError:
                pass
        producer.send("t", "child")
        client.close()
        os._exit(0)
assert os.wait()[1] == 0
producer.send("t", "parent")
message.ack()
client.close()
"""

FORK_IN_C = """
import ctypes
producer = sprawl.Client(sys.argv[1]).producer()
status = 0
for _ in range(2):
    if ctypes.PyDLL(None).fork() != 0:
        status = os.wait()[1]
        break
    producer.flush()
# Without the hooks, a child cannot safely start threads, so the messages are sent on this one.
steps = []
producer._senders.submit = steps.append
future = producer.send("t", "x")
steps[0]()
os._exit(0 if status == 0 and future.exception(0) is None else 1)
"""


def run_python(source, *arguments):
    environment = {**os.environ, "PYTHONPATH": str(Path(sprawl.__file__).parents[1])}
    command = [sys.executable, "-Bc", f"import atexit, os, sys, sprawl\n{source}", *arguments]
    subprocess.run(command, env=environment, check=True, timeout=WAIT_SECONDS)


def count_threads(name):
    return sum(thread.name.startswith(name) for thread in threading.enumerate())


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
def test_producer_survives_a_fork_and_the_consumer_stays_with_the_parent(node):
    node.deliver((0, "a", b"x"))
    run_python(FORK, node.url)
    sent = [message for request in node.seen("batch") for message in request.body]
    assert sorted(message.payload for message in sent) == [b"before", b"child", b"parent"]
    assert len({message.id for message in sent}) == 3
    assert (node.tokens("ack"), len(node.seen("delete"))) == (["t0"], 1)


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
def test_producer_notices_a_fork_that_skips_the_hooks(node):
    run_python(FORK_IN_C, node.url)
    ids = [id for batch in node.batches() for id in batch]
    assert len({id.partition("-")[0] for id in ids}) == len(ids) == 3


@pytest.mark.parametrize("error", [None, OSError])
def test_pid_is_not_cached_if_the_kernel_ignores_or_refuses_all_advice(monkeypatch, error):
    page = mock.Mock(**{"madvise.side_effect": error})
    monkeypatch.setattr(mmap, "mmap", mock.Mock(return_value=page))
    assert _choose_pid_function() is os.getpid


def test_threads_of_unclosed_producers_are_bounded_and_end(node, client):
    release = threading.Event()
    node.socket.listen(THREADS_MAX)
    node.script("batch", *[lambda request: release.wait() and store_all(request)] * THREADS_MAX)
    wait_for(lambda: count_threads("sprawl") == 0)
    futures = [client.producer().send("t", "x") for _ in range(100)]
    busy = count_threads("sprawl")
    release.set()
    assert busy == THREADS_MAX
    assert len({future.result().id for future in futures}) == 100
    wait_for(lambda: count_threads("sprawl") == 0)


def test_producer_sends_in_an_exit_function(node):
    source = "producer = sprawl.Client(sys.argv[1]).producer()\n"
    run_python(source + "atexit.register(lambda: producer.send('t', 'x').result())", node.url)
    assert len(node.batches()) == 1


@pytest.mark.parametrize("index", ["0", "len(sys.path)"])
@pytest.mark.parametrize("has_init", [False, True])
def test_generated_grpc_package_is_importable_from_another_folder(tmp_path, index, has_init):
    (package := tmp_path / "sprawl/v1").mkdir(parents=True)
    (package / "error_pb2.py").write_text("NAME = 'generated'")
    (package / "topic_pb2.py").write_text("from sprawl.v1 import error_pb2")
    if has_init:
        (package / "__init__.py").touch()
    source = f"sys.path.insert({index}, sys.argv[1])\nfrom sprawl.v1.topic_pb2 import error_pb2\n"
    run_python(source + "assert sprawl.Client and error_pb2.NAME == 'generated'", tmp_path)
