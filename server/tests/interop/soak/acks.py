"""Judges deliveries that follow a confirmed acknowledgement.

One is allowed only if the partition's leader failed before it could replicate the acknowledgement.
"""

from dataclasses import dataclass

# The time that a leader gets to replicate an acknowledgement.
GRACE_SECONDS = 1
# The time that it may take to kill a node.
SIGNAL_SECONDS = 0.5


@dataclass(frozen=True)
class Ack:
    sent: float
    confirmed: float
    # `None` for a Kafka commit, which is replicated before it is confirmed, and so is never lost.
    partition: int | None = None


@dataclass(frozen=True)
class Leader:
    node: str
    epoch: int


@dataclass(frozen=True)
class Election:
    old: Leader
    new: Leader
    # When the old leader first reported the new one. Until it knows, it confirms acks.
    noticed: float


@dataclass(frozen=True)
class Fault:
    kind: str
    node: str
    began: float
    ended: float
    # By partition.
    elections: dict

    def may_have_lost(self, ack):
        if not (election := self.elections.get(ack.partition)):
            return False
        hit_leader = self.kind in ("kill", "pause", "break_link") and self.node == election.old.node
        last = self.began + SIGNAL_SECONDS if self.kind == "kill" else election.noticed
        is_near = self.began - GRACE_SECONDS <= ack.confirmed and ack.sent <= last
        return is_near and hit_leader


@dataclass(frozen=True)
class Redelivery:
    number: int
    time: float
    # The last one that was confirmed before the client asked.
    ack: Ack

    def last_fault(self, faults):
        """Returns the last fault that began before the delivery and could affect its ack."""
        latest = min(self.time, self.ack.confirmed + GRACE_SECONDS)
        return next((fault for fault in reversed(faults) if fault.began <= latest), None)

    def evidence(self, faults):
        fault = self.last_fault(faults)
        ack = self.ack
        text = f"{self.number} came again {self.time - ack.confirmed:.2f} s after its ack"
        if fault is None or ack.partition is None:
            return text
        text = (
            f"{text}, which took from {ack.sent - fault.began:+.2f} to"
            f" {ack.confirmed - fault.began:+.2f} s of {fault.kind} {fault.node}"
            f" ({fault.ended - fault.began:.1f} s); partition {ack.partition}:"
        )
        if not (election := fault.elections.get(ack.partition)):
            return f"{text} no election"
        noticed = election.noticed - fault.began
        return f"{text} {election.old} to {election.new}, noticed at {noticed:+.2f} s"


def unexcused(redeliveries, faults):
    """Yields the numbers that no failover explains. Each may lose one ack of a number."""
    lost = {}
    for one in redeliveries:
        fault = one.last_fault(faults)
        is_explained = fault and fault.may_have_lost(one.ack)
        if not is_explained or lost.setdefault((one.number, fault.began), one.ack) != one.ack:
            yield one.number
