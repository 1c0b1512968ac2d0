# ruff: noqa: F403
"""The messages that srun, salloc and sbcast use, for commands that would start slowly if they imported all."""

from protocol.messages.common import *
from protocol.messages.credentials import *
from protocol.messages.job_control import *
from protocol.messages.job_info import *
from protocol.messages.job_submit import *
from protocol.messages.launch import *
from protocol.messages.replies import *
from protocol.messages.srun import *
from protocol.messages.stepmgr import *
from protocol.messages.steps import *
