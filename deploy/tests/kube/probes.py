"""Startup, readiness and liveness probes."""

import contextlib
import http.client
import socket
import ssl
import time


class Probe:
    """Runs one probe of a container at its period, and counts equal results in a row."""

    def __init__(self, spec, container, address, execute):
        self._spec = spec
        self._address = address
        self._execute = execute
        self._ports = {p.get("name"): p["containerPort"] for p in container.get("ports", [])}
        self._due = time.monotonic() + spec.get("initialDelaySeconds", 0)
        self._last = None
        self._streak = 0

    def poll(self):
        """Returns True or False when a check reaches that result's threshold, or else None."""
        if time.monotonic() < self._due:
            return None
        self._due = time.monotonic() + self._spec["periodSeconds"]
        try:
            result = self._check(self._spec["timeoutSeconds"])
        except (OSError, http.client.HTTPException):
            result = False
        self._last, self._streak = result, self._streak + 1 if result == self._last else 1
        threshold = self._spec["successThreshold" if result else "failureThreshold"]
        return result if self._streak >= threshold else None

    def _check(self, timeout):
        if "exec" in self._spec:
            return self._execute(self._spec["exec"]["command"], timeout)
        action = self._spec.get("tcpSocket") or self._spec["httpGet"]
        port = int(self._ports.get(action["port"], action["port"]))
        if "tcpSocket" in self._spec:
            socket.create_connection((self._address, port), timeout).close()
            return True
        if action["scheme"] == "HTTPS":
            # The kubelet does not verify certificates either.
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
            client = http.client.HTTPSConnection(
                self._address, port, timeout=timeout, context=context
            )
        else:
            client = http.client.HTTPConnection(self._address, port, timeout=timeout)
        headers = {header["name"]: header["value"] for header in action.get("httpHeaders", [])}
        with contextlib.closing(client):
            client.request("GET", action["path"], headers=headers)
            return 200 <= client.getresponse().status < 400
