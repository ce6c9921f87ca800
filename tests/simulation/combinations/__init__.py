"""The configurations of `tests/consistency` on real Raft, with concurrent clients and faults.

Under faults, no model can predict each response. These guarantees must hold nevertheless:

* Nothing is granted or proved beyond what was sold (`checker`).
* A program that sends heartbeats keeps its seats and its proof (`programs`).
* When everyone has left and the timers have run out, everything can be checked out again (`run`).
* No request causes an exception or a status 500 (`run`, `programs`).
"""
