------------------------------ MODULE JobSteps ------------------------------
(***************************************************************************)
(* The job life cycle with steps: every behaviour of JobLifeCycle, plus    *)
(* the handling of srun by the controller and the node daemon.             *)
(*                                                                         *)
(* A share, <<job, restarts, step, node>>, is a step's allocation on one   *)
(* node. In this model it covers the job's whole allocation there. srun    *)
(* holds a credential for each share and may present it at any time,       *)
(* repeatedly or never.                                                    *)
(***************************************************************************)
EXTENDS Naturals, FiniteSets

CONSTANTS Jobs, Nodes, Wide, Requeueable, MaxRestarts, MaxFaults, Bug,
    MaxSteps    \* total over all job runs

VARIABLES job, used, up, inFlight, procs, ends, seen, staleExit, faults,
    shares,     \* shares that the controller records as allocated
    signed,     \* shares for which srun has received a credential
    spent,      \* credentials that their node no longer accepts
    tasks,      \* shares whose tasks are running
    ended,      \* shares whose tasks have ended, not yet acknowledged
    started,    \* shares whose tasks have ever run
    relaunched  \* TRUE once a share's tasks have been started twice
stepVars == <<shares, signed, spent, tasks, ended, started, relaunched>>

L == INSTANCE JobLifeCycle
jobVars == <<job, used, up, inFlight, procs, ends, seen, staleExit, faults>>
vars == <<jobVars, stepVars>>

Init == L!Init /\ shares = {} /\ signed = {} /\ spent = {} /\ tasks = {} /\ ended = {} /\ started = {} /\ relaunched = FALSE

On(S, j, n) == {s \in S : s[1] = j /\ s[4] = n}
Created == {<<s[1], s[2], s[3]>> : s \in signed}

(* CreateStep: steps are numbered from 0 in each run.                      *)
Create(j, S) ==
    LET id == Cardinality({m \in Created : m[1] = j /\ m[2] = job[j].restarts})
        new == {<<j, job[j].restarts, id, n>> : n \in S} IN
    /\ job[j].state = "RUNNING" /\ S # {} /\ Cardinality(Created) < MaxSteps
    /\ (\A n \in S : On(shares, j, n) = {}) \/ Bug = "two steps get the same resources"
    /\ shares' = shares \cup new /\ signed' = signed \cup new
    /\ UNCHANGED <<spent, tasks, ended, started, relaunched>>

(* REQUEST_LAUNCH_TASKS reaches a node.                                    *)
Launch(s) ==
    /\ s \notin spent
    /\ spent' = IF Bug = "a credential can be reused" THEN spent ELSE spent \cup {s}
    /\ tasks' = tasks \cup {s} /\ started' = started \cup {s} /\ relaunched' = (relaunched \/ s \in started)
    /\ UNCHANGED <<shares, signed, ended>>

TasksEnd(s) ==
    /\ tasks' = tasks \ {s} /\ ended' = ended \cup {s}
    /\ UNCHANGED <<shares, signed, spent, started, relaunched>>

(* StepEnded: the report does not identify the job's run. *)
StepEnded(s) ==
    /\ ended' = ended \ {s}
    /\ shares' = {t \in shares : <<t[1], t[3], t[4]>> # <<s[1], s[3], s[4]>>}
    /\ UNCHANGED <<signed, spent, tasks, started, relaunched>>

(* TerminateJob: the node kills the job's tasks and revokes its            *)
(* credentials.                                                            *)
Terminate(j, n) ==
    /\ n \in job[j].completing \/ ~up[n]
    /\ tasks' = tasks \ On(tasks, j, n) /\ ended' = ended \cup On(tasks, j, n)
    /\ spent' = spent \cup On(signed, j, n)
    /\ UNCHANGED <<shares, signed, started, relaunched>>

IsClean(j, n) ==
    /\ On(tasks, j, n) = {}
    /\ On(ended, j, n) = {} \/ Bug = "epilog reported before a step's end"
    /\ On(signed, j, n) \subseteq spent \/ Bug = "a credential outlives its job"

(* The effect of a JobLifeCycle action on steps: they end with their job,  *)
(* and a node is released only after cleanup.                              *)
WithSteps ==
    /\ \A j \in Jobs, n \in Nodes : up'[n] /\ (~up[n] \/ j \in used[n] \ used'[n]) => IsClean(j, n)
    /\ shares' = {s \in shares : job'[s[1]].state \in L!Holding \/ Bug = "steps outlive their job"}
    /\ UNCHANGED <<signed, spent, tasks, ended, started, relaunched>>

DaemonAction == UNCHANGED jobVars /\ ((\E s \in ended : StepEnded(s)) \/ \E j \in Jobs, n \in Nodes : Terminate(j, n))
UserAction ==
    /\ UNCHANGED jobVars
    /\ \/ \E j \in Jobs : \E S \in SUBSET job[j].alloc : Create(j, S)
       \/ \E s \in signed : Launch(s)
       \/ \E s \in tasks : TasksEnd(s)
Next == (L!Next /\ WithSteps) \/ DaemonAction \/ UserAction

Spec == Init /\ [][Next]_vars
LiveSpec == Spec /\ WF_vars(DaemonAction) /\ \A j \in Jobs : SF_vars(L!TimeOut(j) /\ WithSteps)

-----------------------------------------------------------------------------
StepsWithinTheirJob == \A s \in shares : job[s[1]].state \in L!Holding /\ s[4] \in job[s[1]].alloc
NothingOverAllocated == \A s, t \in tasks : s[4] = t[4] /\ up[s[4]] => s = t
StartedOnce == ~relaunched
(* Running tasks belong to a recorded step or to a completing job. *)
NoOrphanedTasks == \A s \in tasks : up[s[4]] => s \in shares \/ s[4] \in job[s[1]].completing

(* Holds even if no task exits by itself or srun never launches the step. *)
EveryStepEnds == shares # {} ~> (shares = {} /\ tasks = {})
=============================================================================
