"""reflect.py HOST:PORT FLEET_CA_FILE KEY_FILE CERT_FILE: counts clients with no schema but the one from reflection."""

import sys
from pathlib import Path

import grpc
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message_factory import GetMessageClass
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase

target, *files = sys.argv[1:]
credentials = grpc.ssl_channel_credentials(*(Path(file).read_bytes() for file in files))
channel = grpc.secure_channel(target, credentials, [("grpc.ssl_target_name_override", "node.causeway.internal")])
database = ProtoReflectionDescriptorDatabase(channel)
pool = DescriptorPool(database)
services = {name: pool.FindServiceByName(name) for name in database.get_services()}
count = GetMessageClass(services["causeway.v1.Operator"].FindMethodByName("CountPresence").output_type)
call = channel.unary_unary("/causeway.v1.Operator/CountPresence", response_deserializer=count.FromString)
print("clients:", call(b"", timeout=30).keys)
