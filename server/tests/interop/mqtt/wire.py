"""A synchronous MQTT client on a plain socket. It sends only the packets that a test asks for."""

import itertools
import socket
import ssl
from dataclasses import dataclass, field

from mqtt_nodes import TIMEOUT
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties, VariableByteIntegers

# Protocol levels.
V3 = 4
V5 = 5

CONNECT, CONNACK, PUBLISH, PUBACK, PUBREC, PUBREL, PUBCOMP = range(1, 8)
SUBSCRIBE, SUBACK, UNSUBSCRIBE, UNSUBACK, PINGREQ, PINGRESP, DISCONNECT = range(8, 15)

# Subscription options of MQTT 5, which are added to the QoS.
NO_LOCAL = 0x04
RETAIN_AS_PUBLISHED = 0x08
RETAINED_IF_NEW = 0x10
NO_RETAINED = 0x20

# Reason codes of MQTT 5.
WITH_WILL = 0x04
NO_MATCHING_SUBSCRIBERS = 0x10
NO_SUBSCRIPTION = 0x11
MALFORMED = 0x81
PROTOCOL_ERROR = 0x82
INVALID_CLIENT_ID = 0x85
BAD_CREDENTIALS = 0x86
NOT_AUTHORIZED = 0x87
SHUTTING_DOWN = 0x8B
BAD_METHOD = 0x8C
KEEP_ALIVE_TIMEOUT = 0x8D
TAKEN_OVER = 0x8E
INVALID_FILTER = 0x8F
INVALID_NAME = 0x90
RECEIVE_MAXIMUM_EXCEEDED = 0x93
INVALID_ALIAS = 0x94
TOO_LARGE = 0x95
QUOTA_EXCEEDED = 0x97


def u16(number):
    return number.to_bytes(2, "big")


def string(text):
    data = text.encode() if isinstance(text, str) else text
    return u16(len(data)) + data


def frame(kind, body=b"", flags=0):
    return bytes([kind << 4 | flags]) + VariableByteIntegers.encode(len(body)) + body


def properties(kind, **values):
    """Returns paho's form of MQTT 5 properties."""
    result = Properties(kind)
    for name, value in values.items():
        setattr(result, name, value)
    return result


@dataclass
class Will:
    topic: str
    payload: bytes = b"gone"
    qos: int = 1
    retain: bool = False
    properties: dict = field(default_factory=dict)


@dataclass
class Packet:
    kind: int
    id: int = 0
    # The reason code; for SUBACK and UNSUBACK, the list of them.
    code: int | list = 0
    properties: dict = field(default_factory=dict)
    session_present: bool = False
    topic: str = ""
    payload: bytes = b""
    qos: int = 0
    retain: bool = False
    duplicate: bool = False


def decode(version, first, body):
    packet = Packet(first >> 4)

    def take(count):
        nonlocal body
        taken, body = body[:count], body[count:]
        return taken

    def take_number(count):
        return int.from_bytes(take(count), "big")

    if packet.kind == CONNACK:
        packet.session_present = bool(take_number(1))
    if packet.kind == PUBLISH:
        packet.duplicate = first & 8 > 0
        packet.qos = first >> 1 & 3
        packet.retain = first & 1 > 0
        packet.topic = take(take_number(2)).decode()
    if packet.qos or PUBACK <= packet.kind <= UNSUBACK:
        packet.id = take_number(2)
    if packet.kind not in (PUBLISH, SUBACK, UNSUBACK):
        packet.code = take_number(1)
    if version == V5 and body:
        found, length = Properties(packet.kind).unpack(body)
        names = [name.replace(" ", "") for name in found.names]
        packet.properties = {name: getattr(found, name) for name in names if hasattr(found, name)}
        take(length)
    if packet.kind in (SUBACK, UNSUBACK):
        packet.code = list(body)
    else:
        packet.payload = body
    return packet


