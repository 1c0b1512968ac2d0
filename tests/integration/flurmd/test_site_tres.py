"""slurmctld, slurmstepd and sstat index a step's usage arrays by the number of TRES that the cluster tracks."""

from flurm.core.records.registry import STANDARD_TRES
from protocol.constants import BATCH_STEP, INFINITE64, NO_VAL, MessageType
from protocol.messages import DbTresNoalloc, NodeRegistrationResponse, ReturnCode, StepId
from tests.support.waiting import wait_until

TRES_IDS = [*range(1, len(STANDARD_TRES) + 1), 1001, 1002]


def respond_with_site_tres(request):
    if request.msg_type == MessageType.MESSAGE_NODE_REGISTRATION_STATUS:
        tracked = [DbTresNoalloc(id=tres_id, type="gres") for tres_id in TRES_IDS]
        return MessageType.RESPONSE_NODE_REGISTRATION, NodeRegistrationResponse(tres_list=tracked)
    return MessageType.RESPONSE_SLURM_RC, ReturnCode()


def test_usage_arrays_cover_every_tres_that_the_controller_tracks(site):
    site.controller.responder = respond_with_site_tres
    site.start()
    wait_until(lambda: "registered" in site.log.read_text())
    site.launch(7, "touch started; exec sleep 600")
    wait_until((site.work / "started").exists)
    step = StepId(job_id=7, step_id=BATCH_STEP, step_het_comp=NO_VAL)
    running = site.node.call(MessageType.REQUEST_JOB_STEP_STAT, step).body.jobacct
    site.terminate(7)
    assert [item.id for item in running.tres_list] == TRES_IDS
    for usage in (running, site.wait_for_completion(7).jobacct):
        arrays = [getattr(usage, name) for name in usage.__struct_fields__ if name.startswith("tres_usage_")]
        assert usage.tres_ids == TRES_IDS
        assert {tuple(item[len(STANDARD_TRES) :]) for item in arrays} == {(INFINITE64, INFINITE64)}
