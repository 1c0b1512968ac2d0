------------------------------ MODULE TraceRaft ------------------------------
(***************************************************************************)
(* Validates traces recorded from the implementation against Raft.         *)
(*                                                                         *)
(* A trace holds each member's volatile and durable state at every step.   *)
(* One recorded step may correspond to several actions of Raft.tla or to   *)
(* none, so this module does not replay actions. It follows the trace and  *)
(* expresses the changes that Raft.tla allows as invariants over two       *)
(* consecutive states and the history. The comment on each invariant names *)
(* the corresponding actions.                                              *)
(*                                                                         *)
(* specs/traces.py generates TraceData. It defines Traces, each with its   *)
(* members (numbered from 1), initial voters and steps, and                *)
(* Configurations, to which log entries refer. A step is a sequence of     *)
(* member changes, packed because TLC reads numbers faster than records:   *)
(*   <<member, alive + 2 role + 8 vote + 64 durable vote, term,            *)
(*     durable term, commit index, entries retained, new entries ...>>     *)
(* An entry is 1000 times its term plus its kind: 0 no-op, 1 command, 2    *)
(* machine version, 2 + n the n-th configuration.                          *)
(***************************************************************************)
EXTENDS Naturals, Sequences, FiniteSets, TLC, TraceData

VARIABLES
    trace, step,
    before, now,  \* members -> record, before and after the step
    leaders,      \* <<term, member>> of every leader observed
    ballots,      \* <<term, voter, candidate>> of every durable vote observed
    committed     \* the longest log prefix that any leader has committed
vars == <<trace, step, before, now, leaders, ballots, committed>>

Nil == 0
Roles == <<"follower", "candidate", "leader">>
Term(entry) == entry \div 1000
Kind(entry) == entry % 1000
Unpacked(c, oldLog) ==
    [alive |-> c[2] % 2 = 1, role |-> Roles[((c[2] \div 2) % 4) + 1], vote |-> (c[2] \div 8) % 8,
     dvote |-> c[2] \div 64, term |-> c[3], dterm |-> c[4], commit |-> c[5],
     log |-> SubSeq(oldLog, 1, c[6]) \o SubSeq(c, 7, Len(c))]
Members == Traces[trace].members
Min(a, b) == IF a < b THEN a ELSE b
Prefix(l, n) == SubSeq(l, 1, Min(n, Len(l)))
Majority(S, voters) == 2 * Cardinality(S \cap voters) > Cardinality(voters)
IsQuorum(S, c) == Majority(S, c.voters) /\ (c.outgoing = {} \/ Majority(S, c.outgoing))

(* Configurations that may be active: the committed one and later ones. A  *)
(* leader may also have left a joint configuration in memory only.         *)
ConfigAt(l, n) ==
          LET indexes == {i \in 1..Min(n, Len(l)) : Kind(l[i]) > 2} IN
          IF indexes = {} THEN [voters |-> Traces[trace].voters, outgoing |-> {}]
          ELSE Configurations[Kind(l[CHOOSE i \in indexes : \A k \in indexes : k <= i]) - 2]
Recorded == {ConfigAt(committed, Len(committed))} \cup
            UNION {{ConfigAt(now[m].log, n) : n \in Min(Len(committed), Len(now[m].log))..Len(now[m].log)} : m \in Members}
ActiveConfigs == Recorded \cup {[voters |-> c.voters, outgoing |-> {}] : c \in {c \in Recorded : c.outgoing # {}}}

IsLeader(state, m) == state[m].alive /\ state[m].role = "leader"
Crashed(m) == ~before[m].alive \/ ~now[m].alive
(* Whether m led, before or after the step, in the term that it has after  *)
(* the step. A leader that learns of a newer term may learn a commit index *)
(* with it, which does not count as its own commit.                        *)
LedIn(old, new, m) == IsLeader(new, m) \/ (IsLeader(old, m) /\ old[m].term = new[m].term)
Commits(m) == now[m].commit > before[m].commit /\ LedIn(before, now, m)
(* Members whose durable log matches l up to n, or has term t at n. *)
ReplicasOf(l, n) == {v \in Members : Len(now[v].log) >= n /\ Prefix(now[v].log, n) = Prefix(l, n)}
Witnesses(n, t) == {v \in Members : Len(now[v].log) >= n /\ Term(now[v].log[n]) = t}

SeenLeaders(state) == {<<state[m].term, m>> : m \in {m \in DOMAIN state : IsLeader(state, m)}}
SeenBallots(state) == {<<state[m].dterm, m, state[m].dvote>> : m \in {m \in DOMAIN state : state[m].dvote # Nil}}

Start(i, state) ==
    /\ trace = i /\ step = 1
    /\ before = state /\ now = state
    /\ leaders = {<<state[m].term, m>> : m \in {m \in DOMAIN state : IsLeader(state, m)}}
    /\ ballots = SeenBallots(state)
    /\ committed = <<>>
Changed(state, changes) ==
    [m \in DOMAIN state |->
        IF \E k \in 1..Len(changes) : changes[k][1] = m
        THEN Unpacked(changes[CHOOSE k \in 1..Len(changes) : changes[k][1] = m], state[m].log) ELSE state[m]]
Init == \E i \in 1..Len(Traces) :
    Start(i, Changed([m \in Traces[i].members |-> [log |-> <<>>]], Traces[i].steps[1]))

NextCommitted ==   \* the longest log that a leader's commit index now covers
    LET pairs == {<<m, v>> \in Members \X Members :
                    /\ now'[m].commit > Len(committed)
                    /\ LedIn(now, now', m)
                    /\ Len(now'[v].log) >= now'[m].commit
                    /\ Term(now'[v].log[now'[m].commit]) = now'[m].term}
    IN IF pairs = {} THEN committed
       ELSE LET best == CHOOSE p \in pairs : \A q \in pairs : now'[q[1]].commit <= now'[p[1]].commit
            IN Prefix(now'[best[2]].log, now'[best[1]].commit)

Next ==
    /\ step < Len(Traces[trace].steps)
    /\ step' = step + 1
    /\ before' = now
    /\ now' = Changed(now, Traces[trace].steps[step + 1])
    /\ leaders' = leaders \cup SeenLeaders(now')
    /\ ballots' = ballots \cup SeenBallots(now')
    /\ committed' = NextCommitted
    /\ UNCHANGED trace
Spec == Init /\ [][Next]_vars

-----------------------------------------------------------------------------
(* Campaign, HandleRequestVote, LearnTerm, Crash: terms never decrease.    *)
(* The durable term does not decrease even in a crash.                     *)
TermsAreMonotonic ==
    \A m \in Members : /\ now[m].dterm >= before[m].dterm
                       /\ ~Crashed(m) => now[m].term >= before[m].term
(* HandleRequestVote: a vote never changes within a term. *)
OneVotePerTerm ==
    /\ \A m \in Members : ~Crashed(m) /\ now[m].term = before[m].term /\ before[m].vote # Nil
                              => now[m].vote = before[m].vote
    /\ \A a, b \in ballots : a[1] = b[1] /\ a[2] = b[2] => a[3] = b[3]
(* Crash: a member restarts with its durable state. *)
RestartsFromDisk ==
    \A m \in Members : ~before[m].alive /\ now[m].alive =>
        now[m].dterm = before[m].dterm /\ now[m].dvote = before[m].dvote /\ now[m].log = before[m].log
(* BecomeLeader: requires durable votes from a majority. *)
LeadersAreElected ==
    \A m \in Members : IsLeader(now, m) /\ (~IsLeader(before, m) \/ before[m].term # now[m].term) =>
        \E c \in ActiveConfigs : IsQuorum({v \in Members : <<now[m].term, v, m>> \in ballots}, c)
OneLeaderPerTerm == \A a, b \in leaders : a[1] = b[1] => a = b
(* Propose, HandleAppendEntries: every entry's term had a leader. *)
EntriesComeFromLeaders ==
    \A m \in Members : now[m].log # before[m].log =>
        /\ \A i \in 1..Len(now[m].log) : \E l \in leaders : l[1] = Term(now[m].log[i])
        /\ \A i \in 2..Len(now[m].log) : Term(now[m].log[i - 1]) <= Term(now[m].log[i])
(* LogMatching for durable logs: they are equal up to some index and       *)
(* differ in term at each later one. The search starts at the end, where   *)
(* that index usually is.                                                  *)
LogsMatch ==
    \A a, b \in Members : (a # b /\ now[a].log # before[a].log) =>
        LET limit == Min(Len(now[a].log), Len(now[b].log)) IN
        \E d \in 0..limit :
            /\ Prefix(now[a].log, limit - d) = Prefix(now[b].log, limit - d)
            /\ \A i \in (limit - d + 1)..limit : Term(now[a].log[i]) # Term(now[b].log[i])
(* AdvanceCommit: the entry is from the leader's term and is durable on a  *)
(* majority.                                                               *)
CommitsAreDurable ==
    \A m \in Members : Commits(m) =>
        \E v \in Witnesses(now[m].commit, now[m].term) : \E c \in ActiveConfigs :
            IsQuorum(ReplicasOf(now[v].log, now[m].commit), c)
(* LearnCommit: no commit index exceeds what a leader has committed. *)
CommitIndexIsBounded == \A m \in Members : now[m].alive => now[m].commit <= Len(committed)
CommitIndexIsMonotonic == \A m \in Members : ~Crashed(m) => now[m].commit >= before[m].commit
(* StateMachineSafety and LeaderCompleteness for durable logs. *)
CommittedEntriesPersist ==
    /\ \A m \in Members : LET n == Min(now[m].commit, Len(now[m].log)) IN
                          now[m].alive => Prefix(now[m].log, n) = Prefix(committed, n)
    /\ \A m \in Members : IsLeader(now, m) /\ ~IsLeader(before, m) =>
           LET n == Min(Len(committed), Len(now[m].log)) IN Prefix(now[m].log, n) = Prefix(committed, n)
=============================================================================
