"""FastAPI routes enqueue after their commits. Prints whether the test client and uvicorn's log get the error."""

import asyncio
import logging
from typing import Annotated

import httpx
import uvicorn
from fastapi import Depends, FastAPI, HTTPException, Request, WebSocket, WebSocketException
from fastapi.responses import Response
from fastapi.testclient import TestClient
from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.orm import Session

from cqueue import App

DROPPED = "has dropped them: welcome"
app = FastAPI()
welcome = App().task(name="welcome")(lambda: None)


def get_session():
    with Session() as session:
        yield session


async def get_async_session():
    async with AsyncSession() as session:
        yield session


@app.post("/plain")
def plain(session: Annotated[Session, Depends(get_session)], status: int = 0):
    session.commit()
    welcome.using(on_commit=session).enqueue()
    if status:
        raise HTTPException(status)


@app.post("/async")
async def awaited(session: Annotated[AsyncSession, Depends(get_async_session)], status: int = 0):
    await session.commit()
    await welcome.using(on_commit=session).enqueue_async()
    if status:
        raise HTTPException(status)


class ClosesSession:
    """Middleware in plain ASGI."""

    def __init__(self, app):
        self.app = app

    async def __call__(self, scope, receive, send):
        async with AsyncSession() as scope["session"]:
            await self.app(scope, receive, send)


async def close_session(request, call_next):
    with Session() as request.scope["session"]:
        try:
            return await call_next(request)
        except ValueError:
            return Response(status_code=503)


def end(status):
    if status == 403:
        raise HTTPException(status)
    if status in {409, 503}:
        raise KeyError if status == 409 else ValueError
    return Response(status_code=status)


with_function, with_class = FastAPI(), FastAPI()
with_function.middleware("http")(close_session)
with_class.add_middleware(ClosesSession)
for each in (with_function, with_class):
    each.add_exception_handler(KeyError, lambda _request, _error: Response(status_code=409))


@with_function.post("/")
def behind_function(request: Request, status: int):
    request.scope["session"].commit()
    welcome.using(on_commit=request.scope["session"]).enqueue()
    return end(status)


@with_class.post("/")
async def behind_class(request: Request, status: int):
    await request.scope["session"].commit()
    await welcome.using(on_commit=request.scope["session"]).enqueue_async()
    return end(status)


@with_class.websocket("/")
async def after_a_handled_error(socket: WebSocket):
    await socket.accept()
    try:
        int("no number")
    except ValueError:
        await socket.send_text("try again")
    await socket.scope["session"].commit()
    await welcome.using(on_commit=socket.scope["session"]).enqueue_async()
    if "refuse" in socket.query_params:
        raise WebSocketException(1008)


def outcome_of_socket(path):
    try:
        with TestClient(with_class).websocket_connect(path) as socket:
            socket.receive_text()
            return socket.receive()["code"]
    except RuntimeError as error:
        return "dropped" if DROPPED in str(error) else error


def outcome(application, status):
    try:
        return TestClient(application).post(f"/?status={status}").status_code
    except RuntimeError as error:
        return "dropped" if DROPPED in str(error) else error


def is_raised(route):
    try:
        TestClient(app).post(f"/{route}")
    except RuntimeError as error:
        return DROPPED in str(error)
    return False


async def is_logged(route):
    records, handler = [], logging.Handler()
    handler.emit = records.append
    logging.getLogger("uvicorn.error").addHandler(handler)
    server = uvicorn.Server(uvicorn.Config(app, host="127.0.0.1", port=0, log_config=None, ws="none"))
    serving = asyncio.create_task(server.serve())
    while not server.started:  # noqa: ASYNC110 - uvicorn has no event
        await asyncio.sleep(0.01)
    async with httpx.AsyncClient(trust_env=False) as client:
        await client.post(f"http://127.0.0.1:{server.servers[0].sockets[0].getsockname()[1]}/{route}")
    server.should_exit = True
    await serving
    return any(DROPPED in handler.format(record) for record in records)


print(*(outcome(with_function, status) for status in (403, 409, 503, 200, 401)))
print(*(outcome(with_class, status) for status in (403, 409, 200, 401)))
print(outcome_of_socket("/"), outcome_of_socket("/?refuse"))
for each in ("plain", "async"):
    status = TestClient(app).post(f"/{each}?status=404").status_code
    print(each, is_raised(each), asyncio.run(is_logged(each)), status)
