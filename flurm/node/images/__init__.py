"""Steps in container images (`--container-image`), with rootless Podman or Apptainer.

The runtime pulls the image and sets up one container for each step and node. The step's tasks are not its children:
each joins the container's user and mount namespaces just before exec (`entry`). A task therefore keeps its PID, cgroup,
descriptors and terminal, and signals, exit codes and accounting need no translation.

Start with `keeper`, the process that drives the runtime (`podman`, `apptainer`) and the user's `cache`. `detection`
finds a node's runtime.
"""
