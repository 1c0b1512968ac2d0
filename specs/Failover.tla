------------------------------ MODULE Failover ------------------------------
(***************************************************************************)
(* The side effects of commands across leader failover.                    *)
(*                                                                         *)
(* Consensus is assumed (see Raft.tla): there is one sequence of committed *)
(* commands, one state and one leader. A leader may crash, or be deposed   *)
(* without noticing, at any time: between a commit and its effects, or     *)
(* between the effects and the reply. A deposed leader keeps executing its *)
(* queued effects. A prefix of a failed leader's uncommitted entries       *)
(* survives.                                                               *)
(*                                                                         *)
(* Commands produce effects that launch or kill a run, <<job, restarts>>.  *)
(* Every outstanding effect can be derived from the replicated state, so   *)
(* the next leader can recover it. Nodes tolerate duplicate messages.      *)
(*                                                                         *)
(* A client may contact any controller. That controller assigns a request  *)
(* ID, forwards the request and retries with the same ID until it gets a   *)
(* reply.                                                                  *)
(***************************************************************************)
EXTENDS Naturals, Sequences, FiniteSets, TLC

CONSTANTS
    Controllers,
    Requests,       \* request IDs of submissions
    MaxAttempts,    \* maximum attempts to forward a request
    MaxFailovers, MaxRestarts,
    MaxUncommitted, \* maximum uncommitted commands in the leader's log
    LateReports,    \* TRUE: a retrying controller may redeliver an old node report at any time
    Bug

VARIABLES
    jobs,         \* the committed state: job id -> record
    leader,
    uncommitted,  \* commands in the leader's log that are not yet committed
    outbox,       \* Controllers -> effects waiting to be executed
    sent,         \* messages to the node; each may arrive at any later time, repeatedly
    runs,         \* running on the node
    executed,     \* how often each run was started there
    accepted,     \* launches that the node remembers
    revoked,      \* runs that the node was asked to kill
    exited,       \* runs whose script has exited by itself
    attempts,     \* Requests -> number of times forwarded
    replies,      \* Requests -> replies that the client received
    failovers,
    mismatched    \* TRUE once a report was attributed to the wrong run
node == <<runs, executed, accepted, revoked, exited>>
vars == <<jobs, leader, uncommitted, outbox, sent, node, attempts, replies, failovers, mismatched>>

JobIds == 1..Cardinality(Requests) * (IF Bug = "no request deduplication" THEN MaxAttempts ELSE 1)
Runs == JobIds \X (0..MaxRestarts)
None == "none"
Clean == 99
Exists(j) == j \in 1..Len(jobs)

Init ==
    /\ jobs = <<>>
    /\ leader = None
    /\ uncommitted = <<>>
    /\ outbox = [c \in Controllers |-> {}]
    /\ sent = {}
    /\ runs = {} /\ executed = [r \in Runs |-> 0] /\ accepted = {} /\ revoked = {} /\ exited = {}
    /\ attempts = [q \in Requests |-> 0]
    /\ replies = [q \in Requests |-> {}]
    /\ failovers = 0 /\ mismatched = FALSE

-----------------------------------------------------------------------------
(* Commands. Applying one yields <<new state, effects>>. *)

Launch(j, r) == [kind |-> "launch", run |-> <<j, r>>]
Kill(j, r) == [kind |-> "kill", run |-> <<j, r>>]
IsSameRun(record, run) == record.restarts = run[2] \/ Bug = "reports omit the restart count"
NoChange == <<jobs, {}>>
With(j, record, effects) == <<[jobs EXCEPT ![j] = record], effects>>
EndRun(j, record) ==   \* an ended run holds its node until cleanup completes
      With(j, [record EXCEPT !.state = "ended", !.launch = None, !.dirty = record.restarts], {Kill(j, record.restarts)})

JobOf(request) == {j \in 1..Len(jobs) : jobs[j].request = request}
Submitted(request) ==
    IF JobOf(request) # {} /\ Bug # "no request deduplication" THEN NoChange
    ELSE <<Append(jobs, [request |-> request, state |-> "pending", restarts |-> 0, launch |-> None, dirty |-> Clean]), {}>>

Apply(c) ==
    IF c.kind = "submit" THEN Submitted(c.request)
    ELSE LET j == c.run[1] record == jobs[j] IN
    CASE c.kind = "start" /\ record.state = "pending" /\ record.dirty = Clean ->
            With(j, [record EXCEPT !.state = "running", !.launch = "wanted"], {Launch(j, record.restarts)})
      [] c.kind = "launched" /\ record.state = "running" /\ record.restarts = c.run[2] ->
            With(j, [record EXCEPT !.launch = "sent"], {})
      [] c.kind = "ended" /\ record.state = "running" /\ IsSameRun(record, c.run) -> EndRun(j, record)
      [] c.kind = "cancel" /\ record.state = "running" -> EndRun(j, record)
      [] c.kind = "cancel" /\ record.state = "pending" -> With(j, [record EXCEPT !.state = "ended"], {})
      [] c.kind = "requeue" /\ record.state = "running" /\ record.restarts < MaxRestarts ->
            With(j, [record EXCEPT !.state = "pending", !.launch = None, !.restarts = @ + 1, !.dirty = record.restarts],
                 {Kill(j, record.restarts)})
      [] c.kind = "clean" /\ record.dirty # Clean /\ (record.dirty = c.run[2] \/ Bug = "reports omit the restart count") ->
            With(j, [record EXCEPT !.dirty = Clean], {})
      [] OTHER -> NoChange

(* The unfinished effects that a leader derives from the state. *)
Outstanding ==
    UNION {(IF jobs[j].dirty # Clean THEN {Kill(j, jobs[j].dirty)} ELSE {})
           \cup (IF jobs[j].state = "running" /\ jobs[j].launch = "wanted" THEN {Launch(j, jobs[j].restarts)} ELSE {})
           : j \in 1..Len(jobs)}

-----------------------------------------------------------------------------
(* Leaders                                                                 *)

Propose(c) ==
    /\ leader # None /\ Len(uncommitted) < MaxUncommitted
    /\ \A i \in 1..Len(uncommitted) : uncommitted[i] # c
    /\ uncommitted' = Append(uncommitted, c)

(* The oldest command commits. The leader applies it, replies and queues   *)
(* its effects. The reply may be lost.                                     *)
Commit ==
    /\ leader # None /\ uncommitted # <<>>
    /\ LET c == Head(uncommitted) result == Apply(c) IN
        /\ jobs' = result[1]
        /\ outbox' = [outbox EXCEPT ![leader] = @ \cup result[2]]
        /\ mismatched' = (mismatched \/ (/\ c.kind \in {"ended", "clean"} /\ result[1] # jobs
                                         /\ c.run[2] # (IF c.kind = "clean" THEN jobs[c.run[1]].dirty
                                                        ELSE jobs[c.run[1]].restarts)))
        /\ replies' \in IF c.kind # "submit" THEN {replies}
                        ELSE {replies, [replies EXCEPT ![c.request] = @ \cup
                                        {IF Bug = "no request deduplication" THEN Len(result[1])
                                         ELSE CHOOSE j \in 1..Len(result[1]) : result[1][j].request = c.request}]}
    /\ uncommitted' = Tail(uncommitted)
    /\ UNCHANGED <<leader, sent, node, attempts, failovers>>

