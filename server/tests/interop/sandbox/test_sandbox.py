"""`sprawlctl sandbox` runs a cluster and a command, and cleans up however it ends."""

import http.client
import json
import os
import pty
import signal
import socket
import urllib.request

import pytest
from nodes import wait_for
from sandboxes import User, next_event

SMALL = "exec sprawlctl sandbox --size 1"


@pytest.mark.long
def test_self_test_passes_under_chaos(user: User) -> None:
    check = "until [ -e enough ]; do sprawlctl test --count 200 --silence 1s || exit; done"
    sandbox = user.start(f"exec sprawlctl sandbox --chaos --seed 2 -- sh -c '{check}'")
    events = ""
    for line in sandbox.stderr:
        events += line
        if events.count(" recovered\n") == 10:
            (user.folder / "enough").touch()
    assert sandbox.wait() == 0, events
    failovers = ["killed", "paused", "stopping", "isolated"]
    network = ["losing", "unreachable", "cut", "slow", "delayed"]
    assert all(f" {state} " in events for state in failovers + network), events
    assert user.leftovers() == []


@pytest.mark.long
def test_each_fault_of_the_network_has_its_effect(user: User) -> None:
    sandbox = user.enter("sprawlctl sandbox --chaos --seed 3 --chaos-interval 200ms")
    urls = user.environment["SPRAWL_NODES"].split(",")
    checks = {
        "losing": check_lost_response,
        "unreachable": check_unreachable,
        "slow": check_slow,
        "isolated": check_isolated,
    }
    while checks:
        event = next_event(sandbox)
        if check := checks.pop(event["state"], None):
            victim = urls[int(event["node"].removeprefix("node-")) - 1]
            check(victim, next(url for url in urls if url != victim))
    sandbox.send_signal(signal.SIGINT)
    assert sandbox.wait() == 0
    assert user.leftovers() == []


def request(url: str, body: dict | None = None, timeout: float = 30) -> dict:
    data = body and json.dumps(body).encode()
    with urllib.request.urlopen(url, data, timeout) as response:
        return json.load(response)


def check_lost_response(victim: str, other: str) -> None:
    with pytest.raises(http.client.RemoteDisconnected):
        request(f"{victim}/publish", {"topic": "lost", "payload": "stored"})
    assert request(f"{other}/topics/lost/messages")["messages"][0]["payload"] == "stored"


def check_unreachable(victim: str, other: str) -> None:
    with pytest.raises(TimeoutError):
        request(f"{victim}/cluster/status", timeout=0.5)
    assert request(f"{other}/cluster/status")["nodes"]


def check_slow(victim: str, _: str) -> None:
    with pytest.raises(TimeoutError):
        request(f"{victim}/cluster/status", timeout=0.45)
    assert request(f"{victim}/cluster/status")["nodes"]


def check_isolated(victim: str, _: str) -> None:
    def suspects_others() -> bool:
        nodes = request(f"{victim}/cluster/status")["nodes"]
        return any(node["state"] != "healthy" for node in nodes)

    wait_for("the isolated node to miss the others", suspects_others)


@pytest.mark.long
def test_demo_goes_on_while_a_killed_node_returns(user: User) -> None:
    sandbox = user.enter("sprawlctl sandbox --demo")
    for protocol in ("KAFKA", "MQTT", "GRPC"):
        for address in user.environment[f"SPRAWL_{protocol}"].split(","):
            host, port = address.split(":")
            socket.create_connection((host, int(port))).close()
    user.run('kill -9 "$(cat "$SPRAWL_SANDBOX_DIR/node-1.pid")"')
    assert [next_event(sandbox)["state"] for _ in range(2)] == ["exited", "started"]
    assert "celsius" in user.run("sprawlctl tail demo.sensors --max 1")[0]
    user.run("until sprawlctl dead-letters list demo.orders | grep billing; do sleep 1; done")
    sandbox.send_signal(signal.SIGINT)
    assert sandbox.wait() == 0
    assert user.leftovers() == []


@pytest.mark.parametrize(
    ("command", "code"),
    [("sh -c 'sleep 600 & exit 7'", 7), ("sh -c 'sleep 600 & kill -9 $$'", 137), ("./absent", 127)],
)
def test_exit_code_is_that_of_the_command(user: User, command: str, code: int) -> None:
    output, _ = user.run(f"{SMALL} -- {command}", code)
    assert output == ""


@pytest.mark.parametrize(
    ("victim", "sent", "code"),
    [
        ("sandbox", signal.SIGTERM, 143),
        ("sandbox", signal.SIGHUP, -signal.SIGHUP),
        ("group", signal.SIGKILL, -signal.SIGKILL),
        ("supervisor", signal.SIGKILL, 1),
    ],
)
def test_signal_leaves_nothing_not_even_a_paused_node(
    user: User, victim: str, sent: int, code: int
) -> None:
    script = 'kill -STOP $(cat "$SPRAWL_SANDBOX_DIR/node-1.pid"); sleep 600 & echo paused; wait'
    sandbox = user.start(f"{SMALL} -- sh -c '{script}'")
    assert sandbox.stdout.readline() == "paused\n"
    (supervisor,) = (pid for pid, line in user.processes().items() if "--supervise" in line)
    os.kill({"sandbox": sandbox.pid, "group": -sandbox.pid, "supervisor": supervisor}[victim], sent)
    assert sandbox.wait() == code
    wait_for("the cleanup", lambda: not user.leftovers())


def test_interrupted_start_is_not_the_success_of_the_command(user: User) -> None:
    # This node waits for a seed that never answers.
    with socket.socket() as seed:
        seed.bind(("127.0.0.1", 0))
        flag = f"--node-flag=--seeds=127.0.0.1:{seed.getsockname()[1]}"
        sandbox = user.start(f"{SMALL} {flag} -- true")
        wait_for("the folder", lambda: os.listdir(user.environment["TMPDIR"]))
        sandbox.terminate()
        assert sandbox.wait() == 143
    assert user.leftovers() == []


def test_failed_start_shows_the_log_of_the_node(user: User) -> None:
    _, errors = user.run(f"{SMALL} --node-flag=--no-such-flag -- true", 1)
    assert "node-1 did not start" in errors and "--no-such-flag" in errors
    assert user.leftovers() == []


def test_settings_of_another_cluster_are_not_inherited(user: User) -> None:
    user.environment |= {"SPRAWL_PROFILE": "production", "SPRAWL_CONFIG": "production.toml"}
    assert "node-1" in user.run(f"{SMALL} -- sprawlctl nodes")[0]


def test_command_reads_the_terminal_and_is_asked_before_a_deletion(user: User) -> None:
    keyboard, terminal = pty.openpty()
    purge = "sprawlctl topics purge t 2>/dev/tty"
    script = f"sprawlctl publish t kept >&2; {purge}; sprawlctl fetch t; {purge}"
    # A session's leader gets its controlling terminal by opening it.
    sandbox = user.start(f"{SMALL} -- sh -c '{script}' <{os.ttyname(terminal)}")
    os.write(keyboard, b"n\ny\n")
    output, errors = sandbox.communicate()
    assert output == "kept\npurged topic t\n", errors
    os.close(keyboard)
    os.close(terminal)
