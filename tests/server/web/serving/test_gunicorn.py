"""How gunicorn is run: its options and log messages, and what workers do on SIGTERM."""

from __future__ import annotations

import logging
import os
import signal
import socket
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import BinaryIO

import pytest
import urllib3
from gunicorn.config import Config

from cqueue.server.node.config import Settings
from cqueue.server.web.auth.authenticator import Access
from cqueue.server.web.serving.gunicorn import QuietLogger, _Application, gunicorn_options
from cqueue.system import cgroups
from tests.server.raft.authority import Authority
from tests.server.web.stand_in_replica import StandInReplica
from tests.server.web.web import ANSWER_S, Web
from tests.support import eventually


@pytest.mark.parametrize(("cores", "workers"), [(1, 1), (2, 1), (3, 2), (16, 15)])
def test_workers_leave_a_core_to_the_replica(monkeypatch: pytest.MonkeyPatch, cores: int, workers: int) -> None:
    """One worker for up to two cores, otherwise one less than there are cores."""
    monkeypatch.setattr(cgroups, "usable_cores", lambda: cores)
    assert gunicorn_options(Settings(), 5)["workers"] == workers


def test_a_configured_number_of_workers_is_used() -> None:
    """However many cores there are."""
    assert gunicorn_options(Settings(workers=7), 5)["workers"] == 7


def test_gunicorn_accepts_every_option() -> None:
    """Each name is one of its settings, and each value is valid."""
    config = Config()
    for name, value in gunicorn_options(Settings(), 5).items():
        config.set(name, value)
    assert config.address == [5]


def test_the_heartbeats_of_workers_need_no_disk() -> None:
    """While a backup freezes the file system of `TMPDIR`, they go on."""
    directory = gunicorn_options(Settings(), 5)["worker_tmp_dir"]
    kinds = {fields[1]: fields[2] for fields in map(str.split, Path("/proc/mounts").read_text().splitlines())}
    assert kinds[directory] == "tmpfs"


def test_informational_messages_of_gunicorn_are_logged_at_level_debug(caplog: pytest.LogCaptureFixture) -> None:
    """Its warnings keep their level."""
    caplog.set_level(logging.INFO)
    logger = QuietLogger(Config())
    logger.info("Listening at: %s", "somewhere")
    logger.warning("odd: %s", "thing")
    assert caplog.messages == ["odd: thing"]


@pytest.mark.usefixtures("subprocesses")
def test_several_workers_share_one_address(own_replica: StandInReplica) -> None:
    """Each has its own link to the replica, and all of them stop with the master."""
    web = Web(own_replica, own_replica.path.parent, {"workers": 2})
    web.start()
    try:
        eventually(lambda: web.log.count("replica_connected") == 2)
        assert len(web.worker_pids()) == 2
        assert web.send("PUT", "/jobs/enqueue").json == {"id": 1}
    finally:
        assert web.stop() == 0


@pytest.mark.usefixtures("subprocesses")
def test_gunicorns_environment_variables_are_ignored(own_replica: StandInReplica) -> None:
    """And those of CGI, such as SCRIPT_NAME."""
    environ = {"GUNICORN_CMD_ARGS": "--workers 3", "WEB_CONCURRENCY": "3", "SCRIPT_NAME": "/else", "GUNICORN_FD": "9"}
    web = Web(own_replica, own_replica.path.parent, environ=environ)
    web.start()
    try:
        assert len(web.worker_pids()) == 1
        assert web.send("GET", "/livez").status == 200
    finally:
        assert web.stop() == 0


# -- SIGTERM ---------------------------------------------------------------------------------------


CUT_OFF = "requests_cut_off"


def _connect(web: Web) -> socket.socket:
    return socket.create_connection(("127.0.0.1", web.port), timeout=ANSWER_S)


def given_request_being_read(connection: socket.socket, answer: BinaryIO, call: str, body_bytes: int) -> None:
    """Send a head and wait for "100 Continue", which shows that the worker now waits for the body."""
    connection.sendall(
        f"{call} HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\n"
        f"Content-Length: {body_bytes}\r\nExpect: 100-continue\r\n\r\n".encode()
    )
    assert answer.readline() == b"HTTP/1.1 100 Continue\r\n"
    assert answer.readline() == b"\r\n"


