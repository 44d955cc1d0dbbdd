"""Cluster DNS, from the EndpointSlices of the real controller.

There is no kube-proxy, so the name of every service resolves to its ready pods, as that of a
headless service does.
"""

import socket
import struct

from .sandbox import GATEWAY

HEADER = struct.Struct("!6H")
AUTHORITATIVE_RESPONSE = 0x8580
NO_SUCH_NAME = 3
TYPE_A = 1
# An A record for the name of the question, with a TTL of 0. The address follows.
RECORD = struct.pack("!3HIH", 0xC000 | HEADER.size, TYPE_A, 1, 0, 4)


class Dns:
    def __init__(self, api):
        self._api = api
        self._slices = {}
        self._socket = socket.socket(type=socket.SOCK_DGRAM)
        self._socket.bind((GATEWAY, 53))

    def watch_endpoints(self):
        for change, endpoints in self._api.watch("/apis/discovery.k8s.io/v1/endpointslices"):
            metadata = endpoints["metadata"]
            if change == "DELETED":
                del self._slices[metadata["uid"]]
                continue
            service = metadata["labels"]["kubernetes.io/service-name"]
            name = f"{service}.{metadata['namespace']}.svc.cluster.local"
            records = []
            for endpoint in endpoints["endpoints"] or []:
                if endpoint["conditions"]["ready"]:
                    records.append((name, endpoint["addresses"][0]))
                    if "hostname" in endpoint:
                        records.append((f"{endpoint['hostname']}.{name}", endpoint["addresses"][0]))
            self._slices[metadata["uid"]] = records

    def serve(self):
        while True:
            query, client = self._socket.recvfrom(512)
            self._socket.sendto(self._respond(query), client)

    def _respond(self, query):
        labels = []
        position = HEADER.size
        while length := query[position]:
            labels.append(query[position + 1 : position + 1 + length].decode().lower())
            position += 1 + length
        name = ".".join(labels)
        (kind,) = struct.unpack_from("!H", query, position + 1)
        slices = list(self._slices.values())
        found = [address for records in slices for owner, address in records if owner == name]
        answers = [RECORD + socket.inet_aton(address) for address in found if kind == TYPE_A]
        flags = AUTHORITATIVE_RESPONSE | (0 if found else NO_SUCH_NAME)
        header = HEADER.pack(HEADER.unpack_from(query)[0], flags, 1, len(answers), 0, 0)
        return header + query[HEADER.size : position + 5] + b"".join(answers)
