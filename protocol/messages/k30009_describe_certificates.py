"""DescribeCertificates (private API): the certificate chains and trusted CAs of TLS listeners.

Certificates are DER-encoded. Private keys are never returned.
"""

from kavka.protocol.schema import Message, Struct, array, binary, boolean, int16, int32, string


class DescribeCertificatesRequest(Message, key=30_009, versions=(0, 0), flexible=0):
    pass


class ListenerCertificates(Struct):
    listener: str = string()
    of_brokers: bool = boolean()  # whether this is the inter-broker listener
    replaced: bool = boolean()  # whether a dynamic config overrides the static key store
    as_text: bool = boolean()  # whether the key is configured as inline PEM instead of a file
    chains: list[bytes] = array(binary)  # the concatenated certificate chain of each key
    built_in: list[bytes] = array(binary)  # the chains without per-broker dynamic overrides
    trusted: list[bytes] = array(binary)
    required: list[bytes] = array(binary, tag=0)  # all certificates that handshakes depend on


class DescribeCertificatesResponse(Message, key=30_009, versions=(0, 0), flexible=0):
    throttle_time_ms: int = int32()
    error_code: int = int16()
    seal: bytes = binary()  # the public key for encrypting StageCertificates requests
    directory: str = string()  # the directory for staged certificates
    listeners: list[ListenerCertificates] = array(ListenerCertificates)
