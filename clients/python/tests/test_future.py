"""The receipt's future behaves like a standard one."""

import asyncio
import threading
from concurrent import futures

import pytest
from mock_node import WAIT_SECONDS, wait_for

from sprawl import NotStored, Receipt
from sprawl._future import ReceiptFuture

RECEIPT = Receipt("a", 0, 0, False)


def test_attributes_match_a_standard_future():
    ours, standard = ({**vars(f), "_condition": None} for f in (ReceiptFuture(), futures.Future()))
    assert ours == standard


def test_every_waiting_thread_wakes_after_a_wait_that_timed_out():
    future = ReceiptFuture()
    with pytest.raises(futures.TimeoutError):
        future.result(0.01)
    with futures.ThreadPoolExecutor(3) as threads:
        waits = [threads.submit(future.result, WAIT_SECONDS) for _ in range(3)]
        wait_for(lambda: all(wait.running() for wait in waits))
        future.resolve(RECEIPT)
        assert [wait.result(WAIT_SECONDS / 2) for wait in waits] == [RECEIPT] * 3


def test_wait_and_as_completed_accept_it():
    stored = ReceiptFuture()
    failed = ReceiptFuture()
    threading.Timer(0.01, failed.resolve, [NotStored("no")]).start()
    done = futures.wait([stored, failed], WAIT_SECONDS, futures.FIRST_EXCEPTION)
    assert done == ({failed}, {stored})
    threading.Timer(0.01, stored.resolve, [RECEIPT]).start()
    assert set(futures.as_completed([stored, failed], WAIT_SECONDS)) == {stored, failed}


def test_asyncio_can_wrap_it():
    async def main():
        future = ReceiptFuture()
        wrapped = asyncio.wrap_future(future)
        await asyncio.to_thread(future.resolve, RECEIPT)
        return await wrapped

    assert asyncio.run(main()) == RECEIPT