(* The node manager retries outstanding effects on each heartbeat. *)
Recover(c) == outbox' = [outbox EXCEPT ![c] = IF Bug = "new leader drops outstanding work" THEN @ ELSE @ \cup Outstanding]
Heartbeat ==
    /\ leader # None
    /\ Outstanding \ sent # {}
    /\ ~(Outstanding \subseteq outbox[leader])
    /\ Recover(leader)
    /\ UNCHANGED <<jobs, leader, uncommitted, sent, node, attempts, replies, failovers, mismatched>>

Execute(c, effect) ==
    /\ effect \in outbox[c]
    /\ outbox' = [outbox EXCEPT ![c] = @ \ {effect}]
    /\ sent' = sent \cup {effect}
    /\ UNCHANGED <<jobs, leader, uncommitted, node, attempts, replies, failovers, mismatched>>

LoseLeader ==
           /\ leader # None /\ failovers < MaxFailovers
           /\ failovers' = failovers + 1
           /\ leader' = None
           /\ \E n \in 0..Len(uncommitted) : uncommitted' = SubSeq(uncommitted, 1, n)
           /\ outbox' \in {outbox, [outbox EXCEPT ![leader] = {}]}   \* deposed or crashed
           /\ UNCHANGED <<jobs, sent, node, attempts, replies, mismatched>>

Elect(c) ==
    /\ leader = None
    /\ leader' = c
    /\ Recover(c)
    /\ UNCHANGED <<jobs, uncommitted, sent, node, attempts, replies, failovers, mismatched>>

-----------------------------------------------------------------------------
(* Clients                                                                 *)

Submit(q) ==
       /\ attempts[q] < MaxAttempts /\ replies[q] = {}
       /\ attempts' = [attempts EXCEPT ![q] = @ + 1]
       /\ Propose([kind |-> "submit", request |-> q, attempt |-> attempts[q]])
       /\ replies' = IF Bug = "answer before commit" THEN [replies EXCEPT ![q] = {Len(jobs) + 1}] ELSE replies
       /\ UNCHANGED <<jobs, leader, outbox, sent, node, failovers, mismatched>>

JobCommand(j, kind) ==
    /\ Exists(j)
    /\ \/ kind = "start" /\ jobs[j].state = "pending" /\ jobs[j].dirty = Clean
       \/ kind = "cancel" /\ jobs[j].state \in {"pending", "running"}
       \/ kind = "requeue" /\ jobs[j].state = "running" /\ jobs[j].restarts < MaxRestarts
    /\ Propose([kind |-> kind, run |-> <<j, jobs[j].restarts>>])
    /\ UNCHANGED <<jobs, leader, outbox, sent, node, attempts, replies, failovers, mismatched>>

-----------------------------------------------------------------------------
(* The node                                                                *)

