"""What FLURM asks of Linux, each thing with the way that is left on a system without it: a Mac.

``files``      durable writes, directories held open       ``sockets``   who is at the other end, whole messages
``waiting``    for many files, for a bell, for a process   ``machine``   processors, memory, the boot
``kernel``     what a process has done to itself           ``processes`` which there are: by /proc, or by psutil
``newer_calls`` those that some builds of Python lack

A call that only Linux has stands here, or in a file that serves Linux alone (control groups, several controllers):
`tests/first_minute/test_mac.py` looks for others, and runs jobs with all of them taken away. Standard library only,
but for psutil where there is no /proc.
"""

import sys

IS_LINUX = sys.platform == "linux"
