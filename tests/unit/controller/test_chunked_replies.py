"""A reply that is hashed and sent in pieces must equal the joined one."""

import random
import socket
from types import SimpleNamespace

import pytest

from actors.connection_handler import ConnectionHandler
from flurm.controller.rpc.exchange import ReplyFramer
from flurm.net.server.sockets import send_blocks
from protocol import chunked_body
from protocol.auth import Authenticator, MungeKey, Signer, k12
from protocol.chunked_body import ChunkedBody
from protocol.constants import MessageType
from protocol.frame import Frame, decode_frame
from protocol.versions import Version


@pytest.fixture(autouse=True)
def small_blocks(monkeypatch):
    monkeypatch.setattr(chunked_body, "BLOCK_BYTES", 500)


def split_randomly(data, rng):
    """Return `data` as a chunked body that also has empty pieces and empty chunks."""
    chunks = []
    while data:
        pieces = []
        for size in rng.choices((0, 1, 700, 8192, 40_000), (2, 2, 9, 1, 1), k=rng.randrange(4)):
            pieces.append(data[:size])
            data = data[size:]
        chunks.append(tuple(pieces))
    return ChunkedBody(tuple(chunks), tuple(sum(map(len, chunk)) for chunk in chunks))


@pytest.mark.parametrize("core", [k12.core, None], ids=["default", "python"])
def test_digest_does_not_depend_on_the_pieces(core, monkeypatch):
    monkeypatch.setattr(k12, "core", core)
    rng = random.Random(1)
    for size in (0, 5, *(8192 * n + extra for n in (1, 2, 5, 9, 40) for extra in (-5, -4, -3, 0, 1))):
        data = rng.randbytes(size)
        body = split_randomly(data, rng)
        assert (bytes(body), k12.body_digest(7, body)) == (data, k12.body_digest(7, data))


def test_client_receives_a_validly_signed_frame():
    rng, authority = random.Random(1), Authenticator(Signer(MungeKey(bytes(range(64))), 0, 0))
    data, framer = rng.randbytes(4000), ReplyFramer(authority, SimpleNamespace(time=lambda: 1000))
    request = Frame(MessageType.REQUEST_JOB_INFO, Version.V22_05)
    request.sender_uid = 0
    reply = framer.reply(request, MessageType.RESPONSE_JOB_INFO, split_randomly(data, rng))
    server, client = socket.socketpair()
    with server:
        ConnectionHandler._send(SimpleNamespace(_send_timeout_s=lambda: 10), server, reply)
    with client, client.makefile("rb") as stream:
        frame = decode_frame(stream.read(int.from_bytes(stream.read(4))))
    assert (frame.body, authority.identify(frame, 1000, "127.0.0.1").uid) == (data, 0)


def test_client_that_does_not_read_times_out():
    server, client = socket.socketpair()
    with server, client, pytest.raises(TimeoutError):
        send_blocks(server, [bytes(1 << 20)] * 64, 0.02)
