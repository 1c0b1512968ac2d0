"""Tests of both ends of a persistent connection, with recorded traffic and with malformed input."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from protocol import versions
from protocol.auth import Signer, authenticate
from protocol.codec import decode_body, encode_body
from protocol.constants import DbdMessageType as Dbd
from protocol.constants import HeaderFlag, MessageType
from protocol.dbd_constants import PersistType
from protocol.errors import DecodeError
from protocol.exchange import make_request
from protocol.frame import Frame, decode_frame, encode_frame
from protocol.messages import AccountingUpdate, DbdFini, DbdTres, DbTresCond, PersistInit, PersistReply, ReturnCode
from protocol.persist import (
    MAX_INIT_BYTES,
    CloseReceived,
    FiniAction,
    InitAccepted,
    InitReceived,
    InitRefused,
    PersistClient,
    PersistError,
    PersistServer,
    PersistState,
    PersistTarget,
    ReplyReceived,
    RequestReceived,
    negotiate_version,
)
from protocol.versions import Version
from tests.support.protocol.wire_data import DBD_VERSIONS, KEY, WIRE_DATA_DIR, recorded_conversations

ROOT = Signer(KEY, 0, 0)
INIT = PersistInit(cluster_name="cluster1", persist_type=PersistType.DBD)


def send_init(client, server, **kwargs):
    """Send the client's init message to the server and return the server's event."""
    server.receive_data(client.initiate(INIT, ROOT, 1000, **kwargs))
    return server.next_event()


def connect_pair(
    form=PersistTarget.ACCOUNTING, client_version=versions.NEWEST, server_version=versions.NEWEST, **limits
):
    """Return a client and a server that have completed the handshake."""
    client, server = PersistClient(form, client_version, **limits), PersistServer(form, server_version, **limits)
    client.receive_data(server.accept(send_init(client, server).version))
    assert isinstance(client.next_event(), InitAccepted)
    return client, server


def encode_message(msg_type, body=b""):
    return (len(body) + 2).to_bytes(4, "big") + int(msg_type).to_bytes(2, "big") + body


def send_request(client, server, msg_type, record=None):
    server.receive_data(client.send(msg_type, record))
    return server.next_event()


def feed_client(client, data):
    client.receive_data(data)
    return client.next_event()


def detect_framing(init_message):
    return PersistTarget.ACCOUNTING if init_message[4:6] == b"\x19\x64" else PersistTarget.CONTROLLER


@pytest.mark.parametrize("release", DBD_VERSIONS)
def test_server_reproduces_recorded_responses(release):
    for first, *others in recorded_conversations(release):
        server = PersistServer(detect_framing(first[1]), versions.by_name(release))
        server.receive_data(first[1])
        event = server.next_event()
        for from_client, data in others:
            if from_client:
                server.receive_data(data)
                event = server.next_event()
            elif isinstance(event, InitReceived):
                assert server.accept(event.version) == data
            elif not isinstance(event, CloseReceived):
                msg_type = int.from_bytes(data[4:6], "big")
                record = decode_body(msg_type, data[6:], server.version)
                assert not isinstance(record, PersistReply) or record.ret_info == event.number
                assert server.respond(msg_type, record) == data
        assert not server.pending_requests and server.state in (PersistState.OPEN, PersistState.CLOSED)


@pytest.mark.parametrize("release", DBD_VERSIONS)
def test_client_reproduces_recorded_requests(release):
    for first, *others in recorded_conversations(release):
        frame = decode_frame(first[1][6:] if detect_framing(first[1]) is PersistTarget.ACCOUNTING else first[1][4:])
        client = PersistClient(detect_framing(first[1]), versions.by_name(release))
        init = decode_body(frame.msg_type, frame.body, frame.version)
        encoded = client.initiate(init, ROOT, 1000, header_version=frame.version)
        decoded = decode_frame(encoded[6:] if client.target is PersistTarget.ACCOUNTING else encoded[4:])
        assert (decoded.version, decoded.flags, decoded.body) == (frame.version, frame.flags, frame.body)
        for from_client, data in others:
            msg_type = int.from_bytes(data[4:6], "big")
            if from_client:
                assert client.send(msg_type, decode_body(msg_type, data[6:], client.version)) == data
            elif client.state is not PersistState.CLOSED:
                assert isinstance(feed_client(client, data), InitAccepted | ReplyReceived)
            else:
                assert feed_client(client, data) is None


@pytest.mark.parametrize("form", tuple(PersistTarget))
@given(cuts=st.lists(st.integers(1, 60), max_size=40))
@settings(max_examples=25, deadline=None)
def test_events_are_reassembled_from_arbitrary_chunks(form, cuts):
    client, server = PersistClient(form), PersistServer(form)
    stream, events = client.initiate(INIT, ROOT, 1000), []
    client.receive_data(encoded_reply(PersistReply(ret_info=versions.NEWEST)))
    assert isinstance(client.next_event(), InitAccepted)
    stream += b"".join(client.send(msg_type) for msg_type in sample_request_types(form))
    for cut in [*cuts, len(stream)]:
        server.receive_data(stream[:cut])
        stream = stream[cut:]
        while (event := server.next_event()) is not None:
            events.append(event)
            if isinstance(event, InitReceived):
                server.accept(event.version)
    assert [event.number for event in events[1:]] == sample_request_types(form)


def sample_request_types(form):
    if form is PersistTarget.ACCOUNTING:
        return [Dbd.DBD_GET_STATS, Dbd.DBD_CLEAR_STATS, Dbd.DBD_RECONFIG]
    return [MessageType.REQUEST_PING, MessageType.REQUEST_FED_INFO, MessageType.REQUEST_CONTROL_STATUS]


def encoded_reply(reply):
    return encode_message(MessageType.PERSIST_RC, encode_body(MessageType.PERSIST_RC, reply, versions.OLDEST))


@pytest.mark.parametrize("server_version", tuple(Version), ids=versions.name)
@pytest.mark.parametrize("client_version", tuple(Version), ids=versions.name)
def test_peers_negotiate_the_older_version(server_version, client_version):
    client, server = connect_pair(client_version=client_version, server_version=server_version)
    assert client.version == server.version == min(server_version, client_version)
    assert send_request(client, server, Dbd.DBD_GET_TRES, DbTresCond(type_list=["gres"])).record.type_list == ["gres"]
    response = feed_client(client, server.respond(Dbd.DBD_GOT_TRES, DbdTres(items=[])))
    assert response == ReplyReceived(Dbd.DBD_GET_TRES, Dbd.DBD_GOT_TRES, DbdTres(items=[]))


def test_init_with_old_header_negotiates_offered_version():
    client, server = PersistClient(), PersistServer()
    event = send_init(client, server, header_version=Version.V22_05)
    assert (event.frame.version, event.version) == (Version.V22_05, versions.NEWEST)
    assert feed_client(client, server.accept(event.version)).version == versions.NEWEST


def test_init_with_20_11_header_is_accepted():
    old = decode_frame((WIRE_DATA_DIR / "frame-20.11.bin").read_bytes()[4:])
    init = encode_body(MessageType.REQUEST_PERSIST_INIT, PersistInit(version=Version.V22_05), Version.V22_05)
    old.msg_type, old.body = MessageType.REQUEST_PERSIST_INIT, init
    server = PersistServer(PersistTarget.CONTROLLER)
    assert server.receive_init(old).version == Version.V22_05


@pytest.mark.parametrize("offered", (0x2400, 0x2500, 0x2601, 0))
def test_negotiation_fails_for_unsupported_version(offered):
    assert negotiate_version(offered) is None
    assert negotiate_version(0x2E00) == versions.NEWEST


def test_init_authenticates_client():
    event = send_init(PersistClient(), PersistServer())
    assert authenticate(event.frame, KEY, 1000).uid == 0
    assert event.frame.flags == HeaderFlag.GLOBAL_AUTH_KEY | HeaderFlag.CONNECTION
    assert event.init.cluster_name == "cluster1"


def test_rejection_echoes_init_type_and_closes_connection():
    client, server = PersistClient(), PersistServer()
    send_init(client, server)
    event = feed_client(client, server.refuse(2002, "who are you?"))
    assert event == InitRefused(PersistReply("who are you?", 0, 2002, MessageType.REQUEST_PERSIST_INIT))
    assert client.state is server.state is PersistState.CLOSED
    with pytest.raises(PersistError):
        client.send(Dbd.DBD_GET_STATS)


def test_messages_after_init_wait_until_it_is_accepted():
    client, server = PersistClient(), PersistServer()
    server.receive_data(client.initiate(INIT, ROOT, 1000) + encode_message(Dbd.DBD_GET_STATS))
    event = server.next_event()
    assert server.next_event() is None
    server.accept(event.version)
    assert server.next_event() == RequestReceived(Dbd.DBD_GET_STATS, None)


def test_init_received_as_ordinary_frame_can_be_handed_to_server():
    client = PersistClient(PersistTarget.CONTROLLER)
    frame = decode_frame(client.initiate(INIT, ROOT, 1000)[4:])
    server = PersistServer(PersistTarget.CONTROLLER)
    client.receive_data(server.accept(server.receive_init(frame).version))
    assert isinstance(client.next_event(), InitAccepted)
    request = send_request(client, server, MessageType.ACCOUNTING_UPDATE_MSG, AccountingUpdate())
    assert request == RequestReceived(MessageType.ACCOUNTING_UPDATE_MSG, AccountingUpdate())
    response = feed_client(client, server.respond(MessageType.RESPONSE_SLURM_RC, ReturnCode(0)))
    assert response.record == ReturnCode(0)


def test_fini_means_commit_rollback_or_close():
    assert (
        FiniAction.from_message(DbdFini(0, 1)) is FiniAction.COMMIT
        and FiniAction.from_message(DbdFini(0, 0)) is FiniAction.ROLLBACK
    )
    assert FiniAction.from_message(DbdFini(1, 0)) is FiniAction.from_message(DbdFini(1, 1)) is FiniAction.CLOSE
    client, server = connect_pair()
    for data, meaning in ((client.rollback(), FiniAction.ROLLBACK), (client.commit(), FiniAction.COMMIT)):
        server.receive_data(data)
        assert FiniAction.from_message(server.next_event().record) is meaning
        assert feed_client(client, server.reply_rc()).record == PersistReply(ret_info=Dbd.DBD_FINI)


def test_close_needs_no_response_and_ignores_one():
    client, server = connect_pair()
    server.receive_data(client.close())
    assert server.next_event() == CloseReceived() and not server.pending_requests
    assert feed_client(client, encoded_reply(PersistReply(ret_info=Dbd.DBD_FINI))) is None
    client.receive_eof()
    server.receive_eof()
    assert client.state is server.state is PersistState.CLOSED


def test_responses_are_matched_to_requests_in_order():
    client, server = connect_pair()
    server.receive_data(client.send(Dbd.DBD_CLEAR_STATS) + client.send(Dbd.DBD_RECONFIG))
    assert [server.next_event().number, server.next_event().number] == [Dbd.DBD_CLEAR_STATS, Dbd.DBD_RECONFIG]
    client.receive_data(server.reply_rc() + server.reply_rc(2002, "no"))
    first, second = client.next_event(), client.next_event()
    assert (first.request, second.request) == (Dbd.DBD_CLEAR_STATS, Dbd.DBD_RECONFIG)
    assert second.record == PersistReply("no", 0, 2002, Dbd.DBD_RECONFIG)


def test_undecodable_request_leaves_connection_open():
    client, server = connect_pair()
    server.receive_data(encode_message(Dbd.DBD_JOB_START, b"\0\0\0\5abcd"))
    with pytest.raises(DecodeError, match=r"DBD_JOB_START\.account"):
        server.next_event()
    assert decode_body(1433, server.reply_rc(22)[6:], server.version).ret_info == Dbd.DBD_JOB_START
    assert send_request(client, server, Dbd.DBD_GET_STATS) == RequestReceived(Dbd.DBD_GET_STATS, None)


def ordinary_frame():
    return make_request(MessageType.REQUEST_PING, None, Version.V24_11, ROOT, 1000)


def init_with_wrong_type():
    data = PersistClient().initiate(INIT, ROOT, 1000)
    return data[:4] + int(MessageType.REQUEST_PERSIST_INIT_TLS).to_bytes(2, "big") + data[6:]


def init_without_body():
    frame = decode_frame(PersistClient().initiate(INIT, ROOT, 1000)[6:])
    data = encode_frame(Frame(frame.msg_type, frame.version, frame.flags, b"", frame.auth))[4:]
    return encode_message(MessageType.REQUEST_PERSIST_INIT, data)


@pytest.mark.parametrize(
    "bad_data",
    (
        ordinary_frame(),
        b"GET / HTTP/1.1\r\n\r\n",
        encode_message(Dbd.DBD_GET_STATS),
        encode_message(MessageType.REQUEST_PERSIST_INIT, b"\0" * 40),
        init_with_wrong_type(),
        init_without_body(),
        b"\0\0\0\1x",
        b"\0\0\0\0",
        (MAX_INIT_BYTES + 1).to_bytes(4, "big"),
    ),
)
def test_invalid_init_fails_but_allows_error_reply(bad_data):
    server = PersistServer()
    with pytest.raises(DecodeError):
        server.receive_data(bad_data)
        server.next_event()
    assert server.state is PersistState.FAILED and server.next_event() is None
    assert decode_body(1433, server.refuse(1007)[6:], versions.OLDEST).rc == 1007


@pytest.mark.parametrize(
    "bad_data",
    (
        encode_message(MessageType.REQUEST_SUBMIT_BATCH_JOB),
        encode_message(9999),
        b"\0\0\0\1x",
        b"\0\0\0\0",
        b"\xff\xff\xff\xff",
    ),
)
def test_invalid_message_fails_open_connection(bad_data):
    _, server = connect_pair()
    with pytest.raises(DecodeError):
        server.receive_data(bad_data)
        server.next_event()
    assert server.state is PersistState.FAILED
    with pytest.raises(DecodeError, match="after the connection was closed"):
        server.receive_data(encode_message(Dbd.DBD_GET_STATS))


@pytest.mark.parametrize(
    "bad_data",
    (
        encode_message(Dbd.DBD_GOT_STATS),
        encoded_reply(PersistReply(ret_info=0x2400)),
        encoded_reply(PersistReply(ret_info=Version.V26_05)),
        encode_message(MessageType.PERSIST_RC, b"\0\0"),
    ),
)
def test_client_fails_on_invalid_init_response(bad_data):
    client = PersistClient(version=Version.V24_11)
    client.initiate(INIT, ROOT, 1000)
    with pytest.raises(DecodeError):
        feed_client(client, bad_data)
    assert client.state is PersistState.FAILED


def test_unsolicited_response_fails_connection():
    client, _ = connect_pair()
    with pytest.raises(DecodeError, match="no request is outstanding"):
        feed_client(client, encoded_reply(PersistReply()))
    assert client.state is PersistState.FAILED


def test_size_limit_is_raised_after_handshake():
    client, server = PersistClient(), PersistServer(limit=1 << 20)
    event = send_init(client, server)
    server.accept(event.version)
    server.receive_data((MAX_INIT_BYTES + 1).to_bytes(4, "big"))
    with pytest.raises(DecodeError, match="limit of 1048576"):
        PersistServer.receive_data(connect_pair(limit=1 << 20)[1], ((1 << 20) + 1).to_bytes(4, "big"))


def test_eof_is_an_error_only_inside_a_message():
    _, server = connect_pair()
    server.receive_data(encode_message(Dbd.DBD_GET_STATS)[:-1])
    assert server.next_event() is None
    with pytest.raises(DecodeError, match="1 bytes are missing"):
        server.receive_eof()
    _, server = connect_pair()
    server.receive_eof()
    assert server.state is PersistState.CLOSED


def test_call_in_wrong_state_raises_persist_error():
    client, server = PersistClient(), PersistServer()
    with pytest.raises(PersistError, match="IDLE"):
        client.send(Dbd.DBD_GET_STATS)
    with pytest.raises(PersistError, match="IDLE"):
        server.accept(Version.V24_11)
    event = send_init(client, server)
    with pytest.raises(PersistError, match="OPENING"):
        client.initiate(INIT, ROOT, 1000)
    server.accept(event.version)
    with pytest.raises(PersistError, match="no request is outstanding"):
        server.reply_rc()
    with pytest.raises(PersistError, match="already accepted"):
        server.refuse(1)


@settings(max_examples=200, deadline=None)
@given(st.lists(st.tuples(st.sampled_from([*Dbd, MessageType.PERSIST_RC]), st.binary(max_size=60)), max_size=4))
def test_garbage_gives_requests_or_decode_errors(messages):
    _, server = connect_pair()
    server.receive_data(b"".join(encode_message(msg_type, body) for msg_type, body in messages))
    while server.state is PersistState.OPEN:
        try:
            if server.next_event() is None:
                break
        except DecodeError as error:
            assert error.message
    assert server.state in (PersistState.OPEN, PersistState.CLOSED) and len(server.pending_requests) <= len(messages)


@settings(max_examples=200, deadline=None)
@given(position=st.integers(0, 10_000), bit=st.integers(0, 7))
def test_bit_flip_in_init_yields_event_or_decode_error(position, bit):
    data = bytearray(PersistClient().initiate(INIT, ROOT, 1000))
    data[position % len(data)] ^= 1 << bit
    server = PersistServer()
    try:
        server.receive_data(bytes(data))
        assert isinstance(server.next_event(), InitReceived | None)
    except DecodeError:
        assert server.state is PersistState.FAILED
