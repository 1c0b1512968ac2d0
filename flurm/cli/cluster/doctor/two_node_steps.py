"""The two-node steps of `flurm doctor --cluster`, whose tasks connect to each other by node name, as torchrun's do."""

import secrets
from collections.abc import Iterator
from functools import partial

import msgspec

from flurm.cli.cluster.doctor.findings import Finding, failure, note, ok
from flurm.cli.cluster.doctor.job_runner import JobRunner, NotRunError
from flurm.util.terminal_text import sanitize_text
from protocol.hostlist import fold_sorted

FIRST_PORT, PORT_COUNT = 29000, 1000
"""The ports near torchrun's default. Linux does not assign them to outgoing connections."""
_NETWORK_ADVICE = (
    "multi-node training needs each node's name to resolve to its cluster address on all nodes, and no firewall "
    "between the nodes; check /etc/hosts or DNS"
)


class _Answer(msgspec.Struct):
    node: str
    own_address: str
    peer_address: str
    error: str = ""


def check(runner: JobRunner, partition_by_node: dict[str, str]) -> Iterator[Finding]:
    """Run steps on pairs of nodes, so that each node that shares its partition with another takes part."""
    pairs = [
        (partition, [nodes[first], nodes[(first + 1) % len(nodes)]])
        for partition in dict.fromkeys(partition_by_node.values())
        if len(nodes := [node for node, its in partition_by_node.items() if its == partition]) > 1
        for first in range(0, len(nodes), 2)
    ]
    if not pairs:
        yield note("no two-node step was run", "try again when two nodes of one partition are idle")
    passed: set[str] = set()
    for (_, nodes), problems in zip(pairs, runner.map(partial(_run_step, runner), pairs), strict=True):
        yield from problems
        passed.update(() if problems else nodes)
    if passed:
        yield ok(f"the tasks of two-node steps reached each other by node name on {fold_sorted(list(passed))}")


def _run_step(runner: JobRunner, pair: tuple[str, list[str]]) -> list[Finding]:
    partition, nodes = pair
    names, port = fold_sorted(nodes), FIRST_PORT + 2 * secrets.randbelow(PORT_COUNT // 2)
    try:
        with runner.allocation(nodes, partition) as job_id:
            answers, error = runner.probe(job_id, _Answer, "peer", secrets.token_hex(8), str(port), *nodes, tasks=2)
    except NotRunError as reason:
        advice = f"run `flurm doctor --cluster --nodes '{names}'` later"
        return [note(f"not checked: a two-node step on {names} ({reason})", advice)]
    if error:
        return [
            failure(f"a two-node step failed on {names}: {error}", "check that the nodes can connect to each other")
        ]
    problems = (f"a task on {answer.node} {text}" for answer in answers for text in _describe_problems(answer))
    return [failure(sanitize_text(problem), _NETWORK_ADVICE) for problem in sorted(problems)]


def _describe_problems(answer: _Answer) -> Iterator[str]:
    if answer.error:
        yield answer.error
    if not answer.own_address:
        yield "cannot resolve its own node's name"
    elif _is_loopback(answer.own_address) and not _is_loopback(answer.peer_address):
        yield f"resolves its own node's name to {answer.own_address}, which other nodes cannot reach"


def _is_loopback(address: str) -> bool:
    return address.startswith("127.") or address == "::1"
