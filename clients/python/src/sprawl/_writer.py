"""The header `Sprawl-Writer`, by which a partition recognizes the retries of a batch."""

from collections.abc import Iterator


class WriterLane:
    """Numbers the batches of one lane. A partition remembers the ids of the newest batch."""

    def __init__(self, name: str, lane_numbers: Iterator[int]) -> None:
        """`name` is the producer's id prefix. All of its lanes share `lane_numbers`."""
        self._name = name
        self._lane_numbers = lane_numbers
        self._lane: int | None = None
        self._batch = 0

    def begin_batch(self, *, has_resend: bool) -> dict[str, str]:
        """Returns the headers for every request of the next batch.

        Every message of the previous batch must have its outcome.
        """
        # The node would take the id of a resend for a newly generated one.
        if has_resend:
            return {}
        if self._lane is None:
            self._lane = next(self._lane_numbers)
            self._batch = 0
        self._batch += 1
        return {"Sprawl-Writer": f"{self._name}/{self._lane}/{self._batch}"}

    def retire(self) -> None:
        """Gives the next batch a new lane number, after an unknown outcome.

        Another batch under the old number would make the partitions forget the id that the
        application may send again.
        """
        self._lane = None
