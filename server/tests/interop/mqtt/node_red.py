"""Node-RED, with flows that publish again each message that they receive over MQTT 5."""

import contextlib
import json
import subprocess
from collections.abc import Iterator
from pathlib import Path

from nodes import reserve_port, wait_for

START_SECONDS = 120


@contextlib.contextmanager
def running_flows(home: Path, port: int, routes: dict[str, str]) -> Iterator[None]:
    """Runs a flow from each filter in `routes` to its topic name. All share one connection."""
    broker = {"broker": "127.0.0.1", "port": str(port), "protocolVersion": "5"}
    flows: list[dict[str, object]] = [
        {"id": "tab", "type": "tab"},
        {"id": "broker", "type": "mqtt-broker", "cleansession": True, **broker},
    ]
    shared = {"z": "tab", "broker": "broker", "qos": "1"}
    for number, (source, target) in enumerate(routes.items()):
        output = f"out-{number}"
        receiver = {"id": f"in-{number}", "type": "mqtt in", "datatype": "utf8", "inputs": 0}
        flows.append({**receiver, "topic": source, "wires": [[output]], **shared})
        flows.append({"id": output, "type": "mqtt out", "topic": target, "wires": [], **shared})
    settings = {
        "uiHost": "127.0.0.1",
        "uiPort": reserve_port(),
        "httpAdminRoot": False,
        "httpNodeRoot": False,
        "telemetry": {"enabled": False},
        "flowFile": "flows.json",
    }
    home.mkdir()
    (home / "flows.json").write_text(json.dumps(flows))
    (home / "settings.js").write_text(f"module.exports = {json.dumps(settings)}")
    find = ["node", "--print", "require.resolve('node-red/red.js')"]
    program = subprocess.check_output(find, text=True).strip()
    command = ["node", program, "-u", home, "-s", home / "settings.js"]
    log = home / "node-red.log"
    with log.open("w") as output, subprocess.Popen(command, stdout=output) as process:
        try:
            wait_for("Node-RED", lambda: "Connected to broker" in log.read_text(), START_SECONDS)
            yield
        finally:
            process.kill()
