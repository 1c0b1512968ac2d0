------------------------------- MODULE TraceJob -------------------------------
(***************************************************************************)
(* Validates job traces recorded from the implementation against           *)
(* JobLifeCycle.                                                           *)
(*                                                                         *)
(* For each log command, a trace holds the jobs and nodes that it changed  *)
(* and the processes running at that moment. Between two states, either a  *)
(* command was applied or a node started a process. This module defines    *)
(* the changes that each command may make, using the operators of          *)
(* JobLifeCycle.tla (L!Ended, L!Requeued, ...), and checks that module's   *)
(* invariants in every state.                                              *)
(*                                                                         *)
(* specs/job_traces.py generates JobData, which defines MaxJobs,           *)
(* NodeNames and Traces. Each trace is a sequence of steps:                *)
(*   step: <<command, changed jobs, changed nodes, processes>>             *)
(*   job:  <<number, state, completing, alloc, host, launch, restarts,     *)
(*           held, exit>>                                                  *)
(*   node: <<name, up, allocated jobs>>                                    *)
(* A job that is not yet submitted is treated as pending. A node may hold  *)
(* several jobs here; Scheduling.tla covers node capacity.                 *)
(***************************************************************************)
EXTENDS Naturals, Sequences, FiniteSets, JobData

VARIABLES
    trace, step,
    before, now,  \* jobs -> record, before and after the step
    used, up, procs,
    launched,     \* <<job, restarts>> of every run that a node has started
    relaunched    \* TRUE once a run was started twice
vars == <<trace, step, before, now, used, up, procs, launched, relaunched>>

AllJobs == 1..MaxJobs
L == INSTANCE JobLifeCycle WITH
    Jobs <- AllJobs, Nodes <- NodeNames, Wide <- {}, Requeueable <- {}, MaxRestarts <- 1000, MaxFaults <- 0,
    Bug <- "", job <- now, inFlight <- {}, ends <- {}, seen <- launched, staleExit <- FALSE, faults <- 0

NewJob == [state |-> "PENDING", completing |-> {}, alloc |-> {}, host |-> "none", launch |-> "none", restarts |-> 0,
           held |-> FALSE, exit |-> "none"]
Record(c) == [state |-> c[2], completing |-> c[3], alloc |-> c[4], host |-> c[5], launch |-> c[6], restarts |-> c[7],
              held |-> c[8], exit |-> c[9]]
Step(n) == Traces[trace][n]
Command == Step(step)[1]
ChangedJobs == IF step = 0 THEN {} ELSE {Step(step)[2][k][1] : k \in 1..Len(Step(step)[2])}

Init ==
    /\ trace \in 1..Len(Traces) /\ step = 0
    /\ now = [j \in AllJobs |-> NewJob] /\ before = now
    /\ used = [n \in NodeNames |-> {}] /\ up = [n \in NodeNames |-> FALSE]
    /\ procs = {} /\ launched = {} /\ relaunched = FALSE

Runs(S) == {<<p[1], p[2]>> : p \in S}
Next ==
    /\ step < Len(Traces[trace])
    /\ step' = step + 1
    /\ LET changes == Step(step + 1) fresh == changes[4] \ procs IN
        /\ before' = now
        /\ now' = [j \in AllJobs |->
                     IF \E k \in 1..Len(changes[2]) : changes[2][k][1] = j
                     THEN Record(changes[2][CHOOSE k \in 1..Len(changes[2]) : changes[2][k][1] = j]) ELSE now[j]]
        /\ used' = [n \in NodeNames |->
                     IF \E c \in changes[3] : c[1] = n THEN (CHOOSE c \in changes[3] : c[1] = n)[3] ELSE used[n]]
        /\ up' = [n \in NodeNames |->
                     IF \E c \in changes[3] : c[1] = n THEN (CHOOSE c \in changes[3] : c[1] = n)[2] ELSE up[n]]
        /\ procs' = changes[4]
        /\ launched' = launched \cup Runs(fresh)
        /\ relaunched' = (relaunched \/ Runs(fresh) \cap launched # {} \/ Cardinality(Runs(fresh)) # Cardinality(fresh))
    /\ UNCHANGED trace
Spec == Init /\ [][Next]_vars

-----------------------------------------------------------------------------
(* Allowed changes from job record r to s. The implementation clears the   *)
(* host of a job without nodes and the exit status of a pending job.       *)
Matches(s, r) == s = [r EXCEPT !.host = IF r.alloc = {} THEN "none" ELSE @,
                               !.exit = IF r.state = "PENDING" /\ @ = "zero" THEN "none" ELSE @]
Without(r, S) ==   \* L!FreeNode for several nodes
    LET remaining == r.completing \ S IN
    [r EXCEPT !.completing = remaining, !.alloc = IF remaining = {} /\ r.state = "PENDING" THEN {} ELSE @]

Started(r, s) ==   \* L!Start
    /\ r.state = "PENDING" /\ r.completing = {} /\ ~r.held
    /\ s.alloc # {} /\ s.host \in s.alloc
    /\ \A n \in s.alloc : up[n]
    /\ s = [r EXCEPT !.state = L!NextState(@, "start"), !.alloc = s.alloc, !.host = s.host, !.launch = "wanted",
                     !.exit = "none"]
