"""Keys of an identity provider, and the tokens that they sign."""

from __future__ import annotations

import json
import time
from pathlib import Path
from typing import Any, Final

import jwt
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from jwt.algorithms import ECAlgorithm, OKPAlgorithm, RSAAlgorithm

RSA: Final = rsa.generate_private_key(65537, 2048)
OTHER_RSA: Final = rsa.generate_private_key(65537, 2048)
EC: Final = ec.generate_private_key(ec.SECP256R1())
ED: Final = ed25519.Ed25519PrivateKey.generate()
KEYS: Final[dict[str, tuple[Any, str]]] = {"rsa": (RSA, "RS256"), "ec": (EC, "ES256"), "ed": (ED, "EdDSA")}
JWKS: Final[list[dict[str, Any]]] = [
    {**RSAAlgorithm.to_jwk(RSA.public_key(), as_dict=True), "kid": "rsa", "use": "sig", "alg": "RS256"},
    {**ECAlgorithm.to_jwk(EC.public_key(), as_dict=True), "kid": "ec"},
    {**OKPAlgorithm.to_jwk(ED.public_key(), as_dict=True), "kid": "ed"},
    {**RSAAlgorithm.to_jwk(OTHER_RSA.public_key(), as_dict=True), "kid": "other", "use": "enc"},
]
ISSUER: Final = "https://id.example.org"
AUDIENCE: Final = "cqueue"


def given_jwks(directory: Path, keys: object = JWKS) -> str:
    """The path of a JWKS file with these keys."""
    path = directory / "jwks.json"
    path.write_text(json.dumps({"keys": keys}))
    return str(path)


def claims(**changed: Any) -> dict[str, Any]:
    """The claims of a valid token with these changes; None removes a claim."""
    said = {
        "iss": ISSUER,
        "aud": AUDIENCE,
        "sub": "ann",
        "exp": int(time.time()) + 600,
        "cqueue_roles": ["viewer", "somebody else's role"],
        "cqueue_queues": ["mail-*"],
        **changed,
    }
    return {name: value for name, value in said.items() if value is not None}


def signed(kid: str | None = "rsa", *, header: dict[str, Any] | None = None, **changed: Any) -> str:
    """A token with these changes to its claims, signed with the key of this name."""
    key, algorithm = KEYS[kid or "rsa"]
    said = {**({} if kid is None else {"kid": kid}), **(header or {})}
    return jwt.encode(claims(**changed), jwt.Key.load(key, algorithm), algorithm, headers=said)
