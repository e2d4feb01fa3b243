"""The groups of the tokens file: what their members may do, alone and in several groups."""

from itertools import combinations

import pytest

from cqueue.errors import Refused, Unusable
from cqueue.server.web.auth import api_tokens
from cqueue.server.web.auth.principal import QUEUES_MAX, ROLES, Grant, Principal
from cqueue.server.web.routes.route_spec import specs_of
from tests.server.web.auth.signing import AUDIENCE, ISSUER, given_jwks, signed
from tests.server.web.callers import Callers, given_secured_app_with_replica

GROUPS = """
group = [
    { name = "staff", roles = ["viewer"], queues = ["*"] },
    { name = "mail team", roles = ["operator"], queues = ["mail-*"] },
    { name = "shop", roles = ["producer"], queues = ["orders"] },
]
"""


@pytest.fixture
def node(own_replica, tmp_path):
    callers = Callers(tmp_path)
    callers.path.touch(0o600)
    callers.path.write_text(GROUPS)
    for name, groups in {"ann": ["staff", "mail team"], "bob": "mail team", "eve": ["guests"]}.items():
        callers.secrets[name] = signed("ed", groups=groups, cqueue_roles=None, cqueue_queues="*", email=f"{name}@x")
    settings = {"jwt_issuer": ISSUER, "jwt_audience": AUDIENCE, "jwt_jwks": given_jwks(tmp_path)}
    with given_secured_app_with_replica(callers, own_replica, jwt_name_claim="email", **settings) as secured:
        yield secured


def test_each_role_holds_only_in_the_queues_of_its_group(node):
    node.callers.secrets["shop"] = signed("ed", groups=["shop"])
    job = node.call("shop", "PUT", "/jobs/enqueue", {"queue": "orders"}).json["id"]
    calls = [("GET", f"/jobs/{job}"), ("POST", f"/jobs/{job}/cancel")]
    calls += [("POST", f"/queues/{queue}/pause") for queue in ("mail-1", "orders")]
    assert {name: [node.call(name, *call).status_code for call in calls] for name in ("ann", "bob", "eve")} == {
        "ann": [200, 404, 200, 403],
        "bob": [404, 404, 200, 403],
        "eve": [403, 403, 403, 403],
    }


def test_whoami_lists_the_rights_of_each_group(node):
    who = node.call("ann", "GET", "/whoami").json
    assert (who["name"], who["roles"]) == ("ann@x", ["operator", "viewer"])
    grants = [(each["roles"], each["queues"], "POST /jobs/purge" in each["routes"]) for each in who["grants"]]
    assert grants == [(["viewer"], None, False), (["operator"], ["mail-*"], True)]


def test_a_ticket_has_only_roles_that_hold_in_all_its_queues(node):
    caller = node.access.redeem(node.call("ann", "POST", "/tickets").json["ticket"])
    assert (caller.roles, caller.queues) == ({"viewer"}, None)


def test_no_mix_of_groups_allows_more_in_a_queue_than_one_of_the_groups(node):
    """Also in the checks that follow that of the route, such as those of the messages on a stream."""
    needs = {spec.roles for spec in specs_of(node.app).values() if spec.roles}
    for one, other in combinations(ROLES, 2):
        queues = [None if role in {"admin", "backup"} else (role,) for role in (one, other)]
        grants = tuple(Grant(frozenset([role]), each) for role, each in zip((one, other), queues, strict=True))
        alone = [Principal("", grant.roles, grant.queues) for grant in grants]
        for first in needs:
            acting = Principal("", frozenset((one, other)), (), grants=grants).acting_as(first)
            for queue in (one, other):
                granted = {need for need in needs for each in alone if each.has_queue(queue) and each.roles & need}
                assert acting.has_queue(queue) == (first in granted)
                assert not acting.has_queue(queue) or {need for need in needs if acting.roles & need} <= granted


def test_too_many_queues_in_all_groups_together_are_refused(wording):
    viewer = frozenset(["viewer"])
    grants = tuple(Grant(viewer, (f"queue-{number}",)) for number in range(QUEUES_MAX + 1))
    with pytest.raises(Refused) as raised:
        Principal("ann", viewer, (), grants=grants).acting_as(viewer)
    assert raised.value.detail == wording


def test_a_reload_changes_the_rights_of_tokens_and_streams_that_are_in_use(node):
    caller = node.access.check(node.callers.secrets["bob"])
    assert node.access.renew(with_keys=True)
    assert node.access.still_accepts(caller)
    node.callers.path.write_text(GROUPS.replace("operator", "viewer"))
    assert node.access.renew(with_keys=True)
    assert not node.access.still_accepts(caller)
    assert node.call("bob", "POST", "/queues/mail-1/pause").status_code == 403
    node.callers.path.write_text("")
    assert not node.access.renew(with_keys=True)


def test_an_invalid_group_is_refused(wording):
    with pytest.raises(Unusable) as raised:
        api_tokens.parse(GROUPS.replace("operator", "admin").encode(), "tokens.toml")
    assert raised.value.detail == wording
