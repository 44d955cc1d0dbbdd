"""The life of one container: start, probes, restarts with backoff, and termination."""

import json
import logging
import subprocess
import sys
import time
from pathlib import Path

from . import images
from .pod_inputs import MissingInputError, expand
from .probes import Probe
from .sandbox import DIE_WITH_PARENT

LAUNCHER = Path(__file__).with_name("container.py")
# Shorter than the kubelet's 10 s and 5 min, to save test time.
FIRST_BACKOFF_SECONDS = 2
MAX_BACKOFF_SECONDS = 16

_logger = logging.getLogger(__name__)


def timestamp():
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())


class Container:
    """A container of `pod`, which is a `PodWorker`. `restart` is a restart policy."""

    def __init__(self, pod, spec, restart):
        self.exit_code = None
        self.ready = False
        self.finished = False
        self._pod = pod
        self._spec = spec
        self._restart = restart
        self._process = None
        self._probes = {}
        self._starts = 0
        self._state = {"waiting": {"reason": "ContainerCreating"}}
        self._last_state = {}
        self._start_at = 0
        self._kill_at = None

    def poll(self):
        if self._process and self._process.poll() is not None:
            self._on_exit()
        elif self._process:
            self._probe()
            if self._kill_at is not None and time.monotonic() > self._kill_at:
                self._process.kill()
        elif not self.finished and time.monotonic() >= self._start_at:
            self._start()

    def stop(self, grace_seconds):
        """Stops the container for good. Another call can only shorten the grace period."""
        self._restart = "Never"
        if self._process:
            self._terminate(grace_seconds)
        else:
            self.finished = True

    def status(self):
        return {
            "name": self._spec["name"],
            "image": self._spec["image"],
            "imageID": self._spec["image"],
            "ready": self.ready,
            "started": self._process is not None and "startup" not in self._probes,
            "restartCount": max(self._starts - 1, 0),
            "state": {"waiting": None, "running": None, "terminated": None} | self._state,
            "lastState": self._last_state,
        }

    def _start(self):
        try:
            self._process = self._launch(self._spec.get("command"), self._spec.get("args", []))
        except (MissingInputError, images.MissingImageError) as error:
            is_image = isinstance(error, images.MissingImageError)
            reason = "ErrImagePull" if is_image else "CreateContainerConfigError"
            self._state = {"waiting": {"reason": reason, "message": str(error)}}
            self._start_at = time.monotonic() + FIRST_BACKOFF_SECONDS
            return
        (self._pod.folder / f"{self._spec['name']}.pid").write_text(str(self._process.pid))
        self._starts += 1
        self._state = {"running": {"startedAt": timestamp()}}
        self._probes = {
            kind: Probe(self._spec[f"{kind}Probe"], self._spec, self._pod.address, self._execute)
            for kind in ("startup", "readiness", "liveness")
            if f"{kind}Probe" in self._spec
        }

    def _launch(self, command, args):
        entrypoint, mounts = images.pull(self._spec["image"])
        environment = self._pod.inputs.environment(self._spec)
        security = self._pod.spec["securityContext"] | self._spec.get("securityContext", {})
        description = {
            "command": [expand(word, environment) for word in (command or [entrypoint]) + args],
            "environment": environment,
            "directory": self._spec.get("workingDir", "/"),
            "hostname": self._pod.spec.get("hostname", self._pod.name),
            "user": security.get("runAsUser", images.USER),
            "group": security.get("runAsGroup", images.USER),
            "root": str(self._pod.folder / "root"),
            "read_only": security.get("readOnlyRootFilesystem", False),
            "mounts": mounts + self._pod.mounts(self._spec),
        }
        launcher = [*self._pod.enter_network, *DIE_WITH_PARENT, sys.executable, "-IS", LAUNCHER]
        with self._pod.log.open("a") as log:
            process = subprocess.Popen(launcher, stdin=subprocess.PIPE, stdout=log, stderr=log)
        with process.stdin:
            process.stdin.write(json.dumps(description).encode())
        return process

    def _execute(self, command, timeout):
        process = self._launch(command, [])
        try:
            return process.wait(timeout) == 0
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
            return False

    def _probe(self):
        failed = False
        if "startup" in self._probes:
            if result := self._probes["startup"].poll():
                del self._probes["startup"]
            failed = result is False
        if "startup" not in self._probes:
            result = self._probes["readiness"].poll() if "readiness" in self._probes else True
            self.ready = self.ready if result is None else result
            failed = "liveness" in self._probes and self._probes["liveness"].poll() is False
        if failed and self._kill_at is None:
            _logger.warning("%s failed its startup or liveness probe", self._pod.name)
            self._terminate(self._pod.spec["terminationGracePeriodSeconds"])

    def _terminate(self, grace_seconds):
        deadline = time.monotonic() + grace_seconds
        if self._kill_at is None:
            hook = self._spec.get("lifecycle", {}).get("preStop")
            if hook and "sleep" in hook:
                time.sleep(min(hook["sleep"]["seconds"], grace_seconds))
            elif hook:
                self._execute(hook["exec"]["command"], grace_seconds)
            self._process.terminate()
        self._kill_at = min(deadline, self._kill_at or deadline)

    def _on_exit(self):
        code = self._process.returncode
        self.exit_code = code if code >= 0 else 128 - code
        _logger.info("%s exited with %d", self._pod.name, self.exit_code)
        reason = "Error" if code else "Completed"
        details = {"exitCode": self.exit_code, "reason": reason, "finishedAt": timestamp()}
        ended = {"terminated": self._state["running"] | details}
        self._process = None
        self._kill_at = None
        self.ready = False
        if self._restart == "Never" or (self._restart == "OnFailure" and code == 0):
            self._state = ended
            self.finished = True
        else:
            self._state = {"waiting": {"reason": "CrashLoopBackOff"}}
            self._last_state = ended
            backoff = min(FIRST_BACKOFF_SECONDS * 2 ** (self._starts - 1), MAX_BACKOFF_SECONDS)
            self._start_at = time.monotonic() + backoff
