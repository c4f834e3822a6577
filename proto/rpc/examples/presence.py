"""Finds a client, then mirrors where all clients are connected. See docs/operations/grpc.md."""

import sys
import time
from pathlib import Path

import grpc
from causeway.v1 import operator_pb2 as pb
from causeway.v1.operator_pb2_grpc import OperatorStub

# presence.py KEY unix:SOCKET, or presence.py KEY HOST:PORT FLEET_CA_FILE KEY_FILE CERT_FILE
key, target, *files = sys.argv[1:]
options = [("grpc.default_authority", "node.causeway.internal"), ("grpc.keepalive_time_ms", 2000)]
options += [("grpc.http2.ping_timeout_ms", 3000), ("grpc.http2.max_pings_without_data", 0)]
if files:
    credentials = grpc.ssl_channel_credentials(*(Path(file).read_bytes() for file in files))
    node = OperatorStub(grpc.secure_channel(target, credentials, options))
else:
    node = OperatorStub(grpc.insecure_channel(target, options))

try:
    entry = node.GetPresence(pb.GetPresenceRequest(key=bytes.fromhex(key.removeprefix("nodekey:"))), timeout=10)
    print("found at", *(claim.node_name for claim in entry.claims if claim.valid), flush=True)
except grpc.RpcError as error:
    print("not found:" if error.code() == grpc.StatusCode.NOT_FOUND else "cannot tell:", error.details(), flush=True)

while True:
    claims: set[tuple[bytes, int]] = set()
    synced = False
    try:
        for change in node.WatchPresence(pb.WatchPresenceRequest()):
            if change.change in ("present", "claimed"):
                claims.add((change.key, change.rank.node_id))
            elif change.change == "released":
                claims.discard((change.key, change.rank.node_id))
            elif change.change == "owner_lost":
                claims = {claim for claim in claims if claim[1] != change.rank.node_id}
            elif change.change == "unseen":
                print("cannot see the clients of:", [node.name for node in change.unseen], flush=True)
            synced |= change.change == "synced"
            if synced:
                print("connected:", len({client for client, _ in claims}), flush=True)
    except grpc.RpcError as error:
        if error.code() != grpc.StatusCode.UNAVAILABLE:
            raise
        print("starting again:", error.details(), flush=True)
        time.sleep(1)
