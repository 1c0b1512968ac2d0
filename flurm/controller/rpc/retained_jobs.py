"""Answers requests about purged jobs from the accounting history (`flurm.bridge.jobs.retained_jobs`)."""

from flurm.accounting.backend import AccountingBackend
from flurm.accounting.errors import AccountingUnavailableError
from flurm.accounting.registry.transaction import RegistryTransaction
from flurm.bridge.context import Context
from flurm.bridge.handler_results import RetainedJobQuery, RpcResponse
from flurm.bridge.jobs.retained_jobs import build_response
from flurm.bridge.replies import rc_response
from flurm.core.effects import Rejected
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.messages import ReturnCodeText


def answer_from_history(
    query: RetainedJobQuery, context: Context, backend: AccountingBackend | None
) -> RpcResponse | Rejected:
    """Look up a retained job and build the reply. This call blocks."""
    if backend is None:
        return rc_response(Errno.ESLURM_INVALID_JOB_ID)
    txn = RegistryTransaction(backend.registry(), uid=context.uid, is_super_user=False, name="")
    try:
        found = backend.query("retained jobs", (backend.local_cluster, query.job_id, query.wants_submission), txn)
    except AccountingUnavailableError as error:
        text = f"cannot look up job {query.job_id} in the job history: {error}"
        return MessageType.RESPONSE_SLURM_RC_MSG, ReturnCodeText(return_code=Errno.ESLURM_DB_CONNECTION, err_msg=text)
    return build_response(query, found.jobs(), found.texts, context)
