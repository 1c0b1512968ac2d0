"""The gateway's limits on one caller's requests and on its own idle time."""

import pickle
from types import SimpleNamespace

import anyio
import pytest

from actors.gateway import server
from flurm.controller.gateway.app import USER_LIMITS, Turns
from flurm.controller.gateway.messages import HttpError
from flurm.otp import NoReply, Stop


def test_user_with_too_many_requests_is_refused_and_delays_nobody_else():
    turns, running = Turns(), []

    async def request(uid):
        async with turns.take(uid, USER_LIMITS):
            running.append(uid)
            await anyio.sleep_forever()

    async def scenario():
        async with anyio.create_task_group() as requests:
            for uid in [1] * sum(USER_LIMITS) + [2]:
                requests.start_soon(request, uid)
            await anyio.wait_all_tasks_blocked()
            with pytest.raises(HttpError) as refusal:
                await request(1)
            requests.cancel_scope.cancel()
        return refusal.value.status

    assert anyio.run(scenario) == 429
    assert sorted(running) == [1] * USER_LIMITS[0] + [2]


@pytest.mark.parametrize(
    ("idle_s", "connections", "result"),
    [(0, 0, NoReply), (server.IDLE_TIMEOUT_S + 1, 1, NoReply), (server.IDLE_TIMEOUT_S + 1, 0, Stop)],
)
def test_gateway_stops_only_when_idle_and_unconnected(idle_s, connections, result):
    gateway, state, turns = server.Gateway(), server.State(), Turns()
    turns.used_s -= idle_s
    gateway.send_after, state.count_connections = lambda *_: None, lambda: connections
    state.app = SimpleNamespace(state=SimpleNamespace(turns=turns))
    assert isinstance(gateway.handle_info(server.TICK, state), result)


def test_gateway_stops_after_an_upgrade_has_copied_its_state():
    assert isinstance(server.Gateway().handle_info(server.TICK, pickle.loads(pickle.dumps(server.State()))), Stop)