class Client:
    """One connection. Capitalized keyword arguments are MQTT 5 properties, by paho's names."""

    def __init__(self, node, version=V5, tls=None):
        self.version = version
        self.connack = None
        self.socket = socket.create_connection(("127.0.0.1", node.mqtt_port), TIMEOUT)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if node.certificate:
            tls = tls or ssl.create_default_context(cafile=node.certificate)
            self.socket = tls.wrap_socket(self.socket, server_hostname="127.0.0.1")
        self._ids = itertools.cycle(range(1, 65536))
        # Packets that arrived while the client waited for another kind.
        self.unread = []

    def close(self):
        """Closes the socket without a DISCONNECT."""
        self.socket.close()

    def send(self, data):
        self.socket.sendall(data)

    def _properties(self, kind, values):
        return properties(kind, **values).pack() if self.version == V5 else b""

    def _read_bytes(self, count):
        data = b""
        while len(data) < count:
            if not (more := self.socket.recv(count - len(data))):
                raise ConnectionResetError("the node closed the connection")
            data += more
        return data

    def _read_packet(self):
        (first,) = self._read_bytes(1)
        length = self._read_bytes(1)
        while length[-1] & 0x80:
            length += self._read_bytes(1)
        return decode(self.version, first, self._read_bytes(VariableByteIntegers.decode(length)[0]))

    def expect(self, kind):
        """Returns the next packet of a kind."""
        for index, packet in enumerate(self.unread):
            if packet.kind == kind:
                return self.unread.pop(index)
        while (packet := self._read_packet()).kind != kind:
            if packet.kind == DISCONNECT:
                raise ConnectionResetError(f"DISCONNECT {packet.code:#x} {packet.properties}")
            self.unread.append(packet)
        return packet

    def wait_until_closed(self):
        """Returns the reason code of the node's DISCONNECT or CONNACK, if it sent one."""
        try:
            while True:
                self.unread.append(self._read_packet())
        except (ConnectionError, ssl.SSLError):
            codes = [packet.code for packet in self.unread if packet.kind in (CONNACK, DISCONNECT)]
            return codes[-1] if codes else None

    def assert_closed_with(self, code):
        """Checks that the node closes the connection. Only MQTT 5 has a packet for the reason."""
        assert self.wait_until_closed() == (code if self.version == V5 else None)

    def connect_packet(
        self, client_id="", clean=True, will=None, user=None, password=None, keep_alive=60, **values
    ):
        flags = clean << 1
        payload = string(client_id)
        if will:
            flags |= 4 | will.qos << 3 | will.retain << 5
            payload += self._properties(PacketTypes.WILLMESSAGE, will.properties)
            payload += string(will.topic) + string(will.payload)
        for flag, credential in [(0x80, user), (0x40, password)]:
            if credential is not None:
                flags = flags | flag
                payload = payload + string(credential)
        head = string("MQTT") + bytes([self.version, flags]) + u16(keep_alive)
        return frame(CONNECT, head + self._properties(CONNECT, values) + payload)

    def connect(self, *arguments, **options):
        self.send(self.connect_packet(*arguments, **options))
        self.connack = self.expect(CONNACK)
        return self.connack

    def disconnect(self, code=0, **values):
        body = bytes([code]) + self._properties(DISCONNECT, values) if self.version == V5 else b""
        self.send(frame(DISCONNECT, body))
        self.wait_until_closed()

    def ping(self):
        self.send(frame(PINGREQ))
        self.expect(PINGRESP)

    def subscribe(self, topic_filter, options=1, **values):
        """Returns the granted QoS or the reason code."""
        head = u16(next(self._ids)) + self._properties(SUBSCRIBE, values)
        self.send(frame(SUBSCRIBE, head + string(topic_filter) + bytes([options]), flags=2))
        (code,) = self.expect(SUBACK).code
        return code

    def unsubscribe(self, topic_filter):
        head = u16(next(self._ids)) + self._properties(UNSUBSCRIBE, {})
        self.send(frame(UNSUBSCRIBE, head + string(topic_filter), flags=2))
        return self.expect(UNSUBACK).code

    def send_publish(self, topic, payload, qos=1, retain=False, repeats=None, **values):
        """Sends a PUBLISH, or a duplicate of the packet id `repeats`. Returns the packet id."""
        packet_id = repeats or next(self._ids)
        head = string(topic) + (u16(packet_id) if qos else b"") + self._properties(PUBLISH, values)
        self.send(frame(PUBLISH, head + payload, bool(repeats) << 3 | qos << 1 | retain))
        return packet_id

    def send_ack(self, kind, packet_id):
        self.send(frame(kind, u16(packet_id), flags=2 if kind == PUBREL else 0))

    def try_publish(self, topic, payload, qos=1, **options):
        """Completes the exchange of a publish, and returns its reason code."""
        packet_id = self.send_publish(topic, payload, qos, **options)
        if qos == 0:
            return 0
        ack = self.expect(PUBACK if qos == 1 else PUBREC)
        assert ack.id == packet_id
        if qos == 2 and ack.code < 0x80:
            self.send_ack(PUBREL, packet_id)
            assert self.expect(PUBCOMP).id == packet_id
        return ack.code

    def publish(self, topic, payload, qos=1, **options):
        assert self.try_publish(topic, payload, qos, **options) == 0

    def acknowledge(self, message):
        if message.qos == 1:
            self.send_ack(PUBACK, message.id)
        elif message.qos == 2:
            self.send_ack(PUBREC, message.id)
            assert self.expect(PUBREL).id == message.id
            self.send_ack(PUBCOMP, message.id)

    def receive(self):
        """Returns the next message, and acknowledges it."""
        message = self.expect(PUBLISH)
        self.acknowledge(message)
        return message

    def payloads(self, count):
        return [self.receive().payload for _ in range(count)]

    def assert_nothing_waits(self, topic):
        """Publishes to a subscribed topic, and checks that no other message arrives first."""
        self.publish(topic, b"marker")
        assert self.receive().payload == b"marker"


def numbered(count, first=0):
    return [b"%d" % number for number in range(first, first + count)]


def forms(messages):
    """Returns the Subscription Identifiers and the QoS of each message, sorted."""
    return sorted((one.properties.get("SubscriptionIdentifier", []), one.qos) for one in messages)
