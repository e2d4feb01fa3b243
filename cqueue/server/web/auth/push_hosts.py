"""Decides which hosts this node may send jobs to, by `--push-hosts`. By default there are none.

A target's host must be listed. Its address must be public, or be listed too: otherwise a DNS name controlled by others
could lead into the node's own network. Callers of `addresses_of` must connect to the addresses it returns, without
resolving the name again.
"""

import socket
from collections.abc import Iterable
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from typing import Final

ANY: Final = "*"

_GLOBAL_UNICAST: Final = IPv6Network("2000::/3")
_NAT64: Final = IPv6Network("64:ff9b::/96")
"""These addresses contain an IPv4 address in their last 32 bits (RFC 6052, 2.1)."""


class Forbidden(Exception):
    """This node may not connect to the host; the message gives the reason."""


class PushHosts:
    """The allowlist `--push-hosts`: host names, `*.example.com` (subdomains), `*` (any name), addresses, networks."""

    def __init__(self, listed: Iterable[str]) -> None:
        self._names: list[str] = []
        self._networks: list[IPv4Network | IPv6Network] = []
        for each in listed:
            try:
                self._networks.append(ip_network(each))
            except ValueError:
                self._names.append(each.lower())

    def check(self, host: str) -> None:
        """Raise `Forbidden` unless a host is listed."""
        name = host.lower().rstrip(".")
        domains = tuple([each[1:] for each in self._names if each.startswith("*.")])
        if name in self._names or ANY in self._names or name.endswith(domains):
            return
        try:
            is_named = self._has(ip_address(name))
        except ValueError:
            is_named = False
        if not is_named:
            raise Forbidden(f"{host} is not allowed by this node's --push-hosts")

    def addresses_of(self, host: str, port: int) -> list[str]:
        """Resolve a host to those of its addresses that this node may connect to, in the resolver's order.

        Raises:
            Forbidden: the host is not listed, or none of its addresses is allowed.
            OSError: the host has no address.
        """
        self.check(host)
        try:
            found = [str(each[4][0]) for each in socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)]
        except UnicodeError as error:  # a part of it is empty, or too long
            raise OSError(f"{host} is not a valid host name") from error
        allowed = [address for address in dict.fromkeys(found) if self._allows(address)]
        if not allowed:
            raise Forbidden(f"{host} resolves to {found[0]}, which is not public and is not listed in --push-hosts")
        return allowed

    def _allows(self, address: str) -> bool:
        parsed = ip_address(address.partition("%")[0])
        return self._has(parsed) or _is_public(_reached_by(parsed))

    def _has(self, address: IPv4Address | IPv6Address) -> bool:
        return any(each in network for network in self._networks for each in (address, _reached_by(address)))


def _reached_by(address: IPv4Address | IPv6Address) -> IPv4Address | IPv6Address:
    """The IPv4 address that an IPv6 address maps to, if there is one."""
    if isinstance(address, IPv4Address):
        return address
    if address in _NAT64:
        return IPv4Address(int(address) & 0xFFFFFFFF)
    return address.ipv4_mapped or address.sixtofour or address


def _is_public(address: IPv4Address | IPv6Address) -> bool:
    is_unicast = address in _GLOBAL_UNICAST if isinstance(address, IPv6Address) else not address.is_multicast
    return is_unicast and address.is_global