EventApplied(r, s, event) ==   \* L!ApplyEvent
    /\ L!HasTransition(r.state, event)
    /\ Matches(s, IF r.state \in L!Holding THEN L!Ended(r, event) ELSE [r EXCEPT !.state = L!NextState(@, event)])
WasRequeued(r, s) ==   \* L!Requeue
    /\ r.completing = {} /\ r.state # "PENDING"
    /\ \E hold \in BOOLEAN : Matches(s, L!Requeued(r, hold))
Launched(r, s) ==   \* L!LaunchDone, L!LaunchRefused
    /\ r.state = "RUNNING" /\ r.launch = "wanted"
    /\ Matches(s, [r EXCEPT !.launch = "sent"]) \/ Matches(s, L!Requeued(r, FALSE))
RunEnded(r, s, exit) ==   \* the job ends with its script, or a retry (L!Requeue) replaces a failure
    /\ r.state \in L!Holding /\ r.completing = {}
    /\ \/ Matches(s, [L!Ended(r, L!ExitEvent(exit)) EXCEPT !.exit = exit])
       \/ exit # "zero" /\ Matches(s, [L!Requeued(r, FALSE) EXCEPT !.exit = exit])
ExitApplied(r, s) ==   \* L!BatchEnded; a job that the node could not run is requeued and held
    \/ \E exit \in {"zero", "one", "signal", "oom"} : RunEnded(r, s, exit)
    \/ /\ r.state \in L!Holding /\ r.exit = "none"   \* a failure waits for NodesProbed
       /\ \E exit \in {"one", "signal"} : s = [r EXCEPT !.launch = "none", !.exit = exit]
    \/ r.completing # {} /\ r.state \in L!Killed /\ r.exit = "none" /\ s = [r EXCEPT !.exit = s.exit]
    \/ r.state \in L!Holding /\ Matches(s, L!Requeued(r, TRUE))
Cleaned(j, r, s) ==   \* L!EpilogDone
    \E n \in r.completing : Matches(s, Without(r, {n})) /\ \A p \in procs : ~(p[1] = j /\ p[3] = n)
Lost(r, s) ==   \* L!Lost: nodes that are down or no longer know the job
    \E t \in {r} \cup (IF r.state \in L!Holding THEN {L!Requeued(r, FALSE), L!Ended(r, "lose node")} ELSE {}) :
        \E S \in SUBSET {n \in NodeNames : ~up[n]} : Matches(s, Without(t, S))

IsAllowed(j, r, s) ==
          CASE Command = "SubmitJob" -> r = NewJob /\ s = [NewJob EXCEPT !.held = s.held]
            [] Command = "UpdateJob" -> r.state \notin L!Finished /\ s = [r EXCEPT !.held = ~@]
            [] Command = "ApplyPlan" -> Started(r, s)
            [] Command = "LaunchDone" -> Launched(r, s)
            [] Command \in {"KillJob", "KillJobs"} -> EventApplied(r, s, "cancel")
            [] Command = "ExpireJobs" -> EventApplied(r, s, "time out") \/ EventApplied(r, s, "deadline")
                                         \/ (r.state \in L!Holding /\ Matches(s, L!Requeued(r, FALSE)))
            [] Command = "RequeueJob" -> WasRequeued(r, s)
            [] Command = "BatchEnded" -> ExitApplied(r, s)
            [] Command = "NodesProbed" -> (r.exit # "none" /\ RunEnded(r, s, r.exit)) \/ Lost(r, s)
            [] Command = "EpilogDone" -> Cleaned(j, r, s)
            [] Command \in {"NodesMissing", "RegisterNode", "UpdateNode"} -> Lost(r, s)
            [] OTHER -> FALSE
OnlyAllowedChanges == \A j \in ChangedJobs : now[j] = before[j] \/ IsAllowed(j, before[j], now[j])

(* The action properties of JobLifeCycle. *)
OnlyKnownTransitions ==
    \A j \in ChangedJobs : now[j].state # before[j].state =>
        \E t \in L!Transitions : t[1] = before[j].state /\ t[3] = now[j].state
TerminalStaysTerminal ==
    \A j \in ChangedJobs : before[j].state \in L!Finished =>
        \/ now[j].state = before[j].state
        \/ now[j].state = "PENDING" /\ now[j].restarts = before[j].restarts + 1

(* The invariants of JobLifeCycle. *)
TypeOK == L!TypeOK
AllocationsAreConsistent == L!AllocationsAreConsistent
NoConcurrentRuns == L!NoConcurrentRuns
NoOrphanedProcesses == L!NoOrphanedProcesses
ExitMatchesState == L!ExitMatchesState
(* L!Launch: a node starts each run once, and only the job's latest run. *)
LaunchedOnce == ~relaunched
OnlyLatestRunLaunched == \A p \in procs : up[p[3]] => now[p[1]].restarts \in {p[2], p[2] + 1}
=============================================================================
