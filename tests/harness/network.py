"""A virtual network whose links can be cut: each node is in a network namespace, and all are on one bridge.

Links are cut in one direction: packets from one node to another go to an unused hardware address, and are lost without
an error. The other direction is not affected, nor are the clients, which connect over the bridge. Requires root and
iproute2.
Source: ip-netns(8), ip-neighbour(8).
"""

from __future__ import annotations

import secrets
import subprocess
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Final

_NOBODY: Final = "02:00:00:00:00:ff"
_BRIDGE: Final = 254
_SUBNETS: Final = 256


Link = tuple[int, int]
"""The numbers of who sends and who receives."""


class NoNetwork(Exception):
    """This process may not create a network, or iproute2 is missing."""


class Network:
    """Namespaces for `count` nodes, which are numbered from 0.

    Raises:
        NoNetwork: it cannot be created here.
    """

    def __init__(self, count: int) -> None:
        token = secrets.token_hex(3)
        self._prefix = self._bridge = ""
        self._names = [f"cq{token}-{number}" for number in range(count)]
        try:
            self._make()
        except FileNotFoundError as error:
            raise NoNetwork("there is no iproute2") from error
        except subprocess.CalledProcessError as error:
            self.close()
            raise NoNetwork(error.stderr.decode().strip()) from error

    def _make(self) -> None:
        subnet = _create_bridge()
        # These addresses are reserved for network tests (RFC 2544).
        self._prefix, self._bridge = f"198.18.{subnet}", f"cqueue{subnet}"
        _ip("address", "add", f"{self._prefix}.{_BRIDGE}/24", "dev", self._bridge)
        _ip("link", "set", self._bridge, "up")
        for number, name in enumerate(self._names):
            _ip("netns", "add", name)
            _ip("link", "add", name, "type", "veth", "peer", "name", "eth0", "netns", name)
            _ip("link", "set", name, "master", self._bridge, "up")
            _ip("-n", name, "link", "set", "eth0", "address", _hardware(number), "up")
            _ip("-n", name, "link", "set", "lo", "up")
            _ip("-n", name, "address", "add", f"{self.host(number)}/24", "dev", "eth0")
        for number in range(len(self._names)):
            self._mend(self.links_from(number))

    def host(self, number: int) -> str:
        """The address of a node."""
        return f"{self._prefix}.{number + 1}"

    def command(self, number: int) -> list[str]:
        """The prefix that runs a command in the node's namespace."""
        return ["ip", "netns", "exec", self._names[number]]

    def links_from(self, sender: int) -> list[Link]:
        """All links on which a node sends."""
        return [(sender, receiver) for receiver in range(len(self._names)) if receiver != sender]

    @contextmanager
    def losing(self, links: Iterable[Link]) -> Iterator[None]:
        """Drop all packets on `links` during the `with` statement."""
        cut = list(links)
        for link in cut:
            self._lead(link, _NOBODY)
        yield
        self._mend(cut)

    def _mend(self, links: list[Link]) -> None:
        for link in links:
            self._lead(link, _hardware(link[1]))

    def _lead(self, link: Link, hardware: str) -> None:
        sender, receiver = link
        neighbour = (self.host(receiver), "lladdr", hardware, "dev", "eth0", "nud", "permanent")
        _ip("-n", self._names[sender], "neighbour", "replace", *neighbour)

    def close(self) -> None:
        """Remove the network; the processes in it must have ended."""
        for name in self._names:
            with suppress(subprocess.CalledProcessError):
                _ip("netns", "delete", name)
        with suppress(subprocess.CalledProcessError):
            _ip("link", "delete", self._bridge)


def _create_bridge() -> int:
    """Create the bridge `cqueue<subnet>`; returns the subnet. Names are unique, so no two networks share a subnet."""
    for subnet in range(_SUBNETS):
        try:
            _ip("link", "add", f"cqueue{subnet}", "type", "bridge")
        except subprocess.CalledProcessError as error:
            if b"File exists" not in error.stderr:
                raise
        else:
            return subnet
    raise NoNetwork("all subnets are taken: delete the bridges cqueue0 to cqueue255 that killed tests have left")


def _hardware(number: int) -> str:
    return f"02:00:00:00:00:{number + 1:02x}"


def _ip(*arguments: str) -> None:
    subprocess.run(["ip", *arguments], check=True, capture_output=True)
