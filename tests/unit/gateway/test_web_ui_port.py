"""The checks that keep other websites and other users out of the port of `flurm ui`."""

import pytest

from flurm.client.tunnels.guarded_port import Answer, RequestGuard


def request(target="/", **headers):
    lines = [f"GET {target} HTTP/1.1", *(f"{name.replace('_', '-')}: {value}" for name, value in headers.items())]
    return "\r\n".join([*lines, "", ""]).encode()


@pytest.fixture
def guard():
    return RequestGuard(9091)


@pytest.fixture
def logged_in(guard):
    """Return the headers of a browser that has opened the link."""
    answer = guard.check(request(guard.link("/jobs/1").partition("9091")[2], Host="127.0.0.1:9091"))
    cookie, location = answer.headers
    assert location == "Location: http://127.0.0.1:9091/jobs/1"
    return {"Host": "127.0.0.1:9091", "Cookie": f"jupyter=secret; {cookie.split()[1].rstrip(';')}"}


def test_request_is_passed_on_without_cookies_and_ends_its_connection(guard, logged_in):
    passed = guard.check(request("/gpus", **logged_in, Sec_Fetch_Site="same-origin", Authorization="Bearer x"))
    assert passed == request("/gpus", Host="127.0.0.1:9091", Sec_Fetch_Site="same-origin", Connection="close")


@pytest.mark.parametrize(
    "headers",
    [
        {"Cookie": ""},
        {"Cookie": "flurm-ui-9091=gu\xe9ss"},
        {"Host": "rebound.example:9091"},
        {"Sec_Fetch_Site": "cross-site"},
        {"Sec_Fetch_Site": "same-site"},
        {"Origin": "http://127.0.0.1:8888"},
    ],
)
def test_foreign_request_is_refused(guard, logged_in, headers):
    assert guard.check(request(**logged_in | headers)).status == 403


def test_wrong_key_sets_no_cookie(guard):
    assert guard.check(request("/?key=guess", Host="127.0.0.1:9091")) == guard.check(request(Host="127.0.0.1:9091"))


@pytest.mark.parametrize(
    "head", [b"\r\n\r\n", b"GET /\xff HTTP/1.1\r\n\r\n", b"GET / HTTP/1.1\r\n" + b"A: b\r\n" * 200]
)
def test_malformed_request_is_refused(guard, head):
    assert isinstance(answer := guard.check(head), Answer) and answer.status == 400
