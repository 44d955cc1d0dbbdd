"""Failover, credentials and errors of the client."""

import ssl
import subprocess

import pytest
from mock_node import DROP, problem, refusing_url

from sprawl import ApiError, Client, ClosedError, TransportError


def test_administration_fails_over_and_sends_the_token(start_node):
    unready = start_node()
    ready = start_node()
    unready.script("a%2Fb", problem(503))
    with refusing_url() as down, Client([down, unready.url, ready.url], token="abc\n") as client:
        client.create_topic("a/b", partitions=2)
    (request,) = ready.requests
    assert (request.path, request.body) == ("/topics/a%2Fb", {"partitions": 2})
    assert request.headers["Authorization"] == "Bearer abc"
    with pytest.raises(ClosedError):
        client.list_topics()


def test_redirect_is_an_error(start_node, node, client):
    other = start_node()
    node.script("topics", problem(307, {"Location": f"{other.url}/topics"}))
    with pytest.raises(ApiError) as raised:
        client.list_topics()
    assert (raised.value.status, raised.value.detail, other.requests) == (307, "scripted", [])


def test_404_of_a_delete_is_success_only_after_a_lost_response(node, client):
    node.script("delete", DROP, problem(404), problem(404))
    client.delete_topic("t")
    with pytest.raises(ApiError):
        client.delete_topic("t")


@pytest.mark.parametrize(
    "arguments",
    [
        {"nodes": []},
        {"nodes": "127.0.0.1:1"},
        {"nodes": "http://user:secret@127.0.0.1:1"},
        {"nodes": "http://127.0.0.1:1", "token": "secret\nX: y"},
    ],
)
def test_invalid_settings_are_rejected_without_quoting_secrets(arguments):
    with pytest.raises(ValueError) as raised:
        Client(**arguments)
    assert "secret" not in str(raised.value)


def test_mutual_tls(start_node, tmp_path):
    certificate = tmp_path / "certificate.pem"
    key = tmp_path / "key.pem"
    command = ["openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", "/CN=test"]
    command += ["-addext", "subjectAltName=IP:127.0.0.1", "-keyout", key, "-out", certificate]
    subprocess.run(command, check=True, capture_output=True)
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=certificate)
    tls.load_cert_chain(certificate, key)
    tls.verify_mode = ssl.CERT_REQUIRED
    url = start_node(tls=tls).url
    with Client(url, ca_cert=certificate, client_cert=certificate, client_key=key) as client:
        assert client.list_topics() == client.list_topics() == []
    for arguments in ({"ca_cert": certificate}, {}):
        with Client(url, **arguments) as client, pytest.raises(TransportError, match="certificate"):
            client.list_topics()


def test_create_topic_updates_an_existing_topic(node, client):
    node.script("t", problem(412))
    client.create_topic("t", partitions=2)
    assert [r.headers["If-None-Match"] for r in node.requests] == ["*", None]


def test_failed_token_provider_is_retried_and_its_token_is_cached(node):
    with Client(node.url, token_provider=iter([None, "first", "second"]).__next__) as client:
        assert client.list_topics() == client.list_topics()
    assert [r.headers["Authorization"] for r in node.requests] == ["Bearer first"] * 2
