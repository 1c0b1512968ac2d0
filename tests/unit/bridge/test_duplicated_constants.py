"""The core and stepd do not import `protocol`, so their copies of its constants must match it."""

import pytest

from flurm.config import option_codes
from flurm.core.jobs import lifecycle
from flurm.core.policy import effective_limits
from flurm.core.records import enums, record, steps, triggers
from flurm.core.select import request
from flurm.core.steps import completion
from flurm.node import error_numbers
from flurm.node.stepd import manager
from flurm.slurm.launch import spec
from protocol import constants, field_constants
from protocol.dbd_constants import QosFlag
from protocol.errno import Errno


@pytest.mark.parametrize(
    ("core_enum", "wire_enum"),
    [
        (enums.JobFlag, constants.JobStateFlag),
        (enums.NodeState, constants.NodeState),
        (enums.NodeFlag, constants.NodeStateFlag),
        (enums.PartitionState, constants.PartitionState),
        (triggers.TriggerKind, field_constants.TriggerType),
        (triggers.TriggerResource, field_constants.TriggerResource),
    ],
)
def test_core_enums_match_wire_enums(core_enum, wire_enum):
    values = {name: member.value for name, member in core_enum.__members__.items() if name != "NONE"}
    assert values == {name: wire_enum[name].value for name in values}


def test_job_states_match_wire_values():
    other_names = {"COMPLETED": "COMPLETE", "OUT_OF_MEMORY": "OOM"}
    for state in enums.JobState:
        assert constants.JobState(state).name in (state.name, other_names.get(state.name))


@pytest.mark.parametrize(
    ("module", "source", "names"),
    [
        (error_numbers, Errno, [name for name in vars(error_numbers) if name.isupper()]),
        (spec, constants, ["BATCH_STEP", "EXTERN_STEP", "NO_VAL", "MEM_PER_CPU"]),
        (option_codes, constants, ["NO_VAL16", "NO_VAL", "INFINITE", "MEM_PER_CPU"]),
        (completion, constants, ["EXTERN_STEP"]),
        (request, constants.JobFlag, ["SPREAD_JOB", "USE_MIN_NODES"]),
        (effective_limits, QosFlag, ["DENY_LIMIT", "OVER_PART_QOS", "NO_DECAY", "USAGE_FACTOR_SAFE", "RELATIVE"]),
        (manager, lifecycle, ["OUT_OF_MEMORY"]),
    ],
)
def test_constants_with_same_name_have_same_value(module, source, names):
    assert {name: getattr(module, name) for name in names} == {name: getattr(source, name) for name in names}


def test_differently_named_core_constants_match_wire_values():
    assert record.UNLIMITED == constants.INFINITE
    assert steps.INTERACTIVE == constants.INTERACTIVE_STEP
    assert request.ENFORCE_BINDING == constants.JobFlag.GRES_ENFORCE_BIND
    assert request.DISABLE_BINDING == constants.JobFlag.GRES_DISABLE_BIND
    assert lifecycle._SPANK_ERRORS == (Errno.SLURM_PLUGIN_NAME_INVALID, Errno.ESLURMD_EXECVE_FAILED)
