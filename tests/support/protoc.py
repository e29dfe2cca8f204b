"""The real Protobuf compiler, from grpcio-tools."""

import base64
from importlib.resources import files

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory, text_format
from grpc_tools import protoc

WELL_KNOWN = files("grpc_tools") / "_proto"


def run_protoc(directory, sources):
    """Compile texts by path; return the descriptors of these files and their imports by path."""
    for path, text in sources.items():
        (directory / path).parent.mkdir(parents=True, exist_ok=True)
        (directory / path).write_text(text, encoding="utf-8")
    output = directory / "descriptors.bin"
    arguments = [f"-I{directory}", f"-I{WELL_KNOWN}", f"-o{output}", "--include_imports"]
    assert protoc.main(["protoc", *arguments, "--retain_options", *sources]) == 0
    compiled = descriptor_pb2.FileDescriptorSet.FromString(output.read_bytes())
    return {file.name: file for file in compiled.file}


def new_pool(descriptors):
    pool = descriptor_pool.DescriptorPool()
    for file in descriptors:
        pool.Add(file)
    return pool


def message_class(pool, name):
    return message_factory.GetMessageClass(pool.FindMessageTypeByName(name))


def as_base64(file):
    return base64.b64encode(file.SerializeToString()).decode()


def dump(encoded, pool):
    """Print a base64 descriptor without its name, and with the custom options of ``pool``."""
    file = message_class(pool, "google.protobuf.FileDescriptorProto")()
    file.ParseFromString(base64.b64decode(encoded))
    file.ClearField("name")
    return text_format.MessageToString(file, print_unknown_fields=True)
