"""`Encryption`: the codec that encrypts values with AES-256-GCM.

docs/contributing/encoded-values.md#encrypted-values has the format.

The nonce is the HMAC of the value's place and the plain value under a second key, as in the SIV construction. So only
equal values in the same place give equal bytes. packages/javascript/src/client/values/encryption.ts has the same rules.
"""

import re
from base64 import b64decode
from collections.abc import Callable, Mapping
from functools import lru_cache
from typing import TYPE_CHECKING, Final

from cqueue.client.codecs import Codec, MissingKey, Owner
from cqueue.client.extras import require

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM
    from cryptography.hazmat.primitives.hmac import HMAC

KEY_BYTES: Final = 32
NONCE_BYTES: Final = 12
CIPHERS_MAX: Final = 10_000
"""The ciphers of so many keys are kept ready. Others are derived again when they are needed."""
_KEY_NAME: Final = re.compile(r"[\w.@/-]{1,64}", re.ASCII)
_BUGS: Final = (AttributeError, LookupError, NameError, TypeError, ValueError)
"""Errors of `choose` that a retry would only repeat. Others, as from a database that is down, count as temporary."""


class Encryption(Codec):
    """Encrypts and authenticates the values of jobs. All values of a job get the key of its payload.

    Args:
        keys: the keys by name, each 32 random bytes or their Base64. The mapping may change while the program runs.
            It is read for each value, and one that is not a `dict` may fetch keys from a service. A name has up to 64
            letters, digits and characters of `_.@/-`.
        default: the name of the key for new jobs. With None, new jobs stay plain, and encrypted ones can still run.
        choose: gets the `Owner` of a new or plain job, and returns the name of its key, such as that of its tenant. If
            it returns None, a child or next job gets the key of its creator, and any other job gets `default`.

    Raises:
        ValueError: a key or its name is invalid, or `default` is not among the keys.
    """

    name = "encrypted"

    def __init__(
        self,
        keys: Mapping[str, bytes | str],
        *,
        default: str | None,
        choose: Callable[[Owner], str | None] | None = None,
    ) -> None:
        require("cryptography", "Encryption", "encryption")
        self._keys, self._default, self._choose = keys, default, choose
        self._derived = lru_cache(CIPHERS_MAX)(_derive)
        self.blocks = not isinstance(keys, dict)  # another mapping may fetch its keys from a service
        for name, secret in () if self.blocks else keys.items():
            _checked(name, secret)
        if default is not None and default not in keys:
            raise ValueError(f"default: there is no key with the name {default!r}")

    def encode(self, data: bytes, owner: Owner) -> tuple[str, bytes] | None:
        """Encrypt a value. Returns the name of the key, and the nonce followed by the ciphertext and its tag."""
        name = owner.keys.get(self.name)
        if name is None or owner.is_new:
            chosen = self._chosen(owner)
            # Without `choose`, keys belong to no tenant, so an endless chain of next jobs need not keep an old key.
            inherited = name if self._choose else None
            name = chosen or inherited or self._default
        if name is None:
            return None
        cipher, unused_hmac = self._cipher(name)
        hmac = unused_hmac.copy()
        if owner.place:
            hmac.update(owner.place.encode() + b"\0")  # JSON has no zero byte, so no two inputs are alike
        hmac.update(data)
        nonce = hmac.finalize()[:NONCE_BYTES]
        return name, nonce + cipher.encrypt(nonce, data, None)

    def decode(self, key: str, data: bytes) -> bytes:
        """Decrypt a value. Raises `MissingKey` if the key is missing, or is not the one that has encrypted it."""
        cipher = self._cipher(key)[0]
        try:
            return cipher.decrypt(data[:NONCE_BYTES], data[NONCE_BYTES:], None)
        except Exception:  # noqa: BLE001 - `InvalidTag`, or a `ValueError` for data that is too short
            raise MissingKey(f"the key {key} does not fit: it is another key, or the value was changed") from None

    def _chosen(self, owner: Owner) -> str | None:
        try:
            return self._choose(owner) if self._choose else None
        except _BUGS as error:
            raise MissingKey(f"`choose` has failed for a job of the type {owner.type}: {error!r}") from error

    def _cipher(self, name: str) -> tuple["AESGCM", "HMAC"]:  # noqa: UP037 - mocks read signatures
        secret = self._keys.get(name)
        if secret is None:
            raise MissingKey(f"the key {name} is missing")
        return self._derived(name, secret)


def _checked(name: str, secret: bytes | str) -> bytes:
    """The bytes of a key. Raises `ValueError`, without the key in its message, if the key or its name is invalid."""
    if not isinstance(name, str) or not _KEY_NAME.fullmatch(name):
        raise ValueError(f"keys: a name has 1 to 64 letters, digits and signs of _.@/-, unlike {name!r}")
    try:
        data = b64decode(secret.strip(), validate=True) if isinstance(secret, str) else secret
    except ValueError:
        data = b""
    if not isinstance(data, bytes) or len(data) != KEY_BYTES:
        raise ValueError(f"keys: {name} must have 32 bytes, or their Base64, as from `openssl rand -base64 32`")
    return data


def _derive(name: str, secret: bytes | str) -> tuple[AESGCM, HMAC]:
    """The cipher of a key, and its HMAC for nonces. Both depend on the name, so that no value can be given another."""
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM  # noqa: PLC0415 - an optional library
    from cryptography.hazmat.primitives.hashes import SHA256  # noqa: PLC0415
    from cryptography.hazmat.primitives.hmac import HMAC  # noqa: PLC0415
    from cryptography.hazmat.primitives.kdf.hkdf import HKDF  # noqa: PLC0415

    derived = HKDF(SHA256(), 2 * KEY_BYTES, None, f"cqueue:encrypted:{name}".encode()).derive(_checked(name, secret))
    return AESGCM(derived[:KEY_BYTES]), HMAC(derived[KEY_BYTES:], SHA256())
