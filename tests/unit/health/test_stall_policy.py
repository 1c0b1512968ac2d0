"""The escalation policy for stuck actors."""

from flurm.watchdog.policy import Action, Sample, StallPolicy, StallRule

REPORT, STEP_DOWN, RESTART, FAIL = Action
MANAGER = StallRule(10, 20, is_essential=True)


def timeline(rule, seconds, *, is_leader=False, policy=None, **sample):
    """Return the times and actions for an actor that stalls again as soon as it is restarted."""
    policy, actor, taken = policy or StallPolicy(), object(), []
    for now_s in range(seconds + 1):
        for action, _ in policy.step({actor: Sample("a", rule, 0, **sample)}, 1, is_leader=is_leader):
            taken.append((now_s, action))
            actor = object() if action is RESTART else actor
    return taken


def test_leader_restarts_then_steps_down_then_fails():
    assert timeline(MANAGER, 110, is_leader=True) == [
        (10, REPORT), (20, RESTART),
        (31, REPORT), (41, STEP_DOWN), (41, RESTART),
        (52, REPORT), (62, RESTART),
        (73, REPORT), (83, FAIL), (101, STEP_DOWN),
    ]  # fmt: skip


def test_actor_that_is_unsafe_to_restart_is_never_restarted():
    rule = StallRule(10, 50, can_restart=False, is_essential=True)
    assert timeline(rule, 70, is_leader=True) == [(10, REPORT), (20, STEP_DOWN), (50, FAIL)]
    assert timeline(rule, 70) == [(10, REPORT), (50, FAIL)]


def test_auxiliary_actor_costs_neither_leadership_nor_the_daemon():
    assert [action for _, action in timeline(StallRule(10, 20), 300, is_leader=True)] == [REPORT, RESTART] * 3 + [
        REPORT
    ]


def test_old_restarts_are_forgotten():
    policy = StallPolicy()
    timeline(MANAGER, 62, policy=policy)
    policy.step({}, 600)
    assert timeline(MANAGER, 20, is_leader=True, policy=policy) == [(10, REPORT), (20, RESTART)]


def test_suspended_actor_is_only_reported():
    assert timeline(MANAGER, 1000, is_leader=True, is_suspended=True) == [(10, REPORT)]


def test_time_of_a_suspension_does_not_count_after_it():
    policy = StallPolicy()
    for _ in range(3):
        policy.step({1: Sample("a", MANAGER, 0, is_suspended=True)}, 100)
    assert policy.step({1: Sample("a", MANAGER, 0)}, 1) == []


def test_caller_outlasts_its_callee_but_a_deadlock_ends():
    assert timeline(MANAGER, 99, is_waiting=True) == []
    assert [action for _, action in timeline(MANAGER, 210, is_waiting=True)] == [REPORT, RESTART]


def test_actor_with_a_permanent_backlog_is_not_stuck():
    policy = StallPolicy()
    assert not any(policy.step({1: Sample("a", MANAGER, now_s // 9)}, 1) for now_s in range(100))