def _runs(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text(encoding="ascii").rsplit(")", 1)[1].split()[0] != "Z"
    except FileNotFoundError, ProcessLookupError:
        return False


def test_waiting_dequeues_are_answered_and_idle_connections_closed(own_web: Web) -> None:
    """Neither a long `wait` nor keep-alive delays the exit."""
    with ThreadPoolExecutor(3) as threads, _connect(own_web) as never_used, _connect(own_web) as kept_alive:
        kept_alive.sendall(b"GET /livez HTTP/1.1\r\nHost: x\r\n\r\n")
        with kept_alive.makefile("rb") as answer:
            assert answer.readline() == b"HTTP/1.1 200 OK\r\n"
        waiting = [threads.submit(own_web.send, "POST", "/jobs/dequeue", {"wait": 60}) for _ in range(3)]
        eventually(lambda: own_web.replica.parked == 3)
        own_web.process.send_signal(signal.SIGTERM)
        for reply in waiting:
            assert reply.result().status == 204
            assert reply.result().headers["Connection"] == "close"
        assert own_web.process.wait(ANSWER_S) == 0
        assert never_used.recv(1) == b""
    assert CUT_OFF not in own_web.log
    assert "Traceback" not in own_web.log


def test_a_request_in_flight_is_finished(own_web: Web) -> None:
    """Even if its body has not arrived yet; after the response the connection is closed."""
    with _connect(own_web) as connection, connection.makefile("rb") as answer:
        given_request_being_read(connection, answer, "PUT /jobs/enqueue", len(b'{"type":"MAIL"}'))
        own_web.process.send_signal(signal.SIGTERM)
        eventually(lambda: "worker_draining" in own_web.log)
        connection.sendall(b'{"type":"MAIL"}')
        head, _, body = answer.read().partition(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 201 CREATED")
    assert b"\r\nConnection: close" in head
    assert body == b'{"id":1}\n'
    assert own_web.process.wait(ANSWER_S) == 0
    assert CUT_OFF not in own_web.log


def test_a_request_of_which_only_the_head_has_arrived_is_answered(own_web: Web) -> None:
    """Many clients send the body separately, so SIGTERM can arrive in between."""
    (pid,) = own_web.worker_pids()
    os.kill(pid, signal.SIGSTOP)
    with _connect(own_web) as connection, connection.makefile("rb") as answer:
        connection.sendall(b"PUT /jobs/enqueue HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\n")
        os.kill(pid, signal.SIGTERM)
        os.kill(pid, signal.SIGCONT)
        eventually(lambda: "worker_draining" in own_web.log)
        connection.sendall(b"{}")
        assert answer.readline() == b"HTTP/1.1 201 CREATED\r\n"


def test_a_stopping_node_accepts_no_new_waits(own_web: Web) -> None:
    """A dequeue whose body arrives after SIGTERM is answered at once, whatever its `wait`."""
    with _connect(own_web) as connection, connection.makefile("rb") as answer:
        given_request_being_read(connection, answer, "POST /jobs/dequeue", len(b'{"wait":60}'))
        own_web.process.send_signal(signal.SIGTERM)
        eventually(lambda: "worker_draining" in own_web.log)
        connection.sendall(b'{"wait":60}')
        assert answer.readline() == b"HTTP/1.1 204 NO CONTENT\r\n"
    assert own_web.process.wait(ANSWER_S) == 0
    assert CUT_OFF not in own_web.log


def test_ctrl_c_is_left_to_the_supervisor(own_web: Web) -> None:
    """SIGINT reaches the whole process group; the web ignores it and stops on SIGTERM."""
    for pid in (own_web.process.pid, *own_web.worker_pids()):
        os.kill(pid, signal.SIGINT)
    assert own_web.send("PUT", "/jobs/enqueue").json == {"id": 1}
    assert own_web.stop() == 0


def test_a_dead_worker_is_replaced(own_web: Web) -> None:
    """No job is lost."""
    own_web.given_jobs()
    (pid,) = own_web.worker_pids()
    os.kill(pid, signal.SIGKILL)
    eventually(lambda: own_web.worker_pids() not in ([], [pid]))
    eventually(lambda: own_web.send("GET", "/readyz").status == 200, ignoring=urllib3.exceptions.HTTPError)
    assert own_web.send("POST", "/jobs/dequeue").json["id"] == 1


def test_workers_do_not_outlive_their_master(own_web: Web) -> None:
    """Even if it is killed with SIGKILL."""
    (pid,) = own_web.worker_pids()
    own_web.process.send_signal(signal.SIGKILL)
    own_web.process.wait(ANSWER_S)
    eventually(lambda: not _runs(pid))


def test_a_reload_reads_the_certificate_although_the_credentials_are_valid(tmp_path: Path) -> None:
    files = Authority(tmp_path).given_files("localhost")
    settings = Settings(tls_cert=files.cert, tls_key=files.key)
    access = Access(settings)
    application = _Application(settings, access, 5, str(tmp_path / "replica.sock"))
    with application._push_lock:
        assert application.renew(with_keys=False)
        Path(files.cert).write_text("damaged")
        assert (application.renew(with_keys=False), access.reload_failed) == (False, True)
