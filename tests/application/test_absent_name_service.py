"""Hosts are where they were while the name service is away."""

import socket

import pytest

from flurm.net import hosts


@pytest.fixture
def answers(monkeypatch):
    """What the name service will say: addresses, or numbers of errors."""
    coming = []

    def getaddrinfo(*_, **__):
        if isinstance(answer := coming.pop(0), int):
            raise socket.gaierror(answer, "no")
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (answer, 0))]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    monkeypatch.setattr(hosts, "_last", {})
    return coming


def test_the_last_address_counts_and_the_service_is_not_waited_for_each_time(answers):
    answers += ["192.0.2.1", "192.0.2.2", socket.EAI_AGAIN]
    assert [hosts.addresses_of("n1.test") for _ in range(4)] == [["192.0.2.1"]] + [["192.0.2.2"]] * 3


def test_a_service_that_is_back_is_believed_also_where_the_name_is_gone(answers, monkeypatch):
    monkeypatch.setattr(hosts, "AWAY_S", 0.0)
    answers += ["192.0.2.1", socket.EAI_AGAIN, socket.EAI_NONAME, socket.EAI_AGAIN]
    assert hosts.addresses_of("n1.test") == hosts.addresses_of("n1.test")
    for _ in range(2):
        with pytest.raises(socket.gaierror):
            hosts.addresses_of("n1.test")