HandleLaunch(run) ==
    /\ Launch(run[1], run[2]) \in sent
    /\ run \notin accepted \/ (Bug = "node accepts a duplicate launch" /\ executed[run] < 2)
    /\ run \notin revoked \/ Bug = "node launches a job already killed"
    /\ accepted' = accepted \cup {run}
    /\ executed' = [executed EXCEPT ![run] = @ + 1]
    /\ runs' = runs \cup {run}
    /\ UNCHANGED <<jobs, leader, uncommitted, outbox, sent, revoked, exited, attempts, replies, failovers, mismatched>>

HandleKill(run) ==
    /\ Kill(run[1], run[2]) \in sent
    /\ run \notin revoked
    /\ revoked' = revoked \cup {r \in Runs : r[1] = run[1] /\ r[2] <= run[2]}
    /\ runs' = runs \ {run}
    /\ UNCHANGED <<jobs, leader, uncommitted, outbox, sent, executed, accepted, exited, attempts, replies, failovers, mismatched>>

ScriptEnds(run) ==
    /\ run \in runs
    /\ runs' = runs \ {run}
    /\ exited' = exited \cup {run}
    /\ UNCHANGED <<jobs, leader, uncommitted, outbox, sent, executed, accepted, revoked, attempts, replies, failovers, mismatched>>

(* The node resends a report until the state reflects it. *)
Report(run, kind) ==
    /\ Exists(run[1])
    /\ LET record == jobs[run[1]] IN
       \/ kind = "launched" /\ run \in accepted /\ record.launch = "wanted" /\ record.restarts = run[2]
       \/ kind = "ended" /\ run \in exited /\ record.state = "running" /\ (record.restarts = run[2] \/ LateReports)
       \/ kind = "clean" /\ run \in revoked /\ run \notin runs /\ record.dirty # Clean
          /\ (record.dirty = run[2] \/ LateReports)
    /\ Propose([kind |-> kind, run |-> run])
    /\ UNCHANGED <<jobs, leader, outbox, sent, node, attempts, replies, failovers, mismatched>>

-----------------------------------------------------------------------------
Acknowledge(run) == Report(run, "launched") \/ Report(run, "clean")
Next ==
    \/ Commit \/ Heartbeat \/ LoseLeader
    \/ \E c \in Controllers : Elect(c) \/ \E effect \in outbox[c] : Execute(c, effect)
    \/ \E q \in Requests : Submit(q)
    \/ \E j \in JobIds : \E kind \in {"start", "cancel", "requeue"} : JobCommand(j, kind)
    \/ \E run \in Runs : HandleLaunch(run) \/ HandleKill(run) \/ ScriptEnds(run) \/ Acknowledge(run) \/ Report(run, "ended")
Spec == Init /\ [][Next]_vars
LiveSpec ==
    /\ Spec
    /\ WF_vars(Commit) /\ WF_vars(Heartbeat)
    /\ WF_vars(\E c \in Controllers : Elect(c))
    /\ \A c \in Controllers : \A run \in Runs :
        WF_vars(Execute(c, Launch(run[1], run[2]))) /\ WF_vars(Execute(c, Kill(run[1], run[2])))
    /\ \A q \in Requests : SF_vars(Submit(q))
    /\ \A run \in Runs : WF_vars(HandleLaunch(run)) /\ WF_vars(HandleKill(run)) /\ SF_vars(Acknowledge(run))

-----------------------------------------------------------------------------
TypeOK ==
    /\ leader \in Controllers \cup {None}
    /\ Len(uncommitted) <= MaxUncommitted
    /\ \A j \in 1..Len(jobs) : jobs[j].state \in {"pending", "running", "ended"} /\ jobs[j].restarts <= MaxRestarts

NoAcknowledgedJobIsLost ==
    \A q \in Requests : \A j \in replies[q] : Exists(j) /\ jobs[j].request = q
NoDoubleSubmission ==
    \A a, b \in 1..Len(jobs) : jobs[a].request = jobs[b].request => a = b
LaunchedOnce == \A r \in Runs : executed[r] <= 1
(* Every run on the node is its job's current run or is being killed. *)
NoOrphanedRuns ==
    \A r \in runs : \/ jobs[r[1]].state = "running" /\ jobs[r[1]].restarts = r[2]
                    \/ jobs[r[1]].dirty = r[2]
OneRunAtATime == \A a, b \in runs : a[1] = b[1] => a = b
ReportsMatchTheirRun == ~mismatched

LaunchPending(j, r) == Exists(j) /\ jobs[j].state = "running" /\ jobs[j].restarts = r /\ jobs[j].launch = "wanted"
EveryLaunchHappens == \A r \in Runs : LaunchPending(r[1], r[2]) ~> (executed[r] = 1 \/ ~LaunchPending(r[1], r[2]))
IsCompleting(j) == Exists(j) /\ jobs[j].dirty # Clean
EveryCleanupCompletes == \A j \in JobIds : IsCompleting(j) ~> ~IsCompleting(j)
EverySubmissionIsAnswered == \A q \in Requests : attempts[q] > 0 ~> (replies[q] # {} \/ attempts[q] = MaxAttempts)
=============================================================================
