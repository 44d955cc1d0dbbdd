"""Kubernetes' own controllers stop the chart's next pod only once the previous one is ready.

No node runs: the tests report the readiness of the pods.
"""

import json
import time
from pathlib import Path

import pytest
from kube.api import ApiError
from nodes import wait_for

CHART = Path(__file__).parents[1] / "helm/sprawl"


class Release:
    """Three pods, which all exist before any of them is ready, as a cold start needs."""

    def __init__(self, kubernetes):
        self.kubernetes = kubernetes
        self.api = kubernetes.api
        self.namespace = kubernetes.new_namespace()
        self.helm("install")
        wait_for("the pods", lambda: all(self.uid(ordinal) for ordinal in range(3)), 90)
        self.first_uids = [self.uid(ordinal) for ordinal in range(3)]

    def helm(self, command, *args):
        options = [f"--namespace={self.namespace}", "--set=minReadySeconds=0"]
        self.kubernetes.helm(command, "sprawl", CHART, *options, *args)

    def path(self, ordinal):
        return f"/api/v1/namespaces/{self.namespace}/pods/sprawl-{ordinal}"

    def uid(self, ordinal):
        pod = self.api.find(self.path(ordinal))
        return pod and pod["metadata"]["uid"]

    def report(self, ordinal, is_ready):
        """Returns whether the pod exists.

        The controller deletes pods by name, so a stale cache makes it delete a replacement too.
        """
        status = {"phase": "Running", "conditions": [{"type": "Ready", "status": str(is_ready)}]}
        try:
            self.api.patch(f"{self.path(ordinal)}/status", {"status": status})
        except ApiError as error:
            if error.status != 404:
                raise
            return False
        return True

    def wait_until_ready(self, count):
        """Waits until the StatefulSet and the budget both count this many ready pods."""

        def status(group, kind):
            path = f"/apis/{group}/v1/namespaces/{self.namespace}/{kind}/sprawl"
            return self.api.get(path)["status"]

        def is_counted():
            ready = status("apps", "statefulsets").get("readyReplicas")
            return ready == status("policy", "poddisruptionbudgets")["currentHealthy"] == count

        wait_for(f"{count} ready pods", is_counted)

    def is_replaced(self, ordinal):
        return self.uid(ordinal) not in (None, self.first_uids[ordinal])

    def may_evict(self, ordinal):
        metadata = {"name": f"sprawl-{ordinal}"}
        body = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": metadata})
        target = f"--raw={self.path(ordinal)}/eviction?dryRun=All"
        result = self.kubernetes.kubectl("create", target, "-f", "-", input=body, check=False)
        assert result.returncode == 0 or "disruption budget" in result.stderr, result.stderr
        return result.returncode == 0


@pytest.fixture
def release(kubernetes):
    installed = Release(kubernetes)
    for ordinal in range(3):
        assert installed.report(ordinal, is_ready=True)
    installed.wait_until_ready(3)
    return installed


def test_rolling_update_waits_until_the_restarted_pod_is_ready(release):
    release.helm("upgrade", "--set=image.tag=next")
    wait_for("a new pod 2", lambda: release.is_replaced(2) and release.report(2, is_ready=False))
    release.wait_until_ready(2)
    time.sleep(2)
    assert [release.uid(0), release.uid(1)] == release.first_uids[:2]
    wait_for("a new pod 1", lambda: release.report(2, is_ready=True) and release.is_replaced(1))


def test_drain_stops_no_second_node_while_one_catches_up(release):
    assert release.may_evict(0)
    assert release.report(2, is_ready=False)
    release.wait_until_ready(2)
    assert not release.may_evict(0)
    assert release.may_evict(2)

    # Nodes that are not ready still vote and replicate.
    assert release.report(1, is_ready=False)
    release.wait_until_ready(1)
    assert not any(release.may_evict(ordinal) for ordinal in range(3))
