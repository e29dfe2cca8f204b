"""Cheap RSA keys for the certificates that tests generate in their own process.

Finding a key's two primes takes up to seconds. Any two primes make a valid key, so ten real keys
yield 190 different ones. Keys that share a prime protect nothing: they are for tests only.
"""

import functools
import itertools
import math
import threading
from collections.abc import Iterator

from cryptography.hazmat.primitives.asymmetric import rsa

_generate = rsa.generate_private_key
_lock = threading.Lock()


def generate_private_key(public_exponent: int, key_size: int) -> rsa.RSAPrivateKey:
    """Return a key that differs from all earlier ones, like ``rsa.generate_private_key``."""
    with _lock:
        return next(_keys(public_exponent, key_size))


@functools.cache
def _keys(exponent: int, size: int) -> Iterator[rsa.RSAPrivateKey]:
    primes: list[int] = []
    while True:
        yield (key := _generate(exponent, size))
        new = key.private_numbers()
        for p, q in itertools.product(primes, (new.p, new.q)):
            d = pow(exponent, -1, math.lcm(p - 1, q - 1))
            public = rsa.RSAPublicNumbers(exponent, p * q)
            parts = rsa.RSAPrivateNumbers(p, q, d, d % (p - 1), d % (q - 1), pow(q, -1, p), public)
            yield parts.private_key(unsafe_skip_rsa_key_validation=True)
        primes += new.p, new.q
