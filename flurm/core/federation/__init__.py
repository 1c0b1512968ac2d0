"""Federation: clusters share jobs, and each job runs on the cluster that can start it first.

The cluster that accepts a job is its *origin*, whose id is encoded in the job id. The origin offers the job to all
*viable* siblings, and each queues a *sibling job* (a copy). A sibling that can run the job requests its *lock* from the
origin and starts it once the lock is granted. The origin revokes the other copies, keeps its own record as REVOKED, and
is notified when the job ends.

    origin job    KEPT <--> OFFERED <--> LENT --> AWAY --> OVER      requeue: from HERE or OVER to KEPT
                               `--> HERE
    sibling job             OFFERED --lock granted--> HERE --> OVER

Invariants (docs/decisions/022-federation-job-lock.md): a job starts only on its origin while OFFERED, or on the sibling
to which it is LENT. The origin releases a lock only on a message from its holder.

    rules                 federation commands, and processing after every command (start here)
    origin                the origin's side of the protocol
    sibling_jobs          a sibling's side of the protocol
    outbox                ordered messages to siblings, kept until acknowledged
    viable                the clusters that may run a job
    remote_dependencies   dependencies on jobs of other clusters
    sync                  reconciliation after lost state or messages
    members               clusters that join and leave
    command_wrappers      federation-specific handling of ordinary commands

May import only `flurm.core` and `flurm.util`.
"""
