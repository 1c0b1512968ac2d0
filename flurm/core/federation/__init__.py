"""Federation: clusters that share their jobs, each job running on the one that can start it first.

The cluster that takes a job is its *origin*, and has its number in the job's id. It *offers* the job to all siblings
that are *viable*, and each queues a *copy*. Who has room for a copy asks the origin for the *lock*, and starts it once
he has that. The origin takes the other copies back, keeps its own record, REVOKED, and hears of the end.

    at the origin   KEPT <--> OFFERED <--> LENT --> AWAY --> OVER          requeued: from HERE and OVER to KEPT
                                 `--> HERE
    of a copy                 OFFERED --claim granted--> HERE --> OVER

What always holds (docs/decisions/022-federation-job-lock.md): a job starts only at its origin while it is
OFFERED, or on the sibling to which it is LENT; and the origin takes a lock back on the word of its holder alone.

    post        letters: what is owed to siblings, in order and until it is confirmed
    viable      which clusters a job may go to
    origin      the origin's part
    copies      a sibling's part
    awaited     dependencies on jobs of other clusters
    syncing     putting right what a sibling has lost or not told
    members     clusters that join and leave
    orders      how the ordinary commands differ
    rules       its own commands, and what follows each command
"""
