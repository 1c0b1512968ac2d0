"""Host names resolve to their last known addresses during a DNS outage."""

import socket

import pytest

from flurm.net import hosts


@pytest.fixture
def dns_replies(monkeypatch):
    """Mock getaddrinfo and return its queue of replies: addresses or error numbers."""
    replies = []

    def getaddrinfo(*_, **__):
        if isinstance(reply := replies.pop(0), int):
            raise socket.gaierror(reply, "no")
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (reply, 0))]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    monkeypatch.setattr(hosts, "_address_cache", {})
    return replies


def test_last_address_is_used_without_querying_dns_again(dns_replies):
    dns_replies += ["192.0.2.1", "192.0.2.2", socket.EAI_AGAIN]
    assert [hosts.resolve_host("n1.test") for _ in range(4)] == [["192.0.2.1"]] + [["192.0.2.2"]] * 3


def test_recovered_dns_is_trusted_even_if_name_is_gone(dns_replies, monkeypatch):
    monkeypatch.setattr(hosts, "DNS_RETRY_DELAY_S", 0.0)
    dns_replies += ["192.0.2.1", socket.EAI_AGAIN, socket.EAI_NONAME, socket.EAI_AGAIN]
    assert hosts.resolve_host("n1.test") == hosts.resolve_host("n1.test")
    for _ in range(2):
        with pytest.raises(socket.gaierror):
            hosts.resolve_host("n1.test")
